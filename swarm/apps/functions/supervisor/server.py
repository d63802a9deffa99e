"""The supervisor's process, which decodes system calls and answers its client's requests."""

from __future__ import annotations

import contextlib
import errno
import functools
import json
import os
import pickle
import signal
import struct
import time
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from swarm.apps.functions.file_events import READING, WRITING_FLAGS, Operation, decode_flags
from swarm.apps.functions.programs import PYTHON
from swarm.apps.functions.supervisor.commands import Commands
from swarm.apps.functions.supervisor.disks import Disks
from swarm.apps.functions.supervisor.files import Event, Files, Uses
from swarm.apps.functions.supervisor.interpreters import iter_interpreters
from swarm.apps.functions.supervisor.jobs import Jobs
from swarm.apps.functions.supervisor.memory import REQUEST_PREFIX, STOP_SIGNAL, Memory, Role
from swarm.apps.functions.supervisor.privileged import is_privileged, start_helper
from swarm.apps.functions.supervisor.record import Finding, Record, Refused, list_handles
from swarm.apps.functions.supervisor.sockets import Sockets
from swarm.apps.functions.supervisor.statuses import Statuses, StatusUses
from swarm.apps.functions.supervisor.surroundings import Surroundings
from swarm.apps.functions.supervisor.system_calls import WRITES, Operand, SystemCall
from swarm.apps.functions.supervisor.tracing import Stop, Tracer, is_link
from swarm.content.environment import Clearance, Kind, Supervision
from swarm.content.layout import ORIGINALS_LAYER, find_root

_AT_FDCWD: Final = -100
#: The thread has been killed, or its arguments are invalid, so the system call will do nothing.
_HARMLESS_ERRORS: Final = (errno.ESRCH, errno.EFAULT, errno.ENOENT)
#: These lead to the files of whichever process uses them.
_RELATIVE_TO_PROCESS: Final = ("/proc/", "/dev/fd/", "/dev/std")
_CREATING: Final = frozenset({Operation.CREATE, Operation.LINK, Operation.MAKE_DIRECTORY, Operation.REPLACE})
#: These act on a link itself, and may change where other paths lead.
_RELINKING: Final = frozenset({Operation.LINK, Operation.MOVE, Operation.REMOVE})
#: What else happens to the target with RENAME_NOREPLACE, which mv always tries first, and with RENAME_EXCHANGE.
_RENAME_FLAGS: Final = {1: Operation.CREATE, 2: Operation.MOVE}
_FREEING: Final = frozenset({Operation.REMOVE, Operation.REPLACE, Operation.TRUNCATE})
_DELETED: Final = " (deleted)"
_SIGNAL_INTERVAL_S: Final = 0.2
#: Compiled code may try a refused operation for ever.
_STOP_TIMEOUT_S: Final = 60.0


class CallRecord(NamedTuple):
    """What has happened to shared paths during a call, the names of its programs, and its fault."""

    uses: Uses
    programs: list[str]
    statuses: StatusUses
    fault: str | None


