"""The commands that get their own directories: their files and programs, and the checks that precede the first one."""

from __future__ import annotations

import functools
import glob
import itertools
import os
import re
import shutil
import stat
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs
import msgspec

from swarm.apps.each.formats import SHELL, Command, Source, check_hidden, compute_digest, is_within, read_umask
from swarm.apps.each.in_place import list_settings
from swarm.apps.each.journal import Journal
from swarm.apps.each.templates import (
    PLACEHOLDER,
    VARIABLES,
    Template,
    expand,
    expand_pattern,
    find_shell,
    list_values,
    match_pattern,
)
from swarm.apps.functions.code.conda import find_program_environment
from swarm.apps.functions.code.installed import Installed
from swarm.apps.functions.privacy.directories import SentDirectory
from swarm.apps.functions.privacy.files import check_file
from swarm.apps.functions.privacy.known import list_secrets
from swarm.apps.functions.privacy.names import check_private
from swarm.apps.functions.privacy.search import search_data
from swarm.apps.functions.programs import read_script
from swarm.apps.functions.zones import read_zone
from swarm.content.environment import THREAD_VARIABLES
from swarm.content.layout import find_root
from swarm.content.locales import LOCALE_VARIABLES
from swarm.errors import ConfigurationError
from swarm.ipfs.trees import MAX_INPUT_BYTES
from swarm.system.process.retention import measure_tree
from swarm.system.text.shell import quote
from swarm.system.text.sizes import format_bytes

_VARIABLE: Final = re.compile(r"\$\{?([A-Za-z_]\w*)")
#: SQLite and DuckDB keep a database's latest changes in a file with such a suffix.
_LOG_SUFFIXES: Final = ("-wal", ".wal")
_ESCAPED: Final = re.compile(r"\[[*?[]\]")
_NAME: Final = re.compile(r"[\w.+-]+")
_PATH: Final = re.compile(r"[\w./+-]+")


@attrs.frozen(kw_only=True)
class Options:
    """The options that decide what commands get.

    Attributes:
        read: The values of ``--read``.
        files: The directories of ``--files``.
        variables: The names of the environment variables to send.
        is_local: The commands run on this machine, so nothing is sent.
    """

    read: Sequence[str]
    files: Sequence[str]
    variables: Sequence[str]
    cores: int
    is_local: bool
    overwrites: bool
    accepts_gaps: bool
    is_compared: bool


