"""The supervisor's record of a command, as a ``Trace``."""

from __future__ import annotations

import functools
import json
import os
import zlib
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from swarm.apps.each.formats import Command, Miss, Trace, is_cache, stamp_path
from swarm.apps.each.uses import CREATING, Use, add_stub_uses, find_miss, is_listed, is_tested_output
from swarm.apps.each.workspace import USES_FILE, Record, Workspace, get_directory
from swarm.apps.functions.exceptions import WorkerFault
from swarm.apps.functions.file_events import READING, Operation
from swarm.apps.functions.supervisor.client import Supervisor
from swarm.apps.functions.supervisor.memory import Role
from swarm.apps.functions.supervisor.record import Finding
from swarm.apps.functions.supervisor.surroundings import Surroundings, Zone, is_login_path
from swarm.content.environment import HOME, Kind
from swarm.content.layout import Layout, find_root

#: A command that has used more of the user's paths in place runs again in every run.
_MAX_STAMPS: Final = 2_000
_MISSES: Final = {Kind.PROGRAM: Miss.PROGRAM, Kind.MODULE: Miss.MODULE, Kind.VARIABLE: Miss.VARIABLE}
_UNCONDITIONAL: Final = {
    Kind.NETWORK: "it tried to reach {}, but its worker has no network",
    Kind.UNOBSERVED: "it could not be observed, because {}",
}


class _Copies(NamedTuple):
    layout: Layout
    prefix: str = ""
    is_fetching: bool = False


class _UsersMachine(Surroundings):
    def is_hosts_data(self, _path: str) -> bool:
        """Let the record have every path that a command reads in place, even in ``/opt``."""
        return True


