"""Signed marks of the ledger's latest commit, which workers keep and present in their polls.

Only roots of this swarm can sign or verify one. A mark is signed once, however many polls it is sent with.
"""

from __future__ import annotations

import base64
import hmac
import struct
from typing import Final

from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.rollback import CheckMark
from rendezvous.ledger.timeline import Mark

_FORMAT: Final = struct.Struct(f">{len(Mark._fields)}q")
_TAG_BYTES: Final = 16


class Marks:
    """The signer and checker of marks.

    Args:
        seed: The swarm's secret key.
    """

    def __init__(self, ledger: Ledger, seed: bytes) -> None:
        self._ledger: Final = ledger
        self._key: Final = hmac.digest(seed, b"task-swarm marks", "sha256")
        self._latest: tuple[Mark, str] | None = None

    def sign_latest(self) -> tuple[int, str | None]:
        """Return the era and the signed mark of this root's latest commit."""
        mark = self._ledger.mark
        if mark is None:
            return 0, None
        if self._latest is None or self._latest[0] != mark:
            body = _FORMAT.pack(*mark)
            self._latest = mark, base64.urlsafe_b64encode(self._tag(body) + body).decode()
        return mark.era, self._latest[1]

    async def check(self, text: str) -> None:
        """Start a recovery if the ledger lacks a mark. Ignore text that no root of this swarm has signed.

        Raises:
            LedgerUnavailable: The worker should retry its poll.
        """
        try:
            raw = base64.urlsafe_b64decode(text)
        except ValueError:
            return
        tag, body = raw[:_TAG_BYTES], raw[_TAG_BYTES:]
        if hmac.compare_digest(tag, self._tag(body)):
            await self._ledger.call(CheckMark(mark=Mark._make(_FORMAT.unpack(body))))

    def _tag(self, body: bytes) -> bytes:
        return hmac.digest(self._key, body, "sha256")[:_TAG_BYTES]
