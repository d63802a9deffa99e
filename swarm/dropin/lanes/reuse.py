"""The tokens with which a program's pools take over the sandboxes of its earlier pools."""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Iterator
from typing import Final

from swarm.privacy.variables import Variables

__all__: list[str] = []

#: The tokens of the jobs that have ended. The last one has the most recent sandboxes.
_free: Final[list[bytes]] = []


@contextlib.contextmanager
def hold_token() -> Iterator[bytes]:
    """Yield a token that no other job has during the context, so a pool never takes the sandboxes of an open one."""
    try:
        token = _free.pop()
    except IndexError:
        token = os.urandom(16)
    try:
        yield token
    finally:
        _free.append(token)


def derive_reuse_key(token: bytes, variables: Variables) -> str:
    """Return ``SentCode.reuse_key``. It depends on the variables, because packages read those on import."""
    values = (sorted(variables.eligible.items()), sorted(variables.withheld))
    return hashlib.sha256(token + ascii(values).encode()).hexdigest()[:32]


os.register_at_fork(after_in_child=_free.clear)
