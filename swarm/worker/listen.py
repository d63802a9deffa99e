"""Delivery of the roots' announcements to the worker. Announcements are only hints."""

from __future__ import annotations

from collections.abc import Callable

import trio

from swarm.wire import Announcement


async def listen(announcements: trio.MemoryReceiveChannel[Announcement], take: Callable[[Announcement], None]) -> None:
    """Forward announcements until the channel closes.

    Args:
        announcements: validated announcements, in order per root.
        take: the callback. It must not block, because a full channel drops its oldest entries.
    """
    async for announcement in announcements:
        take(announcement)
