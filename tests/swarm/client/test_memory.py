"""Submitting, following and joining hold nothing in memory for each task. See also ``scripts/bench/memory``."""

from __future__ import annotations

import gc
import subprocess
import sys
import tracemalloc
from collections.abc import Callable
from types import SimpleNamespace

import httpx
import orjson
import pytest

from swarm.client import Client
from swarm.client.connection import PAGE_SIZE
from swarm.client.job_polling import poll_finished_tasks
from swarm.client.joins import BATCH_ROWS, join_batches
from swarm.client.results import Result
from swarm.content.manifest import Manifest, UrlOutcome
from swarm.model import Status
from swarm.wire import NewTask, ResultView

ROWS_PER_PAGE = 50
SMALL, LARGE = 2 * BATCH_ROWS, 5 * BATCH_ROWS
#: Less than a set takes for one task ID.
MAX_BYTES_PER_ITEM = 40


def measure_peak(run: Callable[[int], None], size: int) -> int:
    gc.disable()  # commands collect rarely, so reference cycles count
    tracemalloc.start()
    try:
        run(size)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
        gc.enable()


def submit(size: int) -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        tasks = [{"id": f"{n:036}", "status": "created"} for n in range(request.content.count(b'"urls"'))]
        body = orjson.dumps({"data": {"job": "job", "tasks": tasks}})
        return httpx.Response(200, content=iter([body]), headers={"content-type": "application/json"})

    progress = []
    with Client("http://root.test", "key", transport=httpx.MockTransport(respond)) as client:
        tasks = (NewTask(kind="fetch", urls=(f"https://shop.example/{n}",)) for n in range(size))
        receipt = client.submit(tasks, on_progress=progress.append, with_task_ids=False)
    assert (receipt.created, receipt.duplicates, receipt.tasks, progress[-1]) == (size, 0, (), size)


def follow(size: int) -> None:
    """Follow a job in which every second task fails, so that each page is read twice."""
    polls = iter([False, True])

    def get_job():
        return SimpleNamespace(done=next(polls), total=size, counts={}, awaits_repair=False, warnings=())

    def get_page(cursor):
        start = int(cursor or 0)
        views = [
            ResultView(task=f"{n:036}", urls=("https://shop.example/",), status=("completed", "failed")[n % 2])
            for n in range(start, start + PAGE_SIZE)
        ]
        return views, str(start + PAGE_SIZE) if start + PAGE_SIZE < size else None

    assert sum(map(len, poll_finished_tasks(get_job, get_page, lambda seconds: None))) == size


def build_result(position: int, path: str, join: dict, records: list[dict]) -> Result:
    url, task = f"https://shop.example/{path}", f"{position:036}"
    manifest = Manifest(task=task, worker="worker", kind="scrape", outcomes=(UrlOutcome(url=url),))
    return Result(
        task=task,
        urls=(url,),
        status=Status.COMPLETED,
        meta={"_join": join},
        manifest=manifest,
        records=tuple(records),
        position=position,
    )


def join_rows(size: int, unique: list[str]) -> None:
    """Join a crawl whose first row gets its detail page last, so that all list pages have to wait."""

    def list_batches():
        for start in range(0, size, ROWS_PER_PAGE):
            records = [{"sku": n, "_detail_url": f"/item/{n}"} for n in range(start, start + ROWS_PER_PAGE)]
            yield [build_result(start, f"list/{start}", {"detail_fields": ["price"], "unique": unique}, records)]
        for start in reversed(range(0, size, ROWS_PER_PAGE)):
            numbers = range(start, start + ROWS_PER_PAGE)
            yield [build_result(size + n, f"item/{n}", {"role": "detail"}, [{"price": n * 2}]) for n in numbers]

    rows = (row for batch in join_batches(list_batches()) for result in batch for row in result.records)
    for number, row in zip(range(size), rows, strict=True):
        assert (row["sku"], row["price"], row["_error"]) == (number, number * 2, None)


RUNS: dict[str, Callable[[int], None]] = {
    "submit": submit,
    "follow": follow,
    "join": lambda size: join_rows(size, []),
    "join unique": lambda size: join_rows(size, ["sku"]),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["submit", "follow", pytest.param("join", marks=pytest.mark.exhaustive), "join unique"]
)
def test_memory_does_not_grow_with_the_job(name: str) -> None:
    """A new process measures the peaks, because they would include the other threads of this one."""
    output = subprocess.check_output([sys.executable, "-P", __file__, name])
    small_bytes, large_bytes = map(int, output.split())
    assert large_bytes - small_bytes < (LARGE - SMALL) * MAX_BYTES_PER_ITEM


if __name__ == "__main__":
    print(*(measure_peak(RUNS[sys.argv[1]], size) for size in (SMALL, LARGE)))
