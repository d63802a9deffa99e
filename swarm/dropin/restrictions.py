"""The objects that must not, or cannot, leave the program's machine."""

from __future__ import annotations

import io
import mmap
import os
import re
import socket
import sys
from collections.abc import Collection
from typing import Any, Final

from swarm.dropin.settings import INITIAL_VARIABLES
from swarm.errors import ConfigurationError
from swarm.formatting.secrets import has_private_key, is_secret_variable

__all__: list[str] = []

SHARED_MEMORY: Final = "shared memory"
#: What the objects of each module are.
_SHARED: Final = {
    "joblib._store_backends": "a joblib.Memory cache",
    "multiprocessing.connection": "a pipe",
    "multiprocessing.heap": SHARED_MEMORY,
    "multiprocessing.managers": "a manager",
    "multiprocessing.queues": "a queue",
    "multiprocessing.shared_memory": SHARED_MEMORY,
    "multiprocessing.sharedctypes": SHARED_MEMORY,
    "multiprocessing.synchronize": "a lock",
}
#: A shorter value would also occur by chance.
_MIN_SECRET_CHARS: Final = 8


class NeedsThisMachine(Exception):
    """A pool must become a standard one. The message names what it uses, such as ``a lock``."""


def check_portable(value: Any) -> None:
    """Raise ``NeedsThisMachine`` for an object that processes share."""
    kind = type(value)
    for base in kind.__mro__:
        if base.__module__ in _SHARED:
            raise NeedsThisMachine(_SHARED[base.__module__])
    if _is_mapped(value):
        raise NeedsThisMachine(SHARED_MEMORY)
    is_file = issubclass(kind, io.IOBase | socket.socket) and not issubclass(kind, io.BytesIO | io.StringIO)
    if is_file and value not in (sys.stdout, sys.stderr):
        raise NeedsThisMachine("an open file or socket")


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


def _has_word(data: bytes, word: bytes) -> bool:
    return re.search(rb"(?<![a-z_])%b(?![a-z_])" % word, data) is not None


class SecretCheck:
    """The search of pickles for private keys, and for the values of secret environment variables.

    Args:
        allowed: The variables that the caller has named.
    """

    def __init__(self, allowed: Collection[str]) -> None:
        self._allowed: Final = [os.fsencode(os.environ[name].strip()) for name in allowed if name in os.environ]
        self._secrets: Final[dict[bytes, str]] = {}
        for name, value in (*INITIAL_VARIABLES.items(), *os.environ.items()):  # the program may have removed one
            if len(value.strip()) >= _MIN_SECRET_CHARS and name not in allowed and is_secret_variable(name, value):
                self._secrets[os.fsencode(value.strip())] = name

    def is_public(self, text: str) -> bool:
        try:
            self.check(os.fsencode(text), "")
        except ConfigurationError:
            return False
        return True

    def check(self, data: bytes, subject: str) -> None:
        """Raise ``ConfigurationError`` if a pickle has a secret. ``subject`` is its name in the message."""
        for value in self._allowed:
            if len(value) >= _MIN_SECRET_CHARS:
                data = data.replace(value, b"")
        for value, name in self._secrets.items():
            # A word, such as the password postgres, may be a part of another.
            if value in data and not (value.isalpha() and value.islower() and not _has_word(data, value)):
                raise ConfigurationError(
                    f"{subject} has the value of the secret variable {name}, so it was not sent",
                    hint=f"to let the workers' owners see it, use swarm python --env {name}, or env=[{name!r}]",
                )
        if has_private_key(data):
            raise ConfigurationError(
                f"{subject} has a private key, so it was not sent",
                hint="to let the workers' owners see it, read it from a variable, and name that with --env or env=",
            )
