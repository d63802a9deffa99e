"""Export of a job to a CAR file or object."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from swarm.apps.crawler.outputs.car.writer import WrittenArchive, write_archive
from swarm.apps.crawler.outputs.destination import Destination
from swarm.apps.crawler.outputs.guard import check_replacement
from swarm.apps.crawler.outputs.incomplete import record_verdict
from swarm.apps.crawler.reports.decisions import Replacement
from swarm.client.job_polling import check_paused
from swarm.errors import ConfigurationError
from swarm.ipfs.car_file import CarWriter
from swarm.model import Status

if TYPE_CHECKING:
    from swarm.apps.crawler.outputs.target import Target
    from swarm.apps.crawler.reports.builder import ReportBuilder
    from swarm.client.client import Client, Result
    from swarm.wire import JobView


def save_archive(
    client: Client, builder: ReportBuilder, target: Target, *, each: Callable[[Result], object], force: bool
) -> WrittenArchive | None:
    """Wait for a job to finish, and write its archive. Return None if all tasks failed and an earlier file was kept.

    ``each`` must add the results to ``builder``.

    Raises:
        BadRun: An earlier file was kept because the run is bad, has no pages, or may lack data and is smaller.
    """
    destination = Destination(target)
    builder.job = job = wait_until_final(client, builder.job.id)
    is_guarded = not force and destination.read_size() != 0
    check = partial(check_replacement, target=target, identify=destination.identify)
    has_pages = job.counts.get(Status.FAILED, 0) < job.total
    if is_guarded and not has_pages and check(builder.build(), has_new_data=False) is Replacement.ALL_FAILED:
        for result in client.results(job.id):
            each(result)
        return None
    with destination.open(None) as file:
        if not file.seekable():
            raise ConfigurationError(f"{target.name}: an archive cannot be written to a pipe", hint="use a file")
        with contextlib.closing(CarWriter(file)) as car:
            archive = write_archive(client, job.id, car.put, each=each)
            car.finish(archive.cid)
        report = builder.finish(client)
        if is_guarded and check(report, has_new_data=bool(archive.pages or archive.rows)) is Replacement.UNLESS_SMALLER:
            destination.check_size(file)
    record_verdict(target, report, destination.identify)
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
