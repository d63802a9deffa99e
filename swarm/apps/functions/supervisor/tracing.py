"""The use of ``ptrace`` and ``seccomp``. Nothing here knows what a system call means."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import mmap
import os
import signal
import struct
from collections.abc import Callable, Iterator
from typing import Final

from swarm.apps.functions.supervisor.system_calls import ARCHITECTURE, BY_NUMBER, IS_ARM

_PR_SET_NO_NEW_PRIVS: Final = 38
_PR_SET_PTRACER: Final = 0x59616D61
_SYS_SECCOMP: Final = 277 if IS_ARM else 317
_SECCOMP_SET_MODE_FILTER: Final = 1
#: Before Linux 5.16, a filter would otherwise turn on mitigations that slow all computation down.
_SECCOMP_FILTER_FLAG_SPEC_ALLOW: Final = 4
_PTRACE_CONT: Final = 7
_PTRACE_SYSCALL: Final = 24
_PTRACE_GETEVENTMSG: Final = 0x4201
_PTRACE_GETREGSET: Final = 0x4204
_PTRACE_SETREGSET: Final = 0x4205
_PTRACE_SEIZE: Final = 0x4206
_PTRACE_LISTEN: Final = 0x4208
_PTRACE_GET_SYSCALL_INFO: Final = 0x420E
#: TRACESYSGOOD, TRACEFORK, TRACEVFORK, TRACECLONE, TRACESECCOMP and EXITKILL.
_OPTIONS: Final = 0x1 | 0x2 | 0x4 | 0x8 | 0x80 | 0x100000
_EVENT_SECCOMP: Final = 7
_EVENT_STOP: Final = 128
_STEP_SIGNAL: Final = signal.SIGTRAP | 0x80
_INFO_EXIT: Final = 2
_WAIT_FOR_ALL: Final = 0x40000000
_INFO: Final = struct.Struct("B3xI8xQQ6Q")
#: Each register is a set of ``PTRACE_GETREGSET``, and an index in that.
_NUMBER_REGISTER: Final = (0x404, 0) if IS_ARM else (1, 15)
_RESULT_REGISTER: Final = (1, 0) if IS_ARM else (1, 10)
_FIRST_ARGUMENT_REGISTER: Final = (1, 0) if IS_ARM else (1, 14)
#: A function may keep data this far below the stack pointer.
_RED_ZONE_BYTES: Final = 128
#: Most paths are shorter than this.
_TEXT_BYTES: Final = 256

_Vector: Final = ctypes.c_size_t * 2
_libc: Final = ctypes.PyDLL(None, use_errno=True)  # none of these functions blocks
_info: Final = ctypes.create_string_buffer(_INFO.size)
_page: Final = ctypes.create_string_buffer(mmap.PAGESIZE)
_page_view: Final = memoryview(_page)
_local: Final = _Vector(ctypes.addressof(_page), mmap.PAGESIZE)
_remote: Final = _Vector()


def permit_tracer(pid: int) -> None:
    """Let a process trace this one. That is needed only with Yama, and fails without it."""
    _libc.prctl(_PR_SET_PTRACER, pid, 0, 0, 0)


def install_filter(instructions: bytes) -> None:
    buffer = ctypes.create_string_buffer(instructions)
    program = struct.pack("HP", len(instructions) // 8, ctypes.addressof(buffer))
    _check(_libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
    _check(_libc.syscall(_SYS_SECCOMP, _SECCOMP_SET_MODE_FILTER, _SECCOMP_FILTER_FLAG_SPEC_ALLOW, program))


def is_link(path: str) -> bool:
    """Return the same as ``os.path.islink``, without the cost of building a status."""
    return bool(_libc.readlink(os.fsencode(path), _page, 1) > 0)


class Stop:
    """A thread that is about to make a system call.

    Attributes:
        is_foreign: It uses the system calls of another architecture.
        call: None if the system call is not in the table.
    """

    def __init__(self, thread: int) -> None:
        _check(_libc.ptrace(_PTRACE_GET_SYSCALL_INFO, thread, _INFO.size, _info))
        stage, architecture, self._stack, number, *arguments = _INFO.unpack(_info)
        self.thread: Final = thread
        self.arguments: Final[list[int]] = arguments
        self.is_foreign: Final[bool] = architecture != ARCHITECTURE
        self.call: Final = None if stage == _INFO_EXIT or self.is_foreign else BY_NUMBER.get(number)

    def get_integer(self, position: int) -> int:
        """Return an argument that is a C ``int``, such as a descriptor."""
        return (self.arguments[position] + 2**31) % 2**32 - 2**31

    def read(self, address: int, size_bytes: int) -> bytes:
        """Return up to a page of the thread's memory."""
        _remote[0] = address
        _remote[1] = size_bytes
        count = _check(_libc.process_vm_readv(self.thread, _local, 1, _remote, 1, 0))
        return _page_view[:count].tobytes()

    def read_text(self, address: int) -> str:
        text = bytearray()
        while True:  # the next page may not exist
            piece, end, _ = self.read(address, min(_TEXT_BYTES, mmap.PAGESIZE - address % mmap.PAGESIZE)).partition(
                b"\0"
            )
            text += piece
            address += len(piece)
            if end:
                return os.fsdecode(bytes(text))

    def read_texts(self, address: int) -> list[str]:
        """Return the texts of an array that ends with a null pointer."""
        texts: list[str] = []
        while address and (pointer := struct.unpack("P", self.read(address + 8 * len(texts), 8))[0]):
            texts.append(self.read_text(pointer))
        return texts

    def refuse(self) -> None:
        """Make the system call fail without running."""
        self._set_register(_NUMBER_REGISTER, -1)
        self._set_register(_RESULT_REGISTER, -errno.ECANCELED)

    def replace_first_argument(self, text: str) -> None:
        data = os.fsencode(text) + b"\0"
        address = self._stack - _RED_ZONE_BYTES - len(data)
        _page.raw = data
        _check(_libc.process_vm_writev(self.thread, _local, 1, _Vector(address, len(data)), 1, 0))
        self._set_register(_FIRST_ARGUMENT_REGISTER, address)

    def _set_register(self, register: tuple[int, int], value: int) -> None:
        group, index = register
        values = (ctypes.c_long * 64)()
        vector = _Vector(ctypes.addressof(values), ctypes.sizeof(values))
        _check(_libc.ptrace(_PTRACE_GETREGSET, self.thread, group, vector))
        values[index] = value
        _check(_libc.ptrace(_PTRACE_SETREGSET, self.thread, group, vector))


