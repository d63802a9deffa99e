"""A root and workers as real processes, and a driver that submits tasks.

Latencies are computed afterwards from the ledger's timestamps, so measuring adds no API requests.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
import uuid
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any

import aiohttp
import attrs
import orjson
from figures import Figures

from harness.cpu_time import read_cpu_time
from harness.scene import Root, Scene, Worker, until

WARM_UP = 500
#: Each poll costs the root a millisecond. The interval does not affect the figures.
DONE_POLL_S = 0.2
RUN_S = 120.0


@attrs.frozen
class Swarm:
    root: Root
    workers: Sequence[Worker]

    def measure(self, tasks: int, *, sizes: Sequence[int], submitters: int) -> Figures:
        """Submit no-op tasks from concurrent submitters, cycling through batch ``sizes``, and wait for all."""
        before = self._cpu_s()
        sent = asyncio.run(self._drive(tasks, sizes, submitters))
        after = self._cpu_s()
        started_at = min(sent.values())
        finished = {task["id"]: task["finished_at"] for job in sent.jobs for task in self.root.api.tasks_of(job)}
        return Figures(
            tasks=len(sent),
            took_s=max(finished[task] for task in sent) - started_at,
            latencies_s=[finished[task] - sent_at for task, sent_at in sent.items()],
            cpu_us={part: (after[part] - before[part]) / len(sent) * 1e6 for part in before},
        )

    def _cpu_s(self) -> dict[str, float]:
        return {
            "root": read_cpu_time(self.root.process.pid).total_s,
            "workers": sum(read_cpu_time(worker.process.pid).total_s for worker in self.workers),
            "driver": time.process_time(),
        }

    async def _drive(self, tasks: int, sizes: Sequence[int], submitters: int) -> SendTimes:
        """Submit tasks, wait for the job to finish and return the send times."""
        headers = {"Authorization": f"Bearer {self.root.operator_key}", "Content-Type": "application/json"}
        sent = SendTimes()
        batches = _chunks(tasks, sizes)
        connector = aiohttp.TCPConnector(limit=submitters + 1)
        async with aiohttp.ClientSession(self.root.url, headers=headers, connector=connector) as session:
            job = (await _submit(session, 1, sent, None))[0]
            sent.clear()

            async def submit() -> None:
                for count in batches:
                    await _submit(session, count, sent, job)

            await asyncio.gather(*(submit() for _ in range(submitters)))
            sent.jobs.add(job)
            async with asyncio.timeout(RUN_S):
                while not (await _get(session, f"/v1/jobs/{job}"))["done"]:  # noqa: ASYNC110 -- another process ends it
                    await asyncio.sleep(DONE_POLL_S)
        return sent

    def idle(self, tasks: int, *, pause_s: float) -> tuple[list[float], list[float], dict[str, int]]:
        """Submit tasks one at a time to idle workers, which must log their grants.

        Returns:
            Latencies to the grant, latencies to the start of execution, and grant counts by delivery method.
        """
        granted_s, via, all_sent_at = [], dict[str, int](), dict[str, float]()
        api = self.root.api
        for _ in range(tasks):
            sent_at = time.time()
            task = api.submit([noop()])["tasks"][0]["id"]
            all_sent_at[task] = sent_at
            time.sleep(pause_s)  # polling now would delay the root
            until(lambda task=task: api.task(task)["status"] == "completed", "a task of an idle swarm", within_s=RUN_S)
            granted = next(event for event in api.history(task) if event["move"] == "granted")
            granted_s.append(granted["at"] - sent_at)
            method = api.task(task)["via"]
            via[method] = via.get(method, 0) + 1
        events = [line for worker in self.workers for line in worker.process.events("task_granted")]
        started_s = [
            datetime.fromisoformat(line["timestamp"]).timestamp() - all_sent_at[line["task_id"]]
            for line in events
            if line["task_id"] in all_sent_at
        ]
        return granted_s, started_s, via


_urls = itertools.count()


def noop() -> dict[str, Any]:
    """Return a no-op task with a unique URL, so that it is not deduplicated."""
    return {"kind": "noop", "urls": [f"http://bench.invalid/{next(_urls)}"]}


class SendTimes(dict[str, float]):
    """Unix send times by task ID, and the tasks' jobs."""

    def __init__(self) -> None:
        super().__init__()
        self.jobs: set[str] = set()


def _chunks(tasks: int, sizes: Sequence[int]) -> Iterator[int]:
    for size in itertools.cycle(sizes):
        if tasks <= 0:
            return
        yield min(size, tasks)
        tasks -= size


async def _submit(
    session: aiohttp.ClientSession, count: int, sent: SendTimes, job: str | None
) -> tuple[str, list[str]]:
    body = orjson.dumps({"tasks": [noop() for _ in range(count)]} | ({"job": job} if job else {}))
    sent_at = time.time()
    async with session.post("/v1/tasks", data=body, headers={"Idempotency-Key": uuid.uuid4().hex}) as response:
        envelope = orjson.loads(await response.read())
    if "data" not in envelope:
        raise RuntimeError(f"the root rejected a submission: {envelope}")
    ids = [task["id"] for task in envelope["data"]["tasks"]]
    sent.update(dict.fromkeys(ids, sent_at))
    return envelope["data"]["job"], ids


async def _get(session: aiohttp.ClientSession, path: str) -> Any:
    async with session.get(path) as response:
        return orjson.loads(await response.read())["data"]


@contextlib.contextmanager
def open_swarm(
    scene: Scene, *, name: str, workers: int, slots: int, p2p: str, log_level: str = "info"
) -> Iterator[Swarm]:
    """Start a root and workers, and warm them up."""
    root = scene.root("--p2p", p2p, "--host-rate", "0", name=name)
    names = [f"{name}-worker-{number}" for number in range(workers)]
    options = ("--slots", str(slots), "--p2p", p2p, "--log-level", log_level)
    started = scene.workers(root, *options, names=names)
    swarm = Swarm(root, started)
    swarm.measure(WARM_UP, sizes=[50], submitters=2)
    yield swarm
