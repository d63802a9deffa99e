"""What a pool says about its code, and about the ways in which workers differ. It says each thing once."""

from __future__ import annotations

import collections
import os
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.functions.privacy.names import is_environment, is_secret_path
from swarm.content.environment import OWN_PYTHON, TEMPORARY, EnvironmentReport, Kind
from swarm.system.text import shell
from swarm.system.text.counts import list_names
from swarm.system.text.terminal import escape_line, escape_text, wrap_notice

if TYPE_CHECKING:
    from swarm.apps.functions.code.dependencies import Dependencies
    from swarm.apps.functions.pool.disclosures import Disclosures

#: What a function has done, and the remedy.
_TEXTS: Final = {
    Kind.MODULE: ("looked for modules that were not sent", "Name the modules' files in include=[...]."),
    Kind.PATH: (
        "looked for files that only this machine has",
        "Name the files in include=[...], or pass pool.put(path).",
    ),
    Kind.DESTINATION: ("tried to write to directories that only this machine has", "Return swarm.File(path)."),
    Kind.PROGRAM: (
        "looked for programs that its worker lacks",
        "Pass pool.put(program), or install it on the workers.",
    ),
    Kind.SYSTEM_PROGRAM: (
        "needs these from a conda environment that was not sent",
        "Only a program on Linux with glibc can send it.",
    ),
    Kind.EXTENSION: (
        "uses compiled modules that its worker cannot load",
        "They probably need a library of the system. Workers get the libraries of a conda environment.",
    ),
    Kind.READ_ONLY: ("could not change files on its worker", "Write a temporary file, and return swarm.File(path)."),
    Kind.SPELLING: (
        "named files with another letter case or Unicode form than they have",
        "Spell them as os.listdir() does, because Linux distinguishes those names.",
    ),
    Kind.ACCOUNT: ("looked up a user or a group of this machine", "Look that up first, and pass it as an argument."),
    Kind.ATTRIBUTES: (
        "used attributes that do not travel, such as st_ctime, owners, hard links, or a directory's mode or times",
        "Read or set them in the program, and archive files without their directories.",
    ),
    Kind.FINALIZER: (
        "registered finalizers, which workers do not run",
        "Let each call save or return its own results.",
    ),
    Kind.NETWORK: (
        "could not connect to these, because its sandbox has no network",
        "Download first, and pass the data. Or use an address that workers with --grant network can reach.",
    ),
    Kind.LISTENER: ("connected to servers that only this machine has", "Use an address that workers can reach."),
    Kind.VARIABLE: ("read environment variables that are not sent", "Pass the variables' values as arguments."),
    Kind.WRITTEN: ("wrote files that stay on its worker", "Return swarm.File(path), or delete the file in the call."),
}
PRIVATE_REMEDY: Final = "That stays private. Read it in the program, and pass on only what calls need."


