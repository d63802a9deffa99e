"""The commands that get their own directories, with their programs, variables and versions."""

from __future__ import annotations

import itertools
import os
import re
import shutil
import stat
import subprocess
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import Final

import attrs
import msgspec

from swarm.apps.each.formats import SHELL, Command, Source, Stub, check_hidden, compute_digest, is_within
from swarm.apps.each.in_place import list_settings
from swarm.apps.each.journal import Journal
from swarm.apps.each.selection import Selector, is_copied, is_own_file
from swarm.apps.each.templates import (
    VARIABLES,
    Template,
    expand,
    find_shell,
    list_values,
)
from swarm.apps.functions.code.conda import find_program_environment
from swarm.apps.functions.code.installed import Installed
from swarm.apps.functions.privacy.known import list_secrets
from swarm.apps.functions.privacy.search import search_data
from swarm.apps.functions.privacy.variables import list_portable
from swarm.apps.functions.programs import read_script
from swarm.apps.functions.zones import read_zone
from swarm.content.environment import MACHINE_VARIABLES, THREAD_VARIABLES
from swarm.content.layout import find_root
from swarm.content.locales import LOCALE_VARIABLES
from swarm.errors import ConfigurationError
from swarm.system.platform.files import read_umask
from swarm.system.text.shell import quote

_VARIABLE: Final = re.compile(r"\$\{?([A-Za-z_]\w*)")
_NAME: Final = re.compile(r"[\w.+-]+")
_PATH: Final = re.compile(r"[\w./+-]+")
#: A detached command must fit in one block.
_MAX_STUBS: Final = 2_000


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
    accepts_gaps: bool
    is_compared: bool


class Plan:
    """A template with its options.

    Attributes:
        programs: The programs that a worker must find, each with its path here, if it has one.
        installed: The conda environments that have any programs.
        variables: Those of ``--env``, and the exported functions that the line or its scripts name.
        settings: The further ones that its compiled programs may read.

    Raises:
        ConfigurationError: An option is invalid, or a common file cannot be sent.
    """

    def __init__(self, template: Template, options: Options, journal: Journal) -> None:
        self.template: Final = template
        self.options: Final = options
        self._journal: Final = journal
        self._roots: Final = _read_roots(options.files)
        self.selector: Final = Selector(
            template, options.read, self._roots, journal, is_local=options.is_local, accepts_gaps=options.accepts_gaps
        )
        self.programs: Final = _find_programs(template)
        scripts = _join_scripts(template.text, [*self.selector.common, *filter(is_own_file, template.arguments)])
        functions = _list_functions(scripts)
        scripts = " ".join((scripts, *functions.values()))
        names = {*_NAME.findall(scripts), *self.programs}
        self.installed: Final = Installed(frozenset(filter(None, map(find_program_environment, names))))
        self.variables: Final = {name: _read_variable(name) for name in options.variables} | functions
        self.settings: Final = {} if options.is_local else _list_compiled_settings(self.programs.values())
        self.variables.update(self.settings)
        if not options.is_local:
            _refuse_secret_text(os.fsencode("\n".join((template.text, *functions.values()))), "the command")
        used = [*self.selector.common, *filter(None, map(shutil.which, sorted({*names, *_PATH.findall(scripts)})))]
        used += sorted(f"{environment.prefix}/conda-meta" for environment in self.installed.environments)
        values = {name: os.environ.get(name) for name in (*_VARIABLE.findall(scripts), *self.variables)}
        stamps = list(self._list_stamps(used))
        self._digests: Final = [
            compute_digest([values, self._roots, accepts_gaps, options.is_compared, *stamps])
            for accepts_gaps in (False, True)
        ]
        self._base: Final = self._build_base()
        settings = list_settings() if options.is_local else [_list_locale(), read_zone().name]
        self._settings_digest: Final = compute_digest([settings, self._base.umask])[:8]

    def build_command(self, argument: str, number: int) -> Command:
        """Return an input's command, with only that among its sources. A file gets its relative path."""
        own = _list_own(argument)
        if own:
            self.selector.check_size(argument)  # the search for secrets would read all of it
            argument = own[0] if os.path.isabs(argument) else argument
        values = self.template.list_values(argument, number)
        variables = {os.fsencode(VARIABLES[name]): os.fsencode(value) for name, value in values.items()}
        return msgspec.structs.replace(
            self._base,
            number=number,
            argument=os.fsencode(argument),
            slot=self.template.name_slot(argument, number, is_repeated=self._journal.has_argument(argument)),
            version=self.compute_version(argument, number),
            script=os.fsencode(self.template.build_script(values, is_path=bool(own))),
            variables=self._base.variables | variables,
            sources=tuple(_describe_source(path, is_shared=False) for path in own),
            planned_ns=time.time_ns(),
        )

    def compute_version(self, argument: str, number: int) -> str:
        own = _list_own(argument)
        others = self.selector.list_candidates(list_values(argument, number)).difference(own, self.selector.common)
        stamps = list(self._list_stamps([*own, *sorted(others)]))
        return "-".join((*(compute_digest([digest, *stamps]) for digest in self._digests), self._settings_digest))

    def add_sources(self, command: Command) -> Command:
        """Return a command with its files, which have no content yet."""
        argument = os.fsdecode(command.argument)
        values = list_values(argument, command.number)
        paths, globbed, selected = self.selector.select(_list_own(argument), values)
        words = [expand(word, values) for word in (*self.template.arguments, *self.template.targets)]
        return msgspec.structs.replace(
            command,
            directories=tuple(map(os.fsencode, self._list_directories(words, paths))),
            sources=tuple(_describe_source(path, is_shared=is_shared) for path, is_shared in paths.items()),
            stubs=tuple(itertools.islice(self._list_stubs(command, paths), _MAX_STUBS)),
            globbed=tuple(map(os.fsencode, globbed)),
            selected=tuple(map(os.fsencode, selected)),
        )

    def check(self, command: Command) -> None:
        """Raise ``ConfigurationError`` if a command's own files cannot be sent. That takes as long as reading them."""
        if not self.options.is_local:
            _refuse_secret_text(command.argument, "the input")
        literal = self.list_literal(command)
        self.selector.check_sources([*_list_own(os.fsdecode(command.argument)), *literal], literal)

    def list_literal(self, command: Command) -> list[str]:
        return self.selector.list_literal(list_values(os.fsdecode(command.argument), command.number))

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

    def _list_directories(self, words: Iterable[str], sources: Collection[str]) -> list[str]:
        """Return the existing directories of outputs that a command names, or in which it names a file."""
        paths = set(map(os.path.normpath, words)) if self._roots else set()
        found = (one for path in paths for one in (path, os.path.dirname(path)) if not os.path.isabs(one))
        inside = (one for one in found if os.path.isdir(one) and is_within(one, self._roots))
        return sorted({one for one in inside if one not in self._roots and not is_within(one, sources)})

    def _list_stubs(self, command: Command, sources: Collection[str]) -> Iterator[Stub]:
        # With --accept-gaps, nothing would keep a command from reading one.
        for path in [] if command.accepts_gaps else self._journal.list_intact(command.argument):
            status = os.lstat(path)
            if stat.S_ISREG(status.st_mode) and is_within(path, self._roots) and not is_within(path, sources):
                yield Stub(os.fsencode(path), stat.S_IMODE(status.st_mode), status.st_size, status.st_mtime_ns)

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


