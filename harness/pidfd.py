"""Descriptors of processes. conda-forge's builds of Python lack ``os.pidfd_open``, although the kernel has it."""

from __future__ import annotations

import ctypes
import os
from typing import Final

#: These system calls have the same numbers on x86-64 and Arm.
_SEND_SIGNAL: Final = 424
_OPEN: Final = 434
_libc: Final = ctypes.CDLL(None, use_errno=True)


def pidfd_open(pid: int) -> int:
    return _call(_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    _call(_SEND_SIGNAL, descriptor, number, 0, 0)


def _call(*arguments: int) -> int:
    result: int = _libc.syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
