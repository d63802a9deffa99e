"""The function that runs one command, in a directory that has only its files. Sandboxes import this module."""

from __future__ import annotations

import errno
import json
import os
import shutil
import stat
import subprocess
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path
from typing import Annotated, Final

import msgspec

from swarm.apps.functions.privacy.names import KEY, check_private
from swarm.content.environment import CHECKPOINT_VARIABLE
from swarm.content.layout import find_root
from swarm.content.serialization.files import File
from swarm.system.files.atomic import write_private
from swarm.system.process.portable import sync_file
from swarm.system.process.retention import delete_tree
from swarm.system.text import shell

SHELL: Final = "/bin/sh"
#: A larger output is returned as a file of its own.
_MAX_INLINE_BYTES: Final = 8_000
_MAX_ERROR_BYTES: Final = 2_000
#: The shell's exit code for a program that it cannot find.
_NOT_FOUND: Final = 127
#: The directories of the last command's large outputs, which the worker reads after that call has returned.
_returned: Final[list[str]] = []

Content = bytes | File
#: The mode, size and modification time of files, by their paths.
Stamps = dict[str, tuple[int, ...]]
#: The standard output, the end of the error output, and the path, content and executable bit of each output file.
Outcome = tuple[Content, bytes, list[tuple[bytes, Content, bool]]]


class Source(msgspec.Struct, frozen=True):
    """A file or a directory that a command gets. Paths are bytes, because they need not be valid UTF-8."""

    path: bytes
    #: The content itself, the index of an upload, or None if it is at ``local_path``.
    content: bytes | int | None
    mode: int
    modified_ns: int
    #: It is one of the paths of ``--read``, which are linked instead of copied.
    is_shared: bool
    local_path: bytes = b""
    #: The index of an upload with the ``encode_stamps`` of a directory, whose own upload has neither modes nor times.
    stamps: int | None = None


