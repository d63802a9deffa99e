"""The comparison of what a command has missed with what the user has.

A trace comes from a worker, so it is untrusted. Its names are only looked up.
"""

from __future__ import annotations

import collections
import glob
import os
import re
import shutil
import zlib
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from swarm.apps.each.formats import Command, Miss, Trace, is_cache
from swarm.apps.each.journal import Journal
from swarm.apps.each.templates import list_values
from swarm.apps.functions.privacy.directories import BOOKKEEPING
from swarm.apps.functions.privacy.listing import CLUTTER
from swarm.apps.functions.privacy.names import check_named, is_secret_path
from swarm.apps.functions.privacy.variables import is_terminal_variable
from swarm.content.environment import MACHINE_VARIABLES
from swarm.content.layout import find_root
from swarm.content.locales import DEFAULT_LOCALE, find_missed_locale
from swarm.ipfs.cid import LEAF_BYTES
from swarm.system.text.shell import quote

#: A file has such a name until it has been saved.
PART: Final = re.compile(r"\.swarm-[0-9a-f]+\.part")
#: The limit on the names that a detached job stores.
MAX_NAMES: Final = 50_000
_MAX_GAPS: Final = 8
#: Bash sets these itself.
_SHELL_VARIABLES: Final = frozenset({"_", "OLDPWD", "SHLVL"})


class Names(msgspec.Struct, frozen=True):
    """What the user had when a job was detached.

    Attributes:
        directories: The entries of the working directory and of those within it. A directory's name ends with a slash.
        others: The paths outside it that the line names.
    """

    directories: dict[bytes, list[bytes]]
    others: list[bytes]
    variables: list[bytes]


