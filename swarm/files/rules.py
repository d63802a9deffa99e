"""Which paths can be shared, and the layout that they give."""

from __future__ import annotations

import contextlib
import glob
import itertools
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from swarm.content.layout import Layout, find_root, is_reproducible
from swarm.errors import ConfigurationError
from swarm.privacy.names import ENVIRONMENT, HIDDEN, check_private, is_environment

__all__: list[str] = []

_MAX_EXAMINED: Final = 1000


def check_paths(paths: Iterable[str | os.PathLike[str]]) -> tuple[str, ...]:
    """Return the absolute forms of the values of ``--files``, or raise ``ConfigurationError``."""
    checked = []
    for given in map(os.fsdecode, paths):
        path = os.path.abspath(os.path.expanduser(given))
        real = os.path.realpath(path)
        if not given or (not os.path.lexists(path) and (glob.has_magic(given) or "," in given)):
            hint = "name one directory or file at a time, as in: --files data --files results"
            raise ConfigurationError(f"--files {given}: there is no such path", hint=hint)
        reason = check_private(os.path.basename(real))
        if reason == HIDDEN or os.path.isfile(real):  # a private file gets a warning when it is sent
            reason = None
        if real == "/" or not (is_reproducible(path) and is_reproducible(real)):
            reason = "the sandbox needs that path for itself"
        elif is_environment(real):
            reason = ENVIRONMENT
        if reason is not None:
            raise ConfigurationError(f"--files {given}: this cannot be shared, because {reason}")
        checked.append(path)
    return tuple(checked)


def build_layout(paths: Iterable[str]) -> Layout:
    """Return this program's layout without its code, given checked paths."""
    targets = set()
    links = {}
    for path in paths:
        targets.add(os.path.realpath(path))
        for part in filter(Path.is_symlink, (Path(path), *Path(path).parents)):
            links[str(part.parent.resolve() / part.name)] = os.path.realpath(part)
    shared: list[str] = []
    for path in sorted(targets):
        outer = find_root(path, shared)
        # The outer path covers this one, unless that may be private.
        if outer is None or "/." in path.removeprefix(outer) or os.path.isfile(path):
            shared.insert(0, path)
    layout = Layout(
        directory=os.getcwd(),
        home=os.path.abspath(os.path.expanduser("~")),
        shared=tuple(shared),
        empty=tuple(sorted(path for path in _list_empty() if is_reproducible(path) and not find_root(path, shared))),
        links=links,
    )
    for path in layout.list_paths():
        if shared and not is_reproducible(path):
            raise ConfigurationError(f"--files does not work in {path}, because the sandbox needs that path for itself")
    return layout


def _list_empty() -> Iterator[str]:
    with contextlib.suppress(OSError), os.scandir(os.getcwd()) as entries:
        for entry in itertools.islice(entries, _MAX_EXAMINED):
            if entry.is_dir(follow_symlinks=False) and not check_private(entry.name):
                with contextlib.suppress(OSError), os.scandir(entry) as members:
                    if next(members, None) is None:
                        yield entry.path