class Command(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One input's command. It has all that a later reader of its result needs, and is stored with its task."""

    number: int
    argument: bytes
    #: Identifies the command across runs, and names a file of the journal.
    slot: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{32}\Z")]
    #: Changes with the command's files and programs.
    version: str
    script: bytes
    variables: dict[bytes, bytes]
    #: The directories of ``--files``.
    roots: tuple[bytes, ...] = ()
    #: Those below them that must exist too.
    directories: tuple[bytes, ...] = ()
    #: None of them is within another.
    sources: tuple[Source, ...] = ()
    #: The programs that it needs, and the directories that come first on ``PATH``.
    programs: tuple[str, ...] = ()
    search_path: tuple[str, ...] = ()
    accepts_gaps: bool = False
    #: Spot checks compare its result, which must therefore omit the error output.
    is_compared: bool = False
    #: It runs within its call's checkpoint, so that a resumed run has the earlier files and standard output.
    has_checkpoint: bool = False
    #: The time at which its run has read the inputs. Its outputs do not replace those of a later run.
    planned_ns: int = 0
    #: The number of directories above the user's. It gets as many, so that a file in any of them is noticed.
    depth: int = 0

    def gets(self, path: str) -> bool:
        """Return whether a path is above or within one of its sources, or a directory of its outputs."""
        paths = list(map(os.fsdecode, (*self.roots, *(source.path for source in self.sources))))
        return "." in paths or any(find_root(one, [path]) or find_root(path, [one]) for one in paths)


class CommandFailed(Exception):
    """A command's failure. Its first line is the cause, and the others are the end of its error output."""


class MissingProgram(ImportError):
    """A worker lacks a program. As for a missing module, another worker gets the call."""


def run_command(_title: str, data: bytes, uploads: list[Path]) -> Outcome:
    """Run an encoded ``Command``. Lists of tasks show the title.

    Raises:
        CommandFailed: It has failed, or has written a file that cannot be returned.
        MissingProgram: This worker cannot run it.
    """
    command = msgspec.msgpack.decode(data, type=Command)
    if command.has_checkpoint:
        return _resume(command, uploads, Path(os.environ[CHECKPOINT_VARIABLE]))
    while _returned:
        delete_tree(Path(_returned.pop()))
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as top:
        inputs = _prepare_files(command, uploads, top)
        return _run_in(command, top, inputs, _move_out)


def _resume(command: Command, uploads: Sequence[Path], checkpoint: Path) -> Outcome:
    """Run a command with the files that its interrupted runs have left, if those have saved any state."""
    top = checkpoint / "swarm-command"
    state = checkpoint / "state"
    record = checkpoint / "inputs.json"
    state.mkdir(exist_ok=True)
    if not os.listdir(state):
        delete_tree(top)
        inputs = _prepare_files(command, uploads, str(top))
        for path in filter(os.path.isfile, inputs):
            with open(path, "rb") as file:
                sync_file(file.fileno())
        write_private(record, json.dumps(inputs).encode())
    os.environ[CHECKPOINT_VARIABLE] = str(state)  # this process runs no other call
    inputs = {path: tuple(stamp) for path, stamp in json.loads(record.read_bytes()).items()}
    return _run_in(command, str(top), inputs, File)


def _run_in(command: Command, top: str, inputs: Stamps, keep: Callable[[str], File]) -> Outcome:
    """Run a command whose files are ready. ``keep`` returns a large output in a place that outlasts the call."""

    def take(path: str) -> Content:
        return Path(path).read_bytes() if os.path.getsize(path) <= _MAX_INLINE_BYTES else keep(path)

    directory = _locate_working_directory(command, top)
    output_path = os.path.join(top, os.path.basename(top))  # no command writes to this unusual name
    errors = _run_script(command, directory, output_path)
    after = dict(_list_files(top))
    after.pop(output_path, None)
    outputs = []
    for file, stamp in sorted(after.items() - inputs.items()):
        path = os.path.relpath(file, directory)
        problem = check_output(path, list(map(os.fsdecode, command.roots)))
        if file in inputs:
            problem = "it is an input, so write to another file"
        elif not stat.S_ISREG(stamp[0]):
            problem = "it is not a regular file"
        if problem is None:
            outputs.append((os.fsencode(path), take(file), bool(stamp[0] & stat.S_IXUSR)))
        elif not command.accepts_gaps:
            raise CommandFailed(f"cannot return {shell.quote(path)}: {problem}")
    return take(output_path), b"" if command.is_compared else errors, outputs


def check_output(path: str, roots: Sequence[str]) -> str | None:
    """Return why a normalized relative path is not allowed as an output, or None."""
    root = "." if "." in roots else find_root(os.path.dirname(path), roots)
    if path.startswith("../"):
        return "it is outside the working directory"
    if root is None:
        return f"it needs --files {shell.quote(path.partition('/')[0] if '/' in path else '.')}"
    return check_hidden(path)


def check_hidden(path: str) -> str | None:
    """Return why a normalized path must not be written, if any of its parts is hidden or holds a login."""
    problems = map(check_private, Path(path).parts)
    return next((problem for problem in problems if problem not in (None, KEY)), None)


def _locate_working_directory(command: Command, top: str) -> str:
    climbs = (source.path.split(b"/").count(b"..") for source in command.sources)
    depth = max(1, command.depth, *climbs)
    return os.path.join(top, *["swarm-level"] * depth)  # no project's directory has this name


def _prepare_files(command: Command, uploads: Sequence[Path], top: str) -> Stamps:
    directory = _locate_working_directory(command, top)
    os.makedirs(directory)
    for path in (*command.roots, *command.directories):
        os.makedirs(os.path.join(directory, os.fsdecode(path)), exist_ok=True)
    for source in command.sources:
        target = Path(os.path.normpath(os.path.join(directory, os.fsdecode(source.path))))
        target.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(source.content, bytes):
            target.write_bytes(source.content)
        else:
            stored = Path(os.fsdecode(source.local_path)) if source.content is None else uploads[source.content]
            if source.is_shared:
                target.symlink_to(stored)
                continue
            copy_content(stored, target)  # programs such as gzip refuse links
        if source.stamps is not None:
            stamps = msgspec.msgpack.decode(uploads[source.stamps].read_bytes(), type=dict[bytes, tuple[int, int]])
            for name, member in _list_members(target):
                _set_stamp(member, *stamps[name])
        _set_stamp(target, source.mode | stat.S_IWUSR, source.modified_ns)
    return dict(_list_files(top))


def _set_stamp(path: Path, mode: int, modified_ns: int) -> None:
    path.chmod(mode)
    os.utime(path, ns=(modified_ns, modified_ns))


def encode_stamps(directory: Path, members: Collection[str]) -> bytes:
    """Return the mode and the modification time of some paths within a directory."""
    statuses = {os.fsencode(name): (directory / name).stat() for name in sorted(members)}
    return msgspec.msgpack.encode({name: (one.st_mode & 0o777, one.st_mtime_ns) for name, one in statuses.items()})


def _list_members(directory: Path) -> Iterator[tuple[bytes, Path]]:
    """Yield the relative name and the path of everything within a directory, and follow all links."""
    for parent, directories, files in os.walk(directory, topdown=False, followlinks=True):
        for member in (Path(parent, name) for name in directories + files):
            yield bytes(member.relative_to(directory)), member


def copy_content(source: Path, target: Path, above: tuple[Path, ...] = ()) -> None:
    """Copy a file or a directory, and follow all links. ``above`` has the real paths of its parents in the copy."""
    if not source.is_dir():
        shutil.copy2(source, target)
        return
    real = source.resolve()
    if real in above:
        raise OSError(errno.ELOOP, "It links to a directory that contains it", str(source))
    target.mkdir(exist_ok=True)
    for child in source.iterdir():
        copy_content(child, target / child.name, (*above, real))
    shutil.copystat(source, target)


def _list_files(directory: str) -> Iterator[tuple[str, tuple[int, int, int]]]:
    """Yield everything but directories, with the mode, size and time of each. Links are not followed."""
    for entry in list(os.scandir(directory)):
        if entry.is_dir(follow_symlinks=False):
            yield from _list_files(entry.path)
        else:
            status = entry.stat(follow_symlinks=False)
            yield entry.path, (status.st_mode, status.st_size, status.st_mtime_ns)


def _run_script(command: Command, directory: str, output_path: str) -> bytes:
    """Write a command's standard output to a file, and return the end of its error output."""
    path = os.pathsep.join((*command.search_path, os.environ.get("PATH", os.defpath)))
    variables = {**os.environb, b"PATH": os.fsencode(path), **command.variables}
    for program in command.programs:  # within a pipeline, the exit code would not show it
        if shutil.which(program, path=path) is None:
            raise MissingProgram(f"{program}: not found")
    arguments = [SHELL, "-c", os.fsdecode(command.script), "sh"]
    with open(output_path, "ab") as output, tempfile.TemporaryFile() as error_output:
        code = subprocess.call(
            arguments, cwd=directory, env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=error_output
        )
        start = error_output.seek(max(0, error_output.seek(0, os.SEEK_END) - _MAX_ERROR_BYTES))
        errors = (b"[...]" if start else b"") + error_output.read()
    text = errors.decode(errors="replace").strip()
    if code == _NOT_FOUND and text.endswith("not found"):
        raise MissingProgram(": ".join(text.rpartition("\n")[2].split(": ")[-2:]))
    if code:
        cause = f"exit code {code}" if code > 0 else f"killed by signal {-code}"
        raise CommandFailed(f"{cause}\n{text}".rstrip())
    return errors


def _move_out(path: str) -> File:
    _returned.append(tempfile.mkdtemp())
    return File(shutil.move(path, f"{_returned[-1]}/output"))
