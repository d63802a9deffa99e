"""The changes that calls return to the shared files, and their summary at the end of the program."""

from __future__ import annotations

import atexit
import collections
import contextlib
import itertools
import os
import sys
import tempfile
import weakref
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final, NamedTuple

from swarm.api.results import Result
from swarm.content.file_archive import MAX_CHANGES, Stored, read_archive
from swarm.content.manifest import Relayed
from swarm.content.trees import MAX_INPUT_BYTES
from swarm.dropin.notices import LOCAL_HINT, MAX_LISTED, NOTICES, list_reasons
from swarm.dropin.output import find_output
from swarm.errors import MalformedInput, SwarmError
from swarm.files.changes import Changes, Conflict, check_count
from swarm.files.tracking import attribute_writes
from swarm.files.writing import KeptFiles
from swarm.formatting.counts import number_of
from swarm.formatting.paths import show_path
from swarm.formatting.sizes import format_bytes
from swarm.formatting.terminal import escape_line
from swarm.model import TaskId
from swarm.privacy.names import HIDDEN
from swarm.resuming.history import History

if TYPE_CHECKING:
    from swarm.client import Client

__all__: list[str] = []

_MAX_SPOOLED_BYTES: Final = 1_000_000

_kept: Final = KeptFiles()
_refused: Final[dict[str, str]] = {}


class Author(NamedTuple):
    """The call that has made some changes."""

    history: History
    call: int
    map_key: object = None
    is_reused: bool = False


class Returned:
    """The changes of one task's calls."""

    def __init__(self, client: Client, task: TaskId, changes: Relayed, shared: Sequence[str]) -> None:
        self._shared: Final = shared
        self._archive: Final = tempfile.SpooledTemporaryFile(_MAX_SPOOLED_BYTES)  # noqa: SIM115
        self._changes: Final[dict[int, list[Stored]]] = collections.defaultdict(list)
        self._problem: str | None = None
        weakref.finalize(self, _discard, self._archive)
        try:
            self._download(client, task, changes)
        except (SwarmError, OSError) as exc:
            self._problem = str(exc)

    def apply(self, index: int, function: str, author: Author) -> None:
        """Apply the changes of a call, after those of its process's initializer, or raise ``SwarmError``."""
        try:
            if self._problem is not None:
                raise SwarmError(self._problem)
            for number in (0, index + 1):
                if changes := self._changes.pop(number, None):
                    self._apply(changes, author)
        except Conflict as exc:
            raise SwarmError(
                f"{function}() changed {exc}, but so has another call or the program since its submission",
                hint=f"none of its changes were applied; its files are in {_show_kept()}\n"
                f"Let each call write its own file, or only append to one.\n{LOCAL_HINT}",
            ) from None
        except (SwarmError, OSError) as exc:
            raise SwarmError(f"the files of {function}() were not saved: {escape_line(str(exc))}") from None

    def _download(self, client: Client, task: TaskId, changes: Relayed) -> None:
        if changes.problem:
            raise SwarmError(changes.problem)
        pieces: Iterator[bytes] = (client._read_output(task, cid) for cid in changes.blocks)
        if changes.content is not None:
            pieces = client.stream_content(changes.content.cid)
        self._archive.write(changes.inline)
        for piece in pieces:
            self._archive.write(piece)
            if self._archive.tell() > MAX_INPUT_BYTES:
                raise MalformedInput(f"they take more than {format_bytes(MAX_INPUT_BYTES)}")
        for change in read_archive(self._archive, MAX_CHANGES):
            self._changes[change.entry.call].append(change)
        check_count(itertools.chain.from_iterable(self._changes.values()))

    def _apply(self, stored: Sequence[Stored], author: Author) -> None:
        with attribute_writes(author.map_key, [change.entry.path for change in stored]):
            changes = Changes(stored, self._shared, _kept)
            if not (author.is_reused and author.history.has_applied(author.call)):
                changes.check()
            with author.history.record_changes(author.call, changes.allowed) as needed:
                changes.apply(needed)
            if changes.refused and (len(_refused) < MAX_LISTED or {*changes.refused.values()} - {*_refused.values()}):
                NOTICES.add(list_reasons("A call's changes to these files were set aside:", changes.refused))
                if HIDDEN in changes.refused.values():
                    NOTICES.add("To share a hidden directory, name it with another --files.")
                _refused.update(changes.refused)
        if hasattr(sys, "ps1") and (_kept.replaced_count or _refused):  # a notebook never shows the summary
            NOTICES.add(f"Files that are replaced or set aside are kept for a week in:\n  {_show_kept()}")
        for warning, path in changes.doubts.items():
            NOTICES.add(warning.format(escape_line(show_path(Path(path)))), key=warning + os.path.dirname(path))


def find_changes(result: Result) -> Relayed | None:
    try:
        output = find_output(result)
    except SwarmError:  # the call has failed without a report, and its error says so
        return None
    return None if output is None else output.changes


def _discard(archive: IO[bytes]) -> None:
    with contextlib.suppress(OSError):  # the disk is full
        archive.close()


def _show_kept() -> str:
    directory = Path(_kept.directory)
    return f"~/{directory.relative_to(Path.home())}" if directory.is_relative_to(Path.home()) else str(directory)


def _summarize(pid: int) -> None:
    if pid != os.getpid():
        return
    lines = []
    if _kept.replaced_count:
        lines.append(f"Calls replaced, moved or deleted {number_of(_kept.replaced_count, 'file', grouped=True)}.")
    if _kept.set_aside_count:
        lines.append(f"{number_of(_kept.set_aside_count, 'returned file', grouped=True)} had to be set aside.")
    if lines:
        NOTICES.add("\n".join([*lines, f"Copies are kept for a week in:\n  {_show_kept()}"]))
    if NOTICES.suggested_paths and hasattr(sys, "last_value"):  # a traceback has pushed the warning off the screen
        options = " ".join(f"--files {path}" for path in sorted(NOTICES.suggested_paths))
        NOTICES.add(f"Calls needed files that are not shared. Before the script's name, add:\n  {options}")


atexit.register(_summarize, os.getpid())
