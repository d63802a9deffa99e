"""The virtual environments of sent code, which uv builds from a lock.

Nothing that a lock installs may run outside the sandbox. An environment's interpreter would run its ``.pth`` files, so
that is never started here once it has packages.

A program often needs further packages in a later call. The new environment then *extends* its requester's earlier ones:
it gets the packages that those have as hard links, and only the others are downloaded and compiled. Any wheel can
overwrite another's files, so such an environment is never used for another requester.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import itertools
import re
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import attrs
import msgspec
import structlog
import trio
import uv
from cachetools import LRUCache, TTLCache
from packaging.markers import Marker
from packaging.specifiers import SpecifierSet
from packaging.version import Version

from swarm.apps.functions.children import MAX_IDLE_S
from swarm.apps.functions.code.bundle import Lock, Package
from swarm.apps.functions.presence import get_activity
from swarm.apps.functions.runtime import list_compiled_requirements
from swarm.apps.functions.worker.commands import CommandKilled, Commands, build_error
from swarm.apps.functions.worker.installed import Unpacked
from swarm.apps.functions.worker.python_downloads import PythonDownloads, PythonUnavailable
from swarm.apps.functions.worker.pythons import (
    BASE_PYTHON,
    IMPORT_RUNTIME,
    Python,
    build_description_command,
    build_search_command,
    copy_pure_modules,
    stamp_runtime,
)
from swarm.apps.functions.worker.reuse import link_packages, move_into
from swarm.content.call_reports import INPUT_TOO_LARGE
from swarm.content.environment import OWN_PYTHON, PYTHONS
from swarm.errors import MalformedInput
from swarm.executors.base import TaskDeferred, TaskFailed
from swarm.executors.details import MAX_DETAIL_CHARS
from swarm.executors.tracebacks import mask_text
from swarm.model import JobId
from swarm.system.platform.resources import count_cores
from swarm.system.process.inventory import has_lost_files, record_files
from swarm.system.process.retention import delete_tree
from swarm.wire.preparations import PACKAGES, PYTHON
from swarm.worker.inputs.cache import InputCache, Workspace
from swarm.worker.inputs.trees import forget_size, record_size
from swarm.worker.preparations import Preparations, Progress

#: For this long, calls fail with the cause of the last failed build instead of repeating it.
FAILURE_TTL_S: Final = 30.0
#: A call that has waited this long for a build is released, so that it keeps no core from other jobs.
MAX_WAIT_S: Final = 10.0
#: The same once the root knows of the build, because it then grants the call again only afterwards.
REPORTED_WAIT_S: Final = 3.0
#: Earlier downloads cannot be evicted during a build, so they go first if they take more than this of the disk limit.
MAX_DOWNLOADS_SHARE: Final = 0.25
_MARKER_FILE: Final = "build-id"
#: A build with this file has all of its packages. If it is interrupted, the next one only finishes compiling them.
_UNPACKED_FILE: Final = "unpacked"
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
        installed: What a call's bundle adds to it from the caller's machine.
    """

    path: Path
    build_id: str
    python: Python
    runtime: Path | None
    installed: Unpacked | None = None

    def list_directories(self) -> list[Path]:
        """Return the directories that must not be evicted while a child uses them."""
        if self.installed is None or self.installed.tree is None:
            return [self.path]
        return [self.path, self.installed.tree]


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
        raise build_error(f"the code requires Python {lock.requires_python}, but the worker has {python}")
    lines = []
    for pin, package in zip(pins, needed, strict=True):
        if not package.hashes:
            raise build_error(f"{package.name} {package.version} has no wheels, and workers do not build packages")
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


def _name_python(version: str) -> str:
    return f"python-{version}"


@attrs.frozen
class Plan:
    """The content of an environment.

    Attributes:
        extended_for: The requester whose environments it may extend. Without one, it serves all requesters.
    """

    python: Python
    requirements: tuple[str, ...]
    extended_for: str | None = None

    @functools.cached_property
    def name(self) -> str:
        runtime = "" if self.python == BASE_PYTHON else stamp_runtime()
        lines = (self.python.executable, self.python.version, runtime, *self.requirements)
        if self.extended_for is not None:
            lines += (f"# {self.extended_for}",)
        return "environment-" + hashlib.sha256("\n".join(lines).encode(errors="replace")).hexdigest()[:32]


