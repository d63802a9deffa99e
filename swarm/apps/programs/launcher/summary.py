"""The lines with which ``swarm python`` ends."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from swarm.apps.programs.counts import Pools, Work
from swarm.apps.programs.verdict import RunSummary
from swarm.system.text.counts import list_names, number_of
from swarm.system.text.durations import format_run_time

#: Splitting calls that are shorter on average would save less than further processes take to start.
_LONG_CALL_S: Final = 3.0
_SPLIT_ADVICE: Final = (
    "It made at most {peak} at a time, but the pool had {processes:,} processes.\n"
    "To use them all, split the work into at least {processes:,} calls that run together.\n"
    "Note that os.cpu_count() counts only the cores of this machine."
)
#: ``--with-local`` is suggested if it would have saved this much time, and this share of the program's.
_MIN_SAVING_S: Final = 1.0
_MIN_SAVED_SHARE: Final = 0.15
_MAX_CAUSES: Final = 3


class JobTotals(NamedTuple):
    """What the broker has seen of a program's jobs.

    Attributes:
        jobs: Those that have had results.
        tasks: The number of completed tasks.
        machines: The number of workers that have returned results.
        is_local: They belong to the local swarm.
        peak_calls: The largest number of unfinished calls.
        processes: The fewest processes that a pool has had.
    """

    jobs: frozenset[str] = frozenset()
    tasks: int = 0
    machines: int = 0
    is_local: bool = False
    peak_calls: int = 0
    processes: float = math.inf


def describe_run(
    own: Work,
    jobs: Mapping[str, Work],
    totals: JobTotals,
    pools: Pools,
    elapsed_s: float,
    *,
    is_resumed: bool = False,
    verdict: RunSummary | None = None,
) -> str | None:
    """Return the summary, if any call has run. ``jobs`` lacks those of ``swarm.Pool`` and of the program's forks."""
    sent = _add_up(jobs.values())
    if not (totals.jobs <= jobs.keys() or own.calls):
        return f"{number_of(totals.tasks, 'task', grouped=True)} completed on {_name_machines(totals)}."
    if not (own.calls or sent.calls):
        return None
    times = f"{format_run_time(own.took_s + sent.took_s)} in total; the program took {format_run_time(elapsed_s)}."
    if verdict is not None and verdict.count_calls():
        pronoun = "It" if own.calls + sent.calls == 1 else "They"
        summary = f"{verdict.describe_work(own.calls)}\n{pronoun} took {times}{_name_unchecked(pools)}"
    else:
        summary = _describe_lanes(own, sent, totals, pools, times)
    summary = "\n".join([summary, *_list_causes(pools, verdict)])
    # A resumed run makes only the calls that remain, and python would not use this machine any better.
    if is_resumed or totals.is_local or not sent.calls:
        return summary
    return "\n".join(filter(None, (summary, _advise(sent, totals, pools, elapsed_s))))


def _describe_lanes(own: Work, sent: Work, totals: JobTotals, pools: Pools, times: str) -> str:
    if own.calls and sent.calls and not totals.is_local:
        others = number_of(totals.machines, "other machine")
        counts = f"{_count(own.calls)} ran here, and {sent.calls:,} on {others}."
        return f"{counts}\nThey took {times}{_name_unchecked(pools)}"
    machines = _name_machines(totals) if sent.calls else "this machine"
    return f"{_count(own.calls + sent.calls)} on {machines} took {times}"


def _name_machines(totals: JobTotals) -> str:
    return "this machine" if totals.is_local else number_of(totals.machines, "machine")


def _list_causes(pools: Pools, verdict: RunSummary | None) -> list[str]:
    causes = [f"{subject} stayed here, because {cause}." for subject, cause in pools.staying.items()][:_MAX_CAUSES]
    if verdict is None:
        return causes
    if not verdict.count_calls():
        return verdict.describe_idle()  # it has the cause
    return causes + verdict.describe_idle()


def _name_unchecked(pools: Pools) -> str:
    names = [f"{name}()" for name in sorted(pools.unchecked) if pools.applied[name]]
    return f"\nResults of {list_names(names)} were not compared between machines." if names else ""


def _add_up(jobs: Collection[Work]) -> Work:
    longest_s = max((one.longest_s for one in jobs), default=0.0)
    return Work(sum(one.calls for one in jobs), sum(one.took_s for one in jobs), longest_s)


def _advise(sent: Work, totals: JobTotals, pools: Pools, elapsed_s: float) -> str | None:
    if sent.took_s / sent.calls >= _LONG_CALL_S and 0 < totals.peak_calls < totals.processes:
        peak = number_of(totals.peak_calls, "long call", grouped=True)
        return _SPLIT_ADVICE.format(peak=peak, processes=totals.processes)
    if not pools.waited_s:
        return None
    processes = sent.took_s / pools.waited_s + pools.own_processes  # the workers' share of them is what they achieved
    saved_s = pools.waited_s - max(sent.took_s / processes, sent.longest_s)
    if saved_s < max(_MIN_SAVING_S, _MIN_SAVED_SHARE * elapsed_s):
        return None
    return f"With swarm python --with-local, this machine could save about {format_run_time(saved_s)}."


def _count(calls: int) -> str:
    return number_of(calls, "call", grouped=True)
