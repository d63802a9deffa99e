"""The bubblewrap command that isolates sent code."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

import attrs

from swarm.errors import ConfigurationError
from swarm.worker.code.pythons import BASE_PYTHON, Python, list_runtime

__all__: list[str] = []

#: The values of ``--grant`` that are not directories.
NETWORK: Final = "network"
GPU: Final = "gpu"

#: In the sandbox: a child's code and inputs, its packages, and this project's modules.
FILES: Final = PurePosixPath("/swarm")
ENVIRONMENT: Final = PurePosixPath("/environment")
RUNTIME: Final = PurePosixPath("/runtime")
#: The only writable directories. They are in memory, because that is the one limit that needs no privileges.
SCRATCH: Final = (PurePosixPath("/tmp"), PurePosixPath("/dev/shm"))  # noqa: S108 -- each sandbox has its own
#: Below the scratch directory. A child can then tell its temporary files from those that were meant to stay.
OWN_DIRECTORIES: Final = {"HOME": "swarm-home", "TMPDIR": "swarm-tmp"}
RESERVED: Final = (FILES, ENVIRONMENT, RUNTIME, *SCRATCH, PurePosixPath("/proc"))

_SYSTEM_PATHS: Final = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/nix/store", "/sys/devices/system/cpu"),
    *("/etc/alternatives", "/etc/fonts", "/etc/ld.so.cache", "/etc/localtime", "/etc/mime.types"),
)
#: Below an interpreter's prefix, which may be the owner's home directory. The last ones are conda's.
_PREFIX_PATHS: Final = ("lib", "lib64", "share/zoneinfo", "ssl/cacert.pem", "ssl/cert.pem")
#: Without the network, only the sandbox's own names resolve.
_HOSTS_FILE: Final = Path(__file__).with_name("hosts")
_NETWORK_PATHS: Final = (
    *("/etc/hosts", "/etc/nsswitch.conf", "/etc/resolv.conf", "/etc/services"),
    *("/etc/ca-certificates", "/etc/pki/ca-trust", "/etc/pki/tls/certs", "/etc/ssl/cert.pem", "/etc/ssl/certs"),
)
_ISOLATION: Final = (
    *("--unshare-all", "--unshare-user", "--disable-userns", "--cap-drop", "ALL"),
    *("--die-with-parent", "--new-session", "--hostname", "sandbox", "--proc", "/proc", "--dev", "/dev"),
)
_CHECK_TIMEOUT_S: Final = 60.0
_WAIVER_HINT: Final = "to give requesters all of this user's access instead, add --sandbox off"


@attrs.frozen(kw_only=True)
class Sandbox:
    """What a worker's owner lets sent code see.

    Attributes:
        grants: The values of ``--grant``.
        data: The worker's data directory. It stays hidden even within a granted directory.
        scratch_bytes: The size of each scratch directory.
    """

    grants: tuple[str, ...] = ()
    data: Path | None = None
    scratch_bytes: int = 1_000_000

    def check(self) -> None:
        """Raise ``ConfigurationError`` unless a child can start in this sandbox."""
        if sys.platform != "linux":
            raise ConfigurationError("the sandbox for sent code works only on Linux", hint=_WAIVER_HINT)
        if shutil.which("bwrap") is None:
            hint = f"install the package, for example with: sudo apt install bubblewrap\n{_WAIVER_HINT}"
            raise ConfigurationError("the sandbox for sent code needs bubblewrap", hint=hint)
        program = f"import sys; sys.path.append('{RUNTIME}'); import swarm.functions.child"
        command = [*self.build_command(BASE_PYTHON, list_runtime()), BASE_PYTHON.executable, "-I", "-S", "-c", program]
        done = subprocess.run(
            command, env=list_loader_variables(), capture_output=True, timeout=_CHECK_TIMEOUT_S, check=False
        )
        if done.returncode:
            cause = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            raise ConfigurationError(
                f"the sandbox for sent code does not start: {cause}",
                hint="it needs bubblewrap 0.8 and user namespaces, which Ubuntu's AppArmor and most containers "
                f"restrict; see docs/sent-code.md\n{_WAIVER_HINT}",
            )

    def build_command(
        self, python: Python, runtime: Sequence[Path], mounts: Sequence[tuple[Path, PurePosixPath]] = ()
    ) -> list[str]:
        """Return the arguments that precede a command.

        Args:
            python: The interpreter that it may run.
            runtime: The modules that a child needs.
            mounts: Further read-only directories.
        """
        command = [str(shutil.which("bwrap")), *_ISOLATION]
        for directory in SCRATCH:
            command += ["--size", str(self.scratch_bytes), "--tmpfs", str(directory)]
        for name in OWN_DIRECTORIES.values():
            command += ["--dir", str(SCRATCH[0] / name)]
        for path in self._list_shared_paths(python):
            command += ["--ro-bind-try", path, path]
            if self.data is not None and self.data.is_relative_to(real := os.path.realpath(path)):
                hidden = os.path.join(path, self.data.relative_to(real))
                command += ["--tmpfs", hidden, "--remount-ro", hidden]
        for source in runtime:
            command += ["--ro-bind", str(source), str(RUNTIME / source.name)]
        for source, target in mounts:
            command += ["--ro-bind", str(source), str(target)]
        if NETWORK in self.grants:
            command.append("--share-net")
        else:
            command += ["--ro-bind", str(_HOSTS_FILE), "/etc/hosts"]
        if GPU in self.grants:
            for device in Path("/dev").glob("nvidia*"):
                command += ["--dev-bind", str(device), str(device)]
        return [*command, "--remount-ro", "/dev", "--remount-ro", "/", "--chdir", "/", "--"]

    def _list_shared_paths(self, python: Python) -> Iterator[str]:
        """Yield the paths that are the same inside and outside."""
        yield from _SYSTEM_PATHS
        if not python.executable.startswith("/usr/"):
            yield python.executable
            yield from (os.path.join(python.prefix, path) for path in _PREFIX_PATHS)
        for grant in self.grants:
            yield from {NETWORK: _NETWORK_PATHS, GPU: ("/sys",)}.get(grant, (grant,))


def list_loader_variables() -> dict[str, str]:
    """Return the variables without which some interpreters do not start."""
    return {name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ}
