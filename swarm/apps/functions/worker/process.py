"""The worker's end of a child process that runs sent code, and is therefore not trusted.

Each such child has a directory on the worker, with hard links to its code and to the inputs of its current call.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import platform
import re
import shutil
import signal
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path, PurePath
from typing import Final

import msgspec
import psutil
import trio

from swarm.apps.functions.children import import_functions, receive_functions
from swarm.apps.functions.guest import ARGUMENTS_FILE, CODE_DIRECTORY, ZONE_FILE
from swarm.apps.functions.interpreter import Interpreter
from swarm.apps.functions.launchers import launch_own
from swarm.apps.functions.messages import Request, Response, Setup
from swarm.apps.functions.output import Output
from swarm.apps.functions.process import ChildDied, ChildProcess
from swarm.apps.functions.renewal import RENEW_SIGNAL
from swarm.apps.functions.worker.environments import Environment
from swarm.apps.functions.worker.pythons import list_runtime
from swarm.apps.functions.worker.relay import RelayCapture
from swarm.apps.functions.worker.sandbox import (
    CHECKPOINT,
    ENVIRONMENT,
    FILES,
    NETWORK,
    OWN_DIRECTORIES,
    RUNTIME,
    SCRATCH,
    Layers,
    Sandbox,
    list_loader_variables,
    list_python_variables,
)
from swarm.content.calls import SentCode
from swarm.content.environment import CHECKPOINT_VARIABLE, SYSTEM_PATH, TELEMETRY_VARIABLES, Kind
from swarm.content.installed import Installation
from swarm.content.layout import CODE_LAYER, LAYOUT_FILE, MOUNT_POINT, PREFIX_VARIABLE, SNAPSHOT_LAYER, Layout
from swarm.content.locales import DEFAULT_LOCALE
from swarm.errors import ConfigurationError
from swarm.executors.base import TaskFailed, Tools
from swarm.model import Reason
from swarm.system.platform.processes import SIGNAL_BASE
from swarm.system.platform.resources import read_resident_bytes
from swarm.system.process.retention import delete_tree
from swarm.worker.metering import delete_files

#: The limit on a sandbox's processes and threads.
MAX_PROCESSES: Final = 512
#: More than the largest result takes in any encoding.
MAX_FRAME_BYTES: Final = 256_000_000
#: A module may load a model when it is imported, which does not count towards a call's timeout.
MAX_IMPORT_S: Final = 600.0
#: The time allowed for a message that has begun.
TRANSFER_TIMEOUT_S: Final = 60.0
#: The time in which a sandbox must be ready for another job. That may include importing some large packages.
RENEWAL_TIMEOUT_S: Final = 60.0
#: Before this version, Linux applies a limit on processes to all of the owner's programs together.
_LINUX_WITH_OWN_COUNTS: Final = (5, 14)
#: In less time, calls cannot use up the other half of a sandbox's threads or scratch space.
_COUNT_INTERVAL_S: Final = 0.01
_USER: Final = "swarm"
_SCRATCH_NAME: Final = "scratch"
#: Most libraries look for optional packages. A pool adds those that it has, so they dedicate no process.
_PACKAGE_KINDS: Final = (Kind.METADATA, Kind.MODULE, Kind.PLUGINS)


class GuestProcess(ChildProcess):
    """A child for sent code on a worker without a sandbox.

    Args:
        directory: A directory that has the code. It is deleted with the child.
        environment: The virtual environment.
        variables: The environment variables that limit its threads and GPUs.
        capture: Reads its output, if that is relayed.
        is_on_disk: See ``SentCode``.

    Attributes:
        metered: The directory that has all of its calls' files, if they count towards the worker's disk limit.
    """

    max_import_s = MAX_IMPORT_S

    def __init__(
        self,
        directory: Path,
        environment: Environment | None,
        variables: Mapping[str, str],
        capture: RelayCapture | None,
        *,
        is_on_disk: bool = False,
    ) -> None:
        self.capture: Final = capture
        self.metered: Final = directory / _SCRATCH_NAME if is_on_disk else None
        #: The scope of the server from which it fetches files.
        self.fetching = trio.CancelScope()
        self._own_directory: Final = directory
        #: The source of each linked input, by the name of its directory.
        self._inputs: dict[str, bytes] = {}
        self._linking: Final = trio.Lock()
        self._files, interpreter, own_variables = self._lay_out(environment)
        self.output: Final = Output(None)
        super().__init__(
            partial(launch_own, {**own_variables, **variables}, interpreter=interpreter), output=capture or self.output
        )

    def _lay_out(self, environment: Environment | None) -> tuple[PurePath, Interpreter, Mapping[str, str]]:
        """Return the child's view of its directory, its interpreter, and its variables."""
        assert environment is not None  # noqa: S101 -- only a child that runs in place has none
        scratch = self._own_directory / _SCRATCH_NAME
        for name in OWN_DIRECTORIES.values():
            (scratch / name).mkdir(parents=True)
        path = None if environment.runtime is None else (str(environment.runtime),)
        python = environment.path / "bin" / "python"
        return self._own_directory, Interpreter((str(python),), path), _list_variables(environment, python, scratch)

    async def start(self) -> None:
        """Wait until the child is ready for its code, or raise ``ChildDied``."""
        await import_functions(self, Setup())

    def prepare_directory(self) -> Path | None:
        return super().prepare_directory() if self.metered is None else None

    def build_setup(self, code: SentCode, names: Iterable[str]) -> Setup:
        """Return the message that imports a function, and stamps some globals."""
        directory = self._files / CODE_DIRECTORY
        main_file = None if code.location.main_file is None else (directory / code.location.main_file).as_uri()
        location = msgspec.structs.replace(code.location, main_file=main_file)
        return Setup(locations=(location,), bundle_path=os.fsencode(self._files), globals=tuple(names))

    async def share(self, request: Request) -> Request:
        """Link a call's inputs into the child's directory, in place of those of the last call."""
        paths = {path for _, path in (*request.files, *request.parts)}
        links = {path: _name_link(path) for path in paths}
        if paths or self._inputs:
            async with self._linking:
                await trio.to_thread.run_sync(self._link_inputs, links)

        def get_inner(path: bytes) -> bytes:
            return os.fsencode(self._files / "inputs" / links[path])

        return msgspec.structs.replace(
            request,
            parts=tuple((offset, get_inner(path)) for offset, path in request.parts),
            files=tuple((file, get_inner(path)) for file, path in request.files),
        )

    async def unshare(self, directory: Path) -> None:
        async with self._linking:
            kept = [path for path in self._inputs.values() if directory not in Path(os.fsdecode(path)).parents]
            if len(kept) < len(self._inputs):
                await trio.to_thread.run_sync(self._link_inputs, {path: _name_link(path) for path in kept})

    def _link_inputs(self, links: Mapping[bytes, PurePath]) -> None:
        directory = self._own_directory / "inputs"
        wanted = {link.parts[0]: path for path, link in links.items()}
        for name in self._inputs.keys() - wanted.keys():
            delete_tree(directory / name)
        for path, link in links.items():
            if link.parts[0] not in self._inputs:
                (directory / link.parent).mkdir(parents=True)
                _link(Path(os.fsdecode(path)), directory / link)
        self._inputs = wanted

    async def finish_call(self, response: Response, tools: Tools) -> None:
        await super().finish_call(response, tools)
        if response.environment is not None:
            self.is_dedicated |= any(kind not in _PACKAGE_KINDS for kind, _ in response.environment.observations)
        if response.changes_path is not None and self.capture is not None and self.capture.relay is not None:
            with self.open_returned(Path(os.fsdecode(response.changes_path))) as archive:
                await self.capture.relay.add_changes(archive, tools, has_failed=response.reason is not None)

    def log_traceback(self, traceback: str) -> None:
        """Keep a requester's text out of the owner's terminal."""

    async def aclose(self, *, is_graceful: bool = False) -> None:
        try:
            await super().aclose(is_graceful=is_graceful)
        finally:
            self.fetching.cancel()

    def _clean_up(self, is_graceful: bool) -> None:
        super()._clean_up(is_graceful)
        delete_files(self._own_directory)


