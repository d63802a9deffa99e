"""The rule that a run with new gaps or doubts must not replace an output with fewer whole rows.

Outputs have no place for a verdict, so this machine keeps a marker for each output that such a run wrote.
One line identifies the content, one has the gaps, and one has the doubts. Any other output is assumed to have neither.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Set
from pathlib import Path
from typing import Any, Final, NamedTuple

from swarm.apps.crawler.outputs.spool import MARKER_SUFFIX, spool_directory
from swarm.apps.crawler.outputs.target import DATABASES, Target
from swarm.apps.crawler.reports.catalog import UNFINISHED
from swarm.client.jobs.report import JobFinding, JobReport, Severity
from swarm.client.joins import ERROR
from swarm.client.results import WARNING
from swarm.errors import BadRun
from swarm.model import TaskId
from swarm.system.text.counts import number_of

#: Returns a value that changes when anything replaces an output's content, or None if the content cannot be read.
Identify = Callable[[], str | None]
#: A doubt's count varies with the site's content. Four small pages after three are the same doubt, but forty are not.
DOUBT_GROWTH: Final = 2


class _Marker(NamedTuple):
    """The counts of an output's gaps and doubts, which earlier releases did not all record."""

    gaps: Mapping[str, int] = {}
    doubts: Mapping[str, int] = {}


def list_repeated_gaps(target: Target, report: JobReport, identify: Identify) -> list[JobFinding]:
    """Return a run's gaps that the run which wrote an output had too, with at least the same count."""
    before = Counter((_read_marker(target, identify) or _Marker()).gaps)
    after = _count_gaps(report)
    return [gap for gap in report.gaps if after[_name_gap(gap)] <= before[_name_gap(gap)]]


def list_new_doubts(target: Target, report: JobReport, identify: Identify) -> list[JobFinding]:
    """Return a run's doubts that the run which wrote an output did not have, or had far less often."""
    doubts = report.select(Severity.DOUBT)
    if not doubts:
        return []
    before = Counter((_read_marker(target, identify) or _Marker()).doubts)
    after = _count_doubts(report)
    return [doubt for doubt in doubts if after[doubt.code] > DOUBT_GROWTH * before[doubt.code]]


def _count_doubts(report: JobReport) -> Counter[str]:
    counts: Counter[str] = Counter()
    for doubt in report.select(Severity.DOUBT):
        counts[doubt.code] += max(doubt.count, 1)
    return counts


def _count_gaps(report: JobReport) -> Counter[str]:
    counts: Counter[str] = Counter()
    for gap in report.gaps:
        counts[_name_gap(gap)] += max(gap.count, 1)
    return counts


def _name_gap(gap: JobFinding) -> str:
    # One page can lead to any number of rows, so a crawl must have stopped or failed at the same pages.
    if gap.source == "skip" or gap.code == UNFINISHED.code:
        return gap.message
    return f"{gap.source}:{gap.code}:{gap.checksum}"


def _read_marker(target: Target, identify: Identify) -> _Marker | None:
    """Return the marker of an output's current content, or None if it has none."""
    try:
        identity, *lines = _locate_marker(target).read_text().splitlines()
        return _Marker(*map(json.loads, lines[:2])) if identity == identify() else None
    except (OSError, ValueError):
        return None


def list_skippable_tasks(
    target: Target, run: str, known: Set[TaskId], identify: Identify, *, has_previous: bool
) -> Set[TaskId]:
    """Return those of an output's ``known`` tasks that have no gap, so that the verdict need not see their results.

    A table can have the rows of results with gaps: if the run has finished, or if an earlier release wrote them. Rows
    do not name their release, so this one keeps a marker for each run that it starts in a table.

    Doubts come from samples of all results, so no task is skipped if the output ``has_previous`` data.
    """
    if target.format not in DATABASES:
        return frozenset() if has_previous else known
    try:
        started = _locate_marker(target).with_suffix(f".{hashlib.sha256(run.encode()).hexdigest()[:16]}.started")
        if not known:
            started.touch()
    except OSError:  # without the marker, every result is read again
        return frozenset()
    if started.exists() and not has_previous and _read_marker(target, identify) is None:
        return known
    return frozenset()


def check_rows(target: Target, before: int, rows: Iterable[Mapping[str, Any]]) -> None:
    """Raise ``BadRun`` if fewer than ``before`` of the new rows are whole."""
    total = partial = 0
    for row in rows:
        total += 1
        partial += bool(row.get(ERROR) or row.get(WARNING))
    if total - partial < before:
        after = f"{total}, of which {partial} may lack values" if partial else total
        raise describe_kept_output(target.name, f"it would replace {number_of(before, 'row')} with {after}")


def check_bytes(target: Target, before: int, after: int) -> None:
    """Raise ``BadRun`` if an archive would shrink."""
    if after < before:
        raise describe_kept_output(target.name, f"it would replace {number_of(before, 'byte')} with {after}")


def describe_kept_output(name: str, reason: str) -> BadRun:
    """Return the error for an output that a run with new gaps or doubts may not replace."""
    return BadRun(f"{name} was not changed because this run may lack data, and {reason}")


def record_verdict(target: Target, report: JobReport, identify: Identify) -> None:
    """Remember the gaps and doubts of an output that has just been written."""
    doubts = _count_doubts(report)
    with contextlib.suppress(OSError):  # the state directory may be read-only, and an unmarked output is protected
        if (report.is_complete and not doubts) or (identity := identify()) is None:
            _locate_marker(target).unlink()
        else:
            _locate_marker(target).write_text(f"{identity}\n{json.dumps(_count_gaps(report))}\n{json.dumps(doubts)}")


def _locate_marker(target: Target) -> Path:
    location = target.location if "://" in target.location else os.path.realpath(target.location)
    digest = hashlib.sha256(repr([location, target.table]).encode()).hexdigest()
    return spool_directory(os.environ) / f"{digest[:32]}{MARKER_SUFFIX}"
