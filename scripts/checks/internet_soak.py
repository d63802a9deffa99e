"""The ``soak`` scenario of ``scripts/checks/internet``."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence

import attrs

from harness.internet_check.deployment import API_PORT, Deployment, Worker
from harness.scene import noop
from scripts.checks.growth import Sample, sample_process, trend
from swarm.wire.network import HOLE_PUNCH

#: The interval between tasks, and between samples of the root.
STEP_S = 5.0
REPORT_INTERVAL_S = 300.0
#: A short run reports more often, so that it has this many intervals.
MIN_INTERVALS = 4
MAX_DIALS_PER_MINUTE = 1.0


@attrs.frozen(kw_only=True)
class Dials:
    """The dials of each worker since it started.

    Args:
        at_s: the time of the count.
        connections: attempts to open a TCP connection, except to the root's API.
        circuits: attempts to punch a hole through a circuit.
    """

    at_s: float
    connections: list[int]
    circuits: list[int]


def soak(swarm: Deployment, *, workers: int, minutes: float) -> None:
    """Run workers behind NAT, half of them unpunchable, and check the root's resources and the workers' dials."""
    swarm.start_root(swarm.internet.add_host("server"), "--share")
    for number in range(workers):
        _start_worker(swarm, f"worker{number}", carrier=number % 2 == 1)
    print(f"{workers} workers have joined. Dials are per worker and minute.")
    print("minute  root MB  descriptors  connections  circuits  most dials  punched peers", flush=True)
    intervals = max(MIN_INTERVALS, round(60 * minutes / REPORT_INTERVAL_S))
    started_at = time.monotonic()
    samples: list[Sample] = []
    counts = [_count_dials(swarm.workers, at_s=0.0)]
    job = None
    for interval in range(1, intervals + 1):
        while (elapsed_s := time.monotonic() - started_at) < 60 * minutes * interval / intervals:
            swarm.wait_for(swarm.api.up, "the root to respond")
            job = swarm.api.submit([noop(size=1_000)], job=job)["job"]
            samples.append(sample_process(swarm.root.pid, at_s=elapsed_s))
            time.sleep(STEP_S)
        counts.append(_count_dials(swarm.workers, at_s=elapsed_s))
        _print_interval(swarm, samples[-1], counts[-2], counts[-1])

    completed = swarm.api.job(job)["counts"].get("completed", 0)
    print(f"{completed} of {len(samples)} tasks were completed after an offer")
    last_quarter = counts[-1 - intervals // 4]
    problems = [*_check_root(samples[len(samples) // 2 :]), *_check_dials(swarm.workers, last_quarter, counts[-1])]
    if completed < len(samples) - 1:  # the last may be running
        problems.append("some tasks were not completed")
    swarm.wait_for_gossip()
    print("every worker still receives gossip")
    assert not problems, "; ".join(problems)


def _start_worker(swarm: Deployment, name: str, *, carrier: bool) -> None:
    host = swarm.internet.add_router("router", carrier=carrier).add_host(name)
    host.count_dials("peers", f"oifname != lo ip daddr . tcp dport != {{ {swarm.root_host.ipv4} . {API_PORT} }}")
    worker = swarm.start_worker(name, host)
    swarm.wait_for(lambda: worker.read_status().get("receives_gossip"), f"{name} to hear gossip")


def _count_dials(workers: Sequence[Worker], *, at_s: float) -> Dials:
    return Dials(
        at_s=at_s,
        connections=[worker.host.read_counter("peers") for worker in workers],
        circuits=[len(worker.process.events("hole_punched", "hole_punch_failed")) for worker in workers],
    )


def _compute_rates(before: Dials, after: Dials) -> tuple[list[float], list[float], list[float]]:
    """Return each worker's connections, circuits and their sum, per minute."""
    minutes = (after.at_s - before.at_s) / 60
    connections = [(new - old) / minutes for old, new in zip(before.connections, after.connections, strict=True)]
    circuits = [(new - old) / minutes for old, new in zip(before.circuits, after.circuits, strict=True)]
    return connections, circuits, [sum(pair) for pair in zip(connections, circuits, strict=True)]


def _print_interval(swarm: Deployment, sample: Sample, before: Dials, after: Dials) -> None:
    connections, circuits, dials = _compute_rates(before, after)
    transports = [kind for worker in swarm.workers for kind in worker.read_status().get("transports", {}).values()]
    print(
        f"{after.at_s / 60:6.1f}  {sample.memory_mb:7.1f}  {sample.descriptors:11}  "
        f"{statistics.mean(connections):11.2f}  {statistics.mean(circuits):8.2f}  {max(dials):10.2f}  "
        f"{transports.count(HOLE_PUNCH):13}",
        flush=True,
    )


def _check_root(samples: Sequence[Sample]) -> list[str]:
    problems = []
    for metric in ("memory_mb", "descriptors"):
        result = trend(samples, metric)
        print(f"second half: the root's {metric} changed by {result.growth:+.1f}, around {result.median:.1f}")
        if result.grew:
            problems.append(f"the root's {metric} grew")
    return problems


def _check_dials(workers: Sequence[Worker], before: Dials, after: Dials) -> list[str]:
    _, _, dials = _compute_rates(before, after)
    print(f"last quarter: {statistics.mean(dials):.2f} dials per worker and minute, and at most {max(dials):.2f}")
    problems = []
    if busy := [worker.name for worker, rate in zip(workers, dials, strict=True) if rate >= MAX_DIALS_PER_MINUTE]:
        problems.append(f"these workers still dial once a minute or more: {', '.join(busy)}")
    for event in ("hole_punched", "hole_punch_failed"):
        if not any(worker.process.events(event) for worker in workers):
            problems.append(f"no worker logged {event}")
    return problems
