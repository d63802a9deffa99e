"""The commands of a run: the files and programs that each gets, and the checks that precede the first one."""

from __future__ import annotations

import hashlib
import itertools
import os
import re
import shutil
import stat
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final

from swarm.apps.each.running import SHELL, Command, Source, check_hidden
from swarm.apps.each.templates import VARIABLES, Template, expand
from swarm.apps.functions.code.conda import find_program_environment
from swarm.apps.functions.code.installed import Installed
from swarm.apps.functions.privacy.directories import BOOKKEEPING, SentDirectory
from swarm.apps.functions.privacy.files import check_file
from swarm.apps.functions.privacy.known import list_secrets
from swarm.apps.functions.privacy.names import check_named, is_secret_path
from swarm.apps.functions.privacy.search import search_data
from swarm.apps.functions.privacy.variables import is_terminal_variable
from swarm.apps.functions.programs import read_script
from swarm.content.environment import CHECKPOINT_VARIABLE, MACHINE_VARIABLES
from swarm.content.layout import find_root
from swarm.errors import ConfigurationError, GapError
from swarm.system.text.counts import format_list
from swarm.system.text.shell import quote

#: Each machine has its own.
_SYSTEM_DIRECTORIES: Final = ("/bin", "/dev", "/etc", "/lib", "/lib64", "/proc", "/sbin", "/sys", "/usr")
_VARIABLE: Final = re.compile(r"\$\{?([A-Za-z_]\w*)")
_LOCALE_VARIABLE: Final = re.compile(r"TZ|LANG|LANGUAGE|LC_\w+")
#: SQLite and DuckDB keep a database's latest changes in a file with such a suffix.
_LOG_SUFFIXES: Final = ("-wal", ".wal")
_NAME: Final = re.compile(r"[\w.+-]+")
_PATH: Final = re.compile(r"[\w./+-]+")
_MAX_LISTED: Final = 20
_ACCEPT_HINT: Final = "if that cannot change the results, use --accept-gaps"


