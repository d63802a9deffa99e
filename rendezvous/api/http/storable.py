"""A fast pre-check for ``swarm.wire.check_storable``.

Walking a submission of 1,000 tasks blocks the event loop for milliseconds. Scanning its bytes takes a tenth as long, so
the walk runs only if the scan finds something suspicious. The scan may give false positives, but never false negatives.
"""

from __future__ import annotations

import re
from typing import Any, Final

from swarm.wire import check_storable

#: Matches an escaped NUL or surrogate, a raw surrogate (which the decoder should already reject), or a number that may
#: be infinite or exceed 63 bits. Numbers match only where a value can start, which excludes IDs and hashes.
_SUSPECT: Final = re.compile(
    rb"\\u(?:0000|[dD][89a-fA-F])|\xed[\xa0-\xbf]|(?:^|[:,\[\s])-?(?:[0-9]{19}|[0-9.]+[eE]\+?[0-9]{3})"
)
#: A tenfold faster test for such numbers, applied after mapping digits to 0 and separators to a colon. It ignores
#: fractional digits, because measured durations have 17 of them.
_LARGE: Final = re.compile(rb":0(?:0{18}|[0.]*+e000)")
_SHAPES: Final = bytes.maketrans(b"123456789E,[ \t\r\n", b"000000000e::::::")


def find_unstorable(raw: bytes, value: Any) -> str | None:
    """Find a value that the ledger cannot store.

    Args:
        raw: the JSON that ``value`` was decoded from.
        value: the decoded struct.

    Returns:
        A description of the first such value, or None.
    """
    return check_storable(value) if _may_be_suspect(raw) and _SUSPECT.search(raw) else None


def _may_be_suspect(raw: bytes) -> bool:
    shapes = b":" + raw.translate(_SHAPES, b"+-")
    return b"\\u" in raw or b"\xed" in raw or _LARGE.search(shapes) is not None
