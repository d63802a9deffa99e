"""The topic, IPFS node and chain that a root uses, as its start-up summary and ``swarm status`` show them."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.wire.base import Response
from swarm.wire.payments import EthereumSettings


class Components(Response, frozen=True, kw_only=True):
    """The optional parts of a swarm. Each is absent if the root does not use it."""

    #: The GossipSub topic on which tasks are announced.
    topic: str | None = None
    #: The address of the API of the Kubo node that stores the results.
    kubo: str | None = None
    #: Its ``rpc`` is the root's own node, without the parts of the URL that may hold a secret.
    ethereum: EthereumSettings | None = None

    def describe(self) -> Iterator[tuple[str, str]]:
        """Yield a label and a description for each part that is in use."""
        if self.topic is not None:
            yield "topic", self.topic
        if self.kubo is not None:
            yield "Kubo", self.kubo
        if self.ethereum is not None:
            yield "chain", f"{self.ethereum.network} (ID {self.ethereum.chain_id}) at {self.ethereum.rpc}"
            yield "contract", self.ethereum.contract
