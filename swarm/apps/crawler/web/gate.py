"""The hooks through which a worker limits the requests of a task."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

#: A body up to this size needs no call to ``Gate.reserve``.
SMALL_BODY_BYTES: Final = 256 * 1024


class Gate:
    """A gate without limits. The time spent in its methods does not count towards the download timeout."""

    #: True if ``receive`` must be called.
    is_metered = False

    async def enter(self, host: str, *, has_crawl_delay: bool) -> Callable[[], None]:
        """Wait until a request to ``host`` may be sent, and return a function to call when it has ended."""
        del host, has_crawl_delay
        return lambda: None

    def back_off(self, host: str) -> None:
        """Record that ``host`` asked for a pause. Call this before the request ends."""

    async def reserve(self, size_bytes: int) -> None:
        """Wait until there is memory for a body that has grown to ``size_bytes`` after decompression."""

    async def receive(self, size_bytes: int) -> None:
        """Count bytes that have arrived from a site, and wait until more may be read."""


OPEN: Final = Gate()
