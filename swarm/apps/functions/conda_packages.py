"""The conda environments in use. Every run lists them, so this imports only the standard library."""

from __future__ import annotations

import contextlib
import os
import re
import sys
from typing import Final

METADATA_DIRECTORY: Final = "conda-meta"
_RECORD_NAME: Final = re.compile(r"(.+)-([^-]+-[^-]+)\.json")


def list_prefixes() -> list[str]:
    """Return the environments that have this program's interpreter, or an entry of its ``PATH``."""
    entries = (os.path.split(os.path.abspath(entry)) for entry in os.get_exec_path())
    # A shell has the base environment's ``condabin`` even if that is not active.
    prefixes = dict.fromkeys((sys.prefix, *(parent for parent, name in entries if name != "condabin")))
    return [prefix for prefix in prefixes if os.path.isdir(f"{prefix}/{METADATA_DIRECTORY}")]


def list_versions() -> dict[str, str]:
    """Return the version and build of each package that this program can use. Only the names of records are read."""
    versions: dict[str, str] = {}
    for prefix in list_prefixes():
        with contextlib.suppress(OSError):
            for file in os.listdir(f"{prefix}/{METADATA_DIRECTORY}"):
                if match := _RECORD_NAME.fullmatch(file):
                    versions.setdefault(f"{match[1]} of conda", match[2])
    return versions
