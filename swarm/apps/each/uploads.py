"""The upload of commands' files, and of the locales that they use."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from swarm.apps.each.formats import Command, Source
from swarm.apps.each.planning import Plan
from swarm.apps.each.workspace import encode_stamps
from swarm.content.call_values import InputFile
from swarm.content.locales import list_installed_locales
from swarm.ipfs.cid import LEAF_BYTES, raw_cid
from swarm.model import Cid, JobId
from swarm.system.process.xdg import get_xdg_home

if TYPE_CHECKING:
    from swarm.client.client import Client

#: Files up to this size share an upload, which is called a pack.
_MAX_PACKED_BYTES: Final = 256_000
#: A pack up to this size travels within its tasks, which saves a request.
_MAX_INLINE_BYTES: Final = 2_000
_MAX_SHARING_COMMANDS: Final = 100


class Attached(NamedTuple):
    """A command whose sources have content, and the uploads to which they refer."""

    command: Command
    uploads: list[InputFile]
    #: It has no upload of its own, so a task can hold any number of such commands.
    is_small: bool


class _Stored(NamedTuple):
    content: InputFile | bytes
    span: tuple[int, int] | None = None
    stamps: InputFile | None = None


class Uploader:
    """The sender of one job's files."""

    def __init__(self, plan: Plan, client: Client, job: JobId) -> None:
        self._plan: Final = plan
        self._client: Final = client
        self._job: Final = job
        self._shared: Final[dict[bytes, _Stored]] = {}
        #: The packs of the next request.
        self._unsent: Final[dict[Cid, bytes]] = {}

    def attach(self, commands: Iterable[Command], *, shares_packs: bool) -> Iterator[Attached]:
        """Upload commands' files. With ``shares_packs``, a worker may get the inputs of neighbouring commands too."""
        for batch in _divide(commands):
            groups = [batch] if shares_packs else [[command] for command in batch]
            attached = [one for group in groups for one in self._attach_batch(group)]
            self._send_packs()
            yield from attached

    def _send_packs(self) -> None:
        if self._unsent:
            self._client._upload_small_inputs(self._job, self._unsent)
            self._unsent.clear()

    def _attach_batch(self, commands: Sequence[Command]) -> Iterator[Attached]:
        read = [path for command in commands for path in self._plan.list_literal(command)]
        sources = [source for command in commands for source in command.sources]
        self._shared.update(
            self._upload((one for one in sources if one.is_shared and one.path not in self._shared), ())
        )
        own = self._upload((source for source in sources if not source.is_shared), read)
        for command in commands:
            yield _attach(
                command, {one.path: (self._shared if one.is_shared else own)[one.path] for one in command.sources}
            )

    def _upload(self, sources: Iterable[Source], read: Sequence[str]) -> dict[bytes, _Stored]:
        stored = {}
        pack: dict[bytes, bytes] = {}
        size_bytes = 0
        for name in dict.fromkeys(source.path for source in sources):
            path = Path(os.fsdecode(name))
            if path.is_dir():
                stored[name] = self._upload_directory(path, read)
            elif path.stat().st_size > _MAX_PACKED_BYTES:
                stored[name] = _Stored(InputFile.for_path(self._client.upload_input(self._job, path), path))
            else:
                pack[name] = path.read_bytes()
                size_bytes += len(pack[name])
            if size_bytes > LEAF_BYTES - _MAX_PACKED_BYTES:
                stored |= self._upload_pack(pack)
                pack = {}
                size_bytes = 0
        return stored | self._upload_pack(pack)

    def _upload_pack(self, contents: dict[bytes, bytes]) -> dict[bytes, _Stored]:
        data = b"".join(contents.values())
        if len(data) <= _MAX_INLINE_BYTES:
            return {name: _Stored(content) for name, content in contents.items()}
        pack = InputFile(raw_cid(data), len(data), "pack")
        self._unsent[pack.cid] = data
        if sum(map(len, self._unsent.values())) > LEAF_BYTES:
            self._send_packs()
        stored = {}
        start = 0
        for name, content in contents.items():
            stored[name] = _Stored(pack, (start, start + len(content)))
            start += len(content)
        return stored

    def _upload_directory(self, path: Path, read: Sequence[str]) -> _Stored:
        members = self._plan.selector.select_members(str(path), read)
        directory = InputFile.for_path(self._client._upload_directory(self._job, path, members), path.absolute())
        stamps = self._client.upload_input(self._job, encode_stamps(path, members))
        return _Stored(directory, stamps=InputFile(stamps.cid, stamps.size_bytes, "stamps"))


def _divide(commands: Iterable[Command]) -> Iterator[list[Command]]:
    """Yield the commands whose files fill one pack. A directory may be large, so it ends a batch."""
    batch: list[Command] = []
    size_bytes = 0
    for command in commands:
        batch.append(command)
        paths = (source.path for source in command.sources if not source.is_shared)
        size_bytes += sum(LEAF_BYTES if os.path.isdir(path) else os.path.getsize(path) for path in paths)
        if size_bytes > LEAF_BYTES - _MAX_PACKED_BYTES or len(batch) == _MAX_SHARING_COMMANDS:
            yield batch
            batch = []
            size_bytes = 0
    yield batch


def _attach(command: Command, stored: dict[bytes, _Stored]) -> Attached:
    uploads: dict[InputFile, int] = {}
    sources = tuple(_refer(source, stored[source.path], uploads) for source in command.sources)
    is_small = all(one.is_shared or one.span or isinstance(one.content, bytes) for one in sources)
    return Attached(msgspec.structs.replace(command, sources=sources), list(uploads), is_small)


def _refer(source: Source, stored: _Stored, uploads: dict[InputFile, int]) -> Source:
    if isinstance(stored.content, bytes):
        return msgspec.structs.replace(source, content=stored.content)
    content = uploads.setdefault(stored.content, len(uploads))
    stamps = None if stored.stamps is None else uploads.setdefault(stored.stamps, len(uploads))
    return msgspec.structs.replace(source, content=content, span=stored.span, stamps=stamps)


def copy_locales(directory: Path) -> None:
    """Copy the user's locales to a directory for ``LOCPATH``. A worker in a container usually has none.

    Debian keeps them in an archive that nothing unpacks, so they are compiled again, which takes about two seconds.
    """
    cache = get_xdg_home("cache") / "task-swarm" / "locales"
    for name in list_installed_locales() if shutil.which("localedef") else ():
        match = re.fullmatch(r"(\w+)\.(?i:utf-?8)(@\w+)?", name)
        if match is None:
            continue
        compiled = Path("/usr/lib/locale", f"{match[1]}.utf8{match[2] or ''}")
        if not compiled.is_dir():
            compiled = cache / name
        if not compiled.is_dir():
            cache.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=cache) as scratch:
                command = ["localedef", "-f", "UTF-8", "-i", f"{match[1]}{match[2] or ''}", f"{scratch}/{name}"]
                if subprocess.run(command, capture_output=True, check=False).returncode:
                    continue  # a worker that lacks it reports a gap
                shutil.move(f"{scratch}/{name}", compiled)
        shutil.copytree(compiled, directory / name)
