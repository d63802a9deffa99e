"""The files and directories that are private because of their names, or of a file that marks them."""

from __future__ import annotations

import os
from typing import Final

from swarm.formatting.secrets import is_credential_name, is_key_name

__all__: list[str] = []

CREDENTIALS: Final = "it may have credentials"
ENVIRONMENT: Final = "it is a virtual environment"
HIDDEN: Final = "it is hidden"
KEY: Final = "it looks like a key"
OWN_KEY: Final = "it has a key of the swarm"
ENVIRONMENT_MARKERS: Final = ("pyvenv.cfg", "conda-meta")
#: A root's and a worker's data directory also have a wallet, a membership or jobs' logins.
_DATA_MARKERS: Final = ("swarm.key", "eth.key")
#: The hidden files of Zarr.
_METADATA: Final = frozenset({".zarray", ".zattrs", ".zgroup", ".zmetadata"})


def check_private(name: str) -> str | None:
    """Return why a file or directory with this name travels in neither direction, or None."""
    if is_credential_name(name):
        return CREDENTIALS
    if name.startswith(".") and name not in _METADATA:
        return HIDDEN
    return KEY if is_key_name(name) else None


def check_directory(path: str) -> str | None:
    """Return why a directory is private whatever its name, or None."""
    if is_environment(path):
        return ENVIRONMENT
    return OWN_KEY if is_data_directory(path) else None


def is_environment(directory: str) -> bool:
    return any(os.path.lexists(f"{directory}/{marker}") for marker in ENVIRONMENT_MARKERS)


def is_data_directory(directory: str) -> bool:
    return any(os.path.lexists(f"{directory}/{marker}") for marker in _DATA_MARKERS)
