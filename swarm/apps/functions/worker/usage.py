"""The jobs and child processes that a worker's status lists."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
import trio

from swarm.apps.functions.children import Children
from swarm.apps.functions.presence import Presence
from swarm.apps.functions.watch import Process
from swarm.worker.application import ProcessUsage
from swarm.worker.inputs.cache import InputCache
from swarm.worker.status import JobStatus, ProcessStatus


def measure_children(children: Children, cache: InputCache) -> ProcessUsage:
    return ProcessUsage(
        jobs=tuple(_list_jobs(children, cache)),
        memory_bytes=sum(tree.memory_bytes for tree in children.watch.trees.values()),
        max_memory_bytes=children.watch.limits.memory_bytes,
    )


def _list_jobs(children: Children, cache: InputCache) -> Iterator[JobStatus]:
    for presence in children.jobs.values():
        if processes := tuple(_list_processes(presence, children)):
            yield JobStatus(
                job=presence.job,
                requester=presence.requester,
                processes=processes,
                disk_bytes=cache.measure_entries(presence.cached),
                downloaded_bytes=presence.downloaded_bytes,
                wage_wei=str(wage_wei) if presence.is_paid and (wage_wei := presence.wage_wei) is not None else None,
            )


def _list_processes(presence: Presence, children: Children) -> Iterator[ProcessStatus]:
    def measure(status: ProcessStatus, child: Process | None) -> ProcessStatus:
        if child is None or (tree := children.watch.trees.get(child)) is None:
            return status
        return msgspec.structs.replace(status, cores=round(tree.measure_cores(), 2), memory_bytes=tree.memory_bytes)

    for activity in presence.activities:
        age_s = int(trio.current_time() - (activity.reserved_at or activity.started_at))
        process = activity.process or children.watch.list_builds().get(activity)
        yield measure(ProcessStatus(state=activity.state, function=activity.function, age_s=age_s), process)
    for child in children.list_idle(presence.job):
        yield measure(ProcessStatus(state="idle"), child)
