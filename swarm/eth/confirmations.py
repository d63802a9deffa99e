"""Polling for transaction receipts. A node error does not mean that the transaction failed."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from swarm.errors import ConfigurationError, RpcError, RpcUnreachable
from swarm.system.net.backoff import backoff_delay

RECEIPT_TIMEOUT_S: Final = 300.0
#: The polling interval, and its upper limit when backing off after errors.
POLL_INTERVAL_S: Final = 1.0
MAX_POLL_INTERVAL_S: Final = 30.0


def await_receipt(
    fetch: Callable[[], Any], description: str, *, hint: str, sleep: Callable[[float], None] = time.sleep
) -> Any:
    """Wait until a transaction is mined and return its receipt.

    Args:
        fetch: A callback that returns the receipt, or None if there is none yet.
        description: A description of the transaction, for the timeout error.
        hint: The hint for the timeout error.
        sleep: The function used to wait.

    Raises:
        ConfigurationError: No receipt was available in time.
    """
    deadline = time.monotonic() + RECEIPT_TIMEOUT_S
    failures, last_error = 0, ""
    while time.monotonic() < deadline:
        try:
            receipt = fetch()
        except (RpcError, RpcUnreachable) as exc:
            failures, last_error = failures + 1, f" ({exc})"
        else:
            if receipt is not None:
                return receipt
            failures, last_error = 0, ""
        sleep(backoff_delay(POLL_INTERVAL_S, MAX_POLL_INTERVAL_S, retries=failures))
    raise ConfigurationError(f"{description} was not confirmed within {RECEIPT_TIMEOUT_S:.0f} s{last_error}", hint=hint)