class Plan:
    """A template with its options.

    Args:
        read: The paths of ``--read``.
        files: The directories of ``--files``.
        variables: The names of the environment variables to send.
        is_local: The commands run on this machine, so nothing is sent.

    Attributes:
        common: The files that every command gets: those of ``read``, and the project's programs.
        programs: The programs that a worker must find, each with its path here, if it has one.
        installed: The conda environments that have any programs.

    Raises:
        ConfigurationError: An option is invalid, or workers would lack something.
    """

    def __init__(
        self,
        template: Template,
        *,
        read: Sequence[str],
        files: Sequence[str],
        variables: Sequence[str],
        is_local: bool,
        accepts_gaps: bool,
        is_compared: bool,
    ) -> None:
        self.template: Final = template
        self.is_local: Final = is_local
        self.accepts_gaps: Final = accepts_gaps
        self._is_compared: Final = is_compared
        self._roots: Final = sorted(set(map(os.path.relpath, files)))
        self._read: Final = sorted(set(map(os.path.relpath, read)))
        self._depth: Final = len(Path.cwd().parents)
        self._check_paths()
        own = [os.path.normpath(name) for name in template.programs if "/" in name and _is_own_file(name)]
        self.common: Final = _select_outermost([*self._read, *own])
        self.programs: Final = _find_programs(template)
        # The shell need not fork for a single program. A built-in command is not among the programs.
        is_single = set(template.text).isdisjoint(";&|()\n") and template.text.split()[0] in self.programs
        self._prefix: Final = "exec " if is_single else ""
        scripts = _join_scripts(template.text, [*self._read, *own])
        names = {*_NAME.findall(scripts), *self.programs}
        self._names: Final = names
        self.installed: Final = Installed(frozenset(filter(None, map(find_program_environment, names))))
        self.variables: Final = {name: _read_variable(name) for name in variables}
        self._search_path: Final = self.installed.list_programs() if self.installed and not is_local else ()
        if not is_local:
            self._check_sent(scripts)
        self._check_databases(self.common)
        used = [*self.common, *filter(None, map(shutil.which, sorted({*names, *_PATH.findall(scripts)})))]
        used += sorted(f"{environment.prefix}/conda-meta" for environment in self.installed.environments)
        self._digest_in_place: Final = lru_cache(lambda path: _digest([*_list_stamps([path])]))
        locale = sorted(filter(_LOCALE_VARIABLE.fullmatch, os.environ)) if is_local else []
        values = {name: os.environ.get(name) for name in (*_VARIABLE.findall(scripts), *variables, *locale)}
        self._version: Final = _digest([values, self._roots, accepts_gaps, is_compared, *_list_stamps(used)])

    def build_command(self, argument: str, number: int, is_known: Callable[[str], bool]) -> Command:
        """Return an input's command. Its sources have no content yet.

        Args:
            argument: The input. If it is a file, the command gets its relative path.
            number: Counts the inputs from 1.
            is_known: Returns whether an earlier command has the same input.
        """
        is_path = os.path.isfile(argument) or (os.path.isdir(argument) and not _contains(argument, "."))
        if os.path.isdir(argument) and not (is_path or self.accepts_gaps):
            hint = f"list only files or subdirectories, as with find -type f\n{_ACCEPT_HINT}"
            raise GapError(
                f"the input {quote(argument)} contains the working directory, so it is not copied", hint=hint
            )
        if is_path and os.path.isabs(argument):
            argument = os.path.relpath(argument)
        own = [os.path.normpath(argument)] if is_path else []
        self._check_databases(own)
        values = self.template.list_values(argument, number)
        paths = _select_outermost([*self.common, *own])
        words = [expand(word, values) for word in self.template.list_possible_paths()]
        named = [self._digest_in_place(word) for word in words if _is_users_path(word)]
        variables = {VARIABLES[name]: value for name, value in values.items()} | self.variables
        return Command(
            number=number,
            argument=os.fsencode(argument),
            slot=_digest([self.template.text, argument, values, is_known(argument) and number]),
            version=_digest([self._version, *named, *_list_stamps(own)]),
            script=os.fsencode(self._prefix + self.template.build_script(values, is_path=is_path)),
            variables={os.fsencode(name): os.fsencode(value) for name, value in variables.items()},
            roots=tuple(map(os.fsencode, self._roots)),
            directories=tuple(map(os.fsencode, self._list_directories(words))),
            sources=tuple(map(self._describe_source, paths)),
            programs=tuple(self.programs),
            search_path=self._search_path,
            accepts_gaps=self.accepts_gaps,
            is_compared=self._is_compared,
            planned_ns=time.time_ns(),
            depth=self._depth,
        )

    def check_command(self, command: Command, is_replaceable: Callable[[str], bool]) -> None:
        """Raise ``ConfigurationError`` if a command would send a secret, or names a file that it would not get.

        ``is_replaceable`` returns whether an existing file may be an output.
        """
        paths = [os.fsdecode(source.path) for source in command.sources]
        if not self.is_local:
            _refuse_secret_text(command.argument, f"input {command.number}")
            for path in paths:
                if path not in self.common:
                    self._refuse_secret_files(path)
        if not self.accepts_gaps:
            self._check_words(command, paths, is_replaceable)

    def _check_words(self, command: Command, paths: Sequence[str], is_replaceable: Callable[[str], bool]) -> None:
        values = self.template.list_values(os.fsdecode(command.argument), command.number)
        for word in self.template.list_possible_paths():
            if word in values:  # a part of the input's name may match a file by chance
                continue
            name = expand(word, values)
            if os.path.isabs(name):
                self._check_absolute(os.path.normpath(name))
            elif os.path.isfile(name) or (os.path.isdir(name) and ("." in name or "/" in name)):
                self._check_relative(os.path.normpath(name), paths, is_replaceable)
            elif word in self.template.targets or (name != word and os.path.isdir(os.path.dirname(name))):
                self._check_target(os.path.normpath(name), command)

    def _check_databases(self, paths: Sequence[str]) -> None:
        for path, suffix in itertools.product(paths, _LOG_SUFFIXES):
            log = os.path.relpath(os.path.realpath(path) + suffix)
            if os.path.isfile(log) and os.path.getsize(log) and not self.accepts_gaps:
                hint = f"close the programs that use it, and then open and close it once\n{_ACCEPT_HINT}"
                raise GapError(f"a copy of {quote(path)} would lack the changes in {quote(log)}", hint=hint)

    def _check_target(self, path: str, command: Command) -> None:
        """Check a likely output: a redirection's target, or a new file whose name differs between inputs."""
        directory = os.path.dirname(path)
        if not directory or "$" in path or "mkdir" in self.programs:
            return
        if not command.gets(directory):
            hint = f"to save what it writes there, add --files {quote(directory)}\n{_ACCEPT_HINT}"
            raise GapError(f"the command names {quote(path)}, but does not get that directory", hint=hint)

    def _is_output(self, path: str) -> bool:
        return "." in self._roots or find_root(path, self._roots) is not None

    def _check_absolute(self, path: str) -> None:
        is_provided = self.is_local or find_root(path, [*_SYSTEM_DIRECTORIES, *self.installed.mounts])
        if not is_provided and os.path.dirname(path) != "/" and os.path.isdir(os.path.dirname(path)):
            hint = f"use a relative path, with --read or --files\n{_ACCEPT_HINT}"
            raise GapError(f"the command names {quote(path)}, which workers do not have", hint=hint)

    def _check_relative(self, path: str, sent: Sequence[str], is_replaceable: Callable[[str], bool]) -> None:
        is_parent = any(find_root(one, [path]) for one in (*sent, *self._roots))
        if path == "." or is_parent or find_root(path, sent):
            return
        remedy = "to write it, name its directory with --files"
        if self._is_output(path):
            if os.path.isdir(path) or is_replaceable(path):
                return
            remedy = "to replace it, add --overwrite"
        hint = f"to read it, add --read {quote(path)}\n{remedy}\n{_ACCEPT_HINT}"
        raise GapError(f"the command names {quote(path)}, but gets only its input", hint=hint)

    def _check_paths(self) -> None:
        for root in self._roots:
            if find_root(root, [".."]) or (os.path.lexists(root) and not os.path.isdir(root)):
                raise ConfigurationError(f"--files takes a directory within the working directory, not {quote(root)}")
            if problem := check_hidden(root):
                raise ConfigurationError(f"--files cannot be {quote(root)}: {problem}")
        for path in self._read:
            if not os.path.exists(path):
                raise ConfigurationError(f"--read {quote(path)}: no such file or directory")
            if any(_contains(path, one) for one in (".", *self._roots)):
                hint = "name only the files and directories that the command reads, and keep the outputs elsewhere"
                raise ConfigurationError(f"--read {quote(path)} has the working directory or the outputs", hint=hint)

    def _check_sent(self, scripts: str) -> None:
        _refuse_secret_text(os.fsencode(self.template.text), "the command")
        for path in self.common:
            self._refuse_secret_files(path)
        provided = {*MACHINE_VARIABLES, *self.variables, *self.installed.list_variables(), CHECKPOINT_VARIABLE}
        for name in itertools.filterfalse(is_terminal_variable, _VARIABLE.findall(scripts)):
            if name in os.environ and name not in provided and f"{name}=" not in scripts and not self.accepts_gaps:
                hint = f"to send it, add --env {name}\n{_ACCEPT_HINT}"
                raise GapError(f"the command reads the variable {name}, which is not sent", hint=hint)

    def select_members(self, directory: str) -> set[str]:
        """Return the paths within a directory that are sent.

        Raises:
            ConfigurationError: A command could miss one of the others.
        """
        sent = SentDirectory(Path(directory), self._read)
        sent.check_visible(
            link_hint="to send a link's target, name the link with --read",
            file_hint="move them out of it; to send one, use --read FILE",
        )
        # Nothing observes a command, so it may look for any hidden file.
        missed = [os.path.join(directory, one) for one in sent.list_hidden() if self._may_need(os.path.basename(one))]
        if missed and not self.accepts_gaps:
            remedy = "use a copy without them; git archive makes one of a repository"
            if sendable := [one for one in missed if not (is_secret_path(one) or check_named(one))]:
                remedy += f"\nto let the workers' owners see one, name it, as in: --read {quote(sendable[0])}"
            heading = f"hidden files are not sent with {quote(directory)}, but a command may look for these:"
            message = format_list(heading, list(map(quote, missed)), _MAX_LISTED)
            raise GapError(message, hint=f"{remedy}\n{_ACCEPT_HINT}")
        return sent.members

    def _may_need(self, hidden_name: str) -> bool:
        return hidden_name in self._names or not BOOKKEEPING.fullmatch(hidden_name)

    def _refuse_secret_files(self, path: str) -> None:
        if os.path.isdir(path):
            self.select_members(path)
        elif path not in self._read and (reason := check_file(Path(path), list_secrets())):
            hint = f"to let the workers' owners see it, add --read {quote(path)}"
            raise ConfigurationError(f"{quote(path)} was not sent, because {reason}", hint=hint)

    def _list_directories(self, words: Iterable[str]) -> list[str]:
        """Return the existing directories of outputs that a command names, or in which it names a file."""
        paths = set(map(os.path.normpath, words)) if self._roots else set()
        found = (one for path in paths for one in (path, os.path.dirname(path)) if os.path.isdir(one))
        inside = (one for one in found if self._is_output(one))
        return sorted({one for one in inside if not find_root(one, ["", "..", *self.common])})

    def _describe_source(self, path: str) -> Source:
        status = os.stat(path)
        return Source(os.fsencode(path), None, stat.S_IMODE(status.st_mode), status.st_mtime_ns, path in self._read)


