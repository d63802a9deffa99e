"""Child processes that exit with the test run, even if it is killed.

``setpriv`` from util-linux sets ``PR_SET_PDEATHSIG`` and then execs the program, so the PID stays the same. Without
that program, only a test run that ends normally stops its children.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path

_SETPRIV = shutil.which("setpriv")


def tied(argv: Sequence[str | Path], *, death_signal: signal.Signals = signal.SIGKILL) -> list[str]:
    """Wrap a command line so that the program is signalled when the calling thread exits.

    Args:
        argv: The command line.
        death_signal: A signal that terminates the program and its children.

    Raises:
        RuntimeError: The caller is not the main thread, so the program could be killed before the run ends.
    """
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("the kernel ties a program to the thread that starts it: start it from the main thread")
    if _SETPRIV is None:
        return list(map(str, argv))
    return [_SETPRIV, "--pdeathsig", death_signal.name, "--", *map(str, argv)]


def make_run_directory(name: str, *, parent: Path | None = None) -> Path:
    """Create a temporary directory outside pytest's own, and remove any left by killed runs.

    Args:
        name: The prefix of the directory's name, which is followed by this run's PID.
        parent: A place to use instead of the system's temporary directory.
    """
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-{os.getpid()}-", dir=parent))
    for other in directory.parent.glob(f"{name}-*-*"):
        match = re.fullmatch(rf"{re.escape(name)}-(\d+)-\w+", other.name)
        if match and not is_process_alive(int(match[1])):
            shutil.rmtree(other, ignore_errors=True)
    return directory


def is_process_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True  # owned by another user
    return True
