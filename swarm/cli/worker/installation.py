"""The one-line installer's directory, and the versions in it."""

from __future__ import annotations

import contextlib
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarm.errors import ConfigurationError
from swarm.installer.selection import read_selection
from swarm.system.process.portable import lock_file

#: The root's script works in this directory, which is also its lock.
SCRIPT_DIRECTORY: Final = "tmp"
#: While an automatic update is unconfirmed, this file has the selection that undoes it.
UNDO_FILE: Final = "undo-update"
#: A running worker has a shared lock on this file in its version's directories.
_USE_LOCK: Final = "in-use.lock"


def find_installation() -> Path | None:
    """Return the installer's directory, or None if this program was installed in another way."""
    home = Path(sys.prefix)
    return home if Path(sys.base_prefix).parent == home else None


def require_installation() -> Path:
    """Return the installer's directory for ``--auto-update``."""
    home = find_installation()
    if home is None:
        raise ConfigurationError(
            "--auto-update needs a worker that the one-line installer has installed",
            hint="open the join link in a browser, and add --auto-update to its line",
        )
    return home


@contextlib.contextmanager
def keep_own_version() -> Iterator[None]:
    """Keep other processes from removing the version that this one runs."""
    home = find_installation()
    with contextlib.ExitStack() as stack:
        for directory in _list_own_directories():
            if directory.parent == home:
                with contextlib.suppress(OSError):  # a full or read-only disk must not stop the worker
                    lock = stack.enter_context((directory / _USE_LOCK).open("a+"))
                    lock_file(lock, is_shared=True)
        yield


def remove_old_versions(home: Path) -> None:
    """Remove each version that is not selected, and that neither this process nor a running worker uses."""
    if (home / SCRIPT_DIRECTORY).exists():  # another installation is running
        return
    selection = read_selection(home)
    for path in {*home.glob("python-*"), *home.glob("packages-*")} - _list_own_directories():
        with contextlib.suppress(OSError):
            if path.name not in selection and not _is_in_use(path):
                path.rename(home / f"old-{path.name}")  # a partial directory must not keep its name
    for path in home.glob("old-*"):
        shutil.rmtree(path, ignore_errors=True)
    _remove_old_environments(home, selection)


def _remove_old_environments(home: Path, selection: str) -> None:
    """Remove the added packages and the links of each minor version of Python that the installation no longer has."""
    for path in home.glob("lib/python3.*"):
        if path.name not in selection and not any(home.glob(f"python-*/lib/{path.name}")):
            shutil.rmtree(path, ignore_errors=True)
    for path in home.glob("bin/*"):
        if not path.exists():
            path.unlink(missing_ok=True)


def _list_own_directories() -> set[Path]:
    return {Path(sys.base_prefix), *Path(__file__).parents}


def _is_in_use(directory: Path) -> bool:
    if not (directory / _USE_LOCK).exists():
        return False
    with (directory / _USE_LOCK).open("a") as lock:
        return not lock_file(lock)
