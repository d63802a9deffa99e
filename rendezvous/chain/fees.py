"""EIP-1559 fee calculation, within the operator's cap.

The initial fee allows for one doubling of the base fee. A stuck transaction is bumped by 12.5% at a time, because nodes
require at least 10% for a replacement. If the node suggests no tip, none is offered until its mempool requires one.
"""

from __future__ import annotations

from typing import Final

import attrs

from swarm.model import Wei

#: Lets the base fee double (six full blocks) before the transaction is underpriced.
HEADROOM: Final = 2
#: +12.5 %, rounded up.
RAISE_EIGHTHS: Final = 9
_EIGHTHS: Final = 8
#: The minimum replacement fee that nodes accept, as a percentage of the previous fee.
MIN_REPLACEMENT_PERCENT: Final = 110


@attrs.frozen(kw_only=True)
class Fees:
    """The maximum fee and the maximum priority fee per gas."""

    max_fee_wei: Wei
    tip_wei: Wei


def first_fees(*, base_fee_wei: Wei, tip_wei: Wei, cap_wei: Wei) -> Fees | None:
    """Return the fees for a first attempt, or None if the gas price exceeds the cap.

    Args:
        base_fee_wei: The latest block's base fee.
        tip_wei: The priority fee that the node suggests.
        cap_wei: The operator's maximum fee per gas.
    """
    if base_fee_wei + tip_wei > cap_wei:
        return None
    return Fees(max_fee_wei=min(cap_wei, HEADROOM * base_fee_wei + tip_wei), tip_wei=tip_wei)


def replacement_fees(
    last: Fees, *, base_fee_wei: Wei, tip_wei: Wei, cap_wei: Wei, max_tip_wei: Wei | None = None
) -> Fees | None:
    """Return the fees for a replacement, or None if the limits allow none that a node would accept.

    Args:
        last: The previous fees. Both components must increase.
        base_fee_wei: The latest block's base fee.
        tip_wei: The priority fee that the node suggests or requires.
        cap_wei: The operator's maximum fee per gas.
        max_tip_wei: The maximum priority fee, if it is below the cap.
    """
    tip_wei = min(cap_wei, max(bump(last.tip_wei), tip_wei))
    if max_tip_wei is not None:
        tip_wei = min(tip_wei, max_tip_wei)
    max_fee_wei = min(cap_wei, max(bump(last.max_fee_wei), HEADROOM * base_fee_wei + tip_wei))
    fees = Fees(max_fee_wei=max_fee_wei, tip_wei=tip_wei)
    minimum = (min_replacement(last.max_fee_wei), min_replacement(last.tip_wei))
    if fees == last or fees.max_fee_wei < minimum[0] or fees.tip_wei < minimum[1] or fees.tip_wei > fees.max_fee_wei:
        return None
    return fees


def bump(wei: Wei) -> Wei:
    """Raise a fee by one step."""
    return -(-wei * RAISE_EIGHTHS // _EIGHTHS)


def min_replacement(wei: Wei) -> Wei:
    """Return the least fee that can replace this one in a mempool."""
    return -(-wei * MIN_REPLACEMENT_PERCENT // 100)
