"""The rules for private jobs, which only trusted workers run.

Credentials make a job private. Its results must then stay out of a store that outsiders can read.
"""

from __future__ import annotations

import re
from typing import Final

import attrs

from swarm.model import Refusal, RefusalCode
from swarm.wire import RequestOptions

TRUST_HINT: Final = "the operator adds one with: swarm-root invite --trusted"
STORE_HINT: Final = "the operator closes Kubo by restarting it with: ipfs daemon --offline"
NO_TRUSTED_WORKER: Final = Refusal(
    RefusalCode.NO_TRUSTED_WORKER,
    f"a job with credentials needs a trusted worker, and this swarm has none; {TRUST_HINT}",
)
PUBLIC_STORE: Final = Refusal(
    RefusalCode.PUBLIC_STORE,
    "this job has credentials or is for trusted workers only, but the root's Kubo would publish its results; "
    + STORE_HINT,
)
#: The answer to a worker's claim, for a task that was submitted before the store became public.
PUBLIC_STORE_HOLD: Final = Refusal(RefusalCode.REQUIRES_UNMET, "the root's Kubo would publish this task's result")

#: The headers that only describe a request. A site may use any other name for a key.
_PUBLIC_HEADER: Final = re.compile(
    r"accept.*|cache-control|connection|content-(?:encoding|language|length|type)|dnt|from|if-.*|origin|pragma|priority"
    r"|range|referer|sec-(?:ch|fetch|gpc).*|te|upgrade-insecure-requests|user-agent|x-requested-with",
    re.IGNORECASE,
)
#: A field that has a password or a key, in a URL-encoded form, a JSON object or a multipart form.
_SECRET_FIELD: Final = re.compile(
    rb"(?:password|passwd|pwd|(?<![a-z])pass|secret|api[_-]?key|(?:access|auth|refresh)_?token)(?:%5D|\])?"
    rb'(?:=[^&]|"\s*:\s*"[^"]|"\r\n\r\n[^\r])',
    re.IGNORECASE,
)


@attrs.define
class StoreAccess:
    """Whether peers outside the swarm can read the root's store. A Kubo node can change that with any restart."""

    is_public: bool = False


def has_secrets(request: RequestOptions | None) -> bool:
    """Check whether these options give a worker credentials for a site or a proxy."""
    if request is None:
        return False
    if request.cookies or request.login or "@" in (request.proxy or ""):
        return True
    if not all(map(_PUBLIC_HEADER.fullmatch, request.headers)):
        return True
    return _SECRET_FIELD.search(request.body) is not None


def check_private_job(store: StoreAccess, *, needs_worker: bool) -> Refusal | None:
    """Reject a private job that this swarm cannot keep private.

    Args:
        store: The access to the root's store.
        needs_worker: No worker is trusted, and the requester has not chosen to wait for one.
    """
    if store.is_public:
        return PUBLIC_STORE
    if needs_worker:
        return NO_TRUSTED_WORKER
    return None
