"""The limits and format of an outcome's ``detail`` text."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from swarm.stored_text import FRAME_SEPARATOR, TRACEBACK_SEPARATOR

#: The length limit of ``UrlOutcome.detail``.
MAX_DETAIL_CHARS: Final = 500


def clean(detail: str) -> str:
    """Make a message safe to store: replace NUL and lone surrogates, and truncate it to 500 characters."""
    return detail.replace("\0", "�").encode("utf-8", "replace").decode()[:MAX_DETAIL_CHARS]


def join_traceback(error: str, frames: Sequence[str]) -> str:
    """Append frames, outermost first, to an error. The result is one line, because it also appears in tables."""
    return error + TRACEBACK_SEPARATOR + FRAME_SEPARATOR.join(frames) if frames else error