class Server:
    """The supervisor of a process."""

    def __init__(self, pid: int, memory: Memory, surroundings: Surroundings) -> None:
        self._tracer: Final = Tracer(pid)
        self._pid: Final = pid
        self._memory: Final = memory
        self._surroundings: Final = surroundings
        self._record: Final = Record(memory.state)
        self._files: Final = Files(surroundings, self._record)
        self._statuses: Final = Statuses()
        self._commands: Final = Commands(surroundings, self._record, self._statuses.note_script)
        self._sockets: Final = Sockets(surroundings, self._record)
        if surroundings.is_fetching:
            from swarm.apps.functions.supervisor.fetches import Fetches  # every other sandbox starts 10 ms sooner

            self._fetches: Final = Fetches(surroundings, self._record, self._list_open)
        self._resolve_directory: Final = functools.lru_cache(10_000)(_resolve_directory)
        self._stopped_at: float | None = None
        self._originals: Final = surroundings.prefix + ORIGINALS_LAYER if surroundings.is_fetching else None
        self._disks: Final = Disks(self._record.add_fault, self._originals)
        self._jobs: Final = Jobs(pid, self._sockets.own)
        self._has_killed = False
        self._ignored_listings: Final[set[str]] = set()
        self._module_directory: str | None = None
        self._returns_files: Final = surroundings.view is not None and bool(surroundings.view.layout.shared)
        if self._returns_files:
            self._tracer.on_fork = self._note_fork
            self._tracer.on_signal = self._disks.note_signal

    def serve(self) -> None:
        for thread in self._tracer.iter_stopped():
            if self._pid not in self._tracer.threads:  # a call has left a daemon, which cannot lose its filter
                continue
            try:
                self._handle(Stop(thread))
            except ProcessLookupError:  # the thread has been killed
                continue
            self._tracer.is_stepping = bool(self._files.watched) and self._memory.state.is_guarded

    def begin_task(self, clearance: Any) -> None:
        self._resolve_directory.cache_clear()
        self._record.begin_task(msgspec.convert(clearance, Clearance | None))

    def set_listener(self, pickled: str) -> None:
        self._files.listener = pickle.loads(bytes.fromhex(pickled))  # noqa: S301 -- this is a fork of its sender

    def set_temporary(self, directory: str) -> None:
        self._surroundings.temporary = os.path.realpath(directory)

    def ignore_listing(self, directory: str) -> None:
        self._ignored_listings.add(self._resolve(directory, follows_link=True))
        self._memory.state.has_events = True  # the task must be ended

    def ignore_module_searches(self, directory: str) -> None:
        self._module_directory = os.path.realpath(directory)

    def check_handles(self) -> None:
        self._record.check_handles([self._pid, *self._list_descendants()])

    def doubt(self, kind: str, name: str) -> None:
        self._record.doubt(Kind(kind), name)

    def get_refusal(self) -> tuple[str | None]:
        return (self._record.refusal,)

    def has_jobs(self) -> tuple[bool]:
        return (bool(self._jobs.find()),)

    def end_jobs(self) -> None:
        """Kill a call's jobs. If it has tried that itself, as after a timeout, it probably wants no output of them."""
        if self._has_killed:
            self._check_unfinished()
        for pid, name in self._jobs.find().items():
            cause = f"it left a job running in the background ({name})"
            if self._has_killed:
                self._record.add(Kind.UNOBSERVED, cause)
            else:
                self._record.add_fault(cause)
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def end_descendants(self) -> None:
        for pid in self._list_descendants():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def end_call(self) -> CallRecord:
        self._disks.end_call()
        self._check_unfinished()
        for path in self._jobs.iter_written():
            self._note_late_write(path)
        self._jobs.end_call()
        self._has_killed = self._memory.state.has_forked = False
        fault = self._record.fault
        self._record.fault = None
        return CallRecord(self._files.take_uses(), self._commands.take_started(), self._statuses.take(), fault)

    def call_mirror(self, method: str, arguments: str) -> tuple[object]:
        return (self._fetches.call(method, pickle.loads(bytes.fromhex(arguments))),)  # noqa: S301 -- from its client

    def end_task(self) -> tuple[list[Finding], Supervision]:
        signal.setitimer(signal.ITIMER_REAL, 0)
        findings, supervision = self._record.take()
        self._commands.end_task()
        self._sockets.end_task()
        self._ignored_listings.clear()
        return findings + self._files.end_task(), supervision

    def _check_unfinished(self) -> None:
        for path in filter(self._surroundings.is_shared, self._jobs.iter_unfinished()):
            self._record.add_fault(f"it left a process that was still writing {self._surroundings.shorten(path)}")

    def _note_late_write(self, path: str) -> None:
        if path.startswith("/") and not path.endswith(_DELETED) and self._surroundings.is_shared(path):
            self._record.add(Kind.UNOBSERVED, f"a process writes {self._surroundings.shorten(path)} after its call")

    def _note_fork(self, child: int) -> None:
        if self._memory.roles[self._pid] != Role.LIBRARY:
            self._jobs.note_start(child)
            self._memory.state.has_forked = True

    def _handle(self, stop: Stop) -> None:
        try:
            self._examine(stop)
        except Refused:
            stop.refuse()
            if self._memory.state.is_stopped and self._stopped_at is None:
                self._stopped_at = time.monotonic()
                signal.signal(signal.SIGALRM, self._interrupt)
                signal.setitimer(signal.ITIMER_REAL, _SIGNAL_INTERVAL_S, _SIGNAL_INTERVAL_S)
                self._interrupt()

    def _examine(self, stop: Stop) -> None:
        try:
            self._dispatch(stop)
        except Refused:
            raise
        except Exception as exc:  # noqa: BLE001 -- the call goes on, but its record is incomplete
            if getattr(exc, "errno", None) not in _HARMLESS_ERRORS:
                self._note_unobserved(f"a system call could not be examined ({exc})")

    def _dispatch(self, stop: Stop) -> None:
        call = stop.call
        if call is None:
            if stop.is_foreign:
                self._note_unobserved("it ran a 32-bit program")
            return
        role = self._memory.roles[stop.thread]
        if call.name == "statfs" and (text := stop.read_text(stop.arguments[0])).startswith(REQUEST_PREFIX):
            self._answer(*json.loads(text.removeprefix(REQUEST_PREFIX)))
            return
        if self._surroundings.is_fetching and call.operands and call not in WRITES:
            self._fetch(stop, call, role)
        if role != Role.WORKER:
            self._memory.state.has_events = True
            self._note(stop, is_library=self._is_library(stop.thread, role))

    def _fetch(self, stop: Stop, call: SystemCall, role: int) -> None:
        operands = []
        for operand in call.operands:
            path = _read_path(stop, operand)
            if path.startswith(self._surroundings.libraries) and len(call.operands) == 1:
                return
            if path.startswith("/"):
                events = _list_events(stop, call.name, operand, path, is_library=False)
                operands.append((events[0].operation, path))  # a change precedes a read
        if operands:
            self._prepare(call.name, operands, stop.thread, role)
            if call.name == "openat" and _will_archive(path, stop.arguments[2]):
                self._prepare(call.name, [(Operation.LIST, path)], stop.thread, role)

    def _prepare(self, name: str, operands: list[tuple[Operation, str]], thread: int, role: int) -> None:
        for link in self._fetches.prepare(name, operands, thread, role, is_command=self._is_descendant(thread)):
            self._files.note(Event(Operation.TEST, link))

    def _list_open(self) -> set[str]:
        return {
            path for pid in (self._pid, *self._list_descendants()) for path in list_handles(pid, with_read_only=True)
        }

    def _is_library(self, thread: int, role: int) -> bool:
        """Return whether a thread is importing a library, or belongs to a command that such an import has started."""
        if role == Role.LIBRARY:
            return True
        return self._memory.roles[self._pid] == Role.LIBRARY and self._is_descendant(thread)

    def _note(self, stop: Stop, *, is_library: bool) -> None:
        call = stop.call
        assert call is not None  # noqa: S101
        if call.name == "ptrace":
            self._record.add(Kind.UNOBSERVED, "it ran a debugger, which cannot attach to a supervised process")
        elif call.name == "fallocate":
            if self._returns_files:
                self._disks.check_allocation(f"/proc/{stop.thread}/fd/{stop.get_integer(0)}", sum(stop.arguments[2:4]))
        elif call.name == "kill":
            self._has_killed |= bool(stop.get_integer(1))
            if stop.get_integer(1) and self._is_other_program(stop.get_integer(0)):
                self._record.protect("send a signal to another program")
                self._record.add_effect()
        elif not call.operands:
            self._sockets.note(call.name, stop, is_library=is_library, is_command=self._is_descendant(stop.thread))
        elif call not in WRITES:
            for operand in call.operands:
                self._note_operand(stop, call.name, operand, is_library=is_library)
        elif (path := _read_path(stop, call.operands[0])) in self._files.watched:
            self._record.protect(f"change {os.path.relpath(path)}")

    def _note_operand(self, stop: Stop, name: str, operand: Operand, *, is_library: bool) -> None:
        path = _read_path(stop, operand)
        if not path.startswith("/") or path.startswith(_RELATIVE_TO_PROCESS):
            return
        if is_library and path.startswith(self._surroundings.libraries):  # most events are of this kind
            return
        operation = operand.operation
        if operation is Operation.RUN and os.access(path, os.X_OK):
            self._note_start(stop, path, operand, is_library=is_library)
        if operation in (Operation.RUN, Operation.TEST) and self._commands.note_search(path, is_library=is_library):
            return
        path = self._resolve(path, follows_link=not (operation in _RELINKING or name.startswith("rename")))
        is_command = not is_library and self._is_descendant(stop.thread)
        if operation is Operation.LIST and self._is_ignored_listing(stop.thread, path):
            return
        self._files.note_bytecode(operation, path, may_be_import=is_command or is_library)
        events = _list_events(stop, name, operand, path, is_library=is_library)
        self._note_events(stop, name, events, is_command=is_command)

    def _note_events(self, stop: Stop, name: str, events: list[Event], *, is_command: bool) -> None:
        if events[0].operation not in READING and not self._surroundings.is_fetching:  # fetches has its own rule
            self._memory.state.has_written = True
        self._note_copy(stop, name, events[0], is_command=is_command)
        for event in events:
            if not (is_command and self._commands.note_use(stop.thread, event.operation, event.path)):
                self._files.note(event)

    def _is_ignored_listing(self, thread: int, path: str) -> bool:
        if not self._is_descendant(thread):
            return path in self._ignored_listings
        is_ignored = path in self._ignored_listings or path == self._module_directory
        return is_ignored and PYTHON.fullmatch(os.path.basename(os.readlink(f"/proc/{thread}/exe"))) is not None

    def _note_copy(self, stop: Stop, name: str, event: Event, *, is_command: bool) -> None:
        """Note what matters only if the process has copies of the caller's files."""
        surroundings = self._surroundings
        if surroundings.view is None or not self._returns_files:
            return
        if event.operation in READING or event.operation is Operation.SET_STATUS:
            self._note_status(stop, name, event, is_command=is_command)
        elif event.path != os.devnull:
            scratch = find_root(event.path, [surroundings.temporary, "/dev/shm"])  # noqa: S108 -- it is only examined
            self._disks.note_write(scratch or self._originals or surroundings.view.layout.directory)
            if is_command and stop.thread not in self._jobs.started and self._memory.roles[self._pid] == Role.WORKER:
                self._note_late_write(event.path)
            if event.operation in _FREEING and os.path.isfile(event.path):
                self._disks.check()

    def _note_status(self, stop: Stop, name: str, event: Event, *, is_command: bool) -> None:
        if not (is_command or event.operation is Operation.SET_STATUS) or not self._surroundings.is_shared(event.path):
            return
        if event.operation is Operation.LIST:
            self._statuses.note_listing(event.path, stop.thread)
        else:
            self._statuses.note(name, stop.arguments, event.path, stop.thread if is_command else None)

    def _note_interpreters(self, thread: int, program: str, *, is_library: bool) -> None:
        if self._surroundings.is_installed(program):
            return
        for path in iter_interpreters(program, os.readlink(f"/proc/{thread}/cwd")):
            if self._surroundings.is_fetching:
                self._prepare("execve", [(Operation.RUN, path)], thread, self._memory.roles[thread])
            if not self._commands.note_search(path, is_library=is_library):
                self._files.note(Event(Operation.RUN, os.path.realpath(path), is_library=is_library))

    def _note_start(self, stop: Stop, path: str, operand: Operand, *, is_library: bool) -> None:
        assert operand.path is not None  # noqa: S101
        if not is_library:
            arguments, variables = map(stop.read_texts, stop.arguments[operand.path + 1 : operand.path + 3])
            self._commands.note_start(stop.thread, path, arguments, variables)
            self._statuses.note_start(stop.thread, path, arguments)
        self._note_interpreters(stop.thread, path, is_library=is_library)
        if not self._surroundings.is_sandbox and is_privileged(path):
            self._note_unobserved(f"it ran {path}, which has privileges")
            if operand.path == 0:
                stop.replace_first_argument(start_helper(path))

    def _note_unobserved(self, reason: str) -> None:
        self._record.add(Kind.UNOBSERVED, reason)
        if self._surroundings.is_fetching:  # it may read placeholders, and its outputs are not found
            self._record.add_fault(reason)
        if not self._surroundings.is_isolated:
            self._record.add_effect()

    def _resolve(self, path: str, *, follows_link: bool) -> str:
        """Return the same as ``os.path.realpath``, but examine each directory only once."""
        directory, _, name = path.rpartition("/")
        if not follows_link and not os.path.isfile(path):  # a directory, or a link to one, may be about to change
            self._resolve_directory.cache_clear()
        if name in ("", os.curdir, os.pardir) or (follows_link and is_link(path)):
            return os.path.realpath(path)
        return self._resolve_directory(directory) + name

    def _answer(self, method: str, *arguments: object) -> None:
        if (reply := getattr(self, method)(*arguments)) is not None:
            data = pickle.dumps(reply)
            self._memory.reply[: len(data)] = data

    def _is_descendant(self, thread: int) -> bool:
        return thread != self._pid and not os.access(f"/proc/{self._pid}/task/{thread}", os.F_OK)

    def _is_other_program(self, pid: int) -> bool:
        if pid <= 0 or self._surroundings.is_sandbox:
            return False
        status = Path(f"/proc/{pid}/status").read_text()
        return f"TracerPid:\t{os.getpid()}\n" not in status and "(zombie)" not in status

    def _list_descendants(self) -> list[int]:
        return list(filter(self._is_descendant, self._tracer.threads))

    def _interrupt(self, *_args: object) -> None:
        """End a stopped call. Its process may have the results of earlier ones, so that is killed only at last."""
        assert self._stopped_at is not None  # noqa: S101
        is_overdue = time.monotonic() - self._stopped_at > _STOP_TIMEOUT_S
        for pid in (self._pid, *self._list_descendants()):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, STOP_SIGNAL if pid == self._pid and not is_overdue else signal.SIGKILL)


