"""The directory of the keys that sign the swarm's requests to sites (Web Bot Auth), as its domain publishes it.

A site that gets a signed request reads it once and keeps it for ``CACHE_S``; who was revoked is gone from it by the
next reading. Beside the root's own signature, those of the first workers travel with it: some who read it take only
keys that have signed it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from itertools import islice
from typing import Any, Final

import msgspec
from aiohttp import web

from rendezvous.cache import Shared
from rendezvous.ledger.ledger import Ledger
from swarm.web.signature import RequestSigner, base64url, is_proven, proof_of, thumbprint
from swarm.wire import SigningKey

DIRECTORY_TYPE: Final = "application/http-message-signatures-directory+json"
#: How long readers may keep it, and we do, seconds: a revoked key has to be gone from both within a minute.
CACHE_S: Final = 30
FRESH_S: Final = 5.0
#: A worker that was silent for longer asks no site for anything, seconds.
SILENT_S: Final = 3_600.0
#: More signatures make a head of over 4 KiB, and nginx answers 502 in our stead.
MAX_PROOFS: Final = 12


class KeyDirectory:
    """Makes the directory anew every ``FRESH_S``.

    Args:
        signer: the root's own.
        ledger: knows the workers' keys.
    """

    def __init__(self, signer: RequestSigner, ledger: Ledger) -> None:
        self.agent = signer.agent
        self._signer = signer
        self._ledger = ledger
        self._made: Shared[tuple[bytes, dict[str, str]]] = Shared(for_s=FRESH_S, clock=time.monotonic)

    async def serve(self) -> web.Response:
        """The keys of now.

        Raises:
            LedgerUnavailable: it can't be asked; whoever reads the directory keeps what it had.
        """
        body, headers = await self._made.get(None, self._make)
        return web.Response(body=body, content_type=DIRECTORY_TYPE, headers=headers)

    async def _make(self) -> tuple[bytes, dict[str, str]]:
        since = self._ledger.now() - SILENT_S
        keys = await self._ledger.read(lambda reader: reader.signing_keys(seen_since=since))
        return await asyncio.to_thread(self._sign, keys)  # 30 ms for 5,000 workers

    def _sign(self, keys: Sequence[SigningKey]) -> tuple[bytes, dict[str, str]]:
        public = dict.fromkeys([self._signer.public_key, *(key.key for key in keys)])
        body = msgspec.json.encode({"keys": [_jwk(key) for key in public]})
        digest, *ours = self._signer.sign_directory(body)
        now = self._ledger.now()
        # A worker that was last here when the domain was another one has signed for that.
        first = islice((key for key in keys if key.expires > now and is_proven(key, self.agent)), MAX_PROOFS)
        proofs = [ours, *(proof_of(key, self.agent) for key in first)]
        return body, {
            "Cache-Control": f"public, max-age={CACHE_S}",
            "Content-Digest": digest,
            "Signature-Input": ", ".join(f"sig{n}={params}" for n, (params, _) in enumerate(proofs, 1)),
            "Signature": ", ".join(f"sig{n}={signature}" for n, (_, signature) in enumerate(proofs, 1)),
        }


def _jwk(key: bytes) -> dict[str, Any]:
    return {"kty": "OKP", "crv": "Ed25519", "kid": thumbprint(key), "x": base64url(key), "use": "sig"}
