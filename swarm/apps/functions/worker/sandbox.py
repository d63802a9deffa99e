"""The bubblewrap command that isolates sent code."""

from __future__ import annotations

import contextlib
import functools
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path, PurePath, PurePosixPath
from typing import Final

import attrs

from swarm.apps.functions.worker.pythons import BASE_PYTHON, Python, list_runtime
from swarm.apps.functions.worker.system_settings import find_private, list_settings
from swarm.content.environment import TEMPORARY_NAME
from swarm.content.layout import CODE_LAYER, SNAPSHOT_LAYER, UPPER_LAYER, find_root
from swarm.errors import ConfigurationError
from swarm.system.platform.resources import list_gpu_devices
from swarm.system.process import apparmor

#: The values of ``--grant`` that are not directories.
NETWORK: Final = "network"
GPU: Final = "gpu"

#: In the sandbox: a child's code and inputs, its packages, and this project's modules.
FILES: Final = PurePosixPath("/swarm")
ENVIRONMENT: Final = PurePosixPath("/environment")
RUNTIME: Final = PurePosixPath("/runtime")
#: The checkpoint of the sandbox's only call, if that has one.
CHECKPOINT: Final = FILES / "checkpoint"
#: The other writable directories. They are in memory, because that is the one limit that needs no privileges.
SCRATCH: Final = (PurePosixPath("/tmp"), PurePosixPath("/dev/shm"))  # noqa: S108 -- each sandbox has its own
#: Below the scratch directory. A child can then tell its temporary files from those that were meant to stay.
OWN_DIRECTORIES: Final = {"HOME": "swarm-home", "TMPDIR": TEMPORARY_NAME}
RESERVED: Final = (FILES, ENVIRONMENT, RUNTIME, *SCRATCH, PurePosixPath("/proc"))

_SYSTEM_PATHS: Final = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/nix/store", "/sys/devices/system/cpu"),
    *("/etc/alternatives", "/etc/fonts", "/etc/ld.so.cache", "/etc/localtime", "/etc/mime.types"),
    *("/var/cache/fontconfig", "/var/lib/aspell", "/var/lib/ghostscript", "/var/lib/libreoffice", "/var/lib/texmf"),
)
#: Below an interpreter's prefix, which may be the owner's home directory. The last ones are conda's.
_PREFIX_PATHS: Final = ("lib", "lib64", "share/zoneinfo", "ssl/cacert.pem", "ssl/cert.pem")
#: Without the network, only the sandbox's own names resolve.
_HOSTS_FILE: Final = Path(__file__).with_name("hosts")
#: ``SSL_CERT_FILE`` often names these public certificates, and HTTP clients load them even if they never connect.
_CA_BUNDLES: Final = (
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs/ca-certificates.crt",
)
_NETWORK_PATHS: Final = (
    *("/etc/hosts", "/etc/nsswitch.conf", "/etc/resolv.conf", "/etc/services"),
    *("/etc/ca-certificates", "/etc/pki/ca-trust", "/etc/pki/tls/certs", "/etc/ssl/cert.pem", "/etc/ssl/certs"),
)
_LAUNCHER: Final = (BASE_PYTHON.executable, "-I", "-S", str(Path(__file__).with_name("process_ids.py")))
_ISOLATION: Final = (
    *("--unshare-all", "--unshare-user", "--disable-userns", "--cap-drop", "ALL"),
    *("--die-with-parent", "--new-session", "--hostname", "sandbox", "--proc", "/proc", "--dev", "/dev"),
)
#: It runs in an outer namespace, because bubblewrap's own overlays need 0.11, and their size cannot be limited.
_MOUNT_OVERLAY: Final = """
set -e
mount -n -t tmpfs -o "size=$1" tmpfs "$2"
mkdir "$2/root" "$2/upper" "$2/work"
ln -s "$3" "$2/code"
[ -z "$4" ] || ln -s "$4" "$2/snapshot"
layers=lowerdir=code${4:+:snapshot},upperdir=upper,workdir=work
(cd "$2" && exec mount -n -t overlay -o "userxattr,$layers" overlay root)
shift 4
exec "$@"
"""
#: A program that prints something only if the supervisor works.
_PROBE: Final = "from swarm.apps.functions.guest import can_supervise; can_supervise() and print(True)"
_CHECK_TIMEOUT_S: Final = 60.0
#: Linux follows at most this many links in a path.
_MAX_LINKS: Final = 40
_INSTALL_HINT: Final = (
    "install it with 'sudo apt install bubblewrap', or on x86-64 without root with "
    "'micromamba create -p ~/bwrap -c conda-forge bubblewrap', and put ~/bwrap/bin first on PATH"
)
_NAMESPACE_HINT: Final = "it needs bubblewrap 0.8 or later, and user namespaces, which most containers forbid"
_WAIVER_HINT: Final = (
    "with --sandbox off instead, requesters get all of this user's access, "
    "and the worker cannot serve programs that use --read or --files"
)
#: The first version that has ``--disable-userns``.
_MIN_BUBBLEWRAP: Final = (0, 8)


