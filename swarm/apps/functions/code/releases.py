"""The releases in an index, and their comparison with what is installed under the same name and version."""

from __future__ import annotations

import contextlib
import email
import functools
import http.client
import io
import platform
import re
import ssl
import sys
import tempfile
import threading
import urllib.request
import zipfile
import zlib
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

import msgspec
from packaging.markers import Marker
from packaging.tags import Tag, compatible_tags, cpython_tags, parse_tag, sys_tags

from swarm.apps.functions.code.bundle import Package
from swarm.apps.functions.distributions import Distribution, count_overwritten
from swarm.content.environment import OWN_PYTHON
from swarm.errors import ConfigurationError
from swarm.system.downloads.indexes import Indexes
from swarm.system.text.counts import list_names

#: The values of environment markers on a worker with a sandbox.
LINUX: Final = {
    "sys_platform": "linux",
    "platform_system": "Linux",
    "platform_machine": platform.machine() if sys.platform == "linux" else "x86_64",
}
#: Enough for the list of files and the metadata of most wheels.
_TAIL_BYTES: Final = 256 * 1024
_TIMEOUT_S: Final = 15.0
#: Threads that read small files at the same time spend most of it competing for the GIL.
_READING: Final = threading.Lock()


class Wheel(msgspec.Struct, frozen=True):
    url: str
    sha256: str

    @property
    def tags(self) -> frozenset[Tag]:
        parts = unquote(urlsplit(self.url).path).removesuffix(".whl").rsplit("-", 3)
        return parse_tag("-".join(parts[1:]) if len(parts) == 4 else "py3-none-any")


class Release(msgspec.Struct, frozen=True):
    """An entry of a lock, with the details that stay on the caller."""

    name: str
    version: str
    wheels: tuple[Wheel, ...]
    marker: str | None = None

    def applies(self, groups: tuple[str, ...] = ()) -> bool:
        """Return whether a worker with this program's version of Python installs it."""
        return not self.marker or Marker(self.marker).evaluate({**LINUX, "dependency_groups": set(groups)}, "lock_file")

    def restrict(self, groups: tuple[str, ...] = ()) -> Release | None:
        """Return a copy whose marker excludes the workers for which it has no wheel, or None if that is all of them.

        A worker without a sandbox may have this machine's system, and one of ``Pool`` another version of Python.
        """
        tags = {tag for wheel in self.wheels for tag in wheel.tags}
        builds = {(tag.interpreter, tag.abi) for tag in tags if tag.platform == "any" or "linux" in tag.platform}
        if builds and not (self.applies(groups) and builds.isdisjoint(_list_worker_builds())):
            return self
        if tags.isdisjoint(_list_own_tags()):
            return None
        condition = "sys_platform != 'linux'"
        return msgspec.structs.replace(self, marker=f"({self.marker}) and {condition}" if self.marker else condition)

    def to_package(self) -> Package:
        hashes = sorted({wheel.sha256 for wheel in self.wheels})
        fields = {"name": self.name, "version": self.version, "hashes": hashes, "marker": self.marker}
        return msgspec.convert(fields, Package)


class _Contents(msgspec.Struct, frozen=True):
    """A distribution's one-line description, and the CRC-32 of each module, or its size if it is compiled."""

    summary: str
    modules: dict[str, int]


def compare_release(release: Release, installed: Distribution, indexes: Indexes) -> str | None:
    """Return a warning if a release differs from the installed one, or cannot be compared with it.

    Raises:
        ConfigurationError: It is another project.
    """
    label = f"{installed.name} {installed.version}"
    built_for = {
        tag for text in re.findall(r"(?m)^Tag: (\S+-\S+-\S+)", installed.read("WHEEL")) for tag in parse_tag(text)
    }
    wheel = max(release.wheels, key=lambda wheel: (wheel.tags == built_for, bool(wheel.tags & _list_own_tags())))
    try:
        theirs = indexes.remember(["contents", wheel.sha256], _Contents, lambda: _read_wheel(wheel, indexes))
    except ConfigurationError:
        return f"The index's {label} was not compared with yours, because it cannot be downloaded."
    with _READING:
        ours = _recall_installed(installed, installed.directory.stat().st_mtime_ns)
    if not _is_same_project(ours, theirs, installed):
        location = urlsplit(wheel.url).hostname or Path(urlsplit(wheel.url).path).parent
        raise ConfigurationError(
            f"{location} has another project named {label}, which workers would install instead of yours",
            hint="name the index that has your package in pip's or uv's settings, here and on the workers\n"
            "or install it from its directory or repository, so that its files are sent",
        )
    changed = sorted({path for path, _ in ours.modules.items() ^ theirs.modules.items()})
    is_same_build = wheel.tags == built_for and release.version == installed.version and not installed.is_repackaged
    if changed and is_same_build:
        return f"Workers install {label} from their index, but yours differs in {list_names(changed)}."
    return None


