"""The builds of Python for workers. The root downloads each from conda-forge, and repacks it as one tar archive.

A new machine cannot be expected to unpack conda's formats, which need zstd or bzip2.
"""

from __future__ import annotations

import functools
import gzip
import hashlib
import io
import re
import sys
import tarfile
import zipfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from swarm.installer.python import WORKER_PYTHON, Build, read_lock

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

CHANNEL: Final = "https://conda.anaconda.org/conda-forge"
#: Files for compilers, debuggers, readers, and programs that embed Python.
#: After a change, run ``scripts/lock.py --python``.
_UNUSED: Final = re.compile(
    r"(Library/)?(include|info|man|share/(doc|info|man|terminfo))/.*|.*\.(a|lib|pdb|pyc)|lib/libpython.*\.so.*"
)


def read_builds() -> dict[str, Build]:
    """Return the builds on which installed workers run, by conda's names for their platforms."""
    return read_lock()[WORKER_PYTHON]


def find_build(sha256: str) -> Build | None:
    builds = (build for platforms in read_lock().values() for build in platforms.values())
    return next((build for build in builds if build.sha256 == sha256), None)


def ensure_archive(build: Build) -> Path:
    """Return a build's archive in the root's cache. The first call blocks while it downloads the packages.

    Raises:
        DownloadError: A package cannot be downloaded.
        OSError: The cache cannot be written.
    """
    from swarm.system.downloads.files import ensure_cached  # slow to import

    return ensure_cached(f"python-{build.sha256}.tar.gz", functools.partial(write_archive, build.packages))


def write_archive(packages: Mapping[str, str], path: Path) -> str:
    """Download and join some packages, and return the digest of the uncompressed archive."""
    from swarm.system.downloads.files import download

    digest = hashlib.sha256()
    with gzip.open(path, "wb", compresslevel=6) as archive:
        for name, sha256 in packages.items():
            package = path.with_name(sha256)
            download(f"{CHANNEL}/{name}", sha256, package)
            for member in _read_members(package):
                digest.update(member)
                archive.write(member)
            package.unlink()
        end = bytes(2 * tarfile.BLOCKSIZE)
        digest.update(end)
        archive.write(end)
    return digest.hexdigest()


def _read_members(package: Path) -> Iterator[bytes]:
    """Yield a package's files with their original headers. Those that ``tarfile`` writes may vary with its version."""
    with zipfile.ZipFile(package) as outer:
        (name,) = (name for name in outer.namelist() if name.startswith("pkg-"))
        data = zstd.decompress(outer.read(name))
    with tarfile.open(fileobj=io.BytesIO(data)) as inner:
        for member in inner:
            if not _UNUSED.fullmatch(member.name):
                padding_bytes = -member.size % tarfile.BLOCKSIZE
                yield data[member.offset : member.offset_data + member.size + padding_bytes]
