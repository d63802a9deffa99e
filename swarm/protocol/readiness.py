"""The header with which a root's readiness check reports ledger time."""

from typing import Final

#: Whole Unix seconds. ``Date`` comes from the system clock of the root or of a proxy, which can differ from this.
LEDGER_TIME_HEADER: Final = "Swarm-Ledger-Time"
