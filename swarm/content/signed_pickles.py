"""The pickles of added hosts, and of those that can change the program's code anyway.

A hub gives keys only to those. One job may have other hosts too, and ``--resume`` reads the results of hosts that have
gone or have been removed, so each pickle carries its own signature.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable
from typing import Final

#: A host's process finds its key here.
KEY_VARIABLE: Final = "SWARM_RESULT_KEY"
SIGNATURE_BYTES: Final = 32


def sign_pickle(data: bytes, key: str) -> bytes:
    """Append a signature. ``pickle.loads`` ignores whatever follows a pickle."""
    return data + hmac.digest(key.encode(), data, "sha256")


def is_signed_pickle(data: bytes, keys: Iterable[str]) -> bool:
    for key in filter(None, keys):
        expected = hmac.digest(key.encode(), memoryview(data)[:-SIGNATURE_BYTES], "sha256")
        if hmac.compare_digest(expected, data[-SIGNATURE_BYTES:]):
            return True
    return False
