"""Everything that a test may need besides Python, with the way to install it."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs

#: Debian keeps servers here, but leaves these directories out of an ordinary user's PATH.
SERVER_DIRECTORIES: Final = ("/usr/sbin", "/sbin")


@attrs.frozen
class Service:
    """A server, tool or privilege.

    Args:
        description: The text for ``pytest --markers``.
        programs: Each program that must be on the PATH, with its Debian package.
        installer: A script that installs the service for this user, and does nothing if it is installed.
        needs_root: Whether only root can use the service.
        allows_user_namespace: Whether the root of a user namespace is enough.
        is_exhaustive: Whether only ``exhaustive`` tests use it, so that CI does not install it.
    """

    description: str
    programs: Mapping[str, str] = attrs.Factory(dict)
    installer: str | None = None
    needs_root: bool = False
    allows_user_namespace: bool = False
    is_exhaustive: bool = False

    def list_missing_packages(self) -> list[str]:
        return [package for program, package in self.programs.items() if not _is_installed(program)]

    def find_obstacle(self) -> str | None:
        """Return the reason why this user cannot use the service, with a remedy."""
        if packages := self.list_missing_packages():
            return f"needs system packages: sudo apt-get install {' '.join(packages)}"
        if self.allows_user_namespace and os.geteuid() != 0:
            return "needs namespaces: scripts/dev/user_namespace .venv/bin/pytest -m netns"
        if self.needs_root and not self.allows_user_namespace and not _is_real_root():
            return "needs root"
        return None


#: Each name is also a marker of pytest.
SERVICES: Final = {
    "arm": Service(
        "QEMU and Python for 64-bit Arm",
        {
            "qemu-aarch64-static": "qemu-user-static",
            "/usr/aarch64-linux-gnu/lib/ld-linux-aarch64.so.1": "libc6-arm64-cross",
        },
        installer="scripts/dev/arm",
        is_exhaustive=True,
    ),
    "bindfs": Service("bindfs, which imitates the caches of a network file system", {"bindfs": "bindfs"}),
    "browser": Service("Chromium", {"chromium-headless-shell": "chromium-headless-shell"}),
    "curl": Service("curl, for the commands of the guides", {"curl": "curl"}),
    "git": Service("Git", {"git": "git"}),
    "hardhat": Service("a Hardhat chain, or its npm packages", installer="scripts/contract/setup"),
    "kubo": Service("a Kubo daemon", installer="scripts/dev/kubo"),
    "locales": Service("the sources of locales", {"locale-gen": "locales"}),
    "lsof": Service("lsof, which lists open files on a Mac", {"lsof": "lsof"}),
    "netns": Service(
        "network, mount or process namespaces",
        {"ip": "iproute2", "nft": "nftables", "unshare": "util-linux"},
        needs_root=True,
        allows_user_namespace=True,
    ),
    "other_python": Service("a second version of Python", installer="scripts/dev/other_python"),
    "postgres": Service("PostgreSQL and PgBouncer", {"initdb": "postgresql", "pgbouncer": "pgbouncer"}),
    "powershell": Service("PowerShell", installer="scripts/dev/powershell"),
    "proxy": Service("nginx or Tinyproxy", {"nginx": "nginx", "tinyproxy": "tinyproxy-bin"}),
    "redis": Service("a Redis server", {"redis-server": "redis-server"}),
    "s3": Service("SeaweedFS, an S3 server", installer="scripts/dev/seaweedfs"),
    "sandbox": Service("bubblewrap and user namespaces", {"bwrap": "bubblewrap", "unshare": "util-linux"}),
    "slurm": Service(
        "a Slurm cluster", {"slurmctld": "slurmctld", "slurmd": "slurmd", "sbatch": "slurm-client"}, needs_root=True
    ),
    "ssh": Service("the OpenSSH client", {"ssh": "openssh-client"}),
    "sshd": Service("hosts with an OpenSSH server", {"sshd": "openssh-server"}, needs_root=True),
    "superuser": Service("root, to act as another user", needs_root=True),
    "systemd": Service("systemd's tools, which check units", {"systemd-analyze": "systemd"}),
    "wget": Service("GNU Wget and BusyBox", {"wget": "wget", "busybox": "busybox"}),
    "wine": Service(
        "Wine and Python for Windows",
        {"wine": "wine", "/usr/lib/wine/wine64": "wine64", "x86_64-w64-mingw32-gcc": "gcc-mingw-w64-x86-64-win32"},
        installer="scripts/dev/wine",
        is_exhaustive=True,
    ),
}


def add_server_directories() -> None:
    """Extend this process's PATH, so that an ordinary user finds the servers too."""
    os.environ["PATH"] = os.pathsep.join(dict.fromkeys([*os.get_exec_path(), *SERVER_DIRECTORIES]))


def _is_installed(program: str) -> bool:
    return bool(shutil.which(program)) or any(Path("/usr/lib/postgresql").glob(f"*/bin/{program}"))


def _is_real_root() -> bool:
    """Return whether this process can become another user. A user namespace maps only one ID."""
    if sys.platform != "linux":
        return os.geteuid() == 0
    return os.geteuid() == 0 and Path("/proc/self/uid_map").read_text().split()[2:] != ["1"]
