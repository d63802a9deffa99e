"""Which paths added hosts may read and change, if the user has named none. None of them counts as named."""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import re
import sys
import tempfile
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from swarm.apps.functions.privacy.names import HIDDEN, check_directory, check_private
from swarm.content.layout import Layout, find_root, is_reproducible
from swarm.system.platform.processes import read_start_time_ns
from swarm.system.process.xdg import locate_xdg_home

_SETTINGS: Final = "it has the settings of the swarm or of other applications"
_SYSTEM: Final = re.compile(r"(/private)?/(bin|boot|etc|lib\w*|run(?!/media)|sbin|usr|var(?!/tmp|/folders))(/|$)")
#: The names of our directories among the temporary files.
_OWN_NAME: Final = re.compile(r"swarm-\w+-[0-9a-f]{16}|task-swarm-[\w-]+-\d+")
#: Applications keep their settings and logins in these directories of a home, although they are not hidden.
_SETTINGS_NAMES: Final = ("Library", "snap")
#: The variable that moves each cache of models, and its usual name.
_MODEL_CACHES: Final = {"HF_HOME": "huggingface", "TORCH_HOME": "torch"}
#: Hugging Face's cache records in this directory which files a model does not have.
_CACHE_METADATA: Final = ".no_exist"
#: Beyond this number, the paths on the command line stand for their directories.
_MAX_NAMED: Final = 100
_MAX_EXAMINED: Final = 10_000

#: The paths outside the offered ones that have turned out to be the program's outputs.
_outputs: Final[set[str]] = set()


class Offer(msgspec.Struct, frozen=True):
    """What a hub needs in order to decide on a path.

    Attributes:
        paths: The working directory, and then the paths on the command line.
        caches: The caches of models.
        private: Our own state, and that of other applications.
    """

    paths: tuple[str, ...]
    caches: tuple[str, ...]
    private: tuple[str, ...]

    def check(self, path: str) -> str | None:
        """Return why a path stays here because of its own name or kind. Its parents need the same check."""
        name = os.path.basename(path)
        if not is_reproducible(path) or (_SYSTEM.match(path) and not find_root(path, self.paths)):
            return "it belongs to the system"
        if path in self.private or _OWN_NAME.fullmatch(name):
            return _SETTINGS
        reason = check_private(name)
        if reason == HIDDEN and (path in (self.paths[0], *self.caches) or name == _CACHE_METADATA):
            reason = None
        return reason or check_directory(path)

    def check_parents(self, path: str) -> str | None:
        """Return why a path stays here because of a directory above it."""
        given = find_root(path, (self.paths[0], *self.caches)) or "/"
        for parent in map(str, Path(path).parents[:-1]):
            if _SYSTEM.match(parent) and not find_root(parent, self.paths):
                continue  # the path's own check decides
            reason = self.check(parent)
            if reason and not (reason in (HIDDEN, _SETTINGS) and given.startswith(f"{parent}/")):
                return reason
        return None

    def has_temporary_directory(self) -> bool:
        """Return whether hosts may use the directory of ``tempfile``. It may be hidden, as ``~/.cache/tmp`` is."""
        paths = (tempfile.gettempdir(), os.path.realpath(tempfile.gettempdir()))
        return not any(self.check(path) or self.check_parents(path) for path in paths)


@functools.cache
def build_offer(directory: str) -> Offer:
    """Return this program's offer, given its working directory."""
    cache = locate_xdg_home("cache")
    caches = (os.environ.get(variable) or f"{cache}/{name}" for variable, name in _MODEL_CACHES.items())
    homes = (cache, locate_xdg_home("config"), locate_xdg_home("data"), locate_xdg_home("state"))
    private = [f"{home}/{name}" for home in homes for name in ("swarm", "task-swarm")]
    private += filter(None, [os.environ.get("SWARM_PROFILE")])
    private += (os.path.expanduser(f"~/{name}") for name in _SETTINGS_NAMES)
    named = {path for path in _list_named() if not find_root(path, [directory])}
    if len(named) > _MAX_NAMED:
        named = set(map(os.path.dirname, named))
    return Offer(
        paths=(directory, *sorted(named - {"/"})[:_MAX_NAMED]),
        caches=tuple(path for path in map(os.path.realpath, caches) if _is_cache(path, directory)),
        private=tuple(map(os.path.realpath, private)),
    )


def cover_changes(layout: Layout, paths: Collection[str], *, is_repeated: bool = False) -> Layout:
    """Return the layout with which a call's changes are applied. ``is_repeated`` says that they have been before."""
    offer = build_offer(layout.directory)
    roots = {}
    for path in paths:
        root = find_root(path, (*offer.caches, *offer.paths)) or _find_outermost_new(path)
        if root not in roots:
            is_output = root in offer.paths or is_repeated or _is_output(root)
            roots[root] = (
                is_output and root not in offer.caches and not (offer.check(root) or offer.check_parents(root))
            )
    return msgspec.structs.replace(
        layout,
        offered=offer.paths,
        shared=tuple(sorted(roots, reverse=True)),
        writable=tuple(root for root, is_writable in roots.items() if is_writable),
        read_only=(*offer.private, *(root for root, is_writable in roots.items() if not is_writable)),
    )


def _is_cache(path: str, directory: str) -> bool:
    """Return False if a variable such as ``TORCH_HOME=.`` names more than a cache."""
    return os.path.isdir(path) and not any(find_root(own, [path]) for own in (directory, os.path.expanduser("~")))


def _list_named() -> Iterator[str]:
    """Yield the paths on the command line, including outputs that do not exist yet."""
    words = list(map(str, sys.argv[1:]))
    for text in (*words, *(word.partition("=")[2] for word in words)):
        if text and text.isprintable():
            path = _find_outermost_new(os.path.realpath(os.path.expanduser(text)))
            is_system = _SYSTEM.match(path) and (path.count("/") == 1 or os.access(path, os.X_OK))
            if is_reproducible(path) and not is_system:
                yield path


def _find_outermost_new(path: str) -> str:
    while not os.path.lexists(parent := os.path.dirname(path)):
        path = parent
    return path


def _is_output(path: str) -> bool:
    """Return whether the program seems to have created a path or its directory, or to have written there.

    Times decide, because compiled code or a command may have done that, and before the pool existed.
    """
    directory = os.path.dirname(path)
    if directory in _outputs or _has_new([path]):
        return True
    if directory == os.path.realpath(tempfile.gettempdir()):
        return not os.path.lexists(path)  # the others belong to other programs
    if directory in map(os.path.realpath, ("/", "/tmp", os.path.expanduser("~"))):  # noqa: S108
        return False  # all programs write there
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        files = (entry.path for entry in itertools.islice(entries, _MAX_EXAMINED) if entry.is_file())
        if _has_new(itertools.chain([directory], files)):
            _outputs.add(directory)
    return directory in _outputs


def _has_new(paths: Iterable[str]) -> bool:
    for path in paths:
        with contextlib.suppress(OSError):
            status = os.lstat(path)
            if status.st_uid == os.geteuid() and status.st_ctime_ns >= read_start_time_ns():
                return True
    return False