class Plan:
    """A template with its options.

    Attributes:
        common: The files that every command gets: those of ``read``, and the project's programs.
        programs: The programs that a worker must find, each with its path here, if it has one.
        installed: The conda environments that have any programs.
        named: The number of commands that get files because of each word of the line.

    Raises:
        ConfigurationError: An option is invalid, or a common file cannot be sent.
    """

    def __init__(self, template: Template, options: Options, journal: Journal) -> None:
        self.template: Final = template
        self.options: Final = options
        self.named: Final[Counter[str]] = Counter()
        self._journal: Final = journal
        self._roots: Final = sorted(set(map(os.path.relpath, options.files)))
        self._patterns, self._read = _split_read(options.read)
        self._check_paths()
        own = [os.path.normpath(name) for name in template.programs if "/" in name and _is_own_file(name)]
        self.common: Final = _select_outermost([*self._read, *own])
        self.programs: Final = _find_programs(template)
        scripts = _join_scripts(template.text, [*self._read, *own, *filter(_is_own_file, template.arguments)])
        names = {*_NAME.findall(scripts), *self.programs}
        self.installed: Final = Installed(frozenset(filter(None, map(find_program_environment, names))))
        self.variables: Final = {name: _read_variable(name) for name in options.variables}
        self._is_sendable: Final = functools.lru_cache(maxsize=10_000)(self._check_named)
        self._check_sources(self.common, self._read)
        if not options.is_local:
            _refuse_secret_text(os.fsencode(template.text), "the command")
        used = [*self.common, *filter(None, map(shutil.which, sorted({*names, *_PATH.findall(scripts)})))]
        used += sorted(f"{environment.prefix}/conda-meta" for environment in self.installed.environments)
        named_values = {name: os.environ.get(name) for name in (*_VARIABLE.findall(scripts), *options.variables)}
        self._version: Final = compute_digest(
            [named_values, self._roots, options.accepts_gaps, options.is_compared, *self._list_stamps(used)]
        )
        self._base: Final = self._build_base()
        settings = list_settings() if options.is_local else [_list_locale(), read_zone().name]
        self._settings: Final = compute_digest([settings, self._base.umask])[:8]

    def build_command(self, argument: str, number: int) -> Command:
        """Return an input's command, with only that among its sources. A file gets its relative path."""
        is_path = _is_copied(argument)
        if is_path and os.path.isabs(argument):
            argument = os.path.relpath(argument)
        if is_path:
            self._check_sizes([argument])  # the search for secrets would read all of it
        values = self.template.list_values(argument, number)
        variables = {os.fsencode(VARIABLES[name]): os.fsencode(value) for name, value in values.items()}
        return msgspec.structs.replace(
            self._base,
            number=number,
            argument=os.fsencode(argument),
            slot=self.template.name_slot(argument, number, is_repeated=self._journal.has_argument(argument)),
            version=self.compute_version(argument, number),
            script=os.fsencode(self.template.build_script(values, is_path=is_path)),
            variables=self._base.variables | variables,
            sources=(_describe_source(os.path.normpath(argument), is_shared=False),) if is_path else (),
            planned_ns=time.time_ns(),
        )

    def compute_version(self, argument: str, number: int) -> str:
        values = list_values(argument, number)
        own = [os.path.normpath(argument)] if _is_copied(argument) else []
        others = {*self._match_read(values), *self._list_named(values)}.difference(own, self.common)
        return compute_digest([self._version, *self._list_stamps([*own, *sorted(others)])]) + self._settings

    def add_sources(self, command: Command) -> Command:
        """Return a command with its files, which have no content yet, or raise ``ConfigurationError``."""
        argument = os.fsdecode(command.argument)
        values = list_values(argument, command.number)
        read = self._match_read(values)
        own = [os.path.normpath(argument), *read] if _is_copied(argument) else read
        self._check_sources([path for path in own if path not in self.common], read)
        if not self.options.is_local:
            _refuse_secret_text(command.argument, "the input")
        paths = [*self.common, *own]
        named = {
            path: word
            for path, word in self._list_named(values).items()
            if not is_within(path, paths) and not self._may_replace(path, word) and self._is_sendable(path)
        }
        self.named.update(set(named.values()))
        shared = {*self.common, *(path for path, word in named.items() if not PLACEHOLDER.search(word))}
        paths = _select_outermost([*paths, *named])
        words = [expand(word, values) for word in (*self.template.arguments, *self.template.targets)]
        return msgspec.structs.replace(
            command,
            directories=tuple(map(os.fsencode, self._list_directories(words, paths))),
            sources=tuple(_describe_source(path, is_shared=path in shared) for path in paths),
            globbed=tuple(map(os.fsencode, self._list_globbed(values, paths))),
            selected=tuple(map(os.fsencode, self._list_selected(values))),
        )

    def select_members(self, directory: str, read: Iterable[str] = ()) -> set[str]:
        """Return the paths within a directory that are sent, or raise ``ConfigurationError``."""
        sent = SentDirectory(Path(directory), [*self._read, *read])
        sent.check_visible(
            link_hint="to send a link's target, name the link with --read",
            file_hint="move them out of it; to send one, use --read FILE",
        )
        return sent.members

    def list_read(self, command: Command) -> list[str]:
        """Return the paths that ``--read`` gives only to one command."""
        return self._match_read(list_values(os.fsdecode(command.argument), command.number))

    def _build_base(self) -> Command:
        """Return what all commands have in common."""
        variables = dict(self.variables)
        if not self.options.is_local:
            threads = dict.fromkeys(THREAD_VARIABLES, str(self.options.cores))
            login = {name: os.environ[name] for name in ("LOGNAME", "USER") if name in os.environ}
            variables = threads | login | _list_locale() | variables
        return Command(
            number=0,
            argument=b"",
            slot="",
            version="",
            script=b"",
            variables={os.fsencode(name): os.fsencode(value) for name, value in variables.items()},
            roots=tuple(map(os.fsencode, self._roots)),
            programs=tuple(self.programs),
            search_path=() if self.options.is_local else self.installed.list_programs(),
            accepts_gaps=self.options.accepts_gaps,
            is_compared=self.options.is_compared,
            directory=os.getcwdb(),
            shell=SHELL,
            umask=read_umask(),
            home=b"" if self.options.is_local else bytes(Path.home()),
            scratch=bytes(self._journal.scratch) if self.options.is_local else b"",
        )

    def _match_read(self, values: Mapping[str, str]) -> list[str]:
        paths = (os.path.relpath(path) for pattern in self._patterns for path in match_pattern(pattern, values))
        return [path for path in paths if os.path.exists(path) and (path == "." or _is_copied(path))]

    def _list_named(self, values: Mapping[str, str]) -> dict[str, str]:
        """Return the working directory's files that the line names, each with its word, apart from earlier outputs."""
        named = {os.path.normpath(expand(word, values)): word for word in self.template.arguments}
        named |= {path: word for word in self.template.patterns for path in match_pattern(word, values)}
        return {
            path: word
            for path, word in named.items()
            if _is_own_file(path)
            and not find_root(path, [".."])
            and not (is_within(path, self._roots) and self._journal.find_writer(path))
        }

    def _may_replace(self, path: str, word: str) -> bool:
        """Return whether a named file is probably an output, as in ``ffmpeg -i {} {.}.mp3`` with ``--overwrite``."""
        return self.options.overwrites and is_within(path, self._roots) and PLACEHOLDER.search(word) is not None

    def _check_named(self, path: str) -> bool:
        """Return whether a file is sent because the line names it. If it stays, looking for it is a gap."""
        if _find_log(path) is not None:
            return False
        if self.options.is_local:
            return True
        real = os.path.relpath(os.path.realpath(path))  # a link may lead to a private file
        is_public = not any(map(check_private, Path(real).parts)) and os.access(path, os.R_OK)
        return is_public and os.path.getsize(path) <= MAX_INPUT_BYTES and not check_file(Path(path), list_secrets())

    def _list_globbed(self, values: Mapping[str, str], paths: Sequence[str]) -> list[str]:
        complete: dict[str, bool] = {}
        sent = set(paths)
        for pattern in self.template.patterns:
            matches = map(os.path.relpath, match_pattern(os.path.expanduser(pattern), values))
            is_sent = all(path in sent or is_within(path, paths) for path in matches)
            for directory in _list_searched(os.path.expanduser(pattern), values):
                complete[directory] = complete.get(directory, True) and is_sent
        return sorted(directory for directory, is_complete in complete.items() if is_complete)

    def _list_selected(self, values: Mapping[str, str]) -> list[str]:
        return sorted({directory for pattern in self._patterns for directory in _list_searched(pattern, values)})

    def _check_paths(self) -> None:
        for root in self._roots:
            if find_root(root, [".."]) or (os.path.lexists(root) and not os.path.isdir(root)):
                raise ConfigurationError(f"--files takes a directory within the working directory, not {quote(root)}")
            if problem := check_hidden(root, lambda _: False):
                raise ConfigurationError(f"--files cannot be {quote(root)}: {problem}")
        for path in self._read:
            if path != "." and not _is_copied(path):
                hint = "name only the regular files and the directories that the command reads"
                raise ConfigurationError(f"--read {quote(path)} is special, or has the working directory", hint=hint)

    def _check_sizes(self, paths: Sequence[str]) -> None:
        for path in () if self.options.is_local else paths:
            if (size_bytes := measure_tree(os.path.realpath(path))) > MAX_INPUT_BYTES:
                message = f"{quote(path)} has {format_bytes(size_bytes)}; the limit is {format_bytes(MAX_INPUT_BYTES)}"
                raise ConfigurationError(message, hint="split it into smaller parts")

    def _check_sources(self, paths: Sequence[str], read: Sequence[str]) -> None:
        self._check_sizes(paths)
        for path in paths:
            log = _find_log(path)
            if log is not None and not self.options.accepts_gaps:
                hint = "close the programs that use it, and then open and close it once"
                raise ConfigurationError(f"a copy of {quote(path)} would lack the changes in {quote(log)}", hint=hint)
            if self.options.is_local:
                continue
            if os.path.isdir(path):
                self.select_members(path, read)
            elif path not in (*read, *self._read) and (reason := check_file(Path(path), list_secrets())):
                hint = f"to let the workers' owners see it, add --read {quote(path)}"
                raise ConfigurationError(f"{quote(path)} was not sent, because {reason}", hint=hint)

    def _list_directories(self, words: Iterable[str], sources: Sequence[str]) -> list[str]:
        """Return the existing directories of outputs that a command names, or in which it names a file."""
        paths = set(map(os.path.normpath, words)) if self._roots else set()
        found = (one for path in paths for one in (path, os.path.dirname(path)) if not os.path.isabs(one))
        inside = (one for one in found if os.path.isdir(one) and is_within(one, self._roots))
        return sorted({one for one in inside if one not in self._roots and not is_within(one, sources)})

    def _list_stamps(self, paths: Iterable[str]) -> Iterator[object]:
        for top in paths:
            for path in _list_below(top) if os.path.isdir(top) else [top]:
                if self._is_output(os.path.normpath(path)):
                    continue
                status = os.stat(path, follow_symlinks=os.path.exists(path))  # a link may be broken
                target = os.readlink(path) if os.path.islink(path) else None
                content = None if stat.S_ISDIR(status.st_mode) else (status.st_size, status.st_mtime_ns)
                yield path, target, status.st_mode, content

    def _is_output(self, path: str) -> bool:
        """Return whether a path is one of this line's own outputs, which must not make it run again."""
        if os.path.isabs(path) or not is_within(path, self._roots):
            return False
        writer = self._journal.find_writer(path)
        if writer is None:
            return path in self._roots
        argument = os.fsdecode(writer.argument)
        return writer.is_intact and writer.slot == self.template.name_slot(argument, 0, is_repeated=False)


