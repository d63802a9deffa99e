"""The function of the scenarios in which requesters share workers."""

from __future__ import annotations

import time

import swarm


@swarm.task
def occupy(seconds: float) -> list[float]:
    """Occupy a process, and return the Unix times of the start and the end."""
    started_at = time.time()
    time.sleep(seconds)
    return [started_at, time.time()]
