"""The root's last file descriptors, which it keeps for operators, requesters and its own files."""

from __future__ import annotations

import math
import resource
import time
from typing import Final

import structlog
from aiohttp import web

log = structlog.get_logger()

#: The soft limit that a root sets itself, as its systemd unit does.
WANTED_DESCRIPTORS: Final = 65_536
RESERVED_DESCRIPTORS: Final = 128
WARNING_INTERVAL_S: Final = 60.0


class DescriptorReserve:
    """The highest descriptors that the process may open. No connection stays on one of them."""

    def __init__(self) -> None:
        self._warned_at = -math.inf

    def is_used_by(self, request: web.BaseRequest) -> bool:
        """Return whether a request's connection has a reserved descriptor, and warn if so.

        The system always assigns the lowest free descriptor, so all others were in use when it was accepted.
        """
        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        sock = request.get_extra_info("socket")
        if sock is None or limit == resource.RLIM_INFINITY:
            return False
        if sock.fileno() < limit - min(RESERVED_DESCRIPTORS, limit // 4):
            return False
        if time.monotonic() - self._warned_at >= WARNING_INTERVAL_S:
            self._warned_at = time.monotonic()
            todo = "raise the hard limit (ulimit -Hn, or LimitNOFILE in systemd) and restart the root"
            log.warning("file_descriptors_low", limit=limit, until_then="further workers must wait", todo=todo)
        return True
