"""The system calls that are observed, and the seccomp filter that selects them.

libseccomp would build the same filter, but this runs in the caller's own environment, which may lack that library.
"""

from __future__ import annotations

import errno
import os
import struct
from typing import Final, NamedTuple

from swarm.apps.functions.file_events import UNOBSERVED, Operation

IS_ARM: Final = os.uname().machine == "aarch64"
ARCHITECTURE: Final = 0xC00000B7 if IS_ARM else 0xC000003E


class Operand(NamedTuple):
    """What a system call does to a path, and the positions of the arguments that name it.

    Without a ``path``, the ``directory`` is the descriptor of the file itself. Without an ``operation``, flags decide.
    """

    operation: Operation | None
    directory: int | None
    path: int | None


class SystemCall(NamedTuple):
    """A name, its numbers, and its paths. Arm lacks the oldest ones."""

    name: str
    x86: int
    arm: int | None
    operands: tuple[Operand, ...] = ()

    @property
    def number(self) -> int | None:
        return self.arm if IS_ARM else self.x86


def _paths(*operations: Operation | None) -> tuple[Operand, ...]:
    return tuple(Operand(operation, None, index) for index, operation in enumerate(operations))


def _paths_at(*operations: Operation | None) -> tuple[Operand, ...]:
    return tuple(Operand(operation, 2 * index, 2 * index + 1) for index, operation in enumerate(operations))


def _descriptor(operation: Operation) -> tuple[Operand, ...]:
    return (Operand(operation, 0, None),)


FILTERED: Final = (
    SystemCall("open", 2, None, _paths(None)),
    SystemCall("openat", 257, 56, _paths_at(None)),
    SystemCall("openat2", 437, 437, _paths_at(None)),
    SystemCall("creat", 85, None, _paths(Operation.REPLACE)),
    SystemCall("stat", 4, None, _paths(Operation.TEST)),
    SystemCall("lstat", 6, None, _paths(Operation.TEST)),
    SystemCall("newfstatat", 262, 79, _paths_at(Operation.TEST)),
    SystemCall("statx", 332, 291, _paths_at(Operation.TEST)),
    SystemCall("statfs", 137, 43, _paths(Operation.TEST)),
    SystemCall("access", 21, None, _paths(Operation.TEST)),
    SystemCall("faccessat", 269, 48, _paths_at(Operation.TEST)),
    SystemCall("faccessat2", 439, 439, _paths_at(Operation.TEST)),
    SystemCall("readlink", 89, None, _paths(Operation.TEST)),
    SystemCall("readlinkat", 267, 78, _paths_at(Operation.TEST)),
    SystemCall("chdir", 80, 49, _paths(Operation.ENTER)),
    SystemCall("getdents", 78, None, _descriptor(Operation.LIST)),
    SystemCall("getdents64", 217, 61, _descriptor(Operation.LIST)),
    SystemCall("execve", 59, 221, _paths(Operation.RUN)),
    SystemCall("execveat", 322, 281, _paths_at(Operation.RUN)),
    SystemCall("mkdir", 83, None, _paths(Operation.MAKE_DIRECTORY)),
    SystemCall("mkdirat", 258, 34, _paths_at(Operation.MAKE_DIRECTORY)),
    SystemCall("mknod", 133, None, _paths(Operation.CREATE)),
    SystemCall("mknodat", 259, 33, _paths_at(Operation.CREATE)),
    SystemCall("rmdir", 84, None, _paths(Operation.REMOVE_DIRECTORY)),
    SystemCall("unlink", 87, None, _paths(Operation.REMOVE)),
    SystemCall("unlinkat", 263, 35, _paths_at(Operation.REMOVE)),
    SystemCall("rename", 82, None, _paths(Operation.MOVE, Operation.REPLACE)),
    SystemCall("renameat", 264, 38, _paths_at(Operation.MOVE, Operation.REPLACE)),
    SystemCall("renameat2", 316, 276, _paths_at(Operation.MOVE, Operation.REPLACE)),
    SystemCall("link", 86, None, _paths(Operation.READ, Operation.LINK)),
    SystemCall("linkat", 265, 37, _paths_at(Operation.READ, Operation.LINK)),
    SystemCall("symlink", 88, None, (Operand(Operation.LINK, None, 1),)),
    SystemCall("symlinkat", 266, 36, (Operand(Operation.LINK, 1, 2),)),
    SystemCall("truncate", 76, 45, _paths(Operation.TRUNCATE)),
    SystemCall("ftruncate", 77, 46, _descriptor(Operation.TRUNCATE)),
    SystemCall("chmod", 90, None, _paths(Operation.SET_STATUS)),
    SystemCall("fchmod", 91, 52, _descriptor(Operation.SET_STATUS)),
    SystemCall("fchmodat", 268, 53, _paths_at(Operation.SET_STATUS)),
    SystemCall("fchmodat2", 452, 452, _paths_at(Operation.SET_STATUS)),
    SystemCall("chown", 92, None, _paths(Operation.SET_STATUS)),
    SystemCall("lchown", 94, None, _paths(Operation.SET_STATUS)),
    SystemCall("fchownat", 260, 54, _paths_at(Operation.SET_STATUS)),
    SystemCall("utime", 132, None, _paths(Operation.SET_STATUS)),
    SystemCall("utimes", 235, None, _paths(Operation.SET_STATUS)),
    SystemCall("utimensat", 280, 88, _paths_at(Operation.SET_STATUS)),
    SystemCall("setxattr", 188, 5, _paths(Operation.SET_STATUS)),
    SystemCall("removexattr", 197, 14, _paths(Operation.SET_STATUS)),
    SystemCall("fallocate", 285, 47),
    SystemCall("bind", 49, 200),
    SystemCall("connect", 42, 203),
    SystemCall("sendto", 44, 206),
    SystemCall("sendmsg", 46, 211),
    SystemCall("sendmmsg", 307, 269),
    SystemCall("kill", 62, 129),
    SystemCall("ptrace", 101, 117),
)
#: These are too frequent for the filter. They are seen only while the supervisor stops at every system call.
WRITES: Final = (
    SystemCall("write", 1, 64, _descriptor(Operation.WRITE)),
    SystemCall("writev", 20, 66, _descriptor(Operation.WRITE)),
    SystemCall("pwrite64", 18, 68, _descriptor(Operation.WRITE)),
)
BY_NUMBER: Final = {call.number: call for call in (*FILTERED, *WRITES)}

