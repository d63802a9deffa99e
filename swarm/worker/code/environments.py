"""The virtual environments of sent code, which uv builds from a lock.

Nothing that a lock installs may run outside the sandbox. An environment's interpreter would run its ``.pth`` files, so
that is never started here once it has packages.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import platform
import signal
import subprocess
import sys
import tempfile
import uuid
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs
import structlog
import trio
import uv
from cachetools import TTLCache
from packaging.markers import Marker
from packaging.specifiers import SpecifierSet
from packaging.version import Version

from swarm.code.bundle import Lock, Package
from swarm.content.call_reports import encode_report
from swarm.errors import MalformedInput
from swarm.executors.base import TaskFailed
from swarm.executors.details import MAX_DETAIL_CHARS
from swarm.executors.tracebacks import mask_text
from swarm.model import Reason
from swarm.worker.code.sandbox import BASE_PYTHON
from swarm.worker.inputs.cache import InputCache, Workspace

__all__: list[str] = []

#: For this long, calls fail with the cause of the last failed build instead of repeating it.
FAILURE_TTL_S: Final = 30.0
#: The time between measurements of the disk space that a build has taken.
MEASURE_INTERVAL_S: Final = 2.0
_MAX_OUTPUT_BYTES: Final = 4000
_INSTALL_OPTIONS: Final = (
    *("--require-hashes", "--no-build", "--no-compile-bytecode", "--no-python-downloads"),
    *("--link-mode=hardlink", "--allow-empty-requirements", "--quiet", "--color=never"),
)

log = structlog.get_logger()


@attrs.frozen
class Environment:
    """A finished environment. If it is evicted and built again, it gets another ``build_id``."""

    path: Path
    build_id: str


def list_requirements(lock: Lock) -> tuple[str, ...]:
    """Return the lines of a requirements file for this machine.

    Raises:
        MalformedInput: The lock is invalid.
        TaskFailed: This machine cannot meet it.
    """
    python = platform.python_version()
    try:
        is_supported = SpecifierSet(lock.requires_python or "").contains(python, prereleases=True)
        needed = [package for package in lock.packages if _is_needed(package, lock)]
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


def _is_needed(package: Package, lock: Lock) -> bool:
    return not package.marker or Marker(package.marker).evaluate({"dependency_groups": set(lock.groups)}, "lock_file")


class Environments:
    """The environments in a worker's cache. One is built at a time.

    Args:
        variables: The owner's environment variables, which may configure uv's indexes.
    """

    def __init__(self, cache: InputCache, variables: Mapping[str, str]) -> None:
        self._cache: Final = cache
        self._variables: Final = variables
        self._building: Final = trio.Lock()
        self._failures: Final[TTLCache[Path, TaskFailed]] = TTLCache(100, FAILURE_TTL_S, trio.current_time)

    @contextlib.asynccontextmanager
    async def open(self, requirements: Sequence[str]) -> AsyncIterator[Environment]:
        """Yield an environment, which is not evicted during the context.

        Raises:
            TaskFailed: It cannot be built.
        """
        digest = hashlib.sha256("\n".join((BASE_PYTHON, sys.version, *requirements)).encode(errors="replace"))
        async with self._cache.open_workspace(f"environment-{digest.hexdigest()[:32]}") as workspace:
            marker = workspace.path / "build-id"
            if not marker.exists():
                async with self._building:
                    if (failure := self._failures.get(workspace.path)) is not None:
                        raise failure.with_traceback(None)
                    if not marker.exists():
                        await self._build_or_remove(workspace, requirements)
                        marker.write_text(uuid.uuid4().hex)
            yield Environment(workspace.path / "venv", marker.read_text())

    async def _build_or_remove(self, workspace: Workspace, requirements: Sequence[str]) -> None:
        if requirements:
            log.info("environment_building", packages=len(requirements))
        started_at = trio.current_time()
        try:
            await self._build(workspace, requirements)
        except TaskFailed as exc:
            log.warning("environment_failed", reason=exc.detail)
            self._failures[workspace.path] = exc
            await workspace.clear()
            raise
        log.info("environment_built", took_s=round(trio.current_time() - started_at, 1))

    async def _build(self, workspace: Workspace, requirements: Sequence[str]) -> None:
        await workspace.clear()
        venv = workspace.path / "venv"
        file = workspace.path / "requirements.txt"
        file.write_text("\n".join(requirements))
        # uv could reach the interpreter through a link, which the sandbox would not have.
        await self._run([BASE_PYTHON, "-I", "-S", "-m", "venv", "--without-pip", str(venv)], workspace)
        with (venv / "pyvenv.cfg").open("a") as settings:
            settings.write("relocatable = true\n")  # the installed scripts must work at another path
        async with self._cache.open_workspace("downloads") as downloads:
            command = [uv.find_uv_bin(), "pip", "sync", str(file), f"--python={venv}", f"--cache-dir={downloads.path}"]
            try:
                exit_code, output = await self._run([*command, *_INSTALL_OPTIONS], downloads)
            except TaskFailed:
                await downloads.clear()
                raise
        if exit_code:
            raise _explain_failure(output)
        await workspace.measure()
        # The sandbox cannot write bytecode, and importing a large package without it takes several times as long.
        command = [BASE_PYTHON, "-I", "-S", "-m", "compileall", "-qq", "-j0", "-x", "/tests/", str(venv / "lib")]
        await self._run(command, workspace)  # some packages have files that do not compile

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
            return process.returncode, mask_text(output.read().decode(errors="replace"), self._variables).strip()


def _explain_failure(output: str) -> TaskFailed:
    cause = " ".join(output.split())
    detail = f"uv cannot install the code's packages for Python {platform.python_version()}: {cause}"
    return _build_error(detail, output if len(detail) > MAX_DETAIL_CHARS else "")


def _build_error(detail: str, output: str = "") -> TaskFailed:
    return TaskFailed(Reason.SETUP_FAILED, detail, retryable=True, report=encode_report(None, output))