def _split_read(values: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the values of ``--read`` that have placeholders, and the paths of the others."""
    patterns = [one for one in values if PLACEHOLDER.search(one) and not os.path.exists(one)]
    paths = {path for one in values if one not in patterns for path in _match_read(one)}
    return list(map(os.path.expanduser, patterns)), sorted(paths)


def _match_read(value: str) -> list[str]:
    """Return the paths of a value of ``--read`` that has no placeholders."""
    paths = [value] if os.path.exists(value) else glob.glob(os.path.expanduser(value))
    if not paths:
        raise ConfigurationError(f"--read {quote(value)}: no such file or directory")
    return list(map(os.path.relpath, paths))


def _list_searched(pattern: str, values: Mapping[str, str]) -> Iterator[str]:
    """Yield the directories that are listed in order to match a pattern, such as ``.`` and ``a`` for ``*/*.txt``."""
    pattern = expand_pattern(pattern, values)
    while pattern.strip("/"):
        pattern, name = os.path.split(pattern)
        if glob.has_magic(_ESCAPED.sub("", name)):
            yield from map(os.path.relpath, glob.glob(pattern or "."))


def _is_copied(path: str) -> bool:
    """Return whether a command can get a path. A directory that has the working directory is only text."""
    if os.path.isdir(path):
        return not Path.cwd().is_relative_to(os.path.realpath(path))
    return os.path.isfile(path)


def _describe_source(path: str, *, is_shared: bool) -> Source:
    status = os.stat(path)
    return Source(os.fsencode(path), None, stat.S_IMODE(status.st_mode), status.st_mtime_ns, is_shared)


def _find_log(path: str) -> str | None:
    """Return the file with the latest changes of a database, if it has one."""
    logs = (os.path.realpath(path) + suffix for suffix in _LOG_SUFFIXES)
    return next((os.path.relpath(log) for log in logs if os.path.isfile(log) and os.path.getsize(log)), None)


def _select_outermost(paths: Sequence[str]) -> list[str]:
    directories = list(filter(os.path.isdir, paths))
    return [path for path in sorted(set(paths)) if not is_within(path, [one for one in directories if one != path])]


def _join_scripts(text: str, sent: Sequence[str]) -> str:
    """Return a command's text with that of its scripts. One within a directory counts only if something names it."""
    texts = [text, *map(read_script, sent)]
    unread = defaultdict(list)
    for path in itertools.chain.from_iterable(map(_list_below, sent)):
        unread[os.path.basename(path)].append(path)
    for one in texts:  # the loop also reaches the texts that it adds
        for name in _NAME.findall(one):
            texts.extend(map(read_script, unread.pop(name, ())))
    return " ".join(texts)


def _is_own_file(name: str) -> bool:
    return not os.path.isabs(name) and os.path.isfile(name)


def _find_programs(template: Template) -> dict[str, str | None]:
    """Return the programs that this machine has, and the first in any case. Other words may not be programs."""
    names = [name for name in dict.fromkeys(template.programs) if _PATH.fullmatch(name)]
    script = 'for name; do echo "$(type -t -- "$name")"; done'
    kinds = subprocess.run(
        [find_shell(), "-c", script, SHELL, *names], capture_output=True, text=True, check=False
    ).stdout
    programs = {}
    for name, kind in zip(names, kinds.splitlines(), strict=False):
        is_first = name == template.programs[0] and not kind and "PATH=" not in template.text
        if (kind == "file" or is_first) and not (_is_own_file(name) and "/" in name):
            programs[name] = shutil.which(name)
    return programs


def _list_locale() -> dict[str, str]:
    return {"LANG": "C"} | {name: os.environ[name] for name in sorted(LOCALE_VARIABLES) if name in os.environ}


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
