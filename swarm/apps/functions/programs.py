"""The observation of the programs that subprocesses look for, and that this worker lacks.

The last entry of ``PATH`` is a link to a directory of dangling links, one for each word of the commands and their
scripts. A search gets there only if it has found nothing, and still fails. But Linux updates the access time of each
link that it follows, which shows the name. The caller therefore need not say which programs it has.

The state is on the disk, so that it also covers the forks of a call.
"""

from __future__ import annotations

import contextlib
import functools
import os
import posix  # the observer has wrapped the functions of os
import re
import stat
import sys
import time
from collections.abc import Iterable, Iterator
from importlib.machinery import PathFinder
from typing import Final

from swarm.apps.functions.wrappers import SCRIPT_SUFFIXES
from swarm.content.environment import SYSTEM_PATH, UNKNOWN_PROGRAM

_WORD: Final = re.compile(r"[\w./][\w./+-]*")
_COMMENT: Final = re.compile(r"^[ \t]*#(?!!).*", re.MULTILINE)
PYTHON: Final = re.compile(r"python[\d.]*")
_IMPORT: Final = re.compile(r"(?:(?:^|;|-c)\s*(?:import|from(?= +[\w.]+ import))| -m) +([A-Za-z_]\w*)", re.MULTILINE)
#: Searches up to the access time of this link need no name.
_EXPLAINED: Final = "?"
#: These are never reported. GCC looks for the last two whenever it links, and then uses ``nm`` and ``strip``.
_UNREPORTED: Final = (_EXPLAINED, "gnm", "gstrip")
_DANGLING: Final = "/dev/absent"
#: With ``relatime``, every access counts only while the time of the last change is later.
_FUTURE_NS: Final = 2**32 * 10**9
#: The clock for files lags behind the precise one.
_TICK_NS: Final = 20_000_000
#: MAFFT's script has about half as many characters and words.
_MAX_TEXT_CHARS: Final = 200_000
_MAX_WORD_CHARS: Final = 200
_MAX_WORDS: Final = 3000
_MAX_LINKS: Final = 5000
_MAX_PATHS: Final = 30


class ProgramSearches:
    """The failed searches of ``PATH`` by this process and its descendants.

    Args:
        directory: Where to keep the links. It is created for the first command.
    """

    def __init__(self, directory: str) -> None:
        self._entry: Final = f"{directory}/bin"
        self._links: Final = f"{directory}/links"
        self._linked: Final[set[str]] = set()
        self._missed: Final[set[str]] = set()
        #: The time of the latest search that has been examined.
        self._examined_ns = 0
        #: The directories of the latest command's ``PATH``.
        self._path: list[str] = []

    def install(self) -> None:
        self._path = [*os.get_exec_path(), self._entry]
        os.environ["PATH"] = os.pathsep.join(self._path)

    def watch(self, command: str, directory: str, path: str) -> list[str]:
        """Prepare for a command's searches, and return the missing paths that its scripts name.

        Args:
            command: Its arguments, separated by spaces.
            directory: Its working directory.
            path: Its value of ``PATH``.
        """
        self._examine()
        self._path = path.split(os.pathsep)
        words = _list_words(command)
        in_scripts = list(_read_scripts(words, directory))
        directories = tuple(one for one in self._path if one != self._entry)  # a search there would count
        in_installed = [word for name in words for word in _read_installed_script(name, directories)]
        with contextlib.suppress(OSError):  # a call has filled the disk, or removed its temporary directory
            self._add_links(word for word in (*words, *in_scripts, *in_installed) if "/" not in word)
            self._explain(_read_access(self._entry))
        files = (os.path.join(directory, word) for word in in_scripts if "/" in word)
        return [file for file in files if not posix.access(file, os.F_OK)][:_MAX_PATHS]

    def list_system_programs(self, command: str) -> Iterator[str]:
        """Yield the words of the watched command for which a search finds one of the worker's own programs."""
        directories = [one for one in self._path if one != self._entry]
        for name in _list_words(command):
            found = (one for one in directories if "/" not in name and posix.access(f"{one}/{name}", os.X_OK))
            if next(found, None) in SYSTEM_PATH:
                yield name

    def ignore(self) -> None:
        """Do not report unknown programs until the next command that is watched."""
        self._examine()
        self._explain(_FUTURE_NS)

    def note_missing(self, path: str) -> bool:
        """Note a path that this process has not found, and return whether it is the end of a failed search."""
        directory = path.rpartition("/")[0]
        if directory in self._path[:1]:
            self._examine()
        if directory != self._entry:
            return False
        self._explain(max(_read_access(self._entry), _read_access(f"{self._links}/{_EXPLAINED}")))
        return True

    def list_missed(self) -> list[str]:
        self._examine()
        return sorted(self._missed)

    def _examine(self) -> None:
        """Note the links that were followed. If the latest search has followed none, its program is unknown."""
        searched_ns = _read_access(self._entry)
        if searched_ns in (0, self._examined_ns):
            return
        if time.time_ns() - searched_ns > _TICK_NS:  # otherwise, another search may get the same time
            self._examined_ns = searched_ns
        with contextlib.suppress(OSError):
            times = {name: _read_access(f"{self._links}/{name}") for name in posix.listdir(self._links)}
            if searched_ns > max(times.values(), default=0):
                times[UNKNOWN_PROGRAM] = searched_ns
                _create_link(_DANGLING, f"{self._links}/{UNKNOWN_PROGRAM}", searched_ns)
            self._missed.update(name for name, accessed_ns in times.items() if accessed_ns and self._is_missing(name))

    def _is_missing(self, name: str) -> bool:
        """Check a name that was looked for. A call may have appended to ``PATH``, or have listed all matches."""
        others = (directory for directory in self._path if directory != self._entry)
        return name not in _UNREPORTED and not any(posix.access(os.path.join(one, name), os.X_OK) for one in others)

    def _explain(self, until_ns: int) -> None:
        with contextlib.suppress(OSError):  # no command has been watched
            _set_access(f"{self._links}/{_EXPLAINED}", until_ns)

    def _add_links(self, names: Iterable[str]) -> None:
        if not posix.access(self._links, os.F_OK):
            self._linked.clear()
            for directory in (os.path.dirname(self._links), self._links):
                with contextlib.suppress(FileExistsError):
                    posix.mkdir(directory)
            _create_link(self._links, self._entry)
        if len(self._linked) > _MAX_LINKS:
            self._remove_unused()
        for name in {*_UNREPORTED, *names} - self._linked:
            _create_link(_DANGLING, f"{self._links}/{name}")
            self._linked.add(name)

    def _remove_unused(self) -> None:
        self._linked.clear()
        for name in posix.listdir(self._links):
            if not _read_access(f"{self._links}/{name}"):
                posix.unlink(f"{self._links}/{name}")