@attrs.define
class _Build:
    """A build in progress. It is abandoned if no job needs it for some minutes."""

    progress: Progress
    ended: trio.Event = attrs.field(factory=trio.Event)
    waiters: int = 0
    error: Exception | None = None

    async def wait(self, job: JobId) -> None:
        """Wait until it has ended, or a call of this job should be released."""
        with trio.move_on_after(MAX_WAIT_S):
            while True:
                with trio.move_on_after(REPORTED_WAIT_S):
                    await self.ended.wait()
                if self.ended.is_set() or job in self.progress.reported:
                    return


class Environments:
    """The environments in a worker's cache. Their builds are independent of each other.

    Args:
        on_missing: Gets each version of Python that turns out to be unavailable.
        start_soon: Starts a task that ends with the worker.
        downloads: The source of the versions of Python that the machine lacks.
    """

    def __init__(
        self,
        cache: InputCache,
        commands: Commands,
        on_missing: Callable[[str], None],
        start_soon: Callable[..., None],
        preparations: Preparations | None = None,
        *,
        downloads: PythonDownloads | None = None,
    ) -> None:
        self._downloads: Final = downloads
        self._preparations: Final = preparations or Preparations()
        self._cache: Final = cache
        self._variables: Final = commands.variables
        self._run: Final = commands.run
        self._on_missing: Final = on_missing
        self._start_soon: Final = start_soon
        self._pythons: Final[dict[str, Python | None]] = {OWN_PYTHON: BASE_PYTHON}
        self._download_locks: Final[defaultdict[int, trio.Lock]] = defaultdict(trio.Lock)
        self._builds: Final[dict[str, _Build]] = {}
        self._built: Final[LRUCache[str, Environment]] = LRUCache(100)
        #: The plan that serves each requester, by the name of the plan that it has asked for.
        self._chosen: Final[LRUCache[tuple[str | None, str], Plan]] = LRUCache(100)
        self._failures: Final[TTLCache[str, TaskFailed]] = TTLCache(100, FAILURE_TTL_S, trio.current_time)

    async def find_python(self, version: str) -> Python | None:
        """Return an interpreter of a minor version, if the machine has one or the root serves one.

        Raises:
            TaskFailed: The root is unreachable, or other work has taken the disk or the memory. This is retried later.
        """
        while version in PYTHONS and version not in self._pythons:
            await self._wait_for_build(_name_python(version), functools.partial(self._search, version))
        return self._pythons.get(version)

    async def _search(self, version: str, workspace: Workspace) -> None:
        try:
            self._pythons[version] = await self._obtain_python(version, workspace)
        except PythonUnavailable as exc:
            todo = f"correct that, or install Python {version}; then restart the worker"
            log.warning("python_not_found", version=version, reason=self._mask(str(exc)), todo=todo)
            self._pythons[version] = None
            # Requesters are told which versions remain, so those must not depend on further downloads.
            for missing in {version, *self._list_undownloaded()}:
                self._on_missing(missing)
            await workspace.clear()
        else:
            workspace.pin()

    async def _obtain_python(self, version: str, workspace: Workspace) -> Python:
        command = build_search_command(version)
        try:
            if self._downloads is not None and version in self._downloads.builds:
                command = build_description_command(str(await self._downloads.ensure(version, workspace)))
            _, output = await self._run(command, workspace)
        except TaskFailed as exc:
            is_too_large = self._cache.measure_entries([workspace.path.name]) >= self._cache.max_bytes
            if exc.reason == INPUT_TOO_LARGE and is_too_large:
                raise PythonUnavailable(exc.detail) from exc
            raise
        try:
            return msgspec.json.decode(output.rpartition("\n")[2], type=Python)
        except msgspec.DecodeError:
            raise PythonUnavailable(output) from None

    def _list_undownloaded(self) -> Iterator[str]:
        """Yield the versions that are neither on this machine nor on their way."""
        if self._downloads is None:
            return
        for version in self._downloads.builds:
            name = _name_python(version)
            prefix = self._downloads.locate(version, self._cache.locate_workspace(name))
            if name not in self._builds and not prefix.exists():
                yield version

    @contextlib.asynccontextmanager
    async def open(self, plan: Plan) -> AsyncIterator[Environment]:
        """Yield an environment, which is not evicted during the context.

        Raises:
            TaskFailed: It cannot be built.
            TaskDeferred: It is not ready yet.
        """
        requester = get_activity().presence.requester
        if (requester, plan.name) not in self._chosen:
            self._chosen[requester, plan.name] = self._choose(plan, requester)
        plan = self._chosen[requester, plan.name]
        async with self._cache.open_workspace(plan.name) as workspace:
            marker = workspace.path / _MARKER_FILE
            if plan.name not in self._built and marker.exists() and has_lost_files(workspace.path):
                marker.unlink()
            while not marker.exists():
                await self._wait_for_build(plan.name, functools.partial(self._build, plan), len(plan.requirements))
            if plan.name not in self._built:
                runtime = None if plan.python == BASE_PYTHON else workspace.path / "runtime"
                self._built[plan.name] = Environment(workspace.path / "venv", marker.read_text(), plan.python, runtime)
            yield self._built[plan.name]

    def _choose(self, plan: Plan, requester: str | None) -> Plan:
        """Return the plan for all requesters, unless extending this one's environments saves work."""
        if plan.name in self._builds or self._is_built(plan):
            return plan
        extended = attrs.evolve(plan, extended_for=requester)
        return extended if self._is_built(extended) or self._list_bases(extended) else plan

    def _is_built(self, plan: Plan) -> bool:
        return (self._cache.locate_workspace(plan.name) / _MARKER_FILE).exists()

    def _list_bases(self, plan: Plan) -> list[Plan]:
        """Return the finished environments that a plan can extend. Those with the most of its packages are first."""
        if plan.extended_for is None:
            return []
        needed = set(plan.requirements)
        own = [one for (requester, _), one in self._chosen.items() if requester == plan.extended_for]
        bases = [one for one in own if one.python == plan.python and needed.intersection(one.requirements)]
        return sorted(filter(self._is_built, bases), key=lambda one: len(needed.difference(one.requirements)))

    async def _wait_for_build(self, name: str, fill: Callable[[Workspace], Awaitable[None]], packages: int = 0) -> None:
        """Start to fill a workspace unless that is in progress, and wait until it has ended or was abandoned."""
        if (failure := self._failures.get(name)) is not None:
            raise failure.with_traceback(None)
        if name not in self._builds:
            self._builds[name] = _Build(Progress(PACKAGES if packages else PYTHON, packages=packages))
            self._start_soon(self._supervise, name, fill)
        build = self._builds[name]
        job = get_activity().presence.job
        build.progress.jobs.add(job)
        build.progress.scope.deadline = trio.current_time() + MAX_IDLE_S
        build.waiters += 1
        try:
            await build.wait(job)
        except trio.Cancelled:
            if build.waiters == 1:
                build.progress.scope.cancel()
            raise
        finally:
            build.waiters -= 1
        if not build.ended.is_set():
            raise TaskDeferred("the code's packages are being installed", retry_after_s=0.0, site_held=True)
        if build.error is not None:
            raise build.error

    async def _supervise(self, name: str, fill: Callable[[Workspace], Awaitable[None]]) -> None:
        build = self._builds[name]
        call = get_activity()
        try:
            with (
                build.progress.scope,
                self._preparations.track(build.progress),
                call.presence.run(call.function, is_build=True),
            ):
                async with self._cache.open_workspace(name) as workspace:
                    try:
                        await fill(workspace)
                    except TaskFailed as exc:
                        log.warning("environment_failed", reason=exc.detail)
                        self._failures[name] = exc
                        await workspace.clear()
                        raise
        except Exception as exc:  # noqa: BLE001 -- supervision boundary: the waiting calls report it
            build.error = exc
        finally:
            del self._builds[name]
            build.ended.set()

    async def _build(self, plan: Plan, workspace: Workspace) -> None:
        if plan.requirements:
            log.info("environment_building", packages=len(plan.requirements), python=plan.python.version)
        started_at = trio.current_time()
        self._built.pop(plan.name, None)
        venv = workspace.path / "venv"
        linked = workspace.path / "linked"
        unpacked = workspace.path / _UNPACKED_FILE
        if not unpacked.exists() or await trio.to_thread.run_sync(has_lost_files, workspace.path):
            unpacked.unlink(missing_ok=True)
            await self._unpack(plan, workspace)
            await trio.to_thread.run_sync(record_files, workspace.path)
            (workspace.path / "requirements.txt").rename(unpacked)
        installed = unpacked.read_text().splitlines()
        if installed:
            # The sandbox cannot write bytecode, and importing a large package without it takes several times as long.
            processes = max(1, count_cores() // len(self._builds))
            options = ("-qq", f"-j{processes}", "-x", "/tests/", str(venv / "lib"))
            with contextlib.suppress(CommandKilled):  # the status is ignored too, because some files do not compile
                await self._run([plan.python.executable, "-I", "-S", "-m", "compileall", *options], workspace)
        unpacked.unlink()
        if linked.exists():  # this is last, so that uv and the compiler cannot write to the files of a base
            await trio.to_thread.run_sync(move_into, linked, venv)
            await trio.to_thread.run_sync(delete_tree, linked)
        (workspace.path / _MARKER_FILE).write_text(uuid.uuid4().hex)
        await trio.to_thread.run_sync(record_size, workspace.path)
        await trio.to_thread.run_sync(record_files, workspace.path)
        took_s = round(trio.current_time() - started_at, 1)
        log.info("environment_built", took_s=took_s, reused=len(plan.requirements) - len(installed))

    async def _unpack(self, plan: Plan, workspace: Workspace) -> None:
        """Fill a workspace with a new environment that lacks its bytecode, and with the packages of its bases."""
        await workspace.clear()
        venv = workspace.path / "venv"
        missing = await self._link_from_bases(plan, workspace.path / "linked")
        file = workspace.path / "requirements.txt"
        file.write_text("\n".join(missing))
        python = [plan.python.executable, "-I", "-S"]
        # uv could reach the interpreter through a link, which the sandbox would not have.
        await self._run([*python, "-m", "venv", "--without-pip", str(venv)], workspace)
        with (venv / "pyvenv.cfg").open("a") as settings:
            settings.write("relocatable = true\n")  # the installed scripts must work at another path
        if plan.python != BASE_PYTHON:
            await self._build_runtime(workspace, plan.python)
        if missing:
            await self._install(plan.python, ["sync", str(file), f"--python={venv}", "--require-hashes"])
            await workspace.measure()

    async def _link_from_bases(self, plan: Plan, directory: Path) -> Sequence[str]:
        """Link the packages that earlier environments have into a directory, and return the other requirements."""
        missing = list(plan.requirements)
        for base in self._list_bases(plan):
            shared = {line.partition(" ")[0]: line for line in set(missing).intersection(base.requirements)}
            if not shared:
                continue
            async with self._cache.open_workspace(base.name) as workspace:
                if not self._is_built(base):  # it has just been evicted
                    continue
                try:
                    names = await trio.to_thread.run_sync(link_packages, workspace.path / "venv", shared, directory)
                except OSError:
                    await trio.to_thread.run_sync(delete_tree, directory)
                    return plan.requirements
            for name in names:
                missing.remove(shared[name])
        return missing

    async def _build_runtime(self, workspace: Workspace, python: Python) -> None:
        runtime = workspace.path / "runtime"
        options = ("--no-deps", f"--python={python.executable}", f"--target={runtime}")
        await self._install(python, ["install", *list_compiled_requirements(), *options])
        await trio.to_thread.run_sync(copy_pure_modules, runtime)
        # This also writes the bytecode.
        program = f"import sys; sys.path.append(sys.argv[1]); {IMPORT_RUNTIME}"
        exit_code, output = await self._run([python.executable, "-I", "-S", "-c", program, str(runtime)], workspace)
        if exit_code:
            raise build_error(f"the worker's modules do not work with Python {python.version}", self._mask(output))

    async def _install(self, python: Python, arguments: Sequence[str]) -> None:
        # Builds that shared uv's cache at once would wait for its locks, and fail together if one filled the disk.
        number = next(number for number in itertools.count() if not self._download_locks[number].locked())
        async with self._download_locks[number], self._cache.open_workspace(f"downloads{number or ''}") as downloads:
            command = [uv.find_uv_bin(), "pip", *arguments, f"--cache-dir={downloads.path}", *_INSTALL_OPTIONS]
            is_large = self._cache.measure_entries([downloads.path.name]) > MAX_DOWNLOADS_SHARE * self._cache.max_bytes
            if is_large or await trio.to_thread.run_sync(has_lost_files, downloads.path):  # uv would not notice
                await downloads.clear()
            forget_size(downloads.path)
            try:
                exit_code, output = await self._run(command, downloads)
            except TaskFailed:
                await downloads.clear()
                raise
            await trio.to_thread.run_sync(record_size, downloads.path)
            await trio.to_thread.run_sync(record_files, downloads.path)
        if exit_code:
            output = self._mask(output)
            detail = f"uv cannot install the code's packages for Python {python.version}: {' '.join(output.split())}"
            raise build_error(detail, output if len(detail) > MAX_DETAIL_CHARS else "")

    def _mask(self, output: str) -> str:
        return _HASH.sub("…", mask_text(output, self._variables))
