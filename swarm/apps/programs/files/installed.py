"""The upload of the packages that travel as they are installed. ``swarm.content.installed`` has the format."""

from __future__ import annotations

import gzip
import importlib.util
import os
import stat
import sys
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from swarm.apps.functions.code.installed import Installed, Package
from swarm.apps.functions.code.packing import Project
from swarm.apps.functions.privacy.files import describe_withheld
from swarm.apps.programs.files.uploads import upload_file, upload_leaves
from swarm.content.installed import MAX_MOUNTS, Entry, Installation, Kind, is_mountable
from swarm.content.layout import Layout, find_root
from swarm.content.machines import Machine, describe_machine, find_glibc
from swarm.errors import ConfigurationError
from swarm.ipfs.cid import Link, link_leaves
from swarm.ipfs.file_archive import MAX_MEMBERS, read_file
from swarm.ipfs.trees import MAX_INPUT_BYTES, measure_member
from swarm.model import Cid, JobId
from swarm.system.downloads.indexes import get_cache_file, read_cache_file, write_cache_file
from swarm.system.text.counts import format_list
from swarm.system.text.paths import show_path
from swarm.system.text.secrets import remove_url_credentials
from swarm.system.text.sizes import format_bytes

if TYPE_CHECKING:
    from swarm.client.client import Client

#: Higher levels take several times as long, and save a tenth.
_COMPRESSION_LEVEL: Final = 1
_MAX_LISTED: Final = 3
_METADATA_NAMES: Final = ("METADATA", "PKG-INFO", "requires.txt")
#: A later pool waits for the upload of an earlier one, instead of repeating it.
_UPLOADING: Final = threading.Lock()

_Notify = Callable[..., object]


class _Packed(msgspec.Struct):
    """A package's part of the archive. It is remembered, so that an unchanged package is not read again."""

    leaves: list[tuple[Cid, int]] = []
    size_bytes: int = 0
    glibc: int = 0

    @property
    def links(self) -> list[Link]:
        return [Link(*leaf) for leaf in self.leaves]


def send_installed(project: Project, client: Client, job: JobId, notify: _Notify) -> Project:
    """Upload what the root lacks of a project's installed packages, and return a project that names them.

    Raises:
        ConfigurationError: They cannot be sent.
    """
    installed = project.installed
    _check(installed, project.layout)
    try:
        with _UPLOADING:
            parts = _upload_packages(installed, client, job, notify) if installed else []
    except OSError as exc:
        raise ConfigurationError(f"the installed packages cannot be read: {exc}") from exc
    links = [link for part in parts for link in part.links]
    installation = Installation(
        machine=_describe_needs(project, parts),
        size_bytes=sum(part.size_bytes for part in parts),
        mounts=installed.mounts,
        python=sys.executable if installed.has_python else None,
        programs=installed.list_programs(),
        variables=installed.list_variables(),
    )
    archive = upload_leaves(client, job, links, _require_none, lambda *_: None) if links else None
    return attrs.evolve(project, installation=installation, archive=archive)


def measure_packages(packages: Sequence[Package]) -> int:
    return sum(os.lstat(path).st_size for package in packages for path in package.paths)


def list_notices(installed: Installed, limit: int = _MAX_LISTED) -> Iterator[str]:
    """Yield what stays behind, and what is sent beside the packages."""
    if paths := [show_path(path) for path in installed.list_left_out()]:
        yield format_list("These files stay here, because they belong to no package:", paths, limit)
    yield from describe_withheld(installed.list_secret_files())
    if names := sorted(installed.list_variables().keys() - {"PYTHONPATH"}):
        yield format_list("Workers get these variables of conda:", names, limit)
    if names := installed.list_withheld():
        yield format_list("These variables of conda may be secret, and stay here:", names, limit)
    if paths := installed.list_shadowed():
        yield format_list(
            "Results may differ: workers run the sent programs of the same name instead of:", paths, limit
        )


def _check(installed: Installed, layout: Layout | None) -> None:
    if len(installed.paths) > MAX_MEMBERS // 2 or len(installed.mounts) > MAX_MOUNTS:  # bytecode needs the other half
        raise ConfigurationError("the installed packages have too many files", hint="use a smaller environment")
    own = [] if layout is None else [layout.directory, *layout.shared, *layout.list_code_files()]
    for mount in installed.mounts:
        if not is_mountable(mount) or (layout is not None and find_root(mount, layout.links)):
            raise ConfigurationError(f"a sandbox cannot have the installed packages at their path, {mount}")
        for path in own:
            if find_root(path, [mount]):
                raise ConfigurationError(f"the installed packages in {mount} would hide {show_path(path)}")


