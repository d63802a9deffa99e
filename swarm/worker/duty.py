"""The owner's limits that keep a worker idle: a pause, working hours and the monthly traffic cap."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

import attrs
import trio

from swarm.system.text.hours import Hours
from swarm.system.text.sizes import format_bytes
from swarm.wire.workers import Stall
from swarm.worker.application import WorkerApplication
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.resources import Resources
from swarm.worker.settings import RELEASE_FILE, WorkerSettings
from swarm.worker.traffic import TRAFFIC_FILE, MonthlyCap, Traffic

HOLD_OFF_DUTY: Final = "a limit set by the worker's owner applies"
#: The wall clock is polled, because it jumps at a change of time zone and after system suspend.
CHECK_INTERVAL_S: Final = 1.0
PAUSED: Final = Stall(
    code="paused",
    message="its owner has paused it",
    hint="it continues when its owner runs swarm-worker resume",
    is_planned=True,
)


@attrs.frozen
class Duty:
    """The switch that stops a worker from taking tasks while a limit applies. It also frees the machine."""

    control: LeaseControl
    hours: Hours | None
    cap: MonthlyCap | None
    wall: Callable[[], float]
    is_paused: Callable[[], bool] | None
    release_file: Path
    applications: Sequence[WorkerApplication]

    async def run(self) -> None:
        """Call ``update`` periodically, until cancelled."""
        while self.hours is not None or self.cap is not None or self.is_paused is not None:
            await trio.sleep(CHECK_INTERVAL_S)
            self.update()
            if (limit := self._find_limit()) is not None:
                await self._free_machine(limit)

    async def _free_machine(self, limit: Stall) -> None:
        """End what no running task needs. After ``pause --now``, end those too."""
        is_immediate = limit is PAUSED and os.path.exists(self.release_file)  # noqa: ASYNC240 -- a local file
        for application in self.applications:
            await application.free_machine(limit.message, is_immediate=is_immediate)
        if is_immediate:
            self.control.release_running()

    def update(self) -> None:
        """Stop or resume taking tasks."""
        if (stall := self._find_limit()) is None:
            self.control.resume(HOLD_OFF_DUTY)
        else:
            self.control.stall(HOLD_OFF_DUTY, stall)

    def _find_limit(self) -> Stall | None:
        if self.is_paused is not None and self.is_paused():
            return PAUSED
        if self.cap is not None and self.cap.remaining_bytes <= 0:
            return Stall(
                code="traffic_cap",
                message=f"it has reached its monthly traffic cap of {format_bytes(self.cap.limit_bytes)}",
                hint="it resumes next month, or when its owner raises --monthly-traffic",
                is_planned=True,
            )
        if self.hours is not None and self.hours.opens_in_s(now := self.wall()):
            return Stall(
                code="outside_hours",
                message=f"it works only from {self.hours} ({self.hours.zone or time.localtime(now).tm_zone})",
                hint="it resumes then, or when its owner changes --hours",
                is_planned=True,
            )
        return None


def apply_owner_limits(
    settings: WorkerSettings,
    resources: Resources,
    control: LeaseControl,
    stack: AsyncExitStack,
    *,
    wall: Callable[[], float],
) -> tuple[Duty, Traffic | None]:
    """Return the switch and, if traffic is limited, its meter. The month's traffic is saved when ``stack`` closes."""
    directory = resources.identity.directory
    cap = None
    if settings.monthly_traffic_bytes is not None:
        cap = MonthlyCap(settings.monthly_traffic_bytes, directory / TRAFFIC_FILE, wall=wall)
        stack.callback(cap.save)
    duty = Duty(
        control, settings.hours, cap, wall, resources.is_paused, directory / RELEASE_FILE, resources.applications
    )
    duty.update()
    if cap is None and settings.bandwidth_bytes_per_s is None:
        return duty, None
    traffic = Traffic(
        bytes_per_s=settings.bandwidth_bytes_per_s,
        cap=cap,
        max_body_bytes=settings.max_body_bytes,
        at_cap=duty.update,
        journal=resources.journal,
    )
    stack.enter_context(traffic.follow(resources.byte_counter))
    return duty, traffic
