"""The rule that decides which releases work together.

A root admits workers and clients from the last release that changed the protocol, up to its own. Patch numbers are
ignored, so a patch release must not change the protocol.
"""

from __future__ import annotations

import re
from typing import Final

from swarm import __version__
from swarm.model import AGENT

#: The last release that changed the protocol. Raising it stops every earlier worker until it is upgraded.
PROTOCOL_RELEASE: Final = "0.9.0"
#: The ``User-Agent`` of every request to a root.
API_AGENT: Final = f"{AGENT}/{__version__}"

_RELEASE: Final = re.compile(r"(\d{1,6})\.(\d{1,6})(?:\D.*)?", re.DOTALL)


def is_later(version: str, other: str) -> bool:
    """Return whether a version belongs to a later release than another. An invalid one precedes all releases."""
    return _parse_release(version) > _parse_release(other)


def describe_old_root(program: str, version: str, *, root: str) -> str:
    return f"the root runs {root}, which is too old for a {program} of {version}; ask its operator to upgrade it"


def _parse_release(version: str) -> tuple[int, ...]:
    match = _RELEASE.fullmatch(version)
    return (int(match[1]), int(match[2])) if match else ()
