"""The bubblewrap command that isolates sent code."""

from __future__ import annotations

import importlib.util
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

import attrs

from swarm.errors import ConfigurationError

__all__: list[str] = []

#: The interpreter from which the worker's own environment was made.
BASE_PYTHON: Final = os.path.realpath(sys._base_executable)  # type: ignore[attr-defined]
#: The values of ``--grant`` that are not directories.
NETWORK: Final = "network"
GPU: Final = "gpu"

#: In the sandbox: a child's code and inputs, its packages, and this project's modules.
FILES: Final = PurePosixPath("/swarm")
ENVIRONMENT: Final = PurePosixPath("/environment")
RUNTIME: Final = PurePosixPath("/runtime")
#: The only writable directories. They are in memory, because that is the one limit that needs no privileges.
SCRATCH: Final = (PurePosixPath("/tmp"), PurePosixPath("/dev/shm"))  # noqa: S108 -- each sandbox has its own
RESERVED: Final = (FILES, ENVIRONMENT, RUNTIME, *SCRATCH, PurePosixPath("/proc"))

#: All that ``swarm.functions.child`` imports.
_RUNTIME_MODULES: Final = ("attr", "attrs", "msgspec", "orjson", "swarm", "typing_extensions")
_SYSTEM_PATHS: Final = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/nix/store", "/sys/devices/system/cpu"),
    *("/etc/alternatives", "/etc/fonts", "/etc/ld.so.cache", "/etc/localtime"),
)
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
        command = [*self.build_command(), BASE_PYTHON, "-I", "-S", "-c", program]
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

    def build_command(self, mounts: Sequence[tuple[Path, PurePosixPath]] = ()) -> list[str]:
        """Return the arguments that precede a command. ``mounts`` are further read-only directories."""
        command = [str(shutil.which("bwrap")), *_ISOLATION]
        for directory in SCRATCH:
            command += ["--size", str(self.scratch_bytes), "--tmpfs", str(directory)]
        for path in self._list_shared_paths():
            command += ["--ro-bind-try", path, path]
            if self.data is not None and self.data.is_relative_to(real := os.path.realpath(path)):
                hidden = os.path.join(path, self.data.relative_to(real))
                command += ["--tmpfs", hidden, "--remount-ro", hidden]
        for source, target in (*_list_runtime(), *mounts):
            command += ["--ro-bind", str(source), str(target)]
        if NETWORK in self.grants:
            command.append("--share-net")
        if GPU in self.grants:
            for device in Path("/dev").glob("nvidia*"):
                command += ["--dev-bind", str(device), str(device)]
        return [*command, "--remount-ro", "/dev", "--remount-ro", "/", "--chdir", "/", "--"]

    def _list_shared_paths(self) -> Iterator[str]:
        """Yield the paths that are the same inside and outside."""
        yield from _SYSTEM_PATHS
        if not BASE_PYTHON.startswith("/usr/"):  # its prefix may be the owner's home directory
            prefix = os.path.realpath(sys.base_prefix)
            yield from (BASE_PYTHON, os.path.join(prefix, "lib"), os.path.join(prefix, sys.platlibdir))
        for grant in self.grants:
            yield from {NETWORK: _NETWORK_PATHS, GPU: ("/sys",)}.get(grant, (grant,))


def list_loader_variables() -> dict[str, str]:
    """Return the variables without which some interpreters do not start."""
    return {name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ}


def _list_runtime() -> Iterator[tuple[Path, PurePosixPath]]:
    for spec in filter(None, map(importlib.util.find_spec, _RUNTIME_MODULES)):
        file = Path(str(spec.origin))
        source = file if spec.submodule_search_locations is None else file.parent
        yield source, RUNTIME / source.name
