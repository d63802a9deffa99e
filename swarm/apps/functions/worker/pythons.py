"""The interpreters that can run sent code, and the modules that a child needs in each."""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from swarm.apps.functions.runtime import COMPILED_MODULES, PURE_MODULES, list_project_files, locate_module
from swarm.content.environment import OWN_PYTHON, PYTHONS

_DESCRIBE: Final = """import json, os, platform, sys
print(json.dumps([*map(os.path.realpath, (sys._base_executable, sys.base_prefix)), platform.python_version()]))"""
_LIST_TIMEOUT_S: Final = 30.0
#: A program that imports the modules of a child, including its observers. A supervisor needs Linux and ctypes.
IMPORT_RUNTIME: Final = """import contextlib, gc, sys
gc.disable()
import swarm.apps.functions.child, swarm.apps.programs.guest.runner, swarm.apps.functions.observer
if sys.platform == "linux":
    with contextlib.suppress(ImportError):
        import swarm.apps.functions.pool_observer, swarm.apps.functions.supervised
gc.freeze()"""
#: The files that it compiles last. The worker itself imports neither.
_OBSERVER_FILES: Final = ("apps/functions/observer.py", "apps/functions/supervised.py")


class Python(msgspec.Struct, frozen=True, array_like=True):
    """An interpreter outside of any virtual environment."""

    executable: str
    prefix: str
    version: str


class _Listed(msgspec.Struct, frozen=True):
    """An interpreter that uv has found."""

    implementation: str
    variant: str
    version: str


#: The interpreter from which the worker's own environment was made.
BASE_PYTHON: Final = Python(
    os.path.realpath(sys._base_executable),  # type: ignore[attr-defined]
    os.path.realpath(sys.base_prefix),
    platform.python_version(),
)


def list_installed_versions(variables: Mapping[str, str]) -> list[str]:
    command = [_find_uv(), "python", "list", "--only-installed", "--output-format=json", "--no-cache"]
    try:
        done = subprocess.run(command, env=variables, cwd="/", capture_output=True, timeout=_LIST_TIMEOUT_S, check=True)
        listed = msgspec.json.decode(done.stdout, type=list[_Listed])
    except (subprocess.SubprocessError, msgspec.DecodeError):  # a build reports the error in uv's settings
        return [OWN_PYTHON]
    usable = (one for one in listed if one.implementation == "cpython" and one.variant == "default")
    return sorted({OWN_PYTHON, *(one.version.rpartition(".")[0] for one in usable)}.intersection(PYTHONS))


def build_search_command(version: str) -> list[str]:
    """Return a command that finds an installed interpreter, and ends its output with a ``Python`` in JSON."""
    options = ("--no-project", "--isolated", "--no-cache", "--quiet", "--color=never", f"--python=cpython@{version}")
    return [_find_uv(), "run", "--no-python-downloads", *options, *build_description_command("python")]


def build_description_command(executable: str) -> list[str]:
    """Return a command that prints an interpreter as a ``Python`` in JSON."""
    return [executable, "-I", "-c", _DESCRIBE]


def list_runtime() -> list[Path]:
    """Return the worker's own copies of the modules that a child needs."""
    return list(map(locate_module, (*PURE_MODULES, *COMPILED_MODULES)))


def cache_runtime() -> None:
    """Write the bytecode of a child's modules if it is missing. A sandbox cannot, so each would compile them again."""
    observers = [importlib.util.cache_from_source(str(locate_module("swarm") / file)) for file in _OBSERVER_FILES]
    if all(map(_is_compiled_since_upgrade, observers)):
        return
    subprocess.run([sys.executable, "-P", "-c", IMPORT_RUNTIME], capture_output=True, check=False)
    for bytecode in observers:  # Python does not rewrite those whose source has not changed
        with contextlib.suppress(OSError):
            os.utime(bytecode)


def _is_compiled_since_upgrade(bytecode: str) -> bool:
    try:
        return os.stat(bytecode).st_ctime_ns > int(stamp_runtime())
    except OSError:
        return False


def copy_pure_modules(directory: Path) -> None:
    for source in map(locate_module, PURE_MODULES):
        if source.is_dir():
            shutil.copytree(source, directory / source.name, ignore=shutil.ignore_patterns("__pycache__", "crawler"))
        else:
            shutil.copy(source, directory)


@functools.cache
def stamp_runtime() -> str:
    """Return a value that changes when the worker is upgraded."""
    paths: list[os.PathLike[str]] = [*list_project_files().values(), *list_runtime()]
    return str(max(os.stat(path).st_ctime_ns for path in paths))


def _find_uv() -> str:
    import uv  # the one-line installer adds it only for workers that run sent code

    return uv.find_uv_bin()
