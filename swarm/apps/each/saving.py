"""The saving of a command's outcome. It comes from a worker, so its names and its form are untrusted."""

from __future__ import annotations

import errno
import filecmp
import os
import stat
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from swarm.apps.each.formats import (
    DELETED,
    Command,
    Content,
    Miss,
    Outcome,
    Output,
    Trace,
    check_link,
    check_output,
    is_within,
)
from swarm.apps.each.gaps import Gap, Judge
from swarm.apps.each.journal import Journal, Success, Writer
from swarm.content.layout import find_root
from swarm.content.serialization.files import File
from swarm.errors import ApiError, ContentMismatch, MalformedInput, SwarmError
from swarm.ipfs.file_archive import is_valid_path
from swarm.model import RefusalCode
from swarm.system.platform.files import read_umask
from swarm.system.text.shell import quote

_KINDS: Final = (DELETED, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFREG)
_INVALID: Final = "the worker returned an invalid result"
_PERMISSIONS: Final = 0o777
_NEW_FILE: Final = 0o666


class OutputRefused(Exception):
    """A command's outputs were not saved."""


class Gaps(OutputRefused):
    """A command needed something that it did not get. Each argument is a ``Gap``."""


class Conflict(OutputRefused):
    """A command's outputs are in the way of the user's files. Running it again would not change that."""


def save_outcome(
    journal: Journal, judge: Judge, command: Command, task: str, value: object, *, overwrites: bool
) -> bool:
    """Save all of a command's files or none, record its success, and return whether it has changed its sources.

    Args:
        journal: The journal of the directory in which to save them.
        judge: The judge of its gaps.
        command: The command.
        task: The task that has run it.
        value: That task's result.
        overwrites: Replace or delete files that the same input has not produced. Others' inputs always stay.

    Raises:
        OutputRefused: The outcome is invalid or lost, has a gap, or has a file that would replace something.
        SwarmError: The disk is full.
    """
    outcome, files = _read_outcome(value, command)
    saver = _Saver(journal, command, files, overwrites=overwrites)
    try:
        saved = saver.prepare(outcome, judge)
        journal.record_success(command, Success(task, saver.read(outcome.output), outcome.errors, outcome.trace), saved)
    except ApiError as exc:
        if exc.code != RefusalCode.NOT_FOUND:
            raise
        raise OutputRefused("the swarm has lost its outputs") from exc
    except (ContentMismatch, MalformedInput) as exc:
        raise OutputRefused(f"its outputs cannot be saved: {exc}") from exc
    except PermissionError as exc:
        raise Conflict(f"its outputs cannot be saved: {exc}") from exc
    except OSError as exc:
        if exc.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise OutputRefused(f"its outputs cannot be saved: {exc.strerror}") from exc
        message = f"cannot save the outputs of {quote(os.fsdecode(command.argument))}: {exc.strerror}"
        raise SwarmError(message, hint="make room, and repeat this command to collect the finished ones") from exc
    finally:
        journal.finish_parts()
        saver.finish_directories()
    sources = [os.fsdecode(source.path) for source in command.sources]
    return any(is_within(path, sources) for path in saved)


def _read_outcome(value: object, command: Command) -> tuple[Outcome, list[File]]:
    try:
        outcome, files = _decode_outcome(value, command)
    except (msgspec.DecodeError, TypeError, ValueError):
        raise OutputRefused(_INVALID) from None
    contents = (outcome.output, *(entry.content for entry in outcome.entries))
    has_contents = all(isinstance(one, bytes) or 0 <= one < len(files) for one in contents)
    if not (has_contents and all(isinstance(file, File) for file in files) and _is_tree(outcome.entries)):
        raise OutputRefused(_INVALID)
    return outcome, files


