"""Which paths can be shared, which files stay on the caller, and which ones a worker may not change."""

from __future__ import annotations

import contextlib
import glob
import itertools
import os
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from swarm.content.layout import Layout, find_root, is_reproducible
from swarm.errors import ConfigurationError
from swarm.formatting.file_names import fold, is_instruction_name
from swarm.formatting.secrets import is_credential_name, is_key_name

__all__: list[str] = []

HIDDEN: Final = "it is hidden"
KEY: Final = "it looks like a key"
ENVIRONMENT: Final = "it is a virtual environment"
EXECUTABLE: Final = "it could be run"
#: The hidden files of Zarr.
_METADATA: Final = frozenset({".zarray", ".zattrs", ".zgroup", ".zmetadata"})
_ENVIRONMENT_MARKERS: Final = ("pyvenv.cfg", "conda-meta")
#: A ``.pth`` file is usually a model. Python runs one only in the directories that are named here.
_IMPORTABLE: Final = re.compile(
    r"(?s).*\.(py[cdiowxz]?|so(\.\d+)*|dylib|dll|egg|whl|dist-info|egg-info|egg-link)|__pycache__|(site|dist)-packages"
)
#: Scripts, and the files from which tools take commands or packages.
_RUNNABLE: Final = re.compile(
    r"(?s).*\.((ba|z|fi)?sh|bat|cmd|command|desktop|exe|ps1)|(gnu)?makefile|(docker|just|snake)file|node_modules"
    r"|(pyproject|uv|pylock)\.toml|uv\.lock|setup\.cfg|(tox|pytest)\.ini|requirements.*\.txt|package\.json"
)
#: Calls may create these, but an existing one is probably the caller's own code.
_SOURCE: Final = re.compile(r"(?s).*\.(ipynb|r|rmd|qmd|jl|m|[cm]?js|rb|pl|c|cpp|h|rs|go)")
_MAX_EXAMINED: Final = 1000
#: The starts of scripts, and of the programs of Linux and macOS.
_PROGRAM_STARTS: Final = (b"#!/", b"#! /", b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")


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
        if reason == HIDDEN and not os.path.isfile(real):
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
        if outer is None or "/." in path.removeprefix(outer):  # otherwise, the outer one covers it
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


def check_private(name: str) -> str | None:
    """Return why a file or directory with this name travels in neither direction, or None."""
    if is_credential_name(name):
        return "it may have credentials"
    if name.startswith(".") and name not in _METADATA:
        return HIDDEN
    return KEY if is_key_name(name) else None


def is_environment(directory: str) -> bool:
    return any(os.path.lexists(f"{directory}/{marker}") for marker in _ENVIRONMENT_MARKERS)


def is_program(start: bytes) -> bool:
    return start.startswith(_PROGRAM_STARTS)


def check_returned(path: str, root: str) -> str | None:
    """Return why a worker may not change a path at or below a shared one, or None."""
    if os.path.realpath(path) != path:
        return "its path has a link"
    if path in map(os.path.abspath, (*sys.path, *sys.argv[:1])) and not os.path.isdir(path):
        return "Python could import it"
    if _SOURCE.fullmatch(fold(path)) and os.path.isfile(path):
        return EXECUTABLE
    while True:
        parent, name = os.path.split(path)
        reason = _check_returned_name(fold(name))
        if reason is not None and (reason, path) != (HIDDEN, root):
            return reason
        if is_environment(path):
            return ENVIRONMENT
        if path == root:
            return None
        path = parent


def _check_returned_name(name: str) -> str | None:
    if _IMPORTABLE.fullmatch(name):
        return "Python could import it"
    if _RUNNABLE.fullmatch(name):
        return EXECUTABLE
    if name in _ENVIRONMENT_MARKERS:
        return ENVIRONMENT
    if is_instruction_name(name):
        return "coding agents load it as instructions"
    return check_private(name)
