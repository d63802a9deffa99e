"""The names of the rows in the ``counters`` table that record a restore."""

from typing import Final

__all__: list[str] = []

#: The counter that holds the time of the last restore (``rendezvous.ledger.backup``). Absent if never restored.
TERM: Final = "term"
#: The counter that holds the first fence after the backup, from a restore until its recovery begins. Otherwise 0.
RESTORED_FENCE: Final = "restored_fence"
