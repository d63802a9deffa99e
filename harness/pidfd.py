"""A replacement for ``signal.pidfd_send_signal``, which conda-forge's builds of Python lack."""

from __future__ import annotations

import ctypes
import os
from typing import Final

#: The number is the same on x86-64 and Arm.
_SEND_SIGNAL: Final = 424
_libc: Final = ctypes.CDLL(None, use_errno=True)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    if _libc.syscall(*map(ctypes.c_long, (_SEND_SIGNAL, descriptor, number, 0, 0))) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
