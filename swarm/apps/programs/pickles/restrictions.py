"""The objects that cannot leave the program's machine."""

from __future__ import annotations

import io
import mmap
import socket
import sys
from typing import Any, Final

from swarm.apps.programs import reasons
from swarm.apps.programs.reasons import NeedsThisMachine, Obstacle

#: What the objects of each module are.
_SHARED: Final[dict[str, Obstacle]] = {
    "joblib._store_backends": reasons.DISK_CACHE,
    "multiprocessing.connection": reasons.PIPE,
    "multiprocessing.heap": reasons.SHARED_MEMORY,
    "multiprocessing.managers": reasons.MANAGER,
    "multiprocessing.queues": reasons.QUEUE,
    "multiprocessing.shared_memory": reasons.SHARED_MEMORY,
    "multiprocessing.sharedctypes": reasons.SHARED_MEMORY,
    "multiprocessing.synchronize": reasons.LOCK,
}
_SHARED.update({name.replace("multiprocessing.", "multiprocess."): kind for name, kind in _SHARED.items()})


def check_portable(value: Any) -> None:
    """Raise ``NeedsThisMachine`` for an object that processes share."""
    kind = type(value)
    for base in kind.__mro__:
        if base.__module__ in _SHARED:
            raise NeedsThisMachine(_SHARED[base.__module__])
    if _is_mapped(value) or (kind.__module__.startswith("torch") and _is_shared_tensor(value)):
        raise NeedsThisMachine(reasons.SHARED_MEMORY)
    if is_own_file(value):
        raise NeedsThisMachine(reasons.OPEN_FILE)


def may_be_shared(kind: type) -> bool:
    """Return whether ``check_portable`` must examine each instance of a class, even after one has passed."""
    array = getattr(sys.modules.get("numpy"), "ndarray", ())
    if issubclass(kind, (array, memoryview, io.IOBase, socket.socket)):
        return True
    return any(str(base.__module__).startswith(("_ctypes", "torch")) for base in kind.__mro__)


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
