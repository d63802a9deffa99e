"""The state of the Ethereum node, which screens show before a failure has lasted long enough for an alert."""

from __future__ import annotations

import attrs


@attrs.frozen(kw_only=True)
class NodeStatus:
    """The outcome of the reconciler's latest queries.

    Args:
        read_at: The ledger time at which the payer's balance was last read.
        error: A description of the outage, if the node is unreachable.
    """

    read_at: float | None = None
    error: str | None = None
