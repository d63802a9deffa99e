"""A wrong wall clock for a program and its children. libfaketime would also break Python's monotonic waits."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

_SOURCE: Final = b"""
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec += atol(getenv("CLOCK_SHIFT_S") ?: "0");
    return result;
}
"""


def shift_clock(directory: Path, shift_s: int) -> dict[str, str]:
    """Return the variables that shift a new process's clock. This compiles a library in a directory."""
    library = directory / "clock.so"
    if not library.exists():
        subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=_SOURCE, check=True)
    return {"LD_PRELOAD": str(library), "CLOCK_SHIFT_S": str(shift_s)}
