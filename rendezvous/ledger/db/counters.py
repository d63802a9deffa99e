"""The names of the rows in the ``counters`` table that several modules share."""

from typing import Final

#: The counter that holds the time of the last restore (``rendezvous.ledger.backup``). Absent if never restored.
TERM: Final = "term"
#: The counter that holds the first fence after the backup, from a restore until its recovery begins. Otherwise 0.
RESTORED_FENCE: Final = "restored_fence"
#: The counter that is above 0 while access is suspended (``rendezvous.ledger.suspension``). The suspended keys were
#: created before this time, in microseconds.
SUSPENDED_BEFORE: Final = "suspended_before"
#: The counter that is 1 until the operator confirms a new start (``rendezvous.ledger.new_start``), and then 0.
NEW_START: Final = "new_start"
#: The counter that each restore and each detected rollback raises. Restores by earlier releases raised only the term.
ERA: Final = "era"
#: The counter that holds the payer's pending nonce when the latest recovery read the chain, or 0 if none was pending.
PENDING_NONCE: Final = "pending_nonce"
#: The counter that holds the ledger's random ID, and its value in ledgers that predate it.
ORIGIN: Final = "origin"
LEGACY_ORIGIN: Final = 1
#: The counter that holds the number of requesters with a storage limit.
STORAGE_LIMITS: Final = "storage_limits"
#: The counter that is 1 from the withdrawal of a permission to send code until the affected tasks have failed.
HAS_DENIED_CODE: Final = "has_denied_code"

#: Exceeds the number of grants or events that can occur between two backups.
COUNTER_GAP: Final = 1_000_000_000
#: Fences also follow the clock, so that they keep rising if a backup is restored twice, or an older one after a newer.
MAX_FENCES_PER_S: Final = 100_000
