"""The lock of the builds of Python that a root serves. A worker verifies its downloads against its own copy."""

from __future__ import annotations

import functools
import platform
import sys
from pathlib import Path
from typing import Final

import msgspec

LOCK_FILE: Final = Path(__file__).with_name("python.json")
#: The version on which installed workers run. The other versions are only for sent code.
WORKER_PYTHON: Final = "3.14"
#: The oldest systems on which the builds work.
MIN_GLIBC: Final = (2, 28)
MIN_MACOS: Final = (14, 0)
#: conda's names for the platforms that can run sent code.
_PLATFORMS: Final = {
    ("Linux", "x86_64"): "linux-64",
    ("Linux", "aarch64"): "linux-aarch64",
    ("Darwin", "arm64"): "osx-arm64",
}


class Build(msgspec.Struct, frozen=True):
    """One version of Python for one platform.

    Attributes:
        sha256: The digest of the archive before compression, which therefore does not depend on the root's zlib.
        packages: The digest of each package, by its path in conda-forge.
    """

    sha256: str
    packages: dict[str, str]


@functools.cache
def read_lock() -> dict[str, dict[str, Build]]:
    """Return the builds by their minor version, and then by conda's name for their platform."""
    return msgspec.json.decode(LOCK_FILE.read_bytes(), type=dict[str, dict[str, Build]])


def list_local_builds() -> dict[str, Build]:
    """Return the builds that work on this machine, by their minor version."""
    name = _PLATFORMS.get((platform.system(), platform.machine()))
    if name is None or not _is_system_supported():
        return {}
    return {version: builds[name] for version, builds in read_lock().items() if name in builds}


def _is_system_supported() -> bool:
    if platform.system() == "Darwin":
        return _parse_version(platform.mac_ver()[0]) >= MIN_MACOS
    library, version = platform.libc_ver()
    # Raspberry Pi OS can have 32-bit programs on a 64-bit kernel.
    return library == "glibc" and _parse_version(version) >= MIN_GLIBC and sys.maxsize > 2**32


def _parse_version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split(".") if part.isdigit())
