"""Can every ledger keep this? The slow walk of ``swarm.wire.check_storable``, only where the bytes give cause.

A walk over a submission of 1,000 tasks takes milliseconds in which nobody else is answered; a scan of its bytes for
all that could make the walk fail takes a tenth of that. The scan may be wrong in one direction only.
"""

from __future__ import annotations

import re
from typing import Any, Final

from swarm.wire import check_storable

#: A NUL or surrogate, escaped (or a surrogate in bytes, which no decoder should let pass), or, where a number can
#: begin, one that could have more than 63 bits or be infinite. Ids and hashes aren't taken for numbers by it.
_SUSPECT: Final = re.compile(
    rb"\\u(?:0000|[dD][89a-fA-F])|\xed[\xa0-\xbf]|(?:^|[:,\[\s])-?(?:[0-9]{19}|[0-9.]+[eE]\+?[0-9]{3})"
)
#: What such a number looks like once digits are 0 and what it comes behind is a colon: found in a tenth of the time.
#: Every measured time has 17 digits behind its point, so these aren't digits of a large number.
_LARGE: Final = re.compile(rb":0(?:0{18}|[0.]*+e000)")
_SHAPES: Final = bytes.maketrans(b"123456789E,[ \t\r\n", b"000000000e::::::")


def storable_fault(raw: bytes, value: Any) -> str | None:
    """Find what no ledger can store.

    Args:
        raw: the JSON that ``value`` was decoded from.
        value: the struct.

    Returns:
        A sentence naming the first fault, or None where all is well.
    """
    return check_storable(value) if _may_be_suspect(raw) and _SUSPECT.search(raw) else None


def _may_be_suspect(raw: bytes) -> bool:
    shapes = b":" + raw.translate(_SHAPES, b"+-")
    return b"\\u" in raw or b"\xed" in raw or _LARGE.search(shapes) is not None
