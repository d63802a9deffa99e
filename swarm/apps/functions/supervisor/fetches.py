"""The use of the mirror for each system call, on a host that fetches the caller's files."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Callable, Collection, Sequence
from typing import Final

from swarm.apps.functions.fetching.catalogue import Catalogue, ask_worker
from swarm.apps.functions.fetching.mirror import Mirror, Withheld
from swarm.apps.functions.file_events import READING, Operation
from swarm.apps.functions.supervisor.memory import Role
from swarm.apps.functions.supervisor.record import Record, Refused
from swarm.apps.functions.supervisor.surroundings import Surroundings
from swarm.content.environment import Kind
from swarm.content.layout import find_root

_OWN_PROCESS: Final = re.compile(r"^/(proc/(thread-)?self|dev(?=/fd/))")
_ON_LINK_ITSELF: Final = ("link", "mkdir", "rmdir", "symlink", "unlink")


class Fetches:
    """The owner of a process's mirror. A path that cannot be fetched becomes a finding."""

    def __init__(self, surroundings: Surroundings, record: Record, list_open: Callable[[], Collection[str]]) -> None:
        catalogue = Catalogue(functools.partial(ask_worker, surroundings.bundle), lambda: record.state.call)
        self._mirror: Final = Mirror(catalogue, surroundings.prefix, surroundings.is_shared, list_open)
        self._surroundings: Final = surroundings
        self._record: Final = record

    def prepare(
        self, name: str, operands: Sequence[tuple[Operation, str]], thread: int, role: int, *, is_command: bool
    ) -> list[str]:
        """Make a system call's paths ready, and return the caller's links on the way. This may raise ``Refused``."""
        operands = [(operation, _OWN_PROCESS.sub(f"/proc/{thread}", path)) for operation, path in operands]
        if role == Role.WORKER and (self._record.state.is_undoing or not self._is_search(*operands[0])):
            return []
        for operation, path in operands:
            if operation not in READING and "/__pycache__" not in path and path != os.devnull:
                self._record.state.has_written = True
        try:
            if role == Role.WORKER and operands[0][0] is Operation.LIST:
                self._mirror.list_modules(operands[0][1])
                return []
            return self._prepare(name, operands, role, is_command=is_command)
        except Withheld as exc:
            if role != Role.WORKER:  # Python does without the code that it cannot find
                self._note_failure(exc, exc.path)
        except Exception as exc:  # noqa: BLE001 -- after any failure, the call could see a placeholder
            self._note_failure(exc, operands[0][1])
        raise Refused

    def call(self, method: str, arguments: Sequence[object]) -> object:
        """Return the result of one of the mirror's methods, or its error."""
        try:
            return getattr(self._mirror, method)(*arguments)
        except (OSError, Withheld) as exc:
            self._note_failure(exc, getattr(exc, "path", "an open file"))
            return OSError(f"the program's files cannot be updated: {exc}")

    def _prepare(
        self, name: str, operands: Sequence[tuple[Operation, str]], role: int, *, is_command: bool
    ) -> list[str]:
        if name.startswith("rename") and len(operands) > 1:
            self._mirror.prepare_move(*(path for _, path in operands))
            return []
        links = []
        for operation, path in operands:
            wanted = Operation.WRITE if name.startswith("link") else operation  # either name can change the file
            follows_link = not name.startswith(_ON_LINK_ITSELF)
            *passed, real = self._mirror.prepare(path, wanted, follows_link=follows_link, is_command=is_command)
            links += passed
            is_call = role == Role.PROGRAM and not self._record.state.is_importing
            if is_call and (withheld := self._mirror.find_concealed(real)):
                self._note_failure(withheld, real)
        return links

    def _is_search(self, operation: Operation, path: str) -> bool:
        """Return whether the worker may be looking for code. Otherwise, it undoes changes or looks for outputs."""
        if operation is Operation.LIST:
            return not any(find_root(own, [path]) for own in (self._surroundings.home, self._surroundings.temporary))
        return operation in READING

    def _note_failure(self, error: Exception, path: str) -> None:
        name = self._surroundings.shorten(os.path.normpath(path))
        if isinstance(error, Withheld):
            self._record.add(Kind.REFUSED, f"{name}: {error}")
        else:
            cause = f"{name}: {getattr(error, 'strerror', None) or error}"
            self._record.add(Kind.UNFETCHED, cause)
            self._record.add_fault(f"a file did not reach its host ({cause})")
