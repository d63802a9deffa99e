"""A worker's choice of how to verify the root's certificate."""

from __future__ import annotations

import ssl


class RootTrust:
    """The TLS context for all of a worker's connections to roots.

    A worker learns from its link that the root has its own certificate, or else from the root. It then
    accepts only the swarm key until it exits, so that not even a server with a CA's certificate receives a secret.

    Attributes:
        context: The context for the next connection.
        key_id: The swarm key, if ``context`` trusts nothing else.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self.context = context
        self.key_id: str | None = None

    def pin(self, key_id: str) -> None:
        """Accept only certificates that this key has signed from now on."""
        from swarm.protocol.root_certificate import trust_swarm_key  # slow to import

        self.context = trust_swarm_key(key_id)
        self.key_id = key_id
