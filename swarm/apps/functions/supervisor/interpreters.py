"""The files that the kernel opens in order to run a program. No system call names them."""

from __future__ import annotations

import contextlib
import os
import re
import struct
from collections.abc import Iterator
from typing import Final

#: Linux follows this many scripts, and then a program's loader.
_MAX_INTERPRETERS: Final = 6
_START_BYTES: Final = 4096
_SCRIPT: Final = re.compile(rb"#![ \t]*([^ \t\n\0]+)")
_ELF_64: Final = b"\x7fELF\x02\x01"
_PT_INTERP: Final = 3


def iter_interpreters(path: str, directory: str) -> Iterator[str]:
    """Yield a program's interpreters, given the working directory. Each is read only after it has been yielded."""
    for _ in range(_MAX_INTERPRETERS):
        if not (os.path.isfile(path) and (interpreter := _read_interpreter(path))):
            return
        path = os.path.join(directory, os.fsdecode(interpreter))
        yield path


def _read_interpreter(path: str) -> bytes:
    with contextlib.suppress(OSError, struct.error), open(path, "rb") as file:
        start = file.read(_START_BYTES)
        if script := _SCRIPT.match(start):
            return script[1]
        if start.startswith(_ELF_64):
            table, header_bytes, count = struct.unpack_from("<32xQ14xHH", start)
            for index in range(count):
                kind, offset = struct.unpack_from("<I4xQ", start, table + index * header_bytes)
                if kind == _PT_INTERP:
                    return os.pread(file.fileno(), _START_BYTES, offset).partition(b"\0")[0]
    return b""
