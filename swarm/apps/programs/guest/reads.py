"""The check for input that compiled code reads from a file which its call has not named."""

from __future__ import annotations

import _imp
import _socket
import contextlib
import functools
import glob
import math
import os
import posix  # the functions of os are wrapped
import stat
from collections.abc import Callable
from typing import Any, Final

from swarm.apps.functions.wrappers import watch_method
from swarm.apps.programs.forks import count_read_without_keepers
from swarm.apps.programs.guest.observations import Observations
from swarm.apps.programs.resuming.records import ABSENT
from swarm.system.platform.files import COUNTERS_BYTES

#: A reader that seeks, as those of ZIP and NumPy do, reads parts of its file again.
_PASSES: Final = 3


class Reads:
    """The comparison of the kernel's count of the bytes that a call reads with the sizes of its known inputs."""

    def __init__(self) -> None:
        #: A call has read more. That is final, because the process may have cached the data.
        self.is_untraced = False
        self._limit_bytes = math.inf
        self._uses_network = False

    def install(self) -> None:
        for name in ("create_dynamic", "exec_dynamic"):
            setattr(_imp, name, functools.partial(self._load_extension, getattr(_imp, name)))
        watch_method(_socket, "getaddrinfo", self._note_network)
        watch_method(os, "cpu_count", lambda: self.allow("/sys/devices/system/cpu/online"))

    def start_call(self) -> None:
        self._limit_bytes = count_read_without_keepers() + COUNTERS_BYTES

    def allow(self, path: str | bytes, flags: int = os.O_RDONLY) -> None:
        """Note a file that the call opens or names. The size of a device, or of a file in /proc, says nothing."""
        if flags & os.O_RDWR and flags & os.O_CREAT:  # it may read what it writes
            self._limit_bytes = math.inf
        with contextlib.suppress(OSError, ValueError):
            if not flags & os.O_WRONLY and not stat.S_ISDIR((status := posix.stat(path)).st_mode):
                is_module = os.fsdecode(path).endswith((".py", ".pyc"))
                self._limit_bytes += (status.st_size or math.inf) * (1 if is_module else _PASSES)

    def end_call(self, observations: Observations) -> None:
        is_over = count_read_without_keepers() > self._limit_bytes
        if is_over and not (self._uses_network or _has_open_input(observations)):
            self.is_untraced = True

    def _load_extension(self, function: Callable[..., Any], *args: object) -> Any:
        """Discount what the dynamic loader and a library's set-up read."""
        left_bytes = self._limit_bytes - count_read_without_keepers()
        try:
            return function(*args)
        finally:
            # The count lacks the bytes of its own reading.
            self._limit_bytes = count_read_without_keepers() + COUNTERS_BYTES + left_bytes

    def _note_network(self, *_args: object, **_options: object) -> None:
        self._uses_network = True  # the count includes what TLS receives


def _has_open_input(observations: Observations) -> bool:
    """Return whether the process has kept a known file open, so that a call may read it without opening it."""
    for descriptor in glob.glob("/proc/self/fd/*"):
        with contextlib.suppress(OSError):  # the listing's own descriptor is closed
            if observations.find_read(os.readlink(descriptor)) != ABSENT:
                return True
    return False