@attrs.frozen
class Layers:
    """The parts of a writable root directory, which may have a caller's layout.

    Attributes:
        lower: The worker's directory for each of the sandbox's lower layers.
        mount_point: An empty directory.
        claimed: The caller's files and directories. They hide the worker's own.
        is_on_disk: The mount point itself is the root directory, because its files may not fit in memory.
    """

    lower: Mapping[str, Path]
    mount_point: Path
    claimed: Sequence[str] = ()
    is_on_disk: bool = False


@attrs.frozen(kw_only=True)
class Sandbox:
    """What a worker's owner lets sent code see.

    Attributes:
        grants: The values of ``--grant``.
        data: The worker's data directory. It stays hidden even within a granted directory.
        scratch_bytes: The size of each scratch directory.
        has_overlay: Without an overlay, each process copies its lower layers.
        can_supervise: A check has shown that the supervisor works in it.
    """

    grants: tuple[str, ...] = ()
    data: Path | None = None
    scratch_bytes: int = 1_000_000
    has_overlay: bool = False
    can_supervise: bool = False

    def check(self) -> Sandbox:
        """Return this sandbox with ``can_supervise`` set, or raise ``ConfigurationError`` if no child can start."""
        if sys.platform != "linux":
            raise ConfigurationError("the sandbox for sent code works only on Linux", hint=_WAIVER_HINT)
        if find_bubblewrap() is None:
            hint = f"{apparmor.choose_remedy() if apparmor.is_restrictive() else _INSTALL_HINT}\n{_WAIVER_HINT}"
            raise ConfigurationError("the sandbox for sent code needs bubblewrap", hint=hint)
        done = self._try(f"import sys; sys.path.append('{RUNTIME}'); import swarm.apps.functions.child; {_PROBE}")
        if done.returncode:
            cause = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            hint = f"{apparmor.choose_remedy() if apparmor.is_restrictive() else _NAMESPACE_HINT}\n{_WAIVER_HINT}"
            raise ConfigurationError(f"the sandbox for sent code does not start: {cause}", hint=hint)
        return attrs.evolve(self, can_supervise=bool(done.stdout))

    def add_overlay(self) -> Sandbox:
        """Return a sandbox with an overlay if that works here. An upper layer in memory needs Linux 6.6."""
        sandbox = attrs.evolve(self, has_overlay=True)
        with tempfile.TemporaryDirectory() as lower, tempfile.TemporaryDirectory() as mount_point:
            os.mkdir(f"{lower}/old")
            program = f"import os; os.rmdir('old'); os.mkdir('old'); assert os.listxattr('{UPPER_LAYER}/old')"
            done = sandbox._try(program, Layers({CODE_LAYER: Path(lower)}, Path(mount_point)))
        return self if done.returncode else sandbox

    def _try(self, program: str, layers: Layers | None = None) -> subprocess.CompletedProcess[bytes]:
        command = self.build_command(BASE_PYTHON, list_runtime(), layers=layers, has_settings=False)
        command += [BASE_PYTHON.executable, "-I", "-S", "-c", program]
        variables = list_loader_variables()
        return subprocess.run(command, env=variables, capture_output=True, timeout=_CHECK_TIMEOUT_S, check=False)

    def build_command(
        self,
        python: Python,
        runtime: Sequence[Path],
        mounts: Sequence[tuple[Path, PurePosixPath]] = (),
        layers: Layers | None = None,
        *,
        installed: Sequence[tuple[Path, PurePosixPath]] = (),
        pid_seed: int = 0,
        checkpoint: str | None = None,
        has_settings: bool = True,
    ) -> list[str]:
        """Return the arguments that precede a command.

        Args:
            python: The interpreter that it may run.
            runtime: The modules that a child needs.
            mounts: Further read-only directories.
            layers: By default, the root directory is read-only.
            installed: The caller's directories, which may have links. They hide the worker's own.
            pid_seed: Sandboxes with different seeds get different process IDs.
            checkpoint: The directory to mount at ``CHECKPOINT``.
            has_settings: It gets ``system_settings``, whose first search for secrets would delay a worker's start.
        """
        command = [*_LAUNCHER, str(pid_seed), *self._mount_root(layers), *_ISOLATION, *self._mount_scratch(SCRATCH[1])]
        for name in OWN_DIRECTORIES.values():
            command += ["--dir", str(SCRATCH[0] / name)]
        claimed = [*(layers.claimed if layers else ()), *(str(target) for _, target in installed)]
        for path in list_settings() if has_settings else ():
            command += self._mount_shared(path, [*claimed, *find_private(path)])
        for path in self._list_mount_points(python, claimed):
            command += self._mount_shared(path, claimed)
        for source in runtime:
            command += ["--ro-bind", str(source), str(RUNTIME / source.name)]
        for source, target in mounts:
            command += ["--ro-bind", str(source), str(target)]
        if checkpoint is not None:
            command += ["--bind", checkpoint, str(CHECKPOINT)]
        command += self._grant_devices()
        for source, target in installed:  # bubblewrap would follow their links to any later mount point
            command += ["--ro-bind", str(source), str(target)]
        if layers is None:
            command += ["--remount-ro", "/"]
        return [*command, "--remount-ro", "/dev", "--chdir", "/", "--"]

    def _grant_devices(self) -> Iterator[str]:
        if NETWORK in self.grants:
            yield "--share-net"
        else:
            yield from ("--ro-bind", str(_HOSTS_FILE), "/etc/hosts")
        if GPU in self.grants:
            for device in list_gpu_devices():
                yield from ("--dev-bind", str(device), str(device))

    def _mount_scratch(self, directory: PurePath) -> list[str]:
        return ["--size", str(self.scratch_bytes), "--tmpfs", str(directory)]

    def _mount_root(self, layers: Layers | None) -> list[str]:
        bwrap = str(find_bubblewrap())
        if layers is None:
            return [bwrap, *self._mount_scratch(SCRATCH[0])]
        if layers.is_on_disk:
            command = [bwrap, "--bind", str(layers.mount_point), "/"]
        elif self.has_overlay:
            command = [bwrap, *self._mount_overlay(layers), bwrap, "--uid", str(os.getuid()), "--gid", str(os.getgid())]
            command += ["--bind", f"{layers.mount_point}/root", "/"]
            command += ["--ro-bind", f"{layers.mount_point}/upper", UPPER_LAYER]
        else:
            command = [bwrap, *self._mount_scratch(PurePath("/"))]
        for layer, source in layers.lower.items():
            command += ["--ro-bind", str(source), layer]
        return command

    def _mount_overlay(self, layers: Layers) -> list[str]:
        command = ["--unshare-user", "--uid", "0", "--gid", "0", "--cap-add", "ALL", "--die-with-parent"]
        command += ["--dev-bind", "/", "/", "--chdir", "/", "/bin/sh", "-c", _MOUNT_OVERLAY, "sh"]
        lower = (layers.lower.get(layer, "") for layer in (CODE_LAYER, SNAPSHOT_LAYER))
        return [*command, *map(str, (self.scratch_bytes, layers.mount_point, *lower))]

    def _mount_shared(self, path: str, claimed: Sequence[str]) -> Iterator[str]:
        """Yield the arguments that show one of the worker's paths, apart from its data and the claimed paths."""
        real = os.path.realpath(path)
        claimed = [one for one in claimed if find_root(one, [path])]
        if not claimed:
            yield from ("--ro-bind-try", path, path)
            if self.data is not None and self.data.is_relative_to(real):
                hidden = os.path.join(path, self.data.relative_to(real))
                yield from ("--tmpfs", hidden, "--remount-ro", hidden)
        elif path not in claimed and os.path.isdir(path) and Path(real) != self.data:
            for child in Path(path).iterdir():
                if not child.is_symlink():
                    yield from self._mount_shared(str(child), claimed)
                elif not any(find_root(one, [str(child)]) for one in claimed):  # a mount would expose its target
                    yield from ("--symlink", os.readlink(child), str(child))

    def _list_mount_points(self, python: Python, claimed: Sequence[str]) -> Iterator[str]:
        """Yield the paths to mount. The claimed paths hide any grants within them."""
        shared = [
            path for path in self._list_shared_paths(python) if not (path in self.grants and find_root(path, claimed))
        ]
        for path in shared:
            target = _follow_shared_links(path, shared)
            if target == path or not find_root(target, claimed):
                yield target

    def _list_shared_paths(self, python: Python) -> Iterator[str]:
        """Yield the paths that are the same inside and outside."""
        yield from _SYSTEM_PATHS
        if not python.executable.startswith("/usr/"):
            yield python.executable
            yield from (os.path.join(python.prefix, path) for path in _PREFIX_PATHS)
        if NETWORK not in self.grants:
            yield from _CA_BUNDLES
        for grant in self.grants:
            yield from {NETWORK: _NETWORK_PATHS, GPU: ("/sys",)}.get(grant, (grant,))


