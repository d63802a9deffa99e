"""The Web Bot Auth directory of the keys that sign the swarm's requests to sites.

Sites cache the directory for ``CACHE_S``, so a revoked key disappears at their next fetch. The response carries the
root's signature and those of the first few workers, because some verifiers accept only keys that have signed the
directory.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from itertools import islice
from typing import Any, Final

import msgspec
from aiohttp import web

from rendezvous.api.cache import AsyncCache
from rendezvous.ledger.ledger import Ledger
from swarm.apps.crawler.web.signature import RequestSigner, base64url, is_proven, proof_of, thumbprint
from swarm.wire import SigningKey

DIRECTORY_TYPE: Final = "application/http-message-signatures-directory+json"
#: Cache lifetimes for clients and for the root. A revoked key must leave both caches within a minute.
CACHE_S: Final = 30
REBUILD_INTERVAL_S: Final = 5.0
#: Workers unseen for this long are no longer fetching, so their keys are omitted.
MAX_IDLE_S: Final = 3_600.0
#: More signatures would exceed 4 KiB of headers, which makes nginx respond with 502.
MAX_PROOFS: Final = 12


class KeyDirectory:
    """The signed key directory, cached for ``REBUILD_INTERVAL_S``.

    Args:
        signer: the root's signer.
        ledger: stores the workers' keys.
    """

    def __init__(self, signer: RequestSigner, ledger: Ledger) -> None:
        self.agent = signer.agent
        self._signer = signer
        self._ledger = ledger
        self._cache: AsyncCache[tuple[bytes, dict[str, str]]] = AsyncCache(
            ttl_s=REBUILD_INTERVAL_S, clock=time.monotonic
        )

    async def serve(self) -> web.Response:
        """Return the current directory.

        Raises:
            LedgerUnavailable: the keys cannot be read. Clients keep their cached copy.
        """
        body, headers = await self._cache.get(None, self._build)
        return web.Response(body=body, content_type=DIRECTORY_TYPE, headers=headers)

    async def _build(self) -> tuple[bytes, dict[str, str]]:
        since = self._ledger.now() - MAX_IDLE_S
        keys = await self._ledger.read(lambda reader: reader.signing_keys(seen_since=since))
        return await asyncio.to_thread(self._sign, keys)  # 30 ms for 5,000 workers

    def _sign(self, keys: Sequence[SigningKey]) -> tuple[bytes, dict[str, str]]:
        public = dict.fromkeys([self._signer.public_key, *(key.key for key in keys)])
        body = msgspec.json.encode({"keys": [_jwk(key) for key in public]})
        digest, *root_proof = self._signer.sign_directory(body)
        now = self._ledger.now()
        # Skip proofs that have expired or were signed before the signature agent's domain changed.
        proven_keys = islice((key for key in keys if key.expires > now and is_proven(key, self.agent)), MAX_PROOFS)
        proofs = [root_proof, *(proof_of(key, self.agent) for key in proven_keys)]
        return body, {
            "Cache-Control": f"public, max-age={CACHE_S}",
            "Content-Digest": digest,
            "Signature-Input": ", ".join(f"sig{n}={params}" for n, (params, _) in enumerate(proofs, 1)),
            "Signature": ", ".join(f"sig{n}={signature}" for n, (_, signature) in enumerate(proofs, 1)),
        }


def _jwk(key: bytes) -> dict[str, Any]:
    return {"kty": "OKP", "crv": "Ed25519", "kid": thumbprint(key), "x": base64url(key), "use": "sig"}
