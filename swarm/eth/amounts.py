"""Parsing and formatting of amounts such as ``0.001eth``, ``20gwei`` and ``5000wei``.

Amounts are integer wei, never floats. A unit is required, because guessing one could be wrong by a factor of a billion.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

from swarm.errors import ConfigurationError
from swarm.model import Wei

#: The size of each unit in wei, as a power of ten.
UNITS: Final = {"wei": 0, "gwei": 9, "eth": 18}
#: A displayed amount has this many decimal places, or more if its significant digits need them.
_PLACES: Final = 4
_SIGNIFICANT_DIGITS: Final = 3
_AMOUNT: Final = re.compile(r"([0-9]{1,30})(?:\.([0-9]{1,18}))?\s*([a-z]*)", re.IGNORECASE | re.ASCII)


def parse_wei(text: str) -> Wei:
    """Parse an amount into wei.

    Raises:
        ConfigurationError: The text is malformed, has no unit, or includes a fraction of a wei.
    """
    match = _AMOUNT.fullmatch(text.strip())
    if match is None:
        raise ConfigurationError(f"{text!r} is not a valid amount", hint="examples: 0.001eth, 20gwei, 5000wei")
    whole, fraction, unit = match[1], match[2] or "", match[3].lower()
    if unit not in UNITS:
        if not unit and not (whole + fraction).strip("0"):
            return 0
        problem = f"has the unknown unit {match[3]}" if unit else "has no unit"
        example = f"{whole}.{fraction}eth" if fraction else f"{whole}gwei"
        raise ConfigurationError(
            f"the amount {text} {problem}", hint=f"use one of {', '.join(UNITS)}, for example {example}"
        )
    places = UNITS[unit]
    if len(fraction.rstrip("0")) > places:
        raise ConfigurationError(f"{text} includes a fraction of a wei", hint="wei is the smallest unit")
    return int(whole + fraction[:places].ljust(places, "0"))


def show_wei(wei: Wei) -> str:
    """Format an amount exactly, for limits and suggested options. The result round-trips through ``parse_wei``."""
    unit = "eth" if wei >= 10**14 else "gwei" if wei >= 10**6 else "wei"
    whole, fraction = divmod(wei, 10 ** UNITS[unit])
    places = str(fraction).rjust(UNITS[unit], "0").rstrip("0") if fraction else ""
    return f"{whole}{'.' if places else ''}{places}{unit}"


def format_eth(wei: Wei | str) -> str:
    """Format an amount for reports, as in ``0.0231 eth``. It is rounded, but never to zero."""
    wei = int(wei)
    dropped = max(0, min(UNITS["eth"] - _PLACES, len(str(wei)) - _SIGNIFICANT_DIGITS))
    ether = Decimal(f"{round(wei, -dropped)}e-{UNITS['eth']}")
    return f"{ether:,f}".rstrip("0").removesuffix(".") + " eth"


def compute_wage(reward_wei: Wei, core_s: float) -> Wei | None:
    """Return the reward per core-hour, or None if no time was measured."""
    return round(reward_wei * 3600 / core_s) if core_s >= 1e-6 else None
