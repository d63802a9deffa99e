"""Extraction errors."""

from __future__ import annotations

from typing import Final

from swarm.errors import MalformedInput

#: Reason: an example is not on a page whose content is rendered by JavaScript. No task fails with it.
NEEDS_RENDERING: Final = "needs_rendering"


class ExtractionError(MalformedInput):
    """A response that fields cannot be extracted from. Its task fails with ``reason``."""

    def __init__(self, message: str, *, reason: str) -> None:
        super().__init__(message)
        self.reason = reason
