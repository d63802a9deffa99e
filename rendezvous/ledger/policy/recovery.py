"""The waits of a recovery (``rendezvous.ledger.recovery``)."""

from __future__ import annotations

from typing import Final

import attrs

#: The grace period's length if all known workers have sent their statements, and otherwise. The minimum is for
#: workers that joined after the backup.
MIN_GRACE_S: Final = 10.0
MAX_GRACE_S: Final = 30.0


@attrs.frozen(kw_only=True)
class RecoveryWaits:
    """How long a recovery waits for workers, and between its checks.

    Args:
        min_grace_s: See ``MIN_GRACE_S``.
        max_grace_s: See ``MAX_GRACE_S``.
        max_interval_s: The longest interval between checks.
    """

    min_grace_s: float = MIN_GRACE_S
    max_grace_s: float = MAX_GRACE_S
    max_interval_s: float = 8.0