class SandboxedProcess(GuestProcess):
    """A child for sent code in a sandbox."""

    max_frame_bytes = MAX_FRAME_BYTES
    max_processes = MAX_PROCESSES

    def __init__(
        self,
        sandbox: Sandbox,
        directory: Path,
        environment: Environment,
        variables: Mapping[str, str],
        capture: RelayCapture | None,
        *,
        layers: Layers | None = None,
        pid_seed: int = 0,
        is_on_disk: bool = False,
    ) -> None:
        if is_on_disk:
            layers = _create_empty_root(directory / _SCRATCH_NAME)
        self._pid_seed: Final = pid_seed
        self._sandbox: Final = sandbox
        self._layers: Final = layers
        self._has_installation: Final = environment.installed is not None
        self._counted_at = 0.0
        #: A descriptor of the sandbox's root directory.
        self._root: int | None = None
        #: The process with which the sandbox has started.
        self._python: psutil.Process | None = None
        self._checkpoint: Final = variables.get(CHECKPOINT_VARIABLE)
        if self._checkpoint is not None:
            (directory / CHECKPOINT.name).mkdir()
            variables = {**variables, CHECKPOINT_VARIABLE: str(CHECKPOINT)}
        super().__init__(directory, environment, variables, capture, is_on_disk=is_on_disk)

    def _lay_out(self, environment: Environment | None) -> tuple[PurePath, Interpreter, Mapping[str, str]]:
        assert environment is not None  # noqa: S101 -- only a child that runs in place has none
        runtime = list_runtime() if environment.runtime is None else list(environment.runtime.iterdir())
        mounts = [(self._own_directory, FILES), (environment.path, ENVIRONMENT)]
        installed = [] if environment.installed is None else environment.installed.list_mounts()
        command = self._sandbox.build_command(
            environment.python,
            runtime,
            mounts,
            self._layers,
            installed=installed,
            pid_seed=self._pid_seed,
            checkpoint=self._checkpoint,
        )
        python = ENVIRONMENT / "bin" / "python"
        if environment.installed is None:
            command.append(str(python))
        else:
            command += _build_python_command(environment.installed.installation, python)
        return FILES, Interpreter(command, (str(RUNTIME),)), _list_variables(environment, python, SCRATCH[0])

    @property
    def crash_reason(self) -> Reason:
        is_unfit = self._has_installation and self._exit_code == -signal.SIGILL
        # A caller repeats a call that was not set up, which is safe only if it has had no effects.
        return Reason.SETUP_FAILED if is_unfit and NETWORK not in self._sandbox.grants else Reason.CRASHED

    async def start(self) -> None:
        await super().start()
        try:
            chain = psutil.Process(self.launched_pid).children(recursive=True)
            if self._layers is not None and self._sandbox.has_overlay and not self._layers.is_on_disk:
                del chain[0]  # the overlay has its own namespace
            init = chain[0]
            self._python = chain[1]
            self._root = os.open(f"/proc/{init.pid}/root", os.O_PATH | os.O_DIRECTORY)
            if tuple(map(int, re.findall(r"\d+", platform.release())[:2])) >= _LINUX_WITH_OWN_COUNTS:
                self._python.rlimit(psutil.RLIMIT_NPROC, (MAX_PROCESSES, MAX_PROCESSES))
        except (psutil.Error, IndexError, OSError) as exc:
            raise ChildDied from exc

    async def renew(self) -> bool:
        if self._python is None or not self.is_running or self.has_output:
            return False
        self.output.send_tail = None
        if self.capture is not None:
            self.capture.relay = None
        with (
            contextlib.suppress(psutil.Error, ChildDied, ConfigurationError, msgspec.DecodeError),
            trio.move_on_after(RENEWAL_TIMEOUT_S),
        ):
            self._python.send_signal(RENEW_SIGNAL)
            await receive_functions(self)
            self.take_output()  # the earlier job has printed it
            return True
        return False

    async def send(self, message: Setup | Request, body: bytes = b"") -> None:
        with trio.move_on_after(TRANSFER_TIMEOUT_S):
            return await super().send(message, body)
        raise ChildDied

    async def receive(self) -> tuple[bytes, bytes]:
        with trio.move_on_after(TRANSFER_TIMEOUT_S):
            return await super().receive()
        raise ChildDied

    def prepare_directory(self) -> None:
        """Return no directory for a call, because only the child may write to its scratch space."""

    def measure_memory(self) -> int:
        return read_resident_bytes(self.pid, f"/proc/self/fd/{self._root}") or 0

    def measure_scratch(self) -> int:
        if self._root is None:
            return 0
        directories: tuple[PurePath | str, ...] = SCRATCH
        if self._layers is not None:
            directories = (SCRATCH[1],) if self._layers.is_on_disk else ("/", SCRATCH[1])
        try:
            usages = [os.statvfs(f"/proc/self/fd/{self._root}{directory}") for directory in directories]
        except OSError:  # the sandbox has ended, and its mounts are gone
            return 0
        return sum((usage.f_blocks - usage.f_bfree) * usage.f_frsize for usage in usages)

    @property
    def is_crowded(self) -> bool:
        if super().is_crowded:
            return True
        if trio.current_time() < self._counted_at + _COUNT_INTERVAL_S:
            return False
        self._counted_at = trio.current_time()
        threads = 0
        proc = f"/proc/self/fd/{self._root}/proc"
        with contextlib.suppress(OSError):  # the sandbox has ended
            threads = sum(_count_threads(f"{proc}/{pid}") for pid in os.listdir(proc) if pid.isdecimal())
        return threads > MAX_PROCESSES / 2 or self.measure_scratch() > self._sandbox.scratch_bytes / 2

    @contextlib.contextmanager
    def open_returned(self, path: Path) -> Iterator[Path]:
        with contextlib.ExitStack() as cleanup:
            try:
                descriptor = self._open_without_links(path, cleanup)
            except OSError as exc:
                detail = f"cannot return the file {os.fsencode(path).decode(errors='replace')}: {exc.strerror}"
                raise TaskFailed(Reason.EXECUTOR_ERROR, detail, retryable=False) from exc
            link = Path(cleanup.enter_context(tempfile.TemporaryDirectory()), path.name)  # errors show this name
            link.symlink_to(f"/proc/self/fd/{descriptor}")
            yield link

    def _open_without_links(self, path: Path, cleanup: contextlib.ExitStack) -> int:
        """Open a path in the sandbox. The worker would follow a link or ``..`` to its own files."""
        if ".." in path.parts or not any(map(path.is_relative_to, (*SCRATCH, FILES))):
            raise PermissionError(errno.EACCES, f"only inputs and files in {SCRATCH[0]} can be returned")
        descriptor = self._root
        for name in path.parts[1:]:
            descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=descriptor)
            cleanup.callback(os.close, descriptor)
        assert descriptor is not None  # noqa: S101 -- the child has started
        return descriptor

    async def aclose(self, *, is_graceful: bool = False) -> None:
        root, self._root = self._root, None
        if root is not None:
            os.close(root)
        await super().aclose(is_graceful=is_graceful)

    def _clean_up(self, is_graceful: bool) -> None:
        super()._clean_up(is_graceful)
        if self._exit_code is not None and self._exit_code - SIGNAL_BASE in signal.valid_signals():
            self._exit_code = SIGNAL_BASE - self._exit_code