def encode_names(others: Iterable[str]) -> bytes:
    """Return the compressed ``Names`` of this machine. The directories nearest to the working directory come first."""
    directories: dict[bytes, list[bytes]] = {}
    pending = collections.deque([b"."])
    count = 0
    while pending and count < MAX_NAMES:
        directory = pending.popleft()
        names = _list_directory(directory)
        if count + len(names) <= MAX_NAMES:
            count += len(names) + 1
            directories[directory] = names
            inner = (name for name in names if name.endswith(b"/") and not name.startswith(b"."))
            pending += (os.path.normpath(os.path.join(directory, name)) for name in inner)
    names_of_job = Names(directories, list(map(os.fsencode, others)), list(os.environb))
    while len(data := zlib.compress(msgspec.msgpack.encode(names_of_job))) > LEAF_BYTES:
        for directory in list(directories)[len(directories) // 2 :]:
            del directories[directory]
    return data


def decode_names(data: bytes) -> Names:
    return msgspec.msgpack.decode(zlib.decompress(data), type=Names)


class Gap(NamedTuple):
    """A difference that could change a command's result.

    Attributes:
        text: Its description, and its remedy after a semicolon.
        path: The path that the command has looked for.
        is_workers: Another worker may not have it.
    """

    text: str
    path: str | None = None
    is_workers: bool = False


def describe_gaps(gaps: Iterable[Gap]) -> list[str]:
    """Describe one gap for each of the first remedies."""
    texts: dict[str, str] = {}
    for gap in gaps:
        texts.setdefault(gap.text.partition("; ")[2] or gap.text, gap.text)
    return list(texts.values())[:_MAX_GAPS]


class Judge:
    """The judge of one run's traces.

    Args:
        read_names: Returns the ``Names`` of a detached command. By default, all are judged by this machine.
    """

    def __init__(self, journal: Journal, read_names: Callable[[Command], Names | None] = lambda _: None) -> None:
        self._journal: Final = journal
        self._read_names: Final = read_names
        #: The entries of each directory that a listing must have, with their checksums.
        self._entries: Final[dict[str, list[tuple[int, str]]]] = {}
        self._stored: Final[dict[str, frozenset[bytes]]] = {}

    def list_gaps(self, command: Command, trace: Trace, written: Container[str] | None = None) -> list[Gap]:
        """Return a command's gaps. ``written`` has its outputs, if it has succeeded."""
        if command.accepts_gaps:
            return []
        gaps = []
        for miss, raw in trace.misses:
            name = os.fsdecode(raw)
            if miss not in (Miss.PATH, Miss.AMENDED, Miss.DESTINATION):
                is_workers = miss not in (Miss.MODULE, Miss.VARIABLE)
                gaps.append(Gap("" if "\0" in name else self._judge_other(command, miss, name), None, is_workers))
            elif not os.path.isabs(name):
                gaps.append(Gap(self._judge_path(command, miss, os.path.normpath(name)), name))
        for raw, checksums in trace.listed.items():
            if b"\0" not in raw and not os.path.isabs(raw):
                directory = os.path.normpath(os.fsdecode(raw))
                gaps.append(Gap(self._judge_listing(command, directory, set(checksums), written)))
        return [gap for gap in gaps if gap.text]

    def _judge_path(self, command: Command, miss: Miss, path: str) -> str:
        if not self._has(command, path):
            return ""
        shown = _show(command, path)
        if miss is Miss.DESTINATION and find_root(path, [".."]):
            return f"it writes to {shown}, which is outside the working directory"
        if miss is Miss.DESTINATION:
            return f"it writes to {shown}; add --files {quote(path)}"
        writer = self._journal.find_writer(path)
        if miss is Miss.AMENDED and writer and writer.is_in_run and writer.slot != command.slot:
            return f"other commands add to {shown} too; print instead, and put > {shown} after the inputs"
        action = "adds to" if miss is Miss.AMENDED else "looks for"
        return f"it {action} {shown}{self._advise(command, path)}"

    def _judge_other(self, command: Command, miss: Miss, name: str) -> str:
        if miss is Miss.UNCONDITIONAL:
            return name
        if miss is Miss.VARIABLE:
            names = self._read_names(command)
            is_set = name in os.environ if names is None else os.fsencode(name) in names.variables
            is_own = name in MACHINE_VARIABLES or name in _SHELL_VARIABLES or is_terminal_variable(name)
            return f"it reads the variable {name}; add --env {quote(name)}" if is_set and not is_own else ""
        if miss is Miss.MODULE:
            return self._judge_module(command, name)
        if locale := find_missed_locale(name):
            return f"its worker lacks the locale {locale}; to do without it, set LC_ALL={DEFAULT_LOCALE}"
        is_here = shutil.which(name) if miss is Miss.PROGRAM else os.path.exists(name)
        return f"its worker lacks {quote(name)}, so install that there" if is_here else ""

    def _judge_module(self, command: Command, name: str) -> str:
        directories = (os.path.dirname(os.fsdecode(source.path)) for source in command.sources)
        for directory in dict.fromkeys((*directories, "")):
            path = os.path.join(directory, name)
            for file, needed in ((f"{path}.py", f"{path}.py"), (f"{path}/__init__.py", path)):
                if self._has(command, file):
                    return f"it imports {quote(name)}{self._advise(command, needed)}"
        return ""

    def _judge_listing(
        self, command: Command, directory: str, checksums: Container[int], written: Container[str] | None
    ) -> str:
        if directory not in self._entries:
            paths = (os.path.normpath(os.path.join(directory, name)) for name in self._list(command, directory))
            self._entries[directory] = [
                (zlib.crc32(os.fsencode(os.path.basename(path))), path) for path in paths if self._is_missed(path)
            ]
        path = next((path for checksum, path in self._entries[directory] if checksum not in checksums), None)
        if path is None:
            return "" if written is None else self._judge_earlier(command, directory, checksums, written)
        gap = f"it lists {_show(command, directory)}, but lacks {_show(command, path)}"
        if os.path.basename(path).startswith("."):
            return gap + self._advise(command, path)
        gap += f"; add --read {(value := _generalize(command, directory))}"
        if value != _show(command, directory):  # the directory is this input's own
            return gap
        is_own = directory == os.path.normpath(os.path.dirname(os.fsdecode(command.argument)))
        pattern = "{.}.*" if is_own else os.path.normpath(f"{glob.escape(directory)}/{{/.}}.*")
        return f"{gap}\n  or, if it needs only its own files there, use --read {quote(pattern)}"

    def _judge_earlier(
        self, command: Command, directory: str, checksums: Container[int], written: Container[str]
    ) -> str:
        """Look for an output of the last run that the shell would still find, as with ``rm -f out/{}.*``."""
        for path in sorted(self._journal.list_files(command)):
            parent, name = os.path.split(path)
            is_missed = (parent or ".") == directory and zlib.crc32(os.fsencode(name)) not in checksums
            if is_missed and path not in written and self._has(command, path):
                return f"it lists {quote(directory)}, but lacks its earlier output {quote(path)}; delete that"
        return ""

    def _is_missed(self, path: str) -> bool:
        """Return whether a listing must have a path. This run's outputs appear at any time, even under GNU parallel."""
        name = os.path.basename(path)
        if name in CLUTTER or is_cache(name) or BOOKKEEPING.fullmatch(name) or PART.fullmatch(name):
            return False
        writer = self._journal.find_writer(path)
        return writer is None or not (writer.is_in_run and writer.is_intact)

    def _advise(self, command: Command, path: str) -> str:
        if ".git" in path.split("/"):
            history = path[: f"/{path}/".index("/.git/") + len(".git")]
            return f"; if workers may see the whole history, add --read {_generalize(command, history)}"
        if is_secret_path(path) or (check_named(self._locate(command, path)) and not os.path.isfile(path)):
            return ", which is private, and stays on this machine"
        return f"; add --read {_generalize(command, path)}"

    def _has(self, command: Command, path: str) -> bool:
        """Return whether the user has a path. If a detached job's names cannot tell, it is assumed."""
        names = self._read_names(command)
        if names is None or find_root(path, [".."]):
            return os.path.exists(self._locate(command, path)) or bool(names and os.fsencode(path) in names.others)
        parent, name = os.path.split(path)
        parent = parent or "."
        if path == ".":
            return True
        if os.fsencode(parent) in names.directories:
            if parent not in self._stored:
                self._stored[parent] = frozenset(one.rstrip(b"/") for one in names.directories[os.fsencode(parent)])
            return os.fsencode(name) in self._stored[parent]
        if os.path.isdir(command.directory):
            return os.path.exists(self._locate(command, path))
        return self._has(command, parent)

    def _list(self, command: Command, directory: str) -> Iterator[str]:
        names = self._read_names(command)
        entries = None if names is None else names.directories.get(os.fsencode(directory))
        if entries is None:
            entries = _list_directory(os.fsencode(self._locate(command, directory)))
        if not entries and names is not None and not os.path.isdir(command.directory):
            is_unknown = os.fsencode(directory) not in names.directories and self._has(command, directory)
            entries = [b"..."] if is_unknown else []
        # Visible names come first, because their remedy is the more usual one.
        return map(os.fsdecode, sorted(entries, key=lambda name: name.startswith(b".")))

    def _locate(self, command: Command, path: str) -> str:
        directory = os.fsdecode(command.directory) or os.path.abspath(self._journal.directory)
        return os.path.normpath(os.path.join(directory, path))


def _list_directory(directory: bytes) -> list[bytes]:
    try:
        with os.scandir(directory) as entries:
            return sorted(entry.name + b"/" if entry.is_dir() else entry.name for entry in entries)
    except OSError:
        return []


def _show(command: Command, path: str) -> str:
    return quote(_resolve(command, path))


def _resolve(command: Command, path: str) -> str:
    """Return a path as a user would write it. Only a near one is relative."""
    if not path.startswith("../.."):
        return path
    return os.path.normpath(os.path.join(os.fsdecode(command.directory), path))


def _generalize(command: Command, path: str) -> str:
    """Return the value of ``--read`` that gives each command its own version of a path, such as ``'{.}.srt'``."""
    values = list_values(os.fsdecode(command.argument), command.number)
    path = _resolve(command, path)
    starts = [match.start() for match in re.finditer("[^/]+", path)]
    whole = [(placeholder, "", path) for placeholder in ("{}", "{.}")]
    named = [(placeholder, path[:start], path[start:]) for start in reversed(starts) for placeholder in ("{/}", "{/.}")]
    for placeholder, start, text in (*whole, *named):
        value = values[placeholder]
        if value and text.startswith(value) and not text.removeprefix(value)[:1].isalnum():
            return quote(glob.escape(start) + placeholder + glob.escape(text.removeprefix(value)))
    return quote(path)
