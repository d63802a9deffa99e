"""Which of the shared files a worker may not change."""

from __future__ import annotations

import contextlib
import os
import re
import sys
from pathlib import Path
from typing import Final

from swarm.apps.functions.privacy.names import ENVIRONMENT, ENVIRONMENT_MARKERS, HIDDEN, check_private, is_environment
from swarm.content.layout import Layout
from swarm.system.text.file_names import fold, is_instruction_name

EXECUTABLE: Final = "it could be run"
NOT_OFFERED: Final = "it is outside the program's own directories"
READ_ONLY: Final = "it is shared with --read"
#: A ``.pth`` file is usually a model. Python runs one only in the directories that are named here.
_IMPORTABLE: Final = re.compile(
    r"(?s).*\.(py[cdiowxz]?|so(\.\d+)*|dylib|dll|egg|whl|dist-info|egg-info|egg-link)|__pycache__|(site|dist)-packages"
)
#: Scripts, and the best-known files from which tools take commands. No list is complete; ``--read`` protects the rest.
_RUNNABLE: Final = re.compile(
    r"(?s).*\.((ba|z|fi)?sh|bat|cmd|command|desktop|exe|ps1)|(gnu)?makefile|(docker|just|snake)file|node_modules"
    r"|(pyproject|uv|pylock)\.toml|uv\.lock|setup\.cfg|(tox|pytest)\.ini|requirements.*\.txt|package\.json"
)
#: Calls may create these, but an existing one is probably the caller's own code.
_SOURCE: Final = re.compile(r"(?s).*\.(ipynb|r|rmd|qmd|jl|m|[cm]?js|rb|pl|c|cpp|h|rs|go)")
#: The starts of scripts, and of the programs of Linux and macOS.
_PROGRAM_STARTS: Final = (b"#!/", b"#! /", b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")


def is_program(start: bytes) -> bool:
    return start.startswith(_PROGRAM_STARTS)


def is_read_only(path: str, layout: Layout) -> bool:
    """Apply ``Layout.is_read_only`` to all spellings of a path. Some disks ignore case."""
    for named in layout.read_only:
        start = "/".join(path.split("/")[: named.count("/") + 1])
        if start != named and fold(start) == fold(named) and is_misspelled(start):
            path = named + path.removeprefix(start)
    return layout.is_read_only(path)


def is_misspelled(path: str) -> bool:
    """Return whether a path exists under another spelling. Inodes do not tell, because FUSE numbers each spelling."""
    if not os.path.lexists(path):
        return False
    for part in (Path(path), *Path(path).parents[:-1]):
        with contextlib.suppress(PermissionError):
            if part.name not in os.listdir(part.parent):
                return True
    return False


def check_returned(path: str, root: str, *, is_from_call: bool, allows_code: bool = False) -> str | None:
    """Return why a worker may not change a path at or below a shared one, or None.

    ``is_from_call`` says that a call wrote the file's present version. An added host can run code here anyway, so
    ``allows_code`` is true for it.
    """
    if os.path.realpath(path) != path:
        return "its path has a link"
    if not allows_code and (reason := _check_source(path, is_from_call=is_from_call)):
        return reason
    while True:
        parent, name = os.path.split(path)
        reason = _check_returned_name(fold(name), allows_code=allows_code)
        if reason is not None and (reason, path) != (HIDDEN, root):
            return reason
        if is_environment(path):
            return ENVIRONMENT
        if path == root:
            return None
        path = parent


def _check_source(path: str, *, is_from_call: bool) -> str | None:
    if path in map(os.path.abspath, (*sys.path, *sys.argv[:1])) and not os.path.isdir(path):
        return "Python could import it"
    if _SOURCE.fullmatch(fold(path)) and os.path.isfile(path) and not is_from_call:
        return EXECUTABLE
    return None


def _check_returned_name(name: str, *, allows_code: bool) -> str | None:
    if _IMPORTABLE.fullmatch(name) and not allows_code:
        return "Python could import it"
    if _RUNNABLE.fullmatch(name) and not allows_code:
        return EXECUTABLE
    if name in ENVIRONMENT_MARKERS:
        return ENVIRONMENT
    if is_instruction_name(name):
        return "coding agents load it as instructions"
    return check_private(name)