class Tracer:
    """The tracer of a process and of all its future threads and descendants. They are killed if this process ends.

    Attributes:
        threads: Those that are alive.
        is_stepping: Threads also stop at the system calls that the filter allows.
        on_fork: Gets each new thread or process, before its parent continues.
        on_signal: Gets a thread and a signal that it is about to receive, even if it ignores that.
    """

    def __init__(self, pid: int) -> None:
        _check(_libc.ptrace(_PTRACE_SEIZE, pid, 0, _OPTIONS))
        self.threads: Final = {pid}
        self.is_stepping = False
        self.on_fork: Callable[[int], None] = lambda _: None
        self.on_signal: Callable[[int, int], None] = lambda *_: None

    def iter_stopped(self, pid: int = -1) -> Iterator[int]:
        """Yield each thread that has stopped at a system call, and then resume it, until no thread is left."""
        with contextlib.suppress(ChildProcessError):
            while True:
                thread, status = os.waitpid(pid, _WAIT_FOR_ALL)
                event = status >> 16
                number = os.WSTOPSIG(status)
                if not os.WIFSTOPPED(status):
                    self.threads.discard(thread)
                elif event == _EVENT_SECCOMP or number == _STEP_SIGNAL:
                    yield thread
                    self._resume(thread)
                elif event == _EVENT_STOP and number != signal.SIGTRAP:  # it must stay stopped until SIGCONT
                    _libc.ptrace(_PTRACE_LISTEN, thread, 0, 0)
                elif event:
                    self.threads.add(thread)
                    child = ctypes.c_ulong()
                    if event != _EVENT_STOP and not _libc.ptrace(_PTRACE_GETEVENTMSG, thread, 0, ctypes.byref(child)):
                        self.on_fork(child.value)
                    self._resume(thread)
                else:
                    self.on_signal(thread, number)
                    self._resume(thread, number)

    def _resume(self, thread: int, delivered_signal: int = 0) -> None:
        _libc.ptrace(_PTRACE_SYSCALL if self.is_stepping else _PTRACE_CONT, thread, 0, delivered_signal)


def _check(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
