"""The pickles of hosts that can change the program's code anyway.

A hub gives its key only to a host that has shown that ability. One job may have other hosts too, and ``--resume`` reads
the results of hosts that have gone, so each pickle carries its own signature.
"""

from __future__ import annotations

import hmac
from typing import Final

__all__: list[str] = []

#: A process that runs calls in place finds the key here.
KEY_VARIABLE: Final = "SWARM_RESULT_KEY"
_SIGNATURE_BYTES: Final = 32


def sign_pickle(data: bytes, key: str) -> bytes:
    """Append a signature. ``pickle.loads`` ignores whatever follows a pickle."""
    return data + hmac.digest(key.encode(), data, "sha256")


def is_signed_pickle(data: bytes, key: str) -> bool:
    if not key:
        return False
    expected = hmac.digest(key.encode(), memoryview(data)[:-_SIGNATURE_BYTES], "sha256")
    return hmac.compare_digest(expected, data[-_SIGNATURE_BYTES:])
