"""What compiled code requires of a machine: a processor, and a version of the GNU C library."""

from __future__ import annotations

import contextlib
import functools
import os
import re
from typing import Annotated, Final

import msgspec

#: A worker has such a label if its sandbox can run a caller's compiled files. The processor follows it.
_LABEL_PREFIX: Final = "sandbox:"
#: The features that levels 2, 3 and 4 of x86-64 add, as Linux names them.
_LEVELS: Final = (
    {"cx16", "lahf_lm", "pni", "popcnt", "sse4_1", "sse4_2", "ssse3"},
    {"abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave"},
    {"avx512bw", "avx512cd", "avx512dq", "avx512f", "avx512vl"},
)
_SYMBOL_VERSION: Final = re.compile(rb"GLIBC_2\.(\d\d?)[.\0]")


class Machine(msgspec.Struct, frozen=True):
    """A Linux machine, or the least that some code needs of one."""

    processor: Annotated[str, msgspec.Meta(pattern=r"\A\w{1,32}\Z")]
    #: The level of an x86-64 processor. Other processors have level 1.
    level: Annotated[int, msgspec.Meta(ge=1, le=99)]
    #: The minor version of the C library.
    glibc: Annotated[int, msgspec.Meta(ge=0, le=99)]

    @property
    def label(self) -> str:
        return _LABEL_PREFIX + self.processor

    def describe_lack(self, needed: Machine) -> str | None:
        """Return why some code cannot run on this machine, or None if it can."""
        if needed.processor != self.processor:
            return f"it was compiled for {needed.processor}, but the worker has {self.processor}"
        if needed.level > self.level:
            return f"it may need a processor of level x86-64-v{needed.level}, but the worker has v{self.level}"
        if needed.glibc > self.glibc:
            return f"it needs glibc 2.{needed.glibc}, but the worker has 2.{self.glibc}"
        return None


@functools.cache
def describe_machine() -> Machine | None:
    """Return this machine, or None if it does not have Linux with glibc."""
    with contextlib.suppress(OSError, ValueError):
        if version := re.match(r"glibc 2\.(\d+)", os.confstr("CS_GNU_LIBC_VERSION") or ""):
            return Machine(os.uname().machine, _read_level(), int(version[1]))
    return None


def find_glibc(content: bytes) -> int:
    """Return the latest minor version of glibc that a compiled file names."""
    return max(map(int, _SYMBOL_VERSION.findall(content)), default=0)


def _read_level() -> int:
    with open("/proc/cpuinfo", encoding="ascii", errors="replace") as file:
        features = next((set(line.split()) for line in file if line.startswith("flags")), set())
    level = 1
    for added in _LEVELS:
        if not added <= features:
            break
        level += 1
    return level
