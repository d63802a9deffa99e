"""The messages in the pipe from which the own lane's processes take their tasks.

A task usually has the pickles of its calls. ``Connection`` would need them joined into one string, and copying large
arguments takes longer than sending them.
"""

from __future__ import annotations

import os
import pickle
import struct
from multiprocessing.connection import Connection
from types import SimpleNamespace
from typing import Any, Final

#: The pieces of a message.
Message = list[bytes]
#: The number of the task, and the size of its pickle.
_HEADER: Final = struct.Struct("qq")
#: The message that ends a process. Tasks are numbered from 1.
END: Final[Message] = [_HEADER.pack(0, 0)]


def encode_task(number: int, task: object) -> Message:
    """Return a message that refers to the task's large strings of bytes, instead of copying them."""
    pieces: Message = []

    def write(piece: Any) -> None:
        if type(piece) is not bytes:  # the program could change an array before it is sent
            piece = bytes(pickle.PickleBuffer(piece).raw())
        pieces.append(piece)

    pickle.Pickler(SimpleNamespace(write=write), pickle.HIGHEST_PROTOCOL).dump(task)
    pieces[0] = _HEADER.pack(number, sum(map(len, pieces))) + pieces[0]
    return pieces


def write_message(pipe: Connection, message: Message) -> None:
    try:
        for piece in message:
            rest = memoryview(piece)
            while rest:
                rest = rest[os.write(pipe.fileno(), rest) :]
    except OSError:  # the lane learns of a process's end from its sentinel
        pass


def read_task(pipe: Connection) -> tuple[int, bytearray]:
    """Return the number and the pickle of the next task, or raise ``EOFError``."""
    number, size_bytes = _HEADER.unpack(_read_exactly(pipe, _HEADER.size))
    return number, _read_exactly(pipe, size_bytes)


def _read_exactly(pipe: Connection, size_bytes: int) -> bytearray:
    data = bytearray(size_bytes)
    rest = memoryview(data)
    while rest:
        count = os.readv(pipe.fileno(), [rest])
        if not count:
            raise EOFError
        rest = rest[count:]
    return data