def _list_variables(environment: Environment, python: PurePath, scratch: PurePath) -> dict[str, str]:
    return {
        **list_loader_variables(),
        **list_python_variables(environment.python),
        **TELEMETRY_VARIABLES,
        **{variable: str(scratch / name) for variable, name in OWN_DIRECTORIES.items()},
        "PATH": ":".join((str(python.parent), *SYSTEM_PATH)),
        "LANG": DEFAULT_LOCALE,
        "USER": _USER,
    }


def _build_python_command(installation: Installation, python: PurePath) -> list[str]:
    """Set the caller's variables inside the sandbox. Outside, ``LD_PRELOAD`` would run the caller's code."""
    own = () if installation.python else (str(python.parent),)
    variables = {
        **installation.variables,
        "PATH": ":".join(dict.fromkeys((*own, *installation.programs, *SYSTEM_PATH))),
    }
    assignments = (f"{name}={value}" for name, value in variables.items())
    return ["/usr/bin/env", *assignments, installation.python or str(python)]


def _count_threads(process: str) -> int:
    try:
        return os.stat(f"{process}/task").st_nlink - 2  # a directory has two links of its own
    except OSError:
        return 0


def create_directory(parent: Path, bundle: Path) -> Path:
    """Create a child's directory, with the code of an unpacked bundle."""
    parent.mkdir(mode=0o700, exist_ok=True)
    directory = Path(tempfile.mkdtemp(dir=parent))
    try:
        for name in (CODE_DIRECTORY, ARGUMENTS_FILE, ZONE_FILE):
            if (bundle / name).exists():
                _link(bundle / name, directory / name)
    except OSError:
        delete_tree(directory)
        raise
    return directory