def _contains(directory: str, path: str) -> bool:
    return Path(os.path.realpath(path)).is_relative_to(os.path.realpath(directory))


def _select_outermost(paths: Sequence[str]) -> list[str]:
    return [path for path in sorted(set(paths)) if not find_root(os.path.dirname(path), paths)]


def _join_scripts(text: str, sent: Sequence[str]) -> str:
    """Return a command's text with that of its scripts. One within a directory counts only if something names it."""
    texts = [text, *map(read_script, sent)]
    unread = defaultdict(list)
    for top in sent:
        for path in _list_below(top):
            unread[os.path.basename(path)].append(path)
    for one in texts:  # the loop also reaches the texts that it adds
        for name in _NAME.findall(one):
            texts.extend(map(read_script, unread.pop(name, ())))
    return " ".join(texts)


def _is_own_file(name: str) -> bool:
    return not os.path.isabs(name) and os.path.isfile(name)


def _is_users_path(path: str) -> bool:
    """Return whether a word is the absolute path of data that a command on this machine can read in place."""
    if not os.path.isabs(path) or find_root(path, ["/dev", "/proc", "/sys"]):
        return False
    if os.path.isdir(path):
        is_shared = _contains(path, ".") or _contains(path, tempfile.gettempdir())
        return not (is_shared or find_root(path, _SYSTEM_DIRECTORIES))
    return os.path.isfile(path)