def _is_same_project(ours: _Contents, theirs: _Contents, installed: Distribution) -> bool:
    """Another build has most modules in common, unless the project has very few. Then its description decides."""
    equal = len(ours.modules.items() & theirs.modules.items())
    if 2 * equal > min(len(ours.modules), len(theirs.modules)):
        return True
    if ours.summary != theirs.summary:
        return False
    is_edited = installed.is_repackaged or count_overwritten(installed, ours.modules) > 0
    return equal > 0 or is_edited or not (ours.modules or theirs.modules)


@functools.cache
def _list_own_tags() -> frozenset[Tag]:
    return frozenset(sys_tags())


@functools.cache
def _list_worker_builds() -> frozenset[tuple[str, str]]:
    """Return the interpreters and ABIs of the wheels that work with a worker's build of this version of Python."""
    version = sys.version_info[:2]
    interpreter = f"cp{OWN_PYTHON.replace('.', '')}"
    tags = (*cpython_tags(version, [interpreter], ["any"]), *compatible_tags(version, interpreter, ["any"]))
    return frozenset((tag.interpreter, tag.abi) for tag in tags)


def _describe(metadata: str, checksums: dict[str, int]) -> _Contents:
    modules = {path: checksum for path, checksum in checksums.items() if checksum}  # empty files prove nothing
    return _Contents(str(email.message_from_string(metadata).get("Summary", "")).strip(), modules)


def _is_compared(path: str) -> bool:
    """Return whether a file is a module outside the tests. Scripts and metadata have a dot in their directory."""
    return re.fullmatch(r"(?!bin/)(\w+/)*\w+\.(py|([\w-]+\.)?so)", path) is not None and "tests" not in path.split("/")


@functools.cache
def _recall_installed(distribution: Distribution, _modified_ns: int) -> _Contents:
    """Read a distribution once, however many pools the program creates."""
    return _read_installed(distribution)


def _read_installed(distribution: Distribution) -> _Contents:
    checksums = {}
    for path in filter(_is_compared, distribution.list_files()):
        with contextlib.suppress(OSError), open(f"{distribution.directory.parent}/{path}", "rb") as file:
            checksums[path] = zlib.crc32(file.read()) if path.endswith(".py") else file.seek(0, io.SEEK_END)
    return _describe(distribution.read("METADATA") or distribution.read("PKG-INFO"), checksums)


def _read_wheel(wheel: Wheel, indexes: Indexes) -> _Contents:
    """Read the end of a wheel. If its index needs a login or serves no ranges, have uv download all of it."""
    with contextlib.suppress(http.client.HTTPException, OSError, ValueError, zipfile.BadZipFile):
        if wheel.url.startswith("http"):
            return _read_archive(zipfile.ZipFile(_RemoteFile(wheel.url, indexes.get_tls_context(wheel.url, _trust))))
    # If the program exits meanwhile, the directory is removed while uv is still writing to it.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as target:
        options = ("--no-deps", "--no-build", f"--python={sys.executable}", f"--target={target}")
        indexes.run(["pip", "install", wheel.url, *options])
        return _read_installed(Distribution("", "", next(Path(target).glob("*.dist-info"))))


@functools.cache
def _trust(authorities: Path | None) -> ssl.SSLContext:
    context = ssl.create_default_context()
    if authorities is not None:
        context.load_verify_locations(authorities)
    return context


def _read_archive(archive: zipfile.ZipFile) -> _Contents:
    metadata = ""
    checksums = {}
    for member in archive.infolist():
        path = re.sub(r"^[^/]+\.data/(pure|plat)lib/", "", member.filename)
        if re.fullmatch(r"[^/]+\.dist-info/METADATA", path):
            metadata = archive.read(member).decode(errors="replace")
        elif _is_compared(path):
            checksums[path] = member.CRC if path.endswith(".py") else member.file_size
    return _describe(metadata, checksums)


class _RemoteFile(io.RawIOBase):
    """A file that is read with HTTP range requests."""

    def __init__(self, url: str, context: ssl.SSLContext) -> None:
        self._url = url
        self._context = context
        self._size_bytes = 0
        self._fetch(0, 1)
        self._position = 0
        self._tail_start = max(0, self._size_bytes - _TAIL_BYTES)
        self._tail = self._fetch(self._tail_start, self._size_bytes)

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._position = offset + {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size_bytes}[whence]
        return self._position

    def read(self, size: int = -1) -> bytes:
        start = self._position
        self._position = self._size_bytes if size < 0 else min(start + size, self._size_bytes)
        if start < self._tail_start and size:
            return self._fetch(start, self._position)
        return self._tail[start - self._tail_start : self._position - self._tail_start]

    def _fetch(self, start: int, end: int) -> bytes:
        """Return a range, and learn the file's size."""
        request = urllib.request.Request(self._url, headers={"Range": f"bytes={start}-{end - 1}"})  # noqa: S310 -- HTTP
        with urllib.request.urlopen(request, timeout=_TIMEOUT_S, context=self._context) as response:  # noqa: S310
            if response.status != http.HTTPStatus.PARTIAL_CONTENT:
                raise OSError("the index serves no ranges")
            self._size_bytes = int(response.headers.get("Content-Range", "").rpartition("/")[2])
            return bytes(response.read())
