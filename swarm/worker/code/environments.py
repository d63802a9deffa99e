"""The virtual environments of sent code, which uv builds from a lock.

Nothing that a lock installs may run outside the sandbox. An environment's interpreter would run its ``.pth`` files, so
that is never started here once it has packages.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import re
import signal
import subprocess
import tempfile
import uuid
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs
import msgspec
import structlog
import trio
import uv
from cachetools import TTLCache
from packaging.markers import Marker
from packaging.specifiers import SpecifierSet
from packaging.version import Version

from swarm.code.bundle import Lock, Package
from swarm.content.call_reports import encode_report
from swarm.content.environment import OWN_PYTHON, PYTHONS
from swarm.errors import MalformedInput
from swarm.executors.base import TaskFailed
from swarm.executors.details import MAX_DETAIL_CHARS
from swarm.executors.tracebacks import mask_text
from swarm.functions.runtime import list_compiled_requirements
from swarm.model import Reason
from swarm.worker.code.pythons import (
    BASE_PYTHON,
    Python,
    build_search_command,
    copy_pure_modules,
    stamp_runtime,
)
from swarm.worker.inputs.cache import InputCache, Workspace

__all__: list[str] = []

#: For this long, calls fail with the cause of the last failed build instead of repeating it.
FAILURE_TTL_S: Final = 30.0
#: The time between measurements of the disk space that a build has taken.
MEASURE_INTERVAL_S: Final = 2.0
_MAX_OUTPUT_BYTES: Final = 4000
_INSTALL_OPTIONS: Final = (
    *("--no-build", "--no-compile-bytecode", "--no-python-downloads"),
    *("--link-mode=hardlink", "--quiet", "--color=never"),
)
#: With a wheel's real hash, a requester could install a package from the owner's private index.
_HASH: Final = re.compile(r"[0-9a-f]{32,}")

log = structlog.get_logger()


@attrs.frozen
class Environment:
    """A finished environment.

    Attributes:
        build_id: It changes if the environment is evicted and built again.
        runtime: The directory with the modules that a child needs, unless the worker's own fit the interpreter.
    """

    path: Path
    build_id: str
    python: Python
    runtime: Path | None


def list_requirements(lock: Lock, python: str) -> tuple[str, ...]:
    """Return the lines of a requirements file for this machine and a version of Python.

    Raises:
        MalformedInput: The lock is invalid.
        TaskFailed: This machine cannot meet it.
    """
    try:
        is_supported = SpecifierSet(lock.requires_python or "").contains(python, prereleases=True)
        needed = [package for package in lock.packages if _is_needed(package, lock, python)]
        pins = [f"{package.name} == {Version(package.version)}" for package in needed]
    except (ValueError, KeyError, RecursionError) as exc:
        raise MalformedInput(f"the lock has an invalid version or marker: {exc}") from exc
    if not is_supported:
        raise _build_error(f"the code requires Python {lock.requires_python}, but the worker has {python}")
    lines = []
    for pin, package in zip(pins, needed, strict=True):
        if not package.hashes:
            raise _build_error(f"{package.name} {package.version} has no wheels, and workers do not build packages")
        lines.append(" --hash=sha256:".join((pin, *package.hashes)))
    return tuple(lines)


def _is_needed(package: Package, lock: Lock, python: str) -> bool:
    values: dict[str, str | set[str]] = {
        "dependency_groups": set(lock.groups),
        "implementation_version": python,
        "python_full_version": python,
        "python_version": python.rpartition(".")[0],
    }
    return not package.marker or Marker(package.marker).evaluate(values, "lock_file")


@attrs.frozen
class Plan:
    """The content of an environment."""

    python: Python
    requirements: tuple[str, ...]

    @functools.cached_property
    def name(self) -> str:
        runtime = "" if self.python == BASE_PYTHON else stamp_runtime()
        lines = (self.python.executable, self.python.version, runtime, *self.requirements)
        return "environment-" + hashlib.sha256("\n".join(lines).encode(errors="replace")).hexdigest()[:32]


class Environments:
    """The environments in a worker's cache. One is built at a time.

    Args:
        variables: The owner's environment variables, which may configure uv's indexes.
        on_missing: Gets each version of Python that turns out to be unavailable.
    """

    def __init__(self, cache: InputCache, variables: Mapping[str, str], on_missing: Callable[[str], None]) -> None:
        self._cache: Final = cache
        self._variables: Final = variables
        self._on_missing: Final = on_missing
        self._pythons: Final[dict[str, Python | None]] = {OWN_PYTHON: BASE_PYTHON}
        self._searching: Final = trio.Lock()
        self._building: Final = trio.Lock()
        self._failures: Final[TTLCache[Path, TaskFailed]] = TTLCache(100, FAILURE_TTL_S, trio.current_time)

    async def find_python(self, version: str) -> Python | None:
        """Return an interpreter of a minor version, if uv finds or downloads one. It tries only once."""
        if version in PYTHONS and version not in self._pythons:
            async with self._searching:
                if version not in self._pythons:
                    self._pythons[version] = await self._search(version)
        return self._pythons.get(version)

    async def _search(self, version: str) -> Python | None:
        async with self._cache.open_workspace("downloads") as downloads:
            _, output = await self._run(build_search_command(version), downloads)
        try:
            return msgspec.json.decode(output.rpartition("\n")[2], type=Python)
        except msgspec.DecodeError:
            todo = f"run 'uv python install {version}', and restart the worker"
            log.warning("python_not_found", version=version, reason=self._mask(output), todo=todo)
            self._on_missing(version)
            return None

    @contextlib.asynccontextmanager
    async def open(self, plan: Plan) -> AsyncIterator[Environment]:
        """Yield an environment, which is not evicted during the context.

        Raises:
            TaskFailed: It cannot be built.
        """
        async with self._cache.open_workspace(plan.name) as workspace:
            marker = workspace.path / "build-id"
            if not marker.exists():
                async with self._building:
                    if (failure := self._failures.get(workspace.path)) is not None:
                        raise failure.with_traceback(None)
                    if not marker.exists():
                        await self._build_or_remove(workspace, plan)
                        marker.write_text(uuid.uuid4().hex)
            runtime = None if plan.python == BASE_PYTHON else workspace.path / "runtime"
            yield Environment(workspace.path / "venv", marker.read_text(), plan.python, runtime)

    async def _build_or_remove(self, workspace: Workspace, plan: Plan) -> None:
        if plan.requirements:
            log.info("environment_building", packages=len(plan.requirements), python=plan.python.version)
        started_at = trio.current_time()
        try:
            await self._build(workspace, plan)
        except TaskFailed as exc:
            log.warning("environment_failed", reason=exc.detail)
            self._failures[workspace.path] = exc
            await workspace.clear()
            raise
        log.info("environment_built", took_s=round(trio.current_time() - started_at, 1))

    async def _build(self, workspace: Workspace, plan: Plan) -> None:
        await workspace.clear()
        venv = workspace.path / "venv"
        file = workspace.path / "requirements.txt"
        file.write_text("\n".join(plan.requirements))
        python = [plan.python.executable, "-I", "-S"]
        # uv could reach the interpreter through a link, which the sandbox would not have.
        await self._run([*python, "-m", "venv", "--without-pip", str(venv)], workspace)
        with (venv / "pyvenv.cfg").open("a") as settings:
            settings.write("relocatable = true\n")  # the installed scripts must work at another path
        if plan.python != BASE_PYTHON:
            await self._build_runtime(workspace, plan.python)
        await self._install(
            plan.python, ["sync", str(file), f"--python={venv}", "--require-hashes", "--allow-empty-requirements"]
        )
        await workspace.measure()
        # The sandbox cannot write bytecode, and importing a large package without it takes several times as long.
        command = [*python, "-m", "compileall", "-qq", "-j0", "-x", "/tests/", str(venv / "lib")]
        await self._run(command, workspace)  # some packages have files that do not compile

    async def _build_runtime(self, workspace: Workspace, python: Python) -> None:
        runtime = workspace.path / "runtime"
        options = ("--no-deps", f"--python={python.executable}", f"--target={runtime}")
        await self._install(python, ["install", *list_compiled_requirements(), *options])
        await trio.to_thread.run_sync(copy_pure_modules, runtime)
        # This also writes the bytecode.
        program = "import sys; sys.path.append(sys.argv[1]); import swarm.functions.child, swarm.dropin.runner"
        exit_code, output = await self._run([python.executable, "-I", "-S", "-c", program, str(runtime)], workspace)
        if exit_code:
            raise _build_error(f"the worker's modules do not work with Python {python.version}", self._mask(output))

    async def _install(self, python: Python, arguments: Sequence[str]) -> None:
        async with self._cache.open_workspace("downloads") as downloads:
            command = [uv.find_uv_bin(), "pip", *arguments, f"--cache-dir={downloads.path}", *_INSTALL_OPTIONS]
            try:
                exit_code, output = await self._run(command, downloads)
            except TaskFailed:
                await downloads.clear()
                raise
        if exit_code:
            output = self._mask(output)
            detail = f"uv cannot install the code's packages for Python {python.version}: {' '.join(output.split())}"
            raise _build_error(detail, output if len(detail) > MAX_DETAIL_CHARS else "")

    def _mask(self, output: str) -> str:
        return _HASH.sub("…", mask_text(output, self._variables))

    async def _run(self, command: Sequence[str], growing: Workspace) -> tuple[int, str]:
        """Run a command at low priority, and return its exit code and the end of its output.

        Raises:
            TaskFailed: The workspace that it fills has outgrown the disk limit.
        """
        with tempfile.TemporaryFile() as output:
            process = await trio.lowlevel.open_process(
                ["nice", *command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=growing.path.parent,
                env=self._variables,
                start_new_session=True,
            )
            try:
                while process.returncode is None:
                    with trio.move_on_after(MEASURE_INTERVAL_S):
                        await process.wait()
                    await growing.measure()
            finally:
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)
                    with trio.CancelScope(shield=True):
                        await process.wait()
            output.seek(max(0, output.seek(0, os.SEEK_END) - _MAX_OUTPUT_BYTES))
            return process.returncode, output.read().decode(errors="replace").strip()


def _build_error(detail: str, output: str = "") -> TaskFailed:
    return TaskFailed(Reason.SETUP_FAILED, detail, retryable=True, report=encode_report(None, output))