def create_gpu_devices() -> None:
    """Initialize CUDA once. After a reboot, a setuid helper creates its devices, and that cannot run in a sandbox."""
    if not os.path.exists("/dev/nvidia-uvm"):
        command = [BASE_PYTHON.executable, "-I", "-S", "-c", "import ctypes; ctypes.CDLL('libcuda.so.1').cuInit(0)"]
        with contextlib.suppress(subprocess.TimeoutExpired):
            subprocess.run(command, capture_output=True, timeout=_CHECK_TIMEOUT_S, check=False)


def can_supervise_without_sandbox() -> bool:
    """Try the supervisor in a new process, because a worker has threads and must not fork."""
    if sys.platform != "linux":
        return False
    return bool(subprocess.run([sys.executable, "-P", "-c", _PROBE], capture_output=True, check=False).stdout)


def _follow_shared_links(path: str, shared: Sequence[str]) -> str:
    """Follow the links in a path that are links in the sandbox too, because they lie in a shared directory.

    bubblewrap 0.12 does not mount on a link. To grant /usr/local/cuda, which links to /opt/cuda, mount /opt/cuda.
    """
    for _ in range(_MAX_LINKS):
        parts = (*reversed(Path(path).parents), Path(path))
        link = next((part for part in parts if find_root(str(part.parent), shared) and os.path.islink(part)), None)
        if link is None:
            break
        path = os.path.normpath(link.parent / link.readlink() / Path(path).relative_to(link))
    return path


