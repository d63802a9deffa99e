"""Verification of a job archive, for ``swarm verify``."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING

from swarm.cli.base import print_notice, print_warning
from swarm.cli.output import counts_text
from swarm.cli.results.archives import open_archive, report_gaps
from swarm.cli.results.fields import print_repairs, print_warnings
from swarm.cli.results.verdicts import print_budget_stop
from swarm.cli.tables import print_pairs
from swarm.errors import InvalidArchive
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.apps.crawler.outputs.car.reader import Archive
    from swarm.apps.crawler.outputs.car.writer import WrittenArchive
    from swarm.client.results import Result
    from swarm.content.manifest import Manifest
    from swarm.protocol.archives import ArchivedTask


class WorkerTotals:
    """The number of each worker's results, with the times of its first and last."""

    def __init__(self) -> None:
        self._results: Counter[str] = Counter()
        self._times: dict[str, tuple[float, float]] = {}

    def record(self, task: ArchivedTask, manifest: Manifest | None) -> None:
        if task.worker is not None:
            at = task.finished_at or 0.0
            first, last = self._times.get(task.worker, (at, at))
            self._times[task.worker] = min(first, at), max(last, at)
            self._results[task.worker] += 1

    def describe(self) -> Iterator[tuple[str, str]]:
        """Yield two labelled lines per worker. An address and two times do not fit in 80 columns."""
        for worker, count in sorted(self._results.items()):
            first, last = (time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(at)) for at in self._times[worker])
            yield "worker", worker
            yield "", f"{number_of(count, 'result')}, {first} to {last} UTC"


def verify_archive(argument: str, signer: str | None, ipfs: str, timeout_s: float) -> None:
    """Check an archive's signature and every block, and print who fetched its pages.

    Raises:
        SwarmError: The archive is invalid, unsigned, or signed with another key than ``signer``.
    """
    from swarm.apps.crawler.outputs.car.transport import connect_archive
    from swarm.apps.crawler.outputs.car.writer import write_archive

    def reject_unreadable(result: Result) -> None:
        if result.problem is not None:
            raise InvalidArchive(f"{argument}: result {result.cid} of task {result.task} is invalid: {result.problem}")

    totals = WorkerTotals()
    with open_archive(argument, ipfs, timeout_s) as archive, connect_archive(archive) as client:
        signature = archive.summary.signature
        if signature is not None and signer not in (None, signature.key):
            raise InvalidArchive(f"{argument} is signed by {signature.key}, not by {signer}")
        rebuilt = write_archive(client, archive.cid, lambda *_: None, each=reject_unreadable, inspect=totals.record)
        check_rebuilt(archive, rebuilt)
        archive.read_remaining_blocks()
    if signature is None:
        raise InvalidArchive(
            f"{argument} is complete but not signed, so nothing proves where it came from",
            hint="export the job again from its root",
        )
    job = archive.job
    pairs = {"archive": archive.cid, "job": job.id, "name": job.name, "tasks": counts_text(job)}
    counts = {"pages": rebuilt.pages, "rows": rebuilt.rows}
    print_pairs([*pairs.items(), *counts.items(), ("signed by", signature.key), *totals.describe()])
    print_repairs(job)
    print_warnings(job.warnings)
    print_budget_stop(job)
    report_gaps(job)
    print_notice("every block and the signature are valid")
    if signer is None:
        print_warning("anyone can sign an archive; pass --signer with the key of a swarm that you trust")


def check_rebuilt(archive: Archive, rebuilt: WrittenArchive) -> None:
    """Raise ``InvalidArchive`` if an archive has anything but what follows from its summary and task list."""
    if rebuilt.cid != archive.cid:
        changed = ((name, cid) for name, cid in archive.entries.items() if rebuilt.entries[name] != cid)
        name, cid = next(changed, ("its directory", archive.cid))
        raise InvalidArchive(f"{archive.name} was modified: {name} (block {cid}) does not match the job's results")
