"""Ctrl-Z for a program whose descendants are in other sessions, which the terminal does not stop."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Iterator

import psutil


@contextlib.contextmanager
def handle_suspension() -> Iterator[None]:
    """Make Ctrl-Z stop this process's descendants too. Windows cannot suspend a program."""
    if sys.platform == "win32":
        yield
        return
    previous = signal.signal(signal.SIGTSTP, suspend_with_descendants)
    try:
        yield
    finally:
        signal.signal(signal.SIGTSTP, previous)


def suspend_with_descendants(_number: int, _frame: object) -> None:
    """Handle SIGTSTP: stop the descendants' process groups and then this process, and continue them with it."""
    groups = set()
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(OSError):  # it has exited
            groups.add(os.getpgid(process.pid))
    groups.discard(os.getpgrp())
    _signal_groups(groups, signal.SIGSTOP)
    signal.signal(signal.SIGTSTP, signal.SIG_DFL)
    signal.raise_signal(signal.SIGTSTP)
    signal.signal(signal.SIGTSTP, suspend_with_descendants)
    _signal_groups(groups, signal.SIGCONT)


def _signal_groups(groups: set[int], number: int) -> None:
    for group in groups:
        with contextlib.suppress(OSError):
            os.killpg(group, number)
