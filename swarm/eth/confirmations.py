"""Waiting until a transaction that was sent is mined. An error of the node's is no verdict on it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from swarm.backoff import backoff_delay
from swarm.errors import ConfigurationError, RpcSaid, RpcUnreachable

__all__ = ["await_receipt"]

#: How long a transaction may take to be mined, seconds.
MINED_S: Final = 300.0
#: How often it is looked at, and how seldom at last while the node doesn't tell, seconds.
LOOK_EVERY_S: Final = 1.0
LOOK_SELDOM_S: Final = 30.0


def await_receipt(look: Callable[[], Any], what: str, *, hint: str, sleep: Callable[[float], None] = time.sleep) -> Any:
    """The receipt of a transaction.

    Args:
        look: asks a node for it; None where there is none yet.
        what: the transaction, for people.
        hint: what to do if it isn't seen to be mined.
        sleep: how to wait.

    Raises:
        ConfigurationError: it isn't mined in time, or the node never said so.
    """
    deadline = time.monotonic() + MINED_S
    failures, last_error = 0, ""
    while time.monotonic() < deadline:
        try:
            receipt = look()
        except (RpcSaid, RpcUnreachable) as fault:
            failures, last_error = failures + 1, f" ({fault})"
        else:
            if receipt is not None:
                return receipt
            failures, last_error = 0, ""
        sleep(backoff_delay(LOOK_EVERY_S, LOOK_SELDOM_S, retries=failures))
    raise ConfigurationError(f"{what} wasn't seen to be mined within {MINED_S:.0f} s{last_error}", hint=hint)
