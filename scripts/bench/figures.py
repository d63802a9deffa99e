"""Benchmark results and their ratios."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence

import attrs


@attrs.frozen(kw_only=True)
class Figures:
    """One run of one system.

    Attributes:
        tasks: The number of tasks.
        took_s: Time from the first submission to the last result.
        latencies_s: Time from submission to result, per task.
        cpu_us: CPU microseconds per task, by component.
    """

    tasks: int
    took_s: float
    latencies_s: Sequence[float]
    cpu_us: Mapping[str, float]

    @property
    def per_s(self) -> float:
        return self.tasks / self.took_s

    def line(self) -> str:
        cpu = ", ".join(f"{part} {spent:.0f}" for part, spent in self.cpu_us.items())
        return (
            f"{self.per_s:8.0f}/s   p50 {quantile(self.latencies_s, 50) * 1e3:7.1f} ms"
            f"   p99 {quantile(self.latencies_s, 99) * 1e3:7.1f} ms   µs per task: {cpu}"
        )


def quantile(values: Sequence[float], percent: int) -> float:
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, len(ordered) * percent // 100)]


def ratio(ours: Sequence[Figures], theirs: Sequence[Figures]) -> str:
    """Format the median and range of the throughput ratios of paired runs."""
    pairs = [a.per_s / b.per_s for a, b in zip(ours, theirs, strict=True)]
    return f"x {statistics.median(pairs):.2f} ({min(pairs):.2f}–{max(pairs):.2f})"