def list_missing_imports(command: str, directory: str) -> Iterator[str]:
    """Yield the modules that a command asks another Python for, and that this one lacks. Nobody observes that one."""
    words = _list_words(command)
    files = [os.path.join(directory, word) for word in words if word.endswith(".py")]
    sources = [(directory, command)]
    if not any(PYTHON.fullmatch(os.path.basename(word)) for word in words):
        sources.clear()
        files = [file for file in files if posix.access(file, os.X_OK)]
    sources += [(os.path.dirname(file), read_script(file)) for file in files]
    seen = {*sys.stdlib_module_names, *sys.modules}
    for parent, source in sources:
        for name in sorted(set(_IMPORT.findall(source)) - seen):
            seen.add(name)
            if posix.access(file := os.path.join(parent, f"{name}.py"), os.F_OK):
                sources.append((parent, read_script(file)))
            elif PathFinder.find_spec(name, [parent or ".", *sys.path]) is None:
                yield name


def _create_link(target: str, link: str, accessed_ns: int = 0) -> None:
    with contextlib.suppress(FileExistsError):
        posix.symlink(target, link)
        _set_access(link, accessed_ns)
        posix.lstat(link)  # from Linux 6.13, this selects a finer clock, and all links must use the same


def _set_access(link: str, accessed_ns: int) -> None:
    posix.utime(link, ns=(accessed_ns, _FUTURE_NS), follow_symlinks=False)


def _read_access(link: str) -> int:
    """Return when a link was last followed, or 0."""
    try:
        status = posix.lstat(link)
    except OSError:
        return 0
    return status.st_atime_ns if status.st_mtime_ns > status.st_ctime_ns else 0  # another thread is creating it


def _list_words(text: str) -> list[str]:
    words = dict.fromkeys(_WORD.findall(text[:_MAX_TEXT_CHARS]))
    return [word for word in words if len(word) <= _MAX_WORD_CHARS and word.strip("./0123456789")][:_MAX_WORDS]


def _read_scripts(words: Iterable[str], directory: str) -> Iterator[str]:
    """Yield the words of the scripts that some words name, and of those that the scripts name."""
    pending = list(words)
    seen = set(pending)
    while pending and len(seen) < _MAX_WORDS:
        for word in _list_words(read_script(os.path.join(directory, pending.pop()))):
            if word not in seen:
                seen.add(word)
                pending.append(word)
                yield word


@functools.lru_cache(maxsize=1024)
def _read_installed_script(name: str, directories: tuple[str, ...]) -> list[str]:
    """Return the words of the script that a search for a name finds. Many of conda's programs are scripts."""
    for directory in () if "/" in name else directories:
        if posix.access(file := os.path.join(directory, name), os.X_OK):
            return _list_words(read_script(file))
    return []


def read_script(path: str) -> str:
    """Return the start of a script without comments. Other files stay closed, or they would count as read."""
    suffix = os.path.splitext(path)[1].lower()
    if suffix and suffix not in SCRIPT_SUFFIXES:
        return ""
    with contextlib.suppress(OSError):
        mode = posix.stat(path).st_mode
        if stat.S_ISREG(mode) and (suffix or mode & stat.S_IXUSR):
            with open(path, "rb") as file:
                text = file.read(_MAX_TEXT_CHARS).decode(errors="replace")
            return _COMMENT.sub("", text) if suffix or text.startswith("#!") else ""
    return ""