def _will_archive(path: str, flags: int) -> bool:
    """Return whether a directory is opened as tar does. That fails if its members appear only when it is listed."""
    return flags & (os.O_NONBLOCK | os.O_DIRECTORY | os.O_PATH) == os.O_NONBLOCK and os.path.isdir(path)


def _resolve_directory(path: str) -> str:
    """Return a directory's real path, with a slash at its end."""
    return os.path.join(os.path.realpath(f"{path}/"), "")


def _read_path(stop: Stop, operand: Operand) -> str:
    """Return an operand's absolute path, or another text if it has none."""
    path = ""
    if operand.path is not None and (pointer := stop.arguments[operand.path]):
        path = stop.read_text(pointer)
    if path.startswith("/"):
        return path
    descriptor = _AT_FDCWD if operand.directory is None else stop.get_integer(operand.directory)
    if not path and (descriptor == _AT_FDCWD or operand.operation is Operation.TEST):
        return ""
    link = f"/proc/{stop.thread}/cwd" if descriptor == _AT_FDCWD else f"/proc/{stop.thread}/fd/{descriptor}"
    base = os.readlink(link)
    if _is_deleted(link, base):  # only its parent can still be reached
        first, _, rest = path.removeprefix("./").partition("/")
        return f"{os.path.dirname(base)}/{rest}" if first == os.pardir else ""
    return f"{base}/{path}" if path else base