def _find_programs(template: Template) -> dict[str, str | None]:
    """Return the programs that this machine has, and the first in any case. Other words may not be programs."""
    programs = {}
    for index, name in enumerate(template.programs):
        if (_is_own_file(name) and "/" in name) or not _PATH.fullmatch(name):
            continue
        found = subprocess.run([SHELL, "-c", 'command -v "$0"', name], capture_output=True, check=False).stdout
        if b"/" in found or not (found or index or re.search(rf"{re.escape(name)}\s*\(\)", template.text)):
            programs[name] = shutil.which(name)
    return programs


def _read_variable(name: str) -> str:
    if name not in os.environ:
        raise ConfigurationError(
            f"--env {name.partition('=')[0]}: no such variable", hint="export it, and pass its name"
        )
    return os.environ[name]


def _refuse_secret_text(text: bytes, subject: str) -> None:
    if finding := next(search_data(text, list_secrets()), None):
        hint = "to let the workers' owners see it, put it in a variable, and use --env NAME"
        raise ConfigurationError(f"{subject} has {finding}, so it was not sent", hint=hint)


def _list_stamps(paths: Iterable[str]) -> Iterator[object]:
    for top in paths:
        for path in _list_below(top) if os.path.isdir(top) else [top]:
            status = os.stat(path, follow_symlinks=os.path.exists(path))  # a link may be broken
            target = os.readlink(path) if os.path.islink(path) else None
            content = None if stat.S_ISDIR(status.st_mode) else (status.st_size, status.st_mtime_ns)
            yield path, target, status.st_mode, content


def _list_below(top: str) -> Iterator[str]:
    """Yield a directory and everything within it, in order. Links are followed, but no directory is read twice."""
    visited = set()
    for parent, directories, names in os.walk(top, followlinks=True):
        yield parent
        real = os.path.realpath(parent)
        if real in visited:
            directories.clear()
            continue
        visited.add(real)
        directories.sort()
        yield from (f"{parent}/{name}" for name in sorted(names))


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:32]
