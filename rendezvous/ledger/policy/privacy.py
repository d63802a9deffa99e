"""The rules for private jobs, which only trusted workers run.

Credentials make a job private. Its results must then stay out of a store that outsiders can read.
"""

from __future__ import annotations

from typing import Final

import attrs

from swarm.model import Refusal, RefusalCode

TRUST_HINT: Final = "the operator runs swarm-root invite --trusted, and starts a worker with that invite's link"
STORE_HINT: Final = (
    "the operator closes Kubo by restarting it after: "
    "ipfs config --json Bitswap.Libp2pEnabled false && ipfs config --json Provide.Enabled false && "
    "ipfs config Addresses.Gateway /ip4/127.0.0.1/tcp/8080"
)
PUBLIC_STORE: Final = Refusal(
    RefusalCode.PUBLIC_STORE,
    "this job has credentials or is for trusted workers only, but the root's Kubo would publish its results; "
    + STORE_HINT,
)
#: The answer to a worker's claim, for a task that was submitted before the store became public.
PUBLIC_STORE_HOLD: Final = Refusal(RefusalCode.REQUIRES_UNMET, "the root's Kubo would publish this task's result")


@attrs.define
class StoreAccess:
    """Whether peers outside the swarm can read the root's store. A Kubo node can change that with any restart."""

    is_public: bool = False
    #: The start time of a Kubo daemon whose gateway was configured to listen beyond loopback.
    exposed_daemon_start: str | None = None


def check_private_job(store: StoreAccess, *, unserved_credential: str | None = None) -> Refusal | None:
    """Reject a private job that this swarm cannot keep private.

    Args:
        store: The access to the root's store.
        unserved_credential: The job's credential, if no worker is trusted and the requester will not wait for one.
    """
    if store.is_public:
        return PUBLIC_STORE
    if unserved_credential is None:
        return None
    return Refusal(
        RefusalCode.NO_TRUSTED_WORKER,
        f"{unserved_credential} counts as a credential, so the job needs a trusted worker, and this swarm has none; "
        + TRUST_HINT,
        details={"hint": "if the credential protects nothing, set trust_all_workers to give it to any worker"},
    )