def _is_deleted(link: str, target: str) -> bool:
    """Return whether a link in ``/proc`` leads to a deleted file. The suffix may also be part of a name."""
    return target.endswith(_DELETED) and not (os.path.exists(target) and os.path.samefile(link, target))


def _list_events(stop: Stop, name: str, operand: Operand, path: str, *, is_library: bool) -> list[Event]:
    flags, mode = stop.arguments[(operand.path or 0) + 1 :][:2]
    if operand.operation is not None:
        is_private = operand.operation is Operation.MAKE_DIRECTORY and not flags & 0o077  # this is its mode
        event = Event(operand.operation, path, operand.operation in _CREATING, is_private, is_library)
        if name == "renameat2" and event.creates and flags in _RENAME_FLAGS:
            return [event, event._replace(operation=_RENAME_FLAGS[flags])]
        if operand.operation is Operation.TRUNCATE and flags:  # this is the length that stays
            return [event, event._replace(operation=Operation.READ)]
        return [event]
    return _list_open_events(stop, name, path, flags, mode, is_library=is_library)


def _list_open_events(stop: Stop, name: str, path: str, flags: int, mode: int, *, is_library: bool) -> list[Event]:
    if name == "openat2":
        flags, mode = struct.unpack("QQ", stop.read(flags, 16))
    creates = bool(flags & os.O_CREAT)
    if flags & os.O_PATH and flags & os.O_DIRECTORY:  # cp and mv ask in this way whether their target is a directory
        return [Event(Operation.ENTER, path, False, False, is_library)]
    if flags & (os.O_PATH | os.O_DIRECTORY) or not flags & (WRITING_FLAGS | os.O_CREAT):  # O_TMPFILE has the second
        return [Event(Operation.READ, path, False, False, is_library)]
    if creates and flags & WRITING_FLAGS == os.O_RDWR:  # as databases are opened
        operations = [Operation.CONNECT]
    else:
        operations = list(decode_flags(flags))
        if READING.issuperset(operations):
            operations.append(Operation.CREATE)
    is_private = bool(flags & os.O_EXCL) and not mode & 0o077
    return [Event(operation, path, creates, is_private, is_library) for operation in reversed(operations)]