def _is_tree(entries: Sequence[Output]) -> bool:
    kinds = {entry.path: stat.S_IFMT(entry.mode) for entry in entries}
    if len(kinds) < len(entries) or not all(is_valid_path(path) and kind in _KINDS for path, kind in kinds.items()):
        return False
    parents = {bytes(parent) for path in kinds for parent in Path(os.fsdecode(path)).parents}
    return all(kinds[path] in (stat.S_IFDIR, DELETED) for path in parents.intersection(kinds))


def _decode_outcome(value: object, command: Command) -> tuple[Outcome, list[File]]:
    match value:
        case [bytes(data), list(files)]:
            return msgspec.msgpack.decode(data, type=Outcome), files
        case [output, errors, list(entries)] if not command.directory:  # a worker of 0.8.0 has returned it
            files = [content for content in (output, *(entry[1] for entry in entries)) if isinstance(content, File)]
            indexes = {id(file): index for index, file in enumerate(files)}
            mask = ~read_umask()
            outputs = [
                (path, stat.S_IFREG | mask & (_PERMISSIONS if runs else _NEW_FILE), indexes.get(id(content), content))
                for path, content, runs in entries
            ]
            fields = {"output": indexes.get(id(output), output), "errors": errors, "entries": outputs}
            return msgspec.convert(fields, Outcome, builtin_types=(bytes,)), files
    raise TypeError