class Tracer:
    """The supervisor of the commands that this process runs.

    Args:
        command: The first one.
        scratch: A directory that only this process uses.
        checkpoint: That of a command that may be resumed. It keeps the record of the earlier runs.
    """

    def __init__(self, command: Command, scratch: str, checkpoint: str | None) -> None:
        self._own: Final = (scratch, checkpoint or scratch)
        self._log: Final = None if checkpoint is None else Path(checkpoint, USES_FILE)
        self._surroundings: Surroundings
        if command.scratch:
            copies = _Copies(Layout(directory=scratch, home="", shared=self._own))
            self._surroundings = _UsersMachine(Path(scratch, "code"), copies, None)
        else:
            copies = _Copies(Layout(directory=scratch, home="", shared=(*self._own, get_directory(command))))
            self._surroundings = Surroundings(Path.cwd(), copies, None)
        self._supervisor: Final = Supervisor(self._surroundings)
        self._supervisor.set_listener(functools.partial(_stamp_use, self._log))

    def begin(self, temporary: str) -> None:
        """Record what this thread does, until ``end``."""
        if temporary != self._surroundings.temporary:
            self._surroundings.temporary = temporary
            self._supervisor.set_temporary(temporary)
        self._supervisor.begin_task(None)
        self._supervisor.swap_role(Role.PROGRAM)

    def end(self, command: Command, workspace: Workspace) -> Record:
        """Wait for the processes of a command whose shell has exited, and return its record.

        Raises:
            WorkerFault: A disk was full, so its outputs may be incomplete.
        """
        self._supervisor.swap_role(Role.WORKER)
        self._supervisor.wait_for_jobs()
        call = self._supervisor.end_call()
        self._supervisor.end_descendants()  # servers such as gpg-agent
        findings, supervision = self._supervisor.end_task()
        if call.fault is not None:
            raise WorkerFault(call.fault)
        uses = self._group_uses(call.uses.versions, workspace)
        trace = Trace(list(self._list_other_misses(findings, command)), {}, {}, tested=[])
        if not call.uses.is_complete:
            trace.misses.append((Miss.UNCONDITIONAL, b"it used too many files to be observed"))
        self._add_uses(trace, command, workspace, uses, _list_by_shell(call.statuses.listed, command))
        has_read_stub, obstacles = add_stub_uses(trace, command, workspace, uses)
        if command.stubs and (not call.uses.is_complete or any(one.kind is Kind.UNOBSERVED for one in findings)):
            has_read_stub = True  # --accept-gaps must not collect such a result
        if supervision.repeatable_from or len(trace.stamps) > _MAX_STAMPS:
            trace = Trace(trace.misses, trace.listed, is_volatile=True, tested=trace.tested)
        changed = {path for operation, path in call.uses.operations if operation not in READING}
        created = {path for path, use in uses.items() if self._is_outside_workspace(use, workspace)}
        return Record(trace, changed, created, has_read_stub, obstacles)

    def _group_uses(self, stamps: Mapping[tuple[Operation, str], str], workspace: Workspace) -> dict[str, Use]:
        """Return what has happened to each path, apart from this process's own."""
        uses: dict[str, Use] = {}
        for (operation, path), stamp in _read_log(self._log) if self._log else stamps.items():
            is_copy = workspace.prefix and path.startswith(f"{workspace.prefix}/")
            if path == f"{workspace.prefix}/swarm-command":  # the standard output of a command with a checkpoint
                continue
            if is_copy or not find_root(path, [*self._own, self._surroundings.temporary]):
                use = uses.setdefault(path, Use(path, stamp, [], []))
                if stamp == use.stamp and use.on_original == use.operations:  # cp -p may restore a stamp
                    use.on_original.append(operation)
                use.operations.append(operation)
        return uses

    def _add_uses(
        self, trace: Trace, command: Command, workspace: Workspace, uses: Mapping[str, Use], by_shell: set[str]
    ) -> None:
        for path, use in sorted(uses.items()):
            if not command.scratch or find_root(path, [workspace.prefix]):
                self._add_use(trace, command, workspace, use, is_globbed=path in by_shell)
            elif Operation.LIST in use.operations or not os.path.isdir(path):
                trace.stamps[os.fsencode(path)] = use.stamp
        _add_given_names(trace, workspace)

    def _add_use(self, trace: Trace, command: Command, workspace: Workspace, use: Use, *, is_globbed: bool) -> None:
        if use.stamp and Operation.LIST not in use.operations:  # most are of this kind
            return
        path = use.path.removeprefix(workspace.prefix)
        name = os.fsencode(os.path.relpath(path, get_directory(command)))
        if is_cache(os.fsdecode(name)) or self._is_machines_own(path, command, workspace):
            return
        if miss := find_miss(use, is_compared=command.is_compared):
            trace.misses.append((miss, os.path.dirname(name) if miss is Miss.DESTINATION else name))
        if is_tested_output(use):
            trace.tested.append(name)
        is_covered = name in command.selected or (is_globbed and name in command.globbed)
        if is_listed(use) and not is_covered:
            trace.listed[name] = []

    def _is_machines_own(self, path: str, command: Command, workspace: Workspace) -> bool:
        if workspace.is_setting(workspace.prefix + path):
            return command.is_compared or is_login_path(HOME + path.removeprefix(os.fsdecode(command.home)))
        # The loader tries several places for a library, such as /opt/gcc/lib, and fails loudly if none has it.
        is_library = ".so" in Path(path).suffixes and not find_root(path, [get_directory(command)])
        return is_library and self._surroundings.is_installed(path)

    def _is_outside_workspace(self, use: Use, workspace: Workspace) -> bool:
        """Return whether a command has created a path in its sandbox, but outside its workspace and any cache."""
        if use.stamp or not self._surroundings.is_sandbox or CREATING.isdisjoint(use.operations):
            return False
        return not (find_root(use.path, [workspace.prefix or workspace.directory]) or is_cache(use.path))

    def _list_other_misses(self, findings: list[Finding], command: Command) -> Iterator[tuple[Miss, bytes]]:
        for kind, name in sorted({(one.kind, one.name) for one in findings}):
            if kind in _UNCONDITIONAL:
                yield Miss.UNCONDITIONAL, os.fsencode(_UNCONDITIONAL[kind].format(name))
            elif kind in _MISSES:
                yield _MISSES[kind], os.fsencode(name)
            elif command.scratch:
                continue
            elif kind is Kind.HOST_OUTPUT:
                yield Miss.UNCONDITIONAL, os.fsencode(f"its files in {name.partition(' ')[2]} would stay on its worker")
            elif not (name.startswith("/") and self._surroundings.locate(name) is Zone.HOST):
                continue
            elif kind is Kind.READ_ONLY:
                yield Miss.UNCONDITIONAL, os.fsencode(f"it tried to change {name}, which is read-only on its worker")
            elif kind is Kind.PATH and self._surroundings.is_installed(name) and not command.is_compared:
                yield Miss.INSTALLED, os.fsencode(name)


def _list_by_shell(listings: Collection[tuple[str, bytes]], command: Command) -> set[str]:
    """Return the directories that only the line's own shell has listed."""
    line = b"\0".join((*command.list_arguments(), b""))
    return {path for path, _ in listings} - {path for path, arguments in listings if arguments != line}


def _add_given_names(trace: Trace, workspace: Workspace) -> None:
    listed = {workspace.locate(name): checksums for name, checksums in trace.listed.items()}
    for path in sorted(workspace.given) if listed else ():
        parent, _, name = path.rpartition("/")
        if parent in listed:
            listed[parent].append(zlib.crc32(os.fsencode(name)))


def _read_log(log: Path) -> Iterator[tuple[tuple[Operation, str], str]]:
    for line in log.read_text().splitlines():
        if line.endswith("]"):  # a power cut may have cut it
            name, path, stamp = json.loads(line)
            yield (Operation[name], path), stamp


def _stamp_use(log: Path | None, operation: Operation, path: str) -> str:
    """Return the stamp of a path that is about to be used. The supervisor runs this."""
    stamp = stamp_path(path)
    if log is not None:
        with log.open("a") as file:
            file.write(f"\n{json.dumps([operation.name, path, stamp])}")
    return stamp
