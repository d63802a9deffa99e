"""Export of a job to a CAR file or object."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING

from swarm.api.job_polling import check_paused
from swarm.crawler.outputs.car.writer import WrittenArchive, write_archive
from swarm.crawler.outputs.destination import Destination
from swarm.crawler.outputs.guard import check_empty_run, check_verdict
from swarm.crawler.outputs.incomplete import may_shrink, record_verdict
from swarm.crawler.outputs.verdict import Evidence
from swarm.errors import ConfigurationError
from swarm.model import Status
from swarm.storage.car_file import CarWriter

if TYPE_CHECKING:
    from swarm.client import Client, Result
    from swarm.crawler.outputs.target import Target
    from swarm.wire import JobView

__all__: list[str] = []


def save_archive(
    client: Client, job: str, target: Target, *, each: Callable[[Result], object], force: bool
) -> WrittenArchive | None:
    """Wait for a job to finish, and write its archive. Return None if all tasks failed and an earlier file was kept.

    Raises:
        BadRun: An earlier file was kept because the run is bad, has no pages, or is incomplete and smaller.
    """
    destination = Destination(target)
    view = wait_until_final(client, job)
    is_guarded, evidence = not force and destination.read_size() != 0, Evidence()

    def record(result: Result) -> None:
        evidence.record(result)
        each(result)

    if is_guarded:
        if view.counts.get(Status.FAILED, 0) == view.total:
            for result in client.results(job):
                each(result)
            return None
        check_verdict(target, client.warnings(job))
    with destination.open(None) as file:
        if not file.seekable():
            raise ConfigurationError(f"{target.name}: an archive cannot be written to a pipe", hint="use a file")
        with contextlib.closing(CarWriter(file)) as car:
            archive = write_archive(client, job, car.put, each=record)
            car.finish(archive.cid)
        if is_guarded and not (archive.pages or archive.rows):
            check_empty_run(target, pages=view.total)
        verdict = evidence.judge(view, view.warnings)
        if is_guarded and not may_shrink(target, verdict, destination.identify):
            destination.check_size(file)
    record_verdict(target, verdict, destination.identify)
    return archive


def wait_until_final(client: Client, job: str) -> JobView:
    """Wait until a job has finished and the root has reviewed it, which may repair rows or recheck pages."""
    while True:
        for view in client.watch(job):
            if not view.done:
                check_paused(view)
        client.warnings(job)
        if (view := client.job(job)).done:
            return view
