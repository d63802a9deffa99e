"""The codes of a root's alerts that clients treat specially."""

from __future__ import annotations

from typing import Final

#: A failover of the ledger could lose commits. The swarm still works, so ``swarm doctor`` only warns.
UNSAFE_REPLICATION: Final = "ledger_replication"