def list_python_variables(python: Python) -> dict[str, str]:
    """Return the paths of CAs and time zones for a Python from the root, which would look where it was built."""
    own_bundle = os.path.join(python.prefix, "ssl/cacert.pem")
    if not os.path.exists(own_bundle) or os.path.exists(os.path.join(python.prefix, "conda-meta")):
        return {}
    return {
        "SSL_CERT_FILE": next(filter(os.path.exists, _CA_BUNDLES), own_bundle),
        "PYTHONTZPATH": os.path.join(python.prefix, "share/zoneinfo"),
    }


def list_loader_variables() -> dict[str, str]:
    """Return the variables without which some interpreters do not start."""
    return {name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ}


def find_bubblewrap() -> str | None:
    """Return the system's bubblewrap, or the copy that comes with the one-line installer's Python."""
    return choose_bubblewrap(shutil.which("bwrap"), Path(sys.base_prefix, "bin/bwrap"))


def choose_bubblewrap(system: str | None, bundled: Path) -> str | None:
    """Prefer the system's copy. It gets security updates, and Ubuntu's AppArmor profile covers only that path."""
    if bundled.exists() and (system is None or (Path(system) != bundled and _read_version(system) < _MIN_BUBBLEWRAP)):
        return str(bundled)
    return system


@functools.cache
def _read_version(program: str) -> tuple[int, ...]:
    try:
        output = subprocess.run([program, "--version"], capture_output=True, check=False).stdout
    except OSError:
        return ()
    return tuple(map(int, re.findall(rb"\d+", output)))
