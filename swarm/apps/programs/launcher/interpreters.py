"""The search for the program's interpreter and its runtime directory. It starts no process, except the first time."""

from __future__ import annotations

import contextlib
import json
import os
import sys
from typing import Final

from swarm.errors import ConfigurationError
from swarm.system.process.xdg import locate_xdg_home

_PRINT_EXECUTABLE: Final = "import sys; sys.stdout.write(sys.executable)"


def find_python() -> str:
    if path := find_on_path("python") or find_on_path("python3"):
        return path
    raise ConfigurationError("there is no python on PATH", hint="activate your program's environment")


def find_on_path(name: str) -> str | None:
    for directory in os.get_exec_path():
        path = os.path.join(directory, name)
        if os.path.isfile(path) and os.access(path, os.X_OK):
            return path
    return None


def find_runtime(python: str) -> str:
    """Return an interpreter's runtime directory. It is remembered until that or this project's environment changes."""
    executable = os.stat(_find_executable(python))
    name = f"{executable.st_ino}-{os.stat(sys.prefix).st_ino}.json"
    runtimes = os.path.join(locate_xdg_home("cache"), "task-swarm", "runtimes")
    file = os.path.join(runtimes, name)
    # Installing a package changes the time of its directory. The command's own directory has none, and a run
    # on hosts in place creates a file there, to find out whether they can change it.
    entries = sys.path if sys.flags.safe_path else sys.path[1:]
    stamps = [f"{entry} {os.stat(entry).st_mtime_ns}" for entry in entries if os.path.isdir(entry)]
    # In a checkout, the runtime's list of packages can change without an installation.
    builder = os.path.join(os.path.dirname(__file__), "runtime.py")
    key = [executable.st_dev, executable.st_ctime_ns, builder, os.stat(builder).st_mtime_ns, *stamps]
    with contextlib.suppress(OSError, ValueError), open(file, "rb") as reader:
        known_key, known_name = json.load(reader)
        if known_key == key and os.path.isdir(directory := os.path.join(runtimes, known_name)):
            return directory

    from swarm.apps.programs.launcher.runtime import prepare_runtime

    prepared = prepare_runtime(python)
    with contextlib.suppress(OSError), open(file, "w", encoding="ascii") as writer:
        json.dump([key, prepared.name], writer)  # a partly written file is invalid, and will be replaced
    return str(prepared)


def _find_executable(python: str) -> str:
    """Return the interpreter behind a command. A wrapper, such as pyenv's, may choose another one each time."""
    with contextlib.suppress(OSError), open(python, "rb") as file:
        if file.read(2) != b"#!" and os.path.basename(os.path.realpath(python)).startswith("python"):
            return python

    import subprocess

    command = [python, "-E", "-S", "-c", _PRINT_EXECUTABLE]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    return os.fsdecode(done.stdout) if os.path.isfile(done.stdout) else python