# Instructions of classic BPF. A jump skips the first of two counts of instructions if its test holds.
_LOAD: Final = 0x20
_JUMP_IF_EQUAL: Final = 0x15
_JUMP_IF_SET: Final = 0x45
_RETURN: Final = 0x06
_ALLOW: Final = (_RETURN, 0, 0, 0x7FFF0000)
_TRACE: Final = (_RETURN, 0, 0, 0x7FF00000)
_UNIMPLEMENTED: Final = (_RETURN, 0, 0, 0x50000 | errno.ENOSYS)
_IO_URING_SETUP: Final = 425
_X32_BIT: Final = 0x40000000
_AT_EMPTY_PATH: Final = 0x1000

_Instruction = tuple[int, int, int, int]


def build_filter(*, has_network: bool) -> bytes:
    """Return the filter's instructions. A 32-bit program has other numbers, so it is stopped at all of them."""
    code = [(_LOAD, 0, 0, 4), (_JUMP_IF_EQUAL, 1, 0, ARCHITECTURE), _TRACE]
    code += [(_LOAD, 0, 0, 0), (_JUMP_IF_SET, 0, 1, _X32_BIT), _TRACE]
    # io_uring opens files without a system call. Its users do without it, as they must in Docker.
    code += [(_JUMP_IF_EQUAL, 0, 1, _IO_URING_SETUP), _UNIMPLEMENTED]
    for call in FILTERED:
        if call.number is not None:
            body = [*_list_exemptions(call.name, has_network=has_network), _TRACE]
            code += [(_JUMP_IF_EQUAL, 0, len(body), call.number), *body]
    return b"".join(struct.pack("HBBI", *instruction) for instruction in (*code, _ALLOW))


def _list_exemptions(name: str, *, has_network: bool) -> list[_Instruction]:
    if name == "newfstatat":  # with an empty path, this is glibc's fstat
        return _allow_if(3, _JUMP_IF_SET, _AT_EMPTY_PATH) + _allow_if(0, _JUMP_IF_EQUAL, UNOBSERVED)
    if name == "sendto" and has_network:  # without an address, it matters only for the name in a failing lookup
        return _allow_if(5, _JUMP_IF_EQUAL, 0)
    return []


def _allow_if(argument: int, test: int, value: int) -> list[_Instruction]:
    return [(_LOAD, 0, 0, 16 + 8 * argument), (test, 0, 1, value), _ALLOW]
