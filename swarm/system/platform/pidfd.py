"""Descriptors of processes. conda-forge's builds of Python lack ``os.pidfd_open``, although the kernel has it."""

from __future__ import annotations

import ctypes
import errno
import os
import sys
from typing import Final

_IS_LINUX: Final = sys.platform == "linux"
#: The number is the same on x86-64 and Arm.
_PIDFD_OPEN: Final = 434


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when a process ends.

    Raises:
        OSError: The process does not exist, or the system is not Linux 5.3 or later.
    """
    if not _IS_LINUX:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, (_PIDFD_OPEN, pid, 0)))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
