"""The saving of a command's outcome. It comes from a worker, so its names and its form are untrusted."""

from __future__ import annotations

import filecmp
import os
import re
import stat
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from swarm.apps.each.journal import Journal
from swarm.apps.each.running import Command, Content, check_output
from swarm.content.serialization.files import File
from swarm.errors import MalformedInput
from swarm.ipfs.file_archive import is_valid_path
from swarm.system.text.shell import quote

_EXECUTABLE: Final = stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH
_COMPLAINT: Final = re.compile(
    r"(?i)no such file|not (found|exist)|(could|can) ?(not|['\u2019]t|n['\u2019]t)|(unable|failed) to"
)
_CLAUSE_END: Final = re.compile(r"\n|[.,;] ")
#: A place in the source code, such as ``main.c:42``.
_LOCATION: Final = re.compile(r"\S{1,200}:\d")
#: A word without a dot or a slash could be the name of a file by chance.
_PATH: Final = re.compile(r"[\w./+-]{0,200}(?:/|[./][\w+-]{1,200})(?![\w+-])|[\w+-]{1,200}(?=['\u2019]?: No such file)")


class OutputRefused(Exception):
    """A command's outputs were not saved."""


def save_outcome(journal: Journal, command: Command, task: str, outcome: object, *, overwrites: bool) -> None:
    """Save all of a command's files or none, and record its success.

    Args:
        journal: The journal of the directory in which to save them.
        command: The command.
        task: The task that has run it.
        outcome: That task's result.
        overwrites: Replace files that the same input has not produced. Inputs are never replaced.

    Raises:
        OutputRefused: The outcome is invalid, has a gap, or has a file that would replace something.
    """
    output, errors, files = _read_outcome(outcome)
    if not command.accepts_gaps:
        _check_complaints(command, errors, journal.directory)
    try:
        with ExitStack() as cleanup:
            moves = []
            for path, (content, is_executable) in files.items():
                _check_place(journal, command, path)
                target = journal.directory / path
                target.parent.mkdir(parents=True, exist_ok=True)
                temporary = target.with_name(f".swarm-{os.urandom(8).hex()}.part")
                cleanup.callback(temporary.unlink, missing_ok=True)
                _write(content, temporary, is_executable=is_executable)
                if not (target.exists() and filecmp.cmp(temporary, target, shallow=False)):
                    _check_replaceable(journal, command, path, overwrites=overwrites)
                    moves.append((temporary, target))
            for temporary, target in moves:
                temporary.replace(target)
        journal.record_success(command, task, output, errors, list(files))
    except (MalformedInput, FileExistsError, NotADirectoryError, PermissionError) as exc:
        raise OutputRefused(f"its outputs cannot be saved: {exc}") from exc


def _read_outcome(outcome: object) -> tuple[Content, bytes, dict[str, tuple[Content, bool]]]:
    invalid = OutputRefused("its worker has returned an invalid result")
    match outcome:
        case [bytes() | File() as output, bytes(errors), list(entries)]:
            files = {}
            for entry in entries:
                match entry:
                    case [bytes(path), bytes() | File() as content, bool(is_executable)] if is_valid_path(path):
                        files[os.fsdecode(path)] = (content, is_executable)
                    case _:
                        raise invalid
            if any(str(parent) in files for path in files for parent in Path(path).parents):
                raise invalid
            return output, errors, files
    raise invalid


def _check_complaints(command: Command, errors: bytes, directory: Path) -> None:
    """Raise ``OutputRefused`` if a command's error output complains of a path that only the user has."""

    def is_missed(path: str) -> bool:
        if os.path.isabs(path) or not path.strip("./") or command.gets(path):
            return False
        return os.path.exists(directory / path)

    clauses = filter(_COMPLAINT.search, _CLAUSE_END.split(os.fsdecode(errors)))
    for match in _PATH.finditer(_LOCATION.sub("", " ".join(clauses))):
        path = os.path.normpath(match[0])
        if is_missed(path):
            raise OutputRefused(f"it went on without {quote(path)}; add --read {quote(path)}, or --accept-gaps")
        if is_missed(parent := os.path.dirname(path)):
            name = quote(parent)
            raise OutputRefused(f"it went on without {name}; add --files {name} or --read {name}, or --accept-gaps")


def _check_place(journal: Journal, command: Command, path: str) -> None:
    roots = list(map(os.fsdecode, command.roots))
    problem = check_output(path, roots)
    # The user has named the directories of --files, so only those may be links, or be within one.
    parts = [
        one for one in (Path(path), *Path(path).parents) if not any(Path(root).is_relative_to(one) for root in roots)
    ]
    target = journal.directory / path
    writer = journal.find_writer(path)
    if any((journal.directory / one).is_symlink() for one in parts):
        problem = "its path has a symbolic link"
    elif target.exists() and not target.is_file():
        problem = "something other than a file has that name"
    elif writer is not None and writer.is_in_run and writer.is_intact and writer.slot != command.slot:
        problem = f"the command for {quote(os.fsdecode(writer.argument))} has written it too"
    if problem is not None:
        raise OutputRefused(f"cannot save {quote(path)}: {problem}")


def _check_replaceable(journal: Journal, command: Command, path: str, *, overwrites: bool) -> None:
    if not (journal.directory / path).exists():
        return
    if journal.is_source(path):
        raise OutputRefused(f"cannot save {quote(path)}: it is an input")
    if overwrites:
        return
    writer = journal.find_writer(path)
    if writer is None or not writer.is_intact or writer.argument != command.argument:
        raise OutputRefused(f"cannot save {quote(path)}: it exists, and replacing it needs --overwrite")
    if writer.planned_ns > command.planned_ns:
        raise OutputRefused(f"cannot save {quote(path)}: a later run has written it, so replacing it needs --overwrite")


def _write(content: Content, path: Path, *, is_executable: bool) -> None:
    if isinstance(content, bytes):
        path.write_bytes(content)
    else:
        content.save(path)
    if is_executable:
        mode = path.stat().st_mode
        path.chmod(mode | (mode >> 2 & _EXECUTABLE))  # for those who may read it
