"""The check whether a host sees this machine's directory and environments at the same paths."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shlex
import tempfile
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from swarm.apps.functions.privacy.variables import list_inheritable
from swarm.apps.programs.hosts.client import Installation
from swarm.apps.programs.hosts.shell import HostError, Shell

#: It prints an ``Environment``. Equal names in the packages' directories mean equal versions. Those directories need
#: not be the same files, because each node of a cluster may have its own copy of the system's Python.
_DESCRIBE: Final = """import hashlib, json, os, sys
path = [entry for entry in sys.path if entry and os.path.isdir(entry)]
names = [sorted(set(os.listdir(entry)) - {"__pycache__"}) for entry in path if entry.endswith("-packages")]
digest = hashlib.sha256(ascii([sys.version_info[:3], path, names]).encode()).hexdigest()
print(json.dumps([sys.executable, "%d.%d" % sys.version_info[:2], digest]))"""
#: Opening a directory makes a network file system ask its server, instead of using cached times.
_STAMP: Final = "import os, sys; s = os.fstat(os.open(sys.argv[1], os.O_RDONLY)); print(s.st_ino, s.st_ctime_ns)"
#: These variables decide whether an interpreter starts, and where it finds packages.
_PYTHON_NAMES: Final = ("HOME", "LD_LIBRARY_PATH", "PYTHONHOME", "PYTHONNOUSERSITE", "PYTHONPATH", "PYTHONUSERBASE")


class Environment(NamedTuple):
    """An interpreter's path and minor version, and a digest of its packages."""

    python: str
    version: str
    digest: str


async def describe_environment(command: Sequence[str]) -> Environment:
    """Describe an environment on this machine, given the result of ``build_description``."""
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    environment = _parse(os.fsdecode((await process.communicate())[0]))
    if environment is None:
        raise HostError(f"{command[0]} does not start on this machine")
    return environment


def build_description(python: str | Installation) -> list[str]:
    """Return the command that describes the program's interpreter, or this project's installation."""
    if isinstance(python, Installation):
        return python.build_command(f"import swarm\n{_DESCRIBE}")
    return [python, "-P", "-c", _DESCRIBE]


async def has_environment(shell: Shell, command: Sequence[str], expected: Environment) -> bool:
    return _parse(await _run_python(shell, command)) == expected


async def has_path(shell: Shell, path: str, python: str, *, is_written: bool) -> bool:
    """Return whether a host has the same file or directory. If calls write there, it must see a change made now.

    Equal inodes do not prove that: on a clone of this machine's disk, calls would write their results where the
    program never looks.
    """
    try:
        path = await asyncio.to_thread(_prepare_path, path, is_written=is_written)
        before = os.stat(path)
        output = await _run_python(shell, [python, "-I", "-S", "-c", _STAMP, path])
        inode, changed_ns = map(int, output.rpartition("\n")[2].split())
        return inode == before.st_ino and before.st_ctime_ns <= changed_ns <= os.stat(path).st_ctime_ns
    except (OSError, ValueError):
        return False


async def can_change(shell: Shell, directories: Iterable[str]) -> bool:
    """Return whether a host can replace files in one of this machine's directories. Its own word does not count."""
    for directory in directories:
        with contextlib.suppress(OSError):  # this machine cannot write there either
            descriptor, path = tempfile.mkstemp(dir=directory, prefix=".swarm-")
            os.close(descriptor)
            try:
                await shell.run(f"rm -f {shlex.quote(path)}")
            finally:
                is_removed = not _remove(path)
            if is_removed:
                return True
    return False


def _remove(path: str) -> bool:
    """Return whether a file still existed. Unlike a lookup, a removal is never answered from a cache."""
    try:
        os.unlink(path)
    except FileNotFoundError:
        return False
    return True


def export_variables(names: Iterable[str] = os.environ) -> str:
    """Return the statement that gives a shell some of the program's variables, apart from those that look secret."""
    variables = list_inheritable(os.environ)
    valid = [name for name in names if name in variables and name.isidentifier() and name.isascii()]
    assignments = [f"{name}={shlex.quote(variables[name])}" for name in valid]
    return f"export {' '.join(assignments)}" if assignments else ":"


def _prepare_path(path: str, *, is_written: bool) -> str:
    """Return the existing path that stands for another. If calls write there, change it."""
    while not os.path.exists(path) or (is_written and not os.path.isdir(path)):
        path = os.path.dirname(path)
    if is_written and os.access(path, os.W_OK):
        tempfile.NamedTemporaryFile(dir=path, prefix=".swarm-").close()
    return path


async def _run_python(shell: Shell, command: Sequence[str]) -> str:
    """Return a command's output. The host is not yet known to be the user's own, so it gets few variables."""
    _, output = await shell.run(f"({export_variables(_PYTHON_NAMES)}; exec {shlex.join(command)} </dev/null)")
    return output


def _parse(output: str) -> Environment | None:
    with contextlib.suppress(TypeError, ValueError):
        return Environment(*json.loads(output.strip().rpartition("\n")[2]))
    return None
