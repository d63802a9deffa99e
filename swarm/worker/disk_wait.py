"""The wait of a worker that has no disk space for the files that it needs to start."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

import structlog

from swarm.errors import StoreFull
from swarm.system.files.disk_full import translate_disk_full

log = structlog.get_logger()

T = TypeVar("T")

RETRY_INTERVAL_S: Final = 5.0


def retry_while_disk_is_full(
    step: Callable[[], T], directory: Path, *, sleep: Callable[[float], None] = time.sleep
) -> T:
    """Repeat a blocking step until it no longer fails for lack of space, and return its result."""
    is_reported = False
    while True:
        try:
            with translate_disk_full(directory):
                return step()
        except StoreFull as exc:
            if not is_reported:
                log.warning("waiting_for_disk_space", reason=str(exc), todo=f"{exc.hint}; the worker then continues")
            is_reported = True
        sleep(RETRY_INTERVAL_S)