def _describe_needs(project: Project, parts: Sequence[_Packed]) -> Machine:
    own = describe_machine()
    assert own is not None  # noqa: S101 -- other machines send no compiled files
    modules = [project.contents[path] for path in project.list_compiled()]
    is_native = bool(modules) or any(package.is_native for package in project.installed.packages)
    glibc = max((*map(find_glibc, modules), *(part.glibc for part in parts)), default=0)
    # A file that names a later version does not run here either, such as a library for cross-compiling.
    return Machine(own.processor, own.level if is_native else 1, min(glibc, own.glibc))


def _upload_packages(installed: Installed, client: Client, job: JobId, notify: _Notify) -> list[_Packed]:
    """Upload each package that the root lacks as an input of its own, so that an interruption loses only one."""
    files = {package: _find_cache_file(package) for package in installed.packages}
    parts = _find_uploaded(files, client, job)
    new = [package for package in files if package not in parts]
    if new:
        heading = f"Sending {format_bytes(measure_packages(new))} of installed files to the workers, from:"
    else:
        heading = "Workers get these installed files, which the root already has:"
    notify("\n  ".join([heading, *installed.describe()]), key=f"installed {list(files.values())}")
    for notice in list_notices(installed):
        notify(notice)
    for package in new:
        _check_size(parts.values())
        parts[package] = _upload_package(package, client, job)
        write_cache_file(files[package], parts[package])
    _check_size(parts.values())
    return [parts[package] for package in files]


def _find_uploaded(files: Mapping[Package, Path], client: Client, job: JobId) -> dict[Package, _Packed]:
    """Return the packages that have not changed since their upload, and that the root still has."""
    parts = {package: part for package, file in files.items() if (part := read_cache_file(file, _Packed)) is not None}
    links = [link for part in parts.values() for link in part.links]
    if not links:
        return {}
    missing = set(client._reuse_blocks(job, link_leaves(links)[0], {link.cid: link.size_bytes for link in links}))
    return {package: part for package, part in parts.items() if missing.isdisjoint(dict(part.leaves))}


def _check_size(parts: Iterable[_Packed]) -> None:
    if sum(size_bytes for part in parts for _, size_bytes in part.leaves) > MAX_INPUT_BYTES:
        raise ConfigurationError(
            f"the installed packages exceed {format_bytes(MAX_INPUT_BYTES)}, even when they are compressed",
            hint="use a smaller environment",
        )


def _find_cache_file(package: Package) -> Path:
    """Return a path that changes with any of the package's files. Conda's hard links change their ``st_ctime``."""
    statuses = ((path, os.lstat(path)) for path in package.paths)
    stamps = [
        path if stat.S_ISDIR(one.st_mode) else (path, one.st_mode, one.st_ino, one.st_size, one.st_mtime_ns)
        for path, one in statuses
    ]
    return get_cache_file("installed", stamps)


def _upload_package(package: Package, client: Client, job: JobId) -> _Packed:
    packed = _Packed()
    with tempfile.TemporaryFile() as file:
        with gzip.GzipFile("", "wb", _COMPRESSION_LEVEL, file, mtime=0) as member:
            for path in _add_bytecode(package.paths):
                _write_entry(path, member, packed)
        _, links = upload_file(client, job, file)
    packed.leaves = [(link.cid, link.size_bytes) for link in links]
    return packed


def _add_bytecode(paths: Sequence[str]) -> Iterator[str]:
    """Yield some paths, and their modules' bytecode. Each process of a read-only sandbox would compile them again."""
    for path in paths:
        yield path
        if path.endswith(".py") and sys.pycache_prefix is None:
            bytecode = importlib.util.cache_from_source(path)
            if os.path.isfile(bytecode):
                yield bytecode


def _write_entry(path: str, member: gzip.GzipFile, packed: _Packed) -> None:
    status = os.lstat(path)
    name = os.fsencode(path)
    packed.size_bytes += measure_member(status.st_size)
    if stat.S_ISDIR(status.st_mode):
        member.write(Entry(name, Kind.DIRECTORY).encode())
    elif stat.S_ISLNK(status.st_mode):
        member.write(Entry(name, Kind.LINK, target=os.readlink(name)).encode())
    elif stat.S_ISREG(status.st_mode):
        size_bytes = status.st_size
        pieces = read_file(path, 0, size_bytes)
        if os.path.basename(path) in _METADATA_NAMES:  # a requirement may be a URL with a token
            content = remove_url_credentials(b"".join(pieces))
            size_bytes = len(content)
            pieces = iter([content])
        is_executable = bool(status.st_mode & stat.S_IXUSR)
        member.write(Entry(name, Kind.FILE, size_bytes, is_executable, max(0, status.st_mtime_ns)).encode())
        for piece in pieces:
            packed.glibc = max(packed.glibc, find_glibc(piece))
            member.write(piece)


def _require_none(missing: set[Cid]) -> Iterator[tuple[Cid, bytes]]:
    if missing:
        raise ConfigurationError("the root has lost some of the installed packages during their upload")
    return iter(())
