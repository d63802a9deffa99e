"""The memory that a process shares with its supervisor. Using it takes no system call."""

from __future__ import annotations

import ctypes
import enum
import mmap
import signal
from typing import Final

#: A process sends a request by testing a path that has this prefix, and then a JSON list.
REQUEST_PREFIX: Final = "/proc/swarm-supervisor/"
#: The supervisor sends this until a stopped call has ended.
STOP_SIGNAL: Final = signal.NSIG - 3
_MAX_THREAD_ID: Final = 2**22
_MAX_REPLY_BYTES: Final = 2**26


class Role(enum.IntEnum):
    """On whose behalf a thread is running."""

    PROGRAM = 0
    #: A library is being imported.
    LIBRARY = 1
    #: The worker is doing its own work, or Python is looking for code. Nothing is recorded.
    WORKER = 2


class State(ctypes.Structure):
    """What both processes need to know at once.

    Attributes:
        call: The index of the running call in its task.
        is_importing: The program's modules and globals are being loaded.
        is_guarded: A fork of the program would not do that again, so it must not change the user's data.
        is_stopped: The call has been stopped, and the process can have no further lasting effect.
        has_handles: Calls have opened files or connections through which later ones may have lasting effects.
        has_written: The process has changed some path. Until then, calls leave nothing to find.
        is_undoing: The view is recording or undoing changes, so its files must not be updated.
        has_forked: The running call has started a thread or a process.
        has_events: A system call has been recorded since the process last reset this.
    """

    _fields_ = (
        ("call", ctypes.c_int),
        ("is_importing", ctypes.c_bool),
        ("is_guarded", ctypes.c_bool),
        ("is_stopped", ctypes.c_bool),
        ("has_handles", ctypes.c_bool),
        ("has_written", ctypes.c_bool),
        ("is_undoing", ctypes.c_bool),
        ("has_forked", ctypes.c_bool),
        ("has_events", ctypes.c_bool),
    )


class Memory:
    """The state, the role of each thread by its ID, and the pickle of the last reply. Unused pages take no space."""

    def __init__(self) -> None:
        self.state: Final = State.from_buffer(mmap.mmap(-1, mmap.PAGESIZE))
        self.roles: Final = mmap.mmap(-1, _MAX_THREAD_ID)
        self.reply: Final = mmap.mmap(-1, _MAX_REPLY_BYTES)
