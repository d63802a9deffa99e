"""Which paths can be shared, and the layout that they give."""

from __future__ import annotations

import contextlib
import glob
import itertools
import os
import sys
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from swarm.apps.functions.privacy.names import ENVIRONMENT, HIDDEN, check_private, is_environment
from swarm.content.layout import Layout, find_root, is_reproducible
from swarm.errors import ConfigurationError

_MAX_EXAMINED: Final = 1000
#: These are links on a Mac, but directories in every sandbox.
_FIXED_DIRECTORIES: Final = ("/etc", "/tmp")  # noqa: S108 -- it is only compared


def check_paths(paths: Iterable[str | os.PathLike[str]], option: str = "--files") -> tuple[str, ...]:
    """Return the absolute forms of the values of ``--files`` or ``--read``, or raise ``ConfigurationError``."""
    checked = []
    for given in map(os.fsdecode, paths):
        path = os.path.abspath(os.path.expanduser(given))
        real = os.path.realpath(path)
        if not given or (not os.path.lexists(path) and (glob.has_magic(given) or "," in given)):
            hint = "name one directory or file at a time, as in: --read data --files results"
            raise ConfigurationError(f"{option} {given}: there is no such path", hint=hint)
        reason = check_private(os.path.basename(real))
        if reason == HIDDEN or os.path.isfile(real):  # the user has named it by itself
            reason = None
        if real == "/" or not (is_reproducible(path) and is_reproducible(real)):
            reason = "the sandbox needs that path for itself"
        elif is_environment(real):
            reason = ENVIRONMENT
        if reason is not None:
            raise ConfigurationError(f"{option} {given}: this cannot be shared, because {reason}")
        checked.append(path)
    return tuple(checked)


def check_overlap(files: Iterable[str], read: Iterable[str]) -> None:
    """Raise ``ConfigurationError`` if a path is shared both for writing and only for reading."""
    if both := {*map(os.path.realpath, files)} & {*map(os.path.realpath, read)}:
        hint = "use --files if calls may change it, and --read otherwise"
        raise ConfigurationError(f"both --read and --files name {min(both)}", hint=hint)


def is_shared_temporary(files: Iterable[str]) -> bool:
    """Return whether ``TMPDIR`` is among the paths that calls may write. Their temporary files then belong there."""
    directory = os.environ.get("TMPDIR")
    return bool(directory and find_root(os.path.realpath(directory), [*map(os.path.realpath, files)]))


def build_layout(files: Collection[str], read: Collection[str] = (), *, lists_empty: bool = True) -> Layout:
    """Return this program's layout without its code, given checked paths. Only workers need its empty directories."""
    targets = set()
    links = {}
    for path in (*files, *read):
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
        read_only=tuple(map(os.path.realpath, read)),
        writable=tuple(map(os.path.realpath, files)),
        links=links,
    )
    for path in layout.list_paths():
        if shared and not is_reproducible(path):
            raise ConfigurationError(
                f"files cannot be shared in {path}, because the sandbox needs that path for itself"
            )
    return add_empty_directories(layout) if lists_empty else layout


def add_empty_directories(layout: Layout) -> Layout:
    paths = _list_empty(layout.directory)
    empty = sorted(path for path in paths if is_reproducible(path) and not find_root(path, layout.shared))
    return msgspec.structs.replace(layout, empty=tuple(empty))


def adapt_to_workers(layout: Layout) -> Layout:
    """Return the layout to send. It allows for the ways in which a Mac resolves paths.

    A link that a sandbox cannot have is replaced by links to the directories in its target that lead to shared paths.
    Workers report the other paths below it as missing.
    """
    links = {link: target for link, target in layout.links.items() if link not in _FIXED_DIRECTORIES}
    for link, path in itertools.product(layout.links.keys() - links.keys(), layout.shared):
        target = layout.links[link]
        if path.startswith(f"{target}/"):
            name = Path(path).relative_to(target).parts[0]
            if os.path.isdir(f"{target}/{name}"):
                links[f"{link}/{name}"] = f"{target}/{name}"
    ignores_spelling = any(map(_ignores_spelling, layout.shared))
    return msgspec.structs.replace(layout, links=dict(sorted(links.items())), ignores_spelling=ignores_spelling)


def _ignores_spelling(path: str) -> bool:
    """Return whether a path's disk may ignore case. A Mac's ignores normalization even if it does not."""
    directory, name = os.path.split(path)
    return sys.platform == "darwin" or (name != name.swapcase() and os.path.exists(f"{directory}/{name.swapcase()}"))


def _list_empty(directory: str) -> Iterator[str]:
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        for entry in itertools.islice(entries, _MAX_EXAMINED):
            if entry.is_dir(follow_symlinks=False) and not check_private(entry.name):
                with contextlib.suppress(OSError), os.scandir(entry) as members:
                    if next(members, None) is None:
                        yield entry.path
