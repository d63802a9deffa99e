"""The choice of the files that each command gets."""

from __future__ import annotations

import bisect
import contextlib
import fnmatch
import functools
import glob
import itertools
import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarm.apps.each.formats import is_within
from swarm.apps.each.journal import Journal
from swarm.apps.each.templates import PLACEHOLDER, Template, expand, expand_pattern
from swarm.apps.functions.privacy.directories import SentDirectory
from swarm.apps.functions.privacy.files import check_file
from swarm.apps.functions.privacy.known import list_secrets
from swarm.apps.functions.privacy.names import check_private
from swarm.content.layout import find_root
from swarm.errors import ConfigurationError
from swarm.ipfs.trees import MAX_INPUT_BYTES
from swarm.system.process.retention import measure_tree
from swarm.system.text.shell import quote
from swarm.system.text.sizes import format_bytes

#: SQLite and DuckDB keep a database's latest changes in a file with such a suffix.
_LOG_SUFFIXES: Final = ("-wal", ".wal")
_ESCAPED: Final = re.compile(r"\[[*?[]\]")
#: These hidden files go with their directory, because a copy or an archive of it would otherwise lack them.
_HARMLESS: Final = frozenset({".gitattributes", ".gitignore", ".gitkeep", ".keep"})


class Selection(NamedTuple):
    """A command's paths, and whether every command gets each. See ``Command`` for the directories."""

    paths: dict[str, bool]
    globbed: list[str]
    selected: list[str]


class Selector:
    """The selector of one run's files. Its paths are relative to the working directory.

    Args:
        read: The values of ``--read``.
        roots: The directories of ``--files``.

    Attributes:
        common: The paths that every command gets from ``--read``, and the project's programs.
        named: The files that are sent only because the line names them.

    Raises:
        ConfigurationError: A value of ``--read`` is invalid, or one of those paths cannot be sent.
    """

    def __init__(
        self,
        template: Template,
        read: Sequence[str],
        roots: Sequence[str],
        journal: Journal,
        *,
        is_local: bool,
        accepts_gaps: bool,
    ) -> None:
        self.named: Final[set[str]] = set()
        self._template: Final = template
        self._roots: Final = roots
        self._journal: Final = journal
        self._is_local: Final = is_local
        self._accepts_gaps: Final = accepts_gaps
        self._secrets: Final = {} if is_local else list_secrets()
        self._list_sorted: Final = functools.lru_cache(maxsize=100)(_list_sorted)
        self._is_public: Final = functools.lru_cache(maxsize=10_000)(self._check_public)
        self._literal: Final = [os.path.relpath(one) for one in read if os.path.exists(one)]
        values = [os.path.expanduser(one) for one in read if not os.path.exists(one)]
        self._patterns: Final = list(filter(PLACEHOLDER.search, values))
        paths = list(self._literal)
        for pattern in itertools.filterfalse(PLACEHOLDER.search, values):
            if not (matches := self._match(pattern, {})):
                raise ConfigurationError(f"--read {quote(pattern)}: no such file or directory")
            paths += filter(self._is_public, matches)
        for path in paths:
            if path != "." and not is_copied(path):
                message = f"--read {quote(path)} is not a regular file or directory, or contains the working directory"
                raise ConfigurationError(message)
        programs = [os.path.normpath(name) for name in template.programs if "/" in name and is_own_file(name)]
        self.common: Final = _select_outermost([*paths, *programs])
        self.check_sources(self.common, ())

    def list_candidates(self, values: Mapping[str, str]) -> set[str]:
        """Return the further paths that a command may get, without reading any."""
        read = (path for pattern in self._patterns for path in self._match(pattern, values))
        return {*filter(is_copied, read), *self._list_named(values)}

    def select(self, own: Sequence[str], values: Mapping[str, str]) -> Selection:
        """Select a command's files, given its input if that is one."""
        matched, selected = self._match_wildcards(values)
        own = [*own, *self.list_literal(values), *matched]
        named = {
            path: word
            for path, word in self._list_named(values).items()
            if not is_within(path, [*self.common, *own] if PLACEHOLDER.search(word) else self.common)
            and self._is_public(path)
        }
        self.named.update(path for path in named if not is_within(path, own))
        shared = {*self.common, *(path for path, word in named.items() if not PLACEHOLDER.search(word))}
        paths = {path: path in shared for path in _select_outermost([*self.common, *own, *named])}
        return Selection(paths, self._list_globbed(values, paths), selected)

    def list_literal(self, values: Mapping[str, str]) -> list[str]:
        """Return the paths that ``--read`` names for one command without a wildcard. They may contain secrets."""
        patterns = itertools.filterfalse(glob.has_magic, self._patterns)
        return [path for pattern in patterns for path in self._match(pattern, values) if is_copied(path)]

    def select_members(self, directory: str, literal: Iterable[str]) -> set[str]:
        """Return the paths within a directory that are sent, or raise ``ConfigurationError``."""
        sent = SentDirectory(Path(directory), [*self._literal, *literal])
        sent.check_visible(
            link_hint="to send a link's target, name the link with --read",
            file_hint="move them out of it; to send one, use --read FILE",
        )
        paths = (Path(directory, one) for one in sent.withheld if os.path.basename(one) in _HARMLESS)
        files = (path for path in paths if path.is_file() and not path.is_symlink())
        return sent.members | {str(one.relative_to(directory)) for one in files if not check_file(one, self._secrets)}

    def check_size(self, path: str) -> None:
        if not self._is_local and (size_bytes := measure_tree(os.path.realpath(path))) > MAX_INPUT_BYTES:
            message = f"{quote(path)} has {format_bytes(size_bytes)}; the limit is {format_bytes(MAX_INPUT_BYTES)}"
            raise ConfigurationError(message, hint="split it into smaller parts")

    def check_sources(self, paths: Sequence[str], literal: Sequence[str]) -> None:
        for path in paths:
            self.check_size(path)
            if not self._accepts_gaps and (log := _find_log(path)):
                hint = "close the programs that use it, and then open and close it once"
                raise ConfigurationError(f"a copy of {quote(path)} would lack the changes in {quote(log)}", hint=hint)
            if self._is_local:
                continue
            if os.path.isdir(path):
                self.select_members(path, literal)
            elif path not in (*literal, *self._literal) and (reason := check_file(Path(path), self._secrets)):
                hint = f"to let the workers' owners see it, add --read {quote(path)}"
                raise ConfigurationError(f"{quote(path)} was not sent, because {reason}", hint=hint)

    def _match(self, pattern: str, values: Mapping[str, str]) -> list[str]:
        """Return a pattern's matches. For ``{.}.*``, a large directory is not read again for each command."""
        directory, name = os.path.split(expand_pattern(pattern, values))
        if glob.has_magic(directory) or not glob.has_magic(name):
            return sorted(map(os.path.relpath, glob.glob(os.path.join(directory, name))))
        names = self._list_sorted(directory or ".")
        start = re.split(r"[*?[]", name)[0]
        indexes = range(bisect.bisect_left(names, start), len(names))
        similar = itertools.takewhile(lambda one: one.startswith(start), map(names.__getitem__, indexes))
        matches = (one for one in similar if fnmatch.fnmatchcase(one, name) and (start or not one.startswith(".")))
        return [os.path.relpath(os.path.join(directory, one)) for one in matches]

    def _match_wildcards(self, values: Mapping[str, str]) -> tuple[list[str], list[str]]:
        """Return the public matches of ``--read``, and the directories of the patterns that have no others."""
        paths: list[str] = []
        complete: dict[str, bool] = {}
        for pattern in filter(glob.has_magic, self._patterns):
            matches = self._match(pattern, values)
            public = [path for path in matches if is_copied(path) and self._is_public(path)]
            paths += public
            _note_searched(complete, expand_pattern(pattern, values), is_complete=public == matches)
        return paths, sorted(filter(complete.get, complete))

    def _list_globbed(self, values: Mapping[str, str], paths: Collection[str]) -> list[str]:
        complete: dict[str, bool] = {}
        for pattern in map(os.path.expanduser, self._template.patterns):
            is_sent = all(path in paths or is_within(path, paths) for path in self._match(pattern, values))
            _note_searched(complete, expand_pattern(pattern, values), is_complete=is_sent)
        return sorted(filter(complete.get, complete))

    def _list_named(self, values: Mapping[str, str]) -> dict[str, str]:
        """Return the working directory's files that the line names, each with its word, apart from earlier outputs."""
        template = self._template
        pairs = [(os.path.normpath(expand(word, values)), word) for word in template.arguments]
        pairs += [(path, word) for word in template.patterns for path in self._match(word, values)]
        pairs.sort(key=lambda pair: not PLACEHOLDER.search(pair[1]))  # a word that all commands have wins
        return {
            path: word
            for path, word in pairs
            if is_own_file(path) and not find_root(path, [".."]) and not self._is_earlier_output(path)
        }

    def _is_earlier_output(self, path: str) -> bool:
        writer = self._journal.find_writer(path) if is_within(path, self._roots) else None
        return writer is not None and writer.is_intact

    def _check_public(self, path: str) -> bool:
        """Return whether a path may be sent although the user has not named it with ``--read``."""
        if not self._accepts_gaps and _find_log(path):
            return False
        if self._is_local:
            return True
        top = os.path.realpath(os.path.dirname(path)) if path.startswith("../") else os.curdir
        real = os.path.relpath(os.path.realpath(path), top)  # a link may lead to a private file
        if any(map(check_private, Path(real).parts)) or not os.access(path, os.R_OK):
            return False
        if os.path.isdir(path):
            with contextlib.suppress(ConfigurationError):
                self.select_members(path, ())
                return True
            return False
        return os.path.getsize(path) <= MAX_INPUT_BYTES and not check_file(Path(path), self._secrets)