def _read_roots(files: Sequence[str]) -> list[str]:
    roots = sorted(set(map(os.path.relpath, files)))
    for root in roots:
        if find_root(root, [".."]) or (os.path.lexists(root) and not os.path.isdir(root)):
            raise ConfigurationError(f"--files takes a directory within the working directory, not {quote(root)}")
        if problem := check_hidden(root, lambda _: False):
            raise ConfigurationError(f"--files cannot be {quote(root)}: {problem}")
    return roots


def _list_own(argument: str) -> list[str]:
    return [os.path.relpath(argument)] if is_copied(argument) else []


def _list_compiled_settings(programs: Iterable[str | None]) -> dict[str, str]:
    """Return the harmless variables whose names are in some programs' files, as ``SOURCE_DATE_EPOCH`` is in pdflatex's.

    Reading a variable is no system call, so the supervisor cannot report that. A path would be wrong on a worker.
    """
    own = {*MACHINE_VARIABLES, *LOCALE_VARIABLES, "TZ"}
    harmless = {
        name: value for name, value in list_portable(os.environ).items() if "/" not in value and name not in own
    }
    settings: dict[str, str] = {}
    for program in filter(None, programs):
        with (
            suppress(OSError, ValueError),
            open(program, "rb") as file,
            mmap(file.fileno(), 0, access=ACCESS_READ) as data,
        ):
            settings |= {
                name: value for name, value in harmless.items() if data.find(b"\0%s\0" % os.fsencode(name)) >= 0
            }
    return settings


def _list_functions(text: str) -> dict[str, str]:
    """Return the variables of the functions from ``export -f`` that a text names, also through each other."""
    functions: dict[str, str] = {}
    texts = [text]
    for one in texts:  # the loop also reaches the texts that it adds
        for variable in (f"BASH_FUNC_{name}%%" for name in _NAME.findall(one)):
            if variable in os.environ and variable not in functions:
                functions[variable] = os.environ[variable]
                texts.append(functions[variable])
    return functions


def _describe_source(path: str, *, is_shared: bool) -> Source:
    status = os.stat(path)
    return Source(os.fsencode(path), None, stat.S_IMODE(status.st_mode), status.st_mtime_ns, is_shared)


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
        if (kind == "file" or is_first) and not (is_own_file(name) and "/" in name):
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
