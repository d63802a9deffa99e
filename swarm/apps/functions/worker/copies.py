"""The limit on shared files in a sandbox without an overlay, where each process copies them into memory."""

from __future__ import annotations

from typing import Final

import structlog
from cachetools import LRUCache

from swarm.apps.functions.worker.sandbox import Sandbox
from swarm.content.call_reports import INPUT_TOO_LARGE
from swarm.content.manifest import ContentRef
from swarm.executors.base import TaskFailed
from swarm.model import Cid
from swarm.system.process import apparmor
from swarm.system.text.sizes import format_bytes
from swarm.worker.inputs.cache import InputCache

log = structlog.get_logger()


def compute_max_copy_bytes(sandbox: Sandbox | None) -> int | None:
    """Return the size of the largest snapshot that each process can copy, or None if they need no copies in memory."""
    if sandbox is None or sandbox.has_overlay:
        return None
    return sandbox.scratch_bytes // 2  # a process that fills more is replaced after each call


class CopyLimit:
    """The check of each call's snapshot. After one failure, the root passes the job's calls to other workers."""

    def __init__(self, max_bytes: int | None, cache: InputCache) -> None:
        self._max_bytes: Final = max_bytes
        self._cache: Final = cache
        self._logged: Final[LRUCache[Cid, None]] = LRUCache(100)

    def check(self, snapshot: ContentRef) -> None:
        """Raise ``TaskFailed`` if a snapshot is too large. Small files take more space once it has been unpacked."""
        if self._max_bytes is None:
            return
        unpacked_bytes = self._cache.measure(snapshot) - snapshot.size_bytes
        size_bytes = max(snapshot.size_bytes, unpacked_bytes)
        if size_bytes <= self._max_bytes:
            return
        reason = (
            f"the shared files take {format_bytes(size_bytes)}, but this worker has no overlay, so each process must "
            f"copy them into memory, where it has {format_bytes(self._max_bytes)}"
        )
        remedy = "raise --max-memory, or use Linux 6.6 or later"
        if apparmor.is_restrictive():
            remedy += " with an AppArmor profile that leaves bubblewrap unconfined"
        if snapshot.cid not in self._logged:
            self._logged[snapshot.cid] = None
            log.warning("shared_files_too_large", reason=reason, todo=remedy)
        raise TaskFailed(INPUT_TOO_LARGE, f"{reason}; its owner can {remedy}", retryable=True)