class _Saver:
    """The outputs of one command. Each file is written beside its place, as a part, and is renamed at the end."""

    def __init__(self, journal: Journal, command: Command, files: Sequence[File], *, overwrites: bool) -> None:
        self._journal: Final = journal
        self._command: Final = command
        self._files: Final = files
        self._overwrites: Final = overwrites
        self._roots: Final = list(map(os.fsdecode, command.roots))
        self._sources: Final = [os.fsdecode(source.path) for source in command.sources]
        self._stubs: Final = {os.fsdecode(stub.path) for stub in command.stubs}
        self._parts: Final[dict[str, str]] = {}
        #: The files that the user has already, with the same content.
        self._identical: Final[set[str]] = set()
        #: The directories that have been created, parents first, and the modes that they get if the command is saved.
        self._created: Final[dict[Path, None]] = {}
        self._modes: dict[Path, int] | None = None

    def read(self, content: bytes | int) -> Content:
        return content if isinstance(content, bytes) else self._files[content]

    def prepare(self, outcome: Outcome, judge: Judge) -> dict[str, str]:
        """Write the parts, and return the paths to write, each with its part, or raise ``OutputRefused``."""
        trace = outcome.trace
        earlier = self._journal.list_files(self._command)
        written = {os.fsdecode(entry.path) for entry in outcome.entries}
        tested = {path for path in map(os.fsdecode, trace.tested) if not is_within(path, self._sources)}
        amended = {os.fsdecode(path) for miss, path in trace.misses if miss is Miss.AMENDED}
        # The judge must not take the directories that are created here for the user's.
        gaps = judge.list_gaps(self._command, trace, written)
        guards = self._judge_paths(judge, filter(self._is_users, tested))
        # No version covers another line's output, on whose existence or size the result may depend.
        gaps += self._judge_paths(judge, (tested & self._stubs) - earlier - written)
        self._stage(outcome.entries)
        regenerated = self._list_regenerated(amended)
        gaps = [gap for gap in gaps if gap.path not in regenerated]
        if guards and any(map(self._is_users, self._parts.keys() - self._identical)):  # the shell might have kept it
            gaps += guards
        if gaps:
            raise Gaps(*gaps)
        kept = filter(self._is_own, earlier - written if self._stubs else ())
        return {path: path for path in kept} | self._choose_files(outcome.entries, amended)

    def _judge_paths(self, judge: Judge, paths: Iterable[str]) -> list[Gap]:
        return judge.list_gaps(self._command, Trace([(Miss.PATH, os.fsencode(path)) for path in sorted(paths)]))

    def _stage(self, entries: Sequence[Output]) -> None:
        for entry in entries:
            path = os.fsdecode(entry.path)
            self._check_place(path, entry)
            if entry.mode == DELETED:
                self._parts[path] = ""
            elif not stat.S_ISDIR(entry.mode):
                self._parts[path] = os.path.join(os.path.dirname(path), f".swarm-{os.urandom(8).hex()}.part")
        if self._parts:
            self._journal.plan_parts(self._parts)
        for entry in entries:
            path = os.fsdecode(entry.path)
            target = self._journal.directory / path
            if stat.S_ISDIR(entry.mode):
                self._create_directory(target)
            elif entry.mode != DELETED:
                self._create_directory(target.parent)
                self._write(path, entry, self._journal.directory / self._parts[path])

    def _list_regenerated(self, amended: set[str]) -> set[str]:
        """Return the user's files that the command looked for, but did not need, such as an index that it built."""
        saved = (path for path in amended if self._is_saved(path) or self._is_empty(path))
        return (self._identical - amended).union(saved)

    def _choose_files(self, entries: Sequence[Output], amended: set[str]) -> dict[str, str]:
        chosen = {}
        modes = {}
        for entry in entries:
            path = os.fsdecode(entry.path)
            target = self._journal.directory / path
            if stat.S_ISDIR(entry.mode):
                if target in self._created or self._is_own(path):
                    chosen[path] = path
                elif not is_within(path, self._sources):  # the command has only made sure that it exists
                    continue
                elif not self._overwrites:
                    raise Conflict(f"cannot change the mode of {quote(path)}; add --overwrite")
                modes[target] = entry.mode & _PERMISSIONS
            elif (problem := self._check_replaceable(path, is_amended=path in amended)) is None:
                chosen[path] = self._parts[path]
            elif entry.mode == DELETED and not self._command.accepts_gaps:
                raise Conflict(f"cannot delete {quote(path)}; {problem}")
            elif entry.mode != DELETED and (path not in self._identical or is_within(path, self._sources)):
                raise Conflict(f"cannot replace {quote(path)}; {problem}")
        self._modes = modes
        return chosen

    def finish_directories(self) -> None:
        for directory in reversed(self._created) if self._modes is None else ():
            if not os.listdir(directory):
                directory.rmdir()
        for directory, mode in reversed((self._modes or {}).items()):
            directory.chmod(mode)

    def _create_directory(self, directory: Path) -> None:
        if not directory.is_dir():
            self._create_directory(directory.parent)
            directory.mkdir(exist_ok=True)
            self._created[directory] = None

    def _write(self, path: str, entry: Output, part: Path) -> None:
        target = self._journal.directory / path
        content = self.read(entry.content)
        if stat.S_ISLNK(entry.mode):
            part.symlink_to(_read_link(entry))
            if target.is_symlink() and os.readlink(target) == _read_link(entry):
                self._identical.add(path)
            return
        with open(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, stat.S_IRUSR | stat.S_IWUSR), "wb") as file:
            file.writelines([content] if isinstance(content, bytes) else content._read())
        mode = entry.mode & _PERMISSIONS
        if target.exists():
            if filecmp.cmp(part, target, shallow=False):
                self._identical.add(path)
            # After > FILE, an existing file has its old mode.
            if mode == _NEW_FILE & ~self._command.umask and not is_within(path, self._sources):
                mode = target.stat().st_mode & _PERMISSIONS
        part.chmod(mode)
        if entry.modified_ns is not None:
            os.utime(part, ns=(entry.modified_ns, entry.modified_ns))

    def _is_own(self, path: str) -> bool:
        """Return whether a path is as a command with the same input has written it."""
        writer = self._journal.find_writer(path)
        return writer is not None and writer.is_intact and writer.argument == self._command.argument

    def _is_users(self, path: str) -> bool:
        """Return whether a path exists, and is neither a stub, its input's directory, nor an output of this run."""
        target = self._journal.directory / path
        if path in self._stubs or self._is_saved(path) or (target.is_dir() and self._is_own(path)):
            return False
        writer = self._journal.find_writer(path)
        is_others = writer is not None and writer.is_in_run and writer.is_intact and writer.slot != self._command.slot
        return not is_others and os.path.lexists(target)

    def _is_saved(self, path: str) -> bool:
        writer = self._journal.find_writer(path)
        return self._is_own(path) and writer is not None and writer.planned_ns == self._command.planned_ns

    def _is_empty(self, path: str) -> bool:
        target = self._journal.directory / path
        return path in self._parts and target.is_file() and not target.stat().st_size

    def _is_new(self, directory: str) -> bool:
        """Return whether a directory is missing, or is one that commands have created."""
        return not (self._journal.directory / directory).exists() or self._journal.find_writer(directory) is not None

    def _check_place(self, path: str, entry: Output) -> None:
        problem = check_output(path, self._roots, self._is_new)
        if stat.S_ISLNK(entry.mode):
            problem = problem or check_link(path, _read_link(entry), self._command)
        if problem is not None:
            raise OutputRefused(f"cannot save {quote(path)}: {problem}")
        self._check_symlinks(path, entry)

    def _check_symlinks(self, path: str, entry: Output) -> None:
        directory = self._journal.directory
        # The user has named the directories of --files, so only those may be links, or be within one.
        ways = [one for one in map(str, Path(path).parents) if not any(find_root(root, [one]) for root in self._roots)]
        if stat.S_ISREG(entry.mode) or stat.S_ISDIR(entry.mode):
            ways.append(path)
        target = directory / path
        if any(one != "." and (directory / one).is_symlink() for one in ways):
            raise Conflict(f"cannot save {quote(path)}: its path has a symbolic link")
        is_kind = target.is_dir() if stat.S_ISDIR(entry.mode) else target.is_file() or target.is_symlink()
        if entry.mode != DELETED and target.exists() and not is_kind:
            raise Conflict(f"cannot save {quote(path)}: something else has that name")

    def _check_replaceable(self, path: str, *, is_amended: bool) -> str | None:
        """Return why the command may not replace or delete a path, or None."""
        target = self._journal.directory / path
        if not os.path.lexists(target) or self._is_saved(path):
            return None
        command = self._command
        writer = self._journal.find_writer(path)
        if writer is not None and writer.is_in_run and writer.is_intact and writer.slot != command.slot:
            return f"the command for {quote(os.fsdecode(writer.argument))} has written it too"
        if is_amended and not command.accepts_gaps and not self._is_empty(path):
            self._identical.discard(path)
            return "the command has only added to it"
        return self._check_owner(path, writer)

    def _find_unsent(self, path: str) -> str | None:
        """Return a member of a deleted directory that the command has not deleted. ``mv`` would leave that behind."""
        target = self._journal.directory / path
        names = os.listdir(target) if target.is_dir() and not target.is_symlink() else []
        return next((f"{path}/{name}" for name in names if f"{path}/{name}" not in self._parts), None)

    def _check_owner(self, path: str, writer: Writer | None) -> str | None:
        command = self._command
        target = self._journal.directory / path
        if is_within(path, self._sources):
            if kept := self._find_unsent(path):
                return f"the command did not get {quote(kept)}"
            if not target.is_dir() and target.lstat().st_mtime_ns > command.planned_ns:
                return "it has changed since the command was submitted"
        elif (self._parts[path] == "" or self._journal.is_source(path)) and not self._is_own(path):
            return "it is another command's input, or was not sent"
        if self._overwrites:
            return None
        if writer is None or not self._is_own(path):
            return "add --overwrite"
        return "a later run has written it, so add --overwrite" if writer.planned_ns > command.planned_ns else None


def _read_link(entry: Output) -> str:
    return os.fsdecode(entry.content) if isinstance(entry.content, bytes) else "/"
