"""The rules for the programs that calls look for and run."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from swarm.apps.functions.file_events import Operation
from swarm.apps.functions.programs import PYTHON, list_missing_imports, read_script
from swarm.apps.functions.supervisor.record import Finding, Record
from swarm.apps.functions.supervisor.surroundings import Surroundings, Zone
from swarm.content.environment import SYSTEM_PATH, Kind

#: Reading a variable is no system call. This finds ``$NAME``, ``${NAME}``, ``getenv("NAME")`` and the like.
_VARIABLE: Final = re.compile(r"(?:(?i:env(?:iron)?)(?:\.get)?[\s.(\[{'\"]{1,2}|\$(?!ENV\b)\{?[#!]?)(_*[A-Za-z]\w*)")


class Commands:
    """The programs in a record. ``on_script`` gets the text of each script that one of them reads."""

    def __init__(self, surroundings: Surroundings, record: Record, on_script: Callable[[str], None]) -> None:
        self._on_script: Final = on_script
        self._surroundings: Final = surroundings
        self._record: Final = record
        #: A search tries one directory after another, so it has failed only if the name is never found.
        self._missed: Final[dict[str, int]] = {}
        self._found: Final[set[str]] = set()
        self._started: Final[set[str]] = set()
        #: The variables of the last command.
        self._variables: set[str] = set()
        #: The directories in which each further Python has yet to look for modules, and the one that it has open.
        self._module_directories: Final[dict[int, set[str]]] = {}
        self._searching: Final[dict[int, str]] = {}
        record.sources.append(self._iter_missed)

    def note_search(self, path: str, *, is_library: bool) -> bool:
        """Note a path that is tested or run, and return whether it is in a directory of installed programs."""
        directory, _, name = path.rpartition("/")
        is_installed = directory.endswith(("/bin", "/sbin")) and self._surroundings.is_installed(directory)
        if (is_installed or name in self._missed) and os.access(path, os.X_OK):
            self._found.add(name)
            if name in self._missed and directory in SYSTEM_PATH:
                self._record.add(Kind.SYSTEM_PROGRAM, name)
        elif is_installed and not is_library and self._surroundings.locate(path) is not Zone.SHARED:
            self._missed.setdefault(name, self._record.state.call)
        return is_installed

    def note_start(self, pid: int, path: str, arguments: Sequence[str], variables: Sequence[str]) -> None:
        """Note a program that exists, and is about to run."""
        name = os.path.basename(path)
        command = " ".join(arguments)
        self._started.add(name)
        self._record.add(Kind.ALL_VARIABLES, "subprocess")
        self._variables = {variable.partition("=")[0] for variable in variables}
        self._note_variables(command)
        if self._surroundings.in_place is None and (PYTHON.fullmatch(name) or name.endswith(".py")):
            directory = os.readlink(f"/proc/{pid}/cwd")
            scripts = [os.path.realpath(os.path.join(directory, one)) for one in arguments if one.endswith(".py")]
            self._module_directories[pid] = {os.path.dirname(scripts[0]) if scripts else directory}
            for module in list_missing_imports(command, directory):  # Python caches listings, so it misses no path
                self._record.add(Kind.MODULE, module)

    def note_use(self, pid: int, operation: Operation, path: str) -> bool:
        """Note what a command does to a path, and return whether that is only a search for modules."""
        if operation is Operation.LIST:
            return self._searching.get(pid) == path
        self._searching.pop(pid, None)
        if operation is Operation.READ:
            if path in self._module_directories.get(pid, ()):
                self._module_directories[pid].remove(path)
                self._searching[pid] = path
            elif self._surroundings.locate(path) is not Zone.MACHINE and not self._surroundings.is_installed(path):
                script = read_script(path)
                self._note_variables(script)
                self._on_script(script)
        return False

    def take_started(self) -> list[str]:
        names = list(self._started)
        self._started.clear()
        return names

    def end_task(self) -> None:
        self._missed.clear()
        self._module_directories.clear()
        self._searching.clear()

    def _note_variables(self, text: str) -> None:
        clearance = self._record.clearance
        for name in set(_VARIABLE.findall(text)) - self._variables:
            if clearance is None or clearance.may_have(name):
                self._record.add(Kind.VARIABLE, name)

    def _iter_missed(self) -> Iterator[Finding]:
        for name, call in self._missed.items():
            if name not in self._found and not shutil.which(name):
                yield Finding(Kind.PROGRAM, name, call)