def create_layers(directory: Path, layout: Layout, snapshot: Path | None) -> Layers:
    """Add the caller's layout to a child's directory."""
    (directory / LAYOUT_FILE).write_bytes(layout.encode())
    code = directory / "layer"
    mount_point = directory / MOUNT_POINT
    code.mkdir()
    mount_point.mkdir()
    for root, names in layout.code.items():
        for name in names:
            target = Path(f"{code}{root}", name)
            target.parent.mkdir(parents=True, exist_ok=True)
            with contextlib.suppress(FileExistsError):  # it is imported under two names
                os.link(directory / CODE_DIRECTORY / name, target)
    claimed = [*layout.shared, *layout.offered, *layout.links, *layout.list_code_files()]
    if not os.path.isdir(layout.directory):
        claimed.append(layout.directory)
    lower = {CODE_LAYER: code}
    if snapshot is not None:
        lower[SNAPSHOT_LAYER] = snapshot
    return Layers(lower, mount_point, claimed, is_on_disk=bool(layout.offered))


def _create_empty_root(directory: Path) -> Layers:
    """Create a root directory on disk. It names its user for programs such as whoami and gpg, but not as the owner."""
    (directory / "etc").mkdir(parents=True)
    home = SCRATCH[0] / OWN_DIRECTORIES["HOME"]
    (directory / "etc/passwd").write_text(f"{_USER}:x:{os.getuid()}:{os.getgid()}::{home}:/bin/sh\n")
    (directory / "etc/group").write_text(f"{_USER}:x:{os.getgid()}:\n")
    return Layers({}, directory, is_on_disk=True)


def link_layers(layers: Layers) -> dict[str, str]:
    """Let an ordinary directory stand for a sandbox's root, and return the variable that tells a child so."""
    for layer, source in layers.lower.items():
        link = Path(f"{layers.mount_point}{layer}")
        link.parent.mkdir(exist_ok=True)
        link.symlink_to(source)
    return {PREFIX_VARIABLE: str(layers.mount_point)}


def _link(source: Path, target: Path) -> None:
    if source.is_dir():
        shutil.copytree(source, target, copy_function=os.link)
    else:
        os.link(source, target)


def _name_link(path: bytes) -> PurePath:
    """Return the path of an input in a child's directory. It is stable, so a function can cache what it loads."""
    return PurePath(hashlib.sha256(path).hexdigest()[:16], os.fsdecode(os.path.basename(path)))