def is_copied(path: str) -> bool:
    """Return whether a command can get a path. A directory that contains the working directory is only text."""
    if os.path.isdir(path):
        return not Path.cwd().is_relative_to(os.path.realpath(path))
    return os.path.isfile(path)


def is_own_file(name: str) -> bool:
    return not os.path.isabs(name) and os.path.isfile(name)


def _list_sorted(directory: str) -> list[str]:
    try:
        return sorted(os.listdir(directory))
    except OSError:
        return []


def _note_searched(complete: dict[str, bool], pattern: str, *, is_complete: bool) -> None:
    """Note the directories that are listed in order to match a pattern, such as ``.`` and ``a`` for ``*/*.txt``."""
    while pattern.strip("/"):
        pattern, name = os.path.split(pattern)
        if glob.has_magic(_ESCAPED.sub("", name)):
            for directory in map(os.path.relpath, glob.glob(pattern or ".")):
                complete[directory] = complete.get(directory, True) and is_complete


def _find_log(path: str) -> str | None:
    """Return the file with the latest changes of a database, if it has one."""
    logs = (os.path.realpath(path) + suffix for suffix in _LOG_SUFFIXES)
    return next((os.path.relpath(log) for log in logs if os.path.isfile(log) and os.path.getsize(log)), None)


def _select_outermost(paths: Sequence[str]) -> list[str]:
    directories = list(filter(os.path.isdir, paths))
    return [path for path in sorted(set(paths)) if not is_within(path, [one for one in directories if one != path])]
