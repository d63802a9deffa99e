"""English phrases that overrule the structure of a response without rows, where an error and an end look alike."""

from __future__ import annotations

import re
from typing import Final

_OUTAGE: Final = re.compile(
    r"too many requests|rate.?limit|(service|temporarily) unavailable|(under|for) maintenance|server error|timed out"
    r"|access denied|session (has )?expired",
    re.IGNORECASE,
)
#: These phrases also occur on pages that do not exist.
_POSSIBLE_ERROR: Final = re.compile(r"again later|went wrong", re.IGNORECASE)
_EMPTY: Final = re.compile(
    r"\bno (more|results|items|data|records|posts|products|entries|matches)\b|\bnothing (found|matched|to show)",
    re.IGNORECASE,
)


def says_empty(text: str) -> bool:
    """Return whether a notice says that there are no further rows."""
    return bool(_EMPTY.search(text)) and not _OUTAGE.search(text)


def says_error(text: str, *, expects_end: bool) -> bool:
    """Return whether a notice reports a failure. If the list is expected to end, it must be a definite one."""
    if _OUTAGE.search(text):
        return True
    return not expects_end and bool(_POSSIBLE_ERROR.search(text)) and not says_empty(text)
