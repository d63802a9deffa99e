"""What the supervisor has found, and the decision whether a call may have a lasting effect."""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple

from swarm.apps.functions.supervisor.memory import State
from swarm.content.environment import MAX_DOUBTS, MAX_OBSERVATIONS, Clearance, Kind, Supervision, hash_finding

#: These only help to explain other findings, so they never stop a call.
_HINTS: Final = frozenset({Kind.ALL_VARIABLES, Kind.CACHE, Kind.SYSTEM_PROGRAM})


class Finding(NamedTuple):
    """Something that may be a gap, and the index of the first call that it concerns."""

    kind: Kind
    name: str
    call: int


class Refused(Exception):
    """A system call must not run."""


class Record:
    """The record of one process and its descendants.

    Attributes:
        clearance: None if the task's calls cannot run elsewhere, and so are never stopped.
        sources: Each yields findings that later system calls could still make void, such as a search for a program.
        refusal: What a guarded import has tried to do.
        fault: The first fault of the running call.
    """

    def __init__(self, state: State) -> None:
        self.state: Final = state
        self.clearance: Clearance | None = None
        self.sources: Final[list[Callable[[], Iterable[Finding]]]] = []
        self.refusal: str | None = None
        self.fault: str | None = None
        self._findings: Final[dict[tuple[Kind, str], int]] = {}
        #: The findings that the caller has not cleared. They outlast their task, as a cached default may.
        self._doubts: Final[set[int]] = set()
        self._repeatable_from = 0
        #: The process has come to a lasting effect. Until then, the caller need not clear anything.
        self._has_reached_effect = False
        #: The files and sockets of lasting effects, as ``/proc`` names them.
        self._handles: Final[set[str]] = set()

    def begin_task(self, clearance: Clearance | None) -> None:
        self.clearance = clearance
        self._repeatable_from = 0

    def add(self, kind: Kind, name: str) -> None:
        if len(self._findings) <= MAX_OBSERVATIONS:  # one more makes the report partial
            self._findings.setdefault((kind, name), self.state.call)

    def add_fault(self, cause: str) -> None:
        self.fault = self.fault or cause

    def doubt(self, kind: Kind, name: str) -> None:
        if kind not in _HINTS and len(self._doubts) <= MAX_OBSERVATIONS:
            self._doubts.add(hash_finding(kind, name))

    def add_effect(self, handle: str | None = None) -> None:
        """Note a lasting effect that is about to happen, or raise ``Refused``."""
        is_first = self._repeatable_from <= self.state.call
        if is_first and self.clearance is not None:
            self._has_reached_effect = True
            self._collect()
            self.state.is_stopped |= bool(self._doubts)
        if self.state.is_stopped:
            raise Refused
        if not self.state.is_importing:
            self._repeatable_from = self.state.call + 1
        if handle is not None:
            self._handles.add(handle)
            self.state.has_handles = True

    def protect(self, action: str) -> None:
        """Raise ``Refused`` if a guarded import is about to change the user's data."""
        if self.state.is_guarded:
            self.refusal = self.refusal or action
            self.state.is_stopped = True
            raise Refused

    def check_handles(self, pids: Iterable[int]) -> None:
        """Assume that a call uses what earlier ones have left open, because writes are not observed."""
        self._handles.intersection_update(itertools.chain.from_iterable(map(list_handles, pids)))
        self.state.has_handles = bool(self._handles)
        if self._handles:
            self.add_effect()

    def take(self) -> tuple[list[Finding], Supervision]:
        findings = self._collect()
        self._findings.clear()
        doubts = tuple(itertools.islice(self._doubts, MAX_DOUBTS)) if self._has_reached_effect else ()
        return findings, Supervision(self._repeatable_from, self.state.is_stopped and self.refusal is None, doubts)

    def _collect(self) -> list[Finding]:
        findings = [Finding(*key, call) for key, call in self._findings.items()]
        for source in self.sources:
            findings += source()
        for finding in findings:
            self.doubt(finding.kind, finding.name)
        if self.clearance is not None:
            self._doubts.difference_update(self.clearance.findings)
        return findings


def list_handles(pid: int, *, with_read_only: bool = False) -> list[str]:
    """Return the sockets of a process, and the files that it has open or mapped for writing."""
    marker = b" /" if with_read_only else b" rw-s "
    handles = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                if with_read_only or link.lstat().st_mode & 0o200:
                    handles.append(os.readlink(link))
        lines = Path(f"/proc/{pid}/maps").read_bytes().splitlines()
        handles += (os.fsdecode(line.split(maxsplit=5)[-1]) for line in lines if marker in line)
    return handles