class Notices:
    """The messages that one pool has logged. ``remedies`` replace those of ``Pool``, and may name a ``{path}``."""

    def __init__(self, remedies: Mapping[Kind, str] | None = None) -> None:
        self._remedies: Final = remedies or {}
        #: Whether all hosts fetch files. Naming any path ends that, so advice must cover the others too.
        self.is_fetching = False
        #: The record for each set of hosts. A permanent swarm has None, because its workers may be others in each run.
        self.audiences: Final[dict[object, Disclosures | None]] = {}
        self._messages: Final[set[str]] = set()

    def add(self, message: str, *, key: str | None = None) -> None:
        """Log a message, unless it has been logged, or another with the same key. See ``wrap_notice`` for its form."""
        if (key or message) not in self._messages:
            self._messages.add(key or message)
            POOL_LOG.warning("%s", wrap_notice(escape_text(message)))

    def add_names(self, heading: str, names: Iterable[str]) -> None:
        """List those of some names that have not been listed under a heading."""
        if new := [name for name in names if f"{heading} {name}" not in self._messages]:
            self._messages.update(f"{heading} {name}" for name in new)
            self.add(f"{heading}: {', '.join(new)}")

    def disclose(self, message: str, *, key: str | None = None) -> None:
        """Say what leaves this machine, unless the previous run has said the same about the same hosts."""
        if self._record_disclosure(key or message):
            self.add(message, key=key)

    def disclose_names(self, heading: str, names: Iterable[str]) -> None:
        self.add_names(heading, [name for name in names if self._record_disclosure(f"{heading} {name}")])

    def _record_disclosure(self, key: str) -> bool:
        changes = [one is None or one.record(key) for one in list(self.audiences.values())]
        return any(changes) or not changes

    def check_report(self, function: str, report: EnvironmentReport, dependencies: Dependencies) -> None:
        """Warn if a worker has another version of Python, or has left out observations."""
        if report.is_partial:
            self.add_partial(function)
        for kind, cause in report.observations:
            if kind == Kind.UNOBSERVED:
                self.add(f"{function}() could not be observed completely: {escape_line(cause)}")
        if report.python == OWN_PYTHON:
            return
        lines = [f"Results may differ: a worker uses Python {report.python}, but this program has {OWN_PYTHON}."]
        if report.python not in dependencies.pythons:
            lines.append(f"The project's requires-python excludes {report.python}.")
        counts = collections.Counter(package.name for package in dependencies.lock.packages)
        if varying := [name for name, count in counts.items() if count > 1]:
            lines.append(f"It may also have other versions of {list_names(varying)}.")
        self.add("\n".join([*lines, f"Its owner can install Python {OWN_PYTHON}, and restart it."]))

    def add_partial(self, function: str) -> None:
        self.add(f"{function}() looked for too many things that its worker lacks.\nOnly the first were checked.")

    def describe_difference(self, kind: Kind, name: str) -> tuple[str, str]:
        """Return a clause that says what a call has done, with the name on its own line, and the remedy."""
        return f"it {describe_action(kind)}\n  {escape_line(name)}", self._find_remedy(kind, escape_line(name))

    def _find_remedy(self, kind: Kind, name: str) -> str:
        if kind is Kind.PATH and is_secret_path(name):
            return PRIVATE_REMEDY
        remedy = self._remedies.get(kind, get_remedy(kind))
        if "{path}" not in remedy:
            return remedy
        if _is_in_environment(name):
            return "That path is in an environment, but belongs to none of its packages.\nUse one outside of it."
        remedy = remedy.format(path=shell.quote(choose_shared_path(name)))
        if self.is_fetching:
            remedy += "\nAdded hosts then get only the named paths, so name all that calls use."
        if _is_temporary(name):
            remedy += "\nIf they come from tempfile, set TMPDIR to a directory that you share."
        return remedy


def get_remedy(kind: Kind) -> str:
    return _TEXTS[kind][1]


def describe_action(kind: Kind) -> str:
    return _TEXTS[kind][0] + (", such as:" if kind in (Kind.PATH, Kind.WRITTEN) else ":")


def _is_temporary(name: str) -> bool:
    return name.startswith((TEMPORARY, f"{tempfile.gettempdir()}/"))


def _is_in_environment(name: str) -> bool:
    return any(is_environment(str(parent)) for parent in Path(name).absolute().parents if parent != Path.cwd())


def may_share(name: str) -> bool:
    """Return whether a command may be advised that shares the result of ``choose_shared_path``."""
    return not (is_secret_path(name) or _is_in_environment(name))


def choose_shared_path(name: str) -> str:
    """Return the value of ``--files`` that covers a file and others like it, but not a whole home directory."""
    if name.startswith(TEMPORARY):
        return "DIRECTORY"
    if not os.path.isabs(name):
        return name.partition("/")[0]
    parent = os.path.dirname(name)
    is_too_wide = Path.home().is_relative_to(parent) or parent == tempfile.gettempdir()
    return name if is_too_wide or os.path.isdir(name) else parent
