"""The objects that cannot leave the program's machine."""

from __future__ import annotations

import io
import mmap
import socket
import sys
from typing import Any, Final

__all__: list[str] = []

SHARED_MEMORY: Final = "shared memory"
#: What the objects of each module are.
_SHARED: Final[dict[str, str]] = {
    "joblib._store_backends": "a joblib.Memory cache",
    "multiprocessing.connection": "a pipe",
    "multiprocessing.heap": SHARED_MEMORY,
    "multiprocessing.managers": "a manager",
    "multiprocessing.queues": "a queue",
    "multiprocessing.shared_memory": SHARED_MEMORY,
    "multiprocessing.sharedctypes": SHARED_MEMORY,
    "multiprocessing.synchronize": "a lock",
}
_SHARED.update({name.replace("multiprocessing.", "multiprocess."): kind for name, kind in _SHARED.items()})


class NeedsThisMachine(Exception):
    """Calls must be left to the own lane. The message names what they use, such as ``a lock``."""


def check_portable(value: Any) -> None:
    """Raise ``NeedsThisMachine`` for an object that processes share."""
    kind = type(value)
    for base in kind.__mro__:
        if base.__module__ in _SHARED:
            raise NeedsThisMachine(_SHARED[base.__module__])
    if _is_mapped(value) or (kind.__module__.startswith("torch") and _is_shared_tensor(value)):
        raise NeedsThisMachine(SHARED_MEMORY)
    if is_own_file(value):
        raise NeedsThisMachine("an open file or socket")


def is_own_file(value: Any) -> bool:
    """Return whether an object is a file or a socket, apart from the streams that every process has."""
    kind = type(value)
    is_file = issubclass(kind, io.IOBase | socket.socket) and not issubclass(kind, io.BytesIO | io.StringIO)
    return is_file and value not in (sys.stdout, sys.stderr)


def _is_mapped(value: Any) -> bool:
    """Return whether an object is mapped memory, or a writable array in that."""
    numpy = sys.modules.get("numpy")
    while numpy is not None and issubclass(type(value), numpy.ndarray) and value.flags.writeable:
        value = value.base
    if type(value) is memoryview:
        value = value.obj
    if any(base.__module__ == "_ctypes" for base in type(value).__mro__):
        return hasattr(value, "_wrapper")
    return type(value) is mmap.mmap


def _is_shared_tensor(value: Any) -> bool:
    return issubclass(type(value), sys.modules["torch"].Tensor) and not value.is_sparse and bool(value.is_shared())
