"""The outcome of a command that has ended on a worker."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Container, Iterator
from pathlib import Path
from typing import Final

import msgspec

from swarm.apps.each.formats import DELETED, Command, Miss, Outcome, Output, Trace, check_link, check_output, is_cache
from swarm.apps.each.workspace import Stamps, Workspace
from swarm.content.layout import find_root
from swarm.content.serialization.files import File
from swarm.system.text.shell import quote

MAX_ERROR_BYTES: Final = 2_000
#: A command's outputs travel within its result until they take this much. The others are files of their own.
_MAX_INLINE_BYTES: Final = 128_000
#: A failure's report has room for this much standard output, and for a trace of this size.
_MAX_FAILED_BYTES: Final = 8_000


class Outputs:
    """What a command has changed in its workspace.

    Args:
        stamps: The paths that the workspace has now.
        written: The paths that the command has opened for writing, as far as they are known.
        output: The file with the command's standard output.
        kept: A directory for large outputs, unless they may stay in the workspace until the next command.

    Attributes:
        files: The large outputs.
    """

    def __init__(
        self,
        command: Command,
        workspace: Workspace,
        stamps: Stamps,
        written: Container[str],
        *,
        output: str,
        kept: str | None,
    ) -> None:
        self.files: Final[list[File]] = []
        self._command: Final = command
        self._workspace: Final = workspace
        self._stamps: Final = stamps
        self._output: Final = output
        self._kept: Final = kept
        self._room_bytes = _MAX_INLINE_BYTES
        self._roots: Final = list(map(os.fsdecode, command.roots))
        given = workspace.given
        paths = sorted(path for path in stamps.keys() | given.keys() if stamps.get(path) != given.get(path))
        # A hard link changes only the last part of a stamp, and so does an edit that restores the file's time.
        changed = [path for path in paths if path in written or stamps.get(path, ())[:3] != given.get(path, ())[:3]]
        self._parents: Final = set(map(os.path.dirname, changed))
        self._problems: Final = {path: self._check(path) for path in changed if not self._is_discarded(path)}

    def list_problems(self) -> Iterator[str]:
        """Describe the changes that cannot be returned."""
        for path, problem in self._problems.items():
            is_directory = stat.S_ISDIR((self._stamps.get(path) or self._workspace.given[path])[0])
            # The files within a directory have the same problem.
            is_minor = is_directory and (path in self._parents or not find_root(path, [self._workspace.directory]))
            if problem and not is_minor:
                action = "return" if path in self._stamps else "delete"
                yield f"cannot {action} {quote(self._workspace.name(path))}: {problem}"

    def encode_success(self, errors: bytes, trace: Trace, started_ns: int) -> bytes:
        entries = [self._describe(path, started_ns) for path, problem in self._problems.items() if not problem]
        output = self._take(self._output)
        marker = os.fsencode(self._workspace.prefix)
        texts = (one for one in (output, *(entry.content for entry in entries)) if isinstance(one, bytes))
        if marker and any(marker in text and b"\0" not in text for text in texts):  # as from realpath
            trace.misses.append((Miss.UNCONDITIONAL, b"its output has the absolute path of a copy of your directory"))
        return msgspec.msgpack.encode(Outcome(output, b"" if self._command.is_compared else errors, entries, trace))

    def encode_failure(self, errors: bytes, trace: Trace, *, has_output: bool = True) -> bytes:
        misses = sorted(trace.misses, key=lambda miss: miss[0] is Miss.INSTALLED)
        trace = Trace(misses, dict(sorted(trace.listed.items(), key=lambda listing: len(listing[1]))))
        while len(msgspec.msgpack.encode(trace)) > _MAX_FAILED_BYTES:
            if trace.listed:
                trace.listed.popitem()
            else:
                del misses[len(misses) // 2 :]
        output = read_end(self._output, _MAX_FAILED_BYTES) if has_output else b""
        return msgspec.msgpack.encode(Outcome(output, errors, trace=trace))

    def read_log(self) -> bytes:
        """Return the end of the last text file that a silent command has written, as with ``> log 2>&1``."""
        written = [path for path in self._problems if stat.S_ISREG(self._stamps.get(path, (DELETED,))[0])]
        path = max(filter(os.path.getsize, written), key=os.path.getmtime, default=None)
        if path is None or os.path.getsize(self._output) or b"\0" in (end := read_end(path, MAX_ERROR_BYTES)):
            return b""
        return b"%s was not saved. It ends with:\n%s" % (os.fsencode(quote(self._workspace.name(path))), end)

    def _is_discarded(self, path: str) -> bool:
        name = self._workspace.name(path)
        return name == "." or is_cache(name) or self._workspace.is_setting(path)

    def _check(self, path: str) -> str | None:
        name = self._workspace.name(path)
        kind = stat.S_IFMT(self._stamps.get(path, (DELETED,))[0])
        if problem := check_output(name, self._roots, self._is_new):
            return problem
        if kind == stat.S_IFLNK:
            return check_link(name, os.readlink(path), self._command)
        return None if kind in (DELETED, stat.S_IFDIR, stat.S_IFREG) else "it is not a regular file"

    def _is_new(self, name: str) -> bool:
        path = f"{self._workspace.directory}/{name}"
        return path not in self._workspace.given or path in self._workspace.stubbed

    def _describe(self, path: str, started_ns: int) -> Output:
        name = os.fsencode(self._workspace.name(path))
        stamp = self._stamps.get(path, (DELETED,))
        mode = stat.S_IFMT(stamp[0]) | stamp[0] & 0o777
        if stat.S_ISLNK(mode):
            return Output(name, mode, os.fsencode(os.readlink(path)))
        if not stat.S_ISREG(mode):
            return Output(name, mode)
        os.chmod(path, stat.S_IRUSR | stat.S_IWUSR)
        is_set = not started_ns <= stamp[2] <= time.time_ns()  # as by gzip -k
        return Output(name, mode, self._take(path), stamp[2] if is_set else None)

    def _take(self, path: str) -> bytes | int:
        """Return a file's content, or else its index among the large outputs."""
        if (size_bytes := os.path.getsize(path)) <= self._room_bytes:
            self._room_bytes -= size_bytes
            return Path(path).read_bytes()
        file = File(path if self._kept is None else f"{self._kept}/output-{len(self.files)}")
        if self._kept is not None:
            os.link(path, str(file.path))
        self.files.append(file)
        return len(self.files) - 1


def read_end(path: str, size_bytes: int) -> bytes:
    with open(path, "rb") as file:
        start = file.seek(max(0, os.path.getsize(path) - size_bytes))
        return (b"[...]" if start else b"") + file.read(size_bytes)
