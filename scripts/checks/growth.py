"""Resource sampling and leak detection for the soak and flood scripts."""

from __future__ import annotations

import contextlib
import itertools
import sqlite3
import statistics
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs

from harness.cpu_time import walk_process_tree

__all__ = [
    "COUNT_TOLERANCE",
    "Sample",
    "StorageSample",
    "Trend",
    "find_superlinear",
    "measure_storage",
    "sample_process",
    "trend",
]

#: Tolerated relative memory growth. Allocators and caches always fluctuate a little.
MEMORY_TOLERANCE = 0.02
#: Tolerated growth in threads or file descriptors, which vary with open connections.
COUNT_TOLERANCE = 3
#: Tolerated increase in storage per task: a factor, plus a constant number of rows, files or megabytes.
STORAGE_FACTOR, STORAGE_SLACK = 1.1, 10
MEGABYTE = 1e6

#: The number of finished tasks, and the storage used at that point.
StorageSample = tuple[int, Mapping[str, float]]


@attrs.frozen(kw_only=True)
class Sample:
    """The resource usage of a process tree at one moment.

    Args:
        at_s: the time of the sample.
        memory_mb: anonymous resident memory, which excludes the page cache.
        threads: the number of threads.
        descriptors: the number of open files and sockets.
    """

    at_s: float
    memory_mb: float
    threads: int
    descriptors: int

    def get(self, metric: str) -> float:
        """Return a metric by name."""
        return float(getattr(self, metric))


def sample_process(pid: int, *, at_s: float) -> Sample:
    """Measure a process and its descendants."""
    memory_mb, threads, descriptors = 0.0, 0, 0
    for member in walk_process_tree(pid):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # a child has exited
            status = dict(line.split(":", 1) for line in Path(f"/proc/{member}/status").read_text().splitlines())
            memory_mb += int(status["RssAnon"].split()[0]) * 1024 / MEGABYTE
            threads += int(status["Threads"])
            descriptors += sum(1 for _ in Path(f"/proc/{member}/fd").iterdir())
    return Sample(at_s=at_s, memory_mb=memory_mb, threads=threads, descriptors=descriptors)


@attrs.frozen(kw_only=True)
class Trend:
    """The trend of one metric.

    Args:
        median: its median value.
        growth: its increase from the first sample to the last, ignoring spikes.
        per_hour: the growth per hour.
        grew: whether the growth exceeds the tolerance.
    """

    median: float
    growth: float
    per_hour: float
    grew: bool


def trend(samples: Sequence[Sample], metric: str) -> Trend:
    """Estimate a metric's trend as the median of all pairwise slopes (the Theil-Sen estimator)."""
    points = [(sample.at_s, sample.get(metric)) for sample in samples]
    slope = statistics.median((b - a) / (later - early) for (early, a), (later, b) in itertools.combinations(points, 2))
    growth = slope * (points[-1][0] - points[0][0])
    median = statistics.median(value for _, value in points)
    allowed = MEMORY_TOLERANCE * median if metric == "memory_mb" else COUNT_TOLERANCE
    return Trend(median=median, growth=growth, per_hour=slope * 3600, grew=growth > allowed)


def measure_storage(directory: Path) -> Mapping[str, float]:
    """Count a directory's files, its megabytes and the rows in each of its SQLite tables."""
    result = defaultdict[str, float](float)
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):  # a temporary file was deleted
            if path.is_file():
                result["files"] += 1
                result["megabytes"] += path.stat().st_size / MEGABYTE
                if path.suffix in {".sqlite", ".db"}:
                    result.update(_rows(path))
    return result


def _rows(path: Path) -> dict[str, int]:
    with contextlib.closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True, timeout=60)) as database:
        tables = [name for (name,) in database.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")]
        return {name: database.execute(f'SELECT count(*) FROM "{name}"').fetchone()[0] for name in tables}


def find_superlinear(stored: Sequence[StorageSample]) -> dict[str, tuple[float, float]]:
    """Find storage metrics that grew faster than the number of tasks.

    Args:
        stored: three samples, in order.

    Returns:
        For each such metric, its growth per task in the first and the second interval.
    """
    (first, at_first), (second, at_second), (third, at_third) = stored
    result = {}
    for metric, now in at_third.items():
        before, after = at_second.get(metric, 0) - at_first.get(metric, 0), now - at_second.get(metric, 0)
        expected = before * (third - second) / max(1, second - first)
        if after > max(0.0, expected) * STORAGE_FACTOR + STORAGE_SLACK:
            result[metric] = (before / max(1, second - first), after / max(1, third - second))
    return result
