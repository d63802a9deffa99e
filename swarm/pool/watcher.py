"""Checks that keep a pool from waiting or wasting gas in silence."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from swarm.client import Client, Result
from swarm.content.call_reports import decode_report
from swarm.errors import ConfigurationError
from swarm.eth.job_costs import PaidJob, find_warnings
from swarm.formatting import shell
from swarm.formatting.ids import shorten_address
from swarm.formatting.terminal import escape_line, escape_text
from swarm.functions.definitions import Definition
from swarm.jobs.job_options import JobOptions
from swarm.model import TERMINAL, UNCONFIRMED, JobId, RefusalCode, Status, TaskId
from swarm.pool.calls import PendingCall
from swarm.pool.results import Function
from swarm.wire.workers import Stall

__all__: list[str] = []

#: The worker does not have the function, its version or a label.
_MISSING: Final = frozenset({RefusalCode.KIND_UNSUPPORTED, RefusalCode.REQUIRES_UNMET})
#: Refusals that last until a person acts.
_LASTING: Final = _MISSING | {
    RefusalCode.DECLINED,
    RefusalCode.PAUSED,
    RefusalCode.QUARANTINED,
    RefusalCode.VERSION_NOT_APPROVED,
    RefusalCode.WORKER_STALLED,
    RefusalCode.WORKER_TOO_SMALL,
}
#: The number of checks for which a finished call's result may be on its way.
MAX_DELIVERY_CHECKS: Final = 30

_log = logging.getLogger("swarm.pool")


def warn_of_gas(client: Client, options: JobOptions) -> None:
    """Warn if the gas for a job's calls would cost more than their rewards."""
    paid_job = PaidJob.growing(
        "call", reward_wei=options.reward_wei, budget_wei=options.budget_wei, settle=options.settle
    )
    for warning in find_warnings(paid_job, client.account(), channel_option='settle="channel"'):
        _log.warning("%s", warning)


def describe_no_worker(definition: Definition, labels: Sequence[str], *, sends_code: bool) -> str:
    command = _format_command(definition, labels, sends_code=sends_code)
    if sends_code:
        return f"No worker accepts your code, so {definition.name}() is waiting. To start one, run:\n  {command}"
    return f"No worker has {definition.name}(), so its calls are waiting. To start one, run:\n  {command}"


def _format_command(definition: Definition, labels: Sequence[str], *, sends_code: bool) -> str:
    option = "--accept-code" if sends_code else f"--tasks {shell.quote(definition.target)}"
    return f"swarm-worker LINK {option}" + "".join(f" --label {shell.quote(label)}" for label in labels)


class Watcher:
    """A reporter of the reasons why a job's calls do not run. It logs each reason once, when it begins."""

    def __init__(self, client: Client, job: JobId, labels: Sequence[str], *, is_local: bool = False) -> None:
        self._client = client
        self._job = job
        self._labels = labels
        self._is_local = is_local
        self._warnings: dict[str, str] = {}
        self._doubts: set[str | None] = set()
        self._faults: set[str] = set()
        self._differences: set[tuple[str, str]] = set()
        #: For each call that has finished but is still pending, the number of checks that have found it.
        self._undelivered: dict[TaskId, int] = {}

    def check(self, calls: Iterable[PendingCall]) -> bool:
        """Check the oldest call of each function, and return whether the stream of results has missed one.

        That happens if the root archives or restores its events while the pool is disconnected.

        Raises:
            SwarmError: The local swarm has stopped or is too small, or the root has lost a call.
        """
        oldest: dict[str, tuple[TaskId, PendingCall]] = {}
        for call in calls:
            if call.task_id is not None and call.definition.name not in oldest:
                oldest[call.definition.name] = (call.task_id, call)
        if not oldest:
            return False
        whys = {task: self._client.why(task) for task, _ in oldest.values()}
        job = self._client.job(self._job)  # read last, so that its stalls include any that a call has met
        stalls = job.stalls
        self._warn_of_faults(job.faults)
        warnings = {stall.message: f"{stall.message}; {stall.hint}" for stall in stalls}
        undelivered = {}
        is_reading = self._client._is_reading_results(self._job)  # a large result may take long
        for task, call in oldest.values():
            why = whys[task]
            if why["status"] in TERMINAL:
                undelivered[task] = 0 if is_reading else self._undelivered.get(task, 0) + 1
            elif why["status"] == Status.PENDING and (warning := self._explain(call, why, stalls)):
                warnings[call.definition.name] = warning
        for subject in warnings.keys() - self._warnings.keys():
            _log.warning("%s", escape_text(warnings[subject]))
        self._warnings = warnings
        self._undelivered = undelivered
        return MAX_DELIVERY_CHECKS in undelivered.values()

    def check_result(self, result: Result, function: Function) -> None:
        """Warn if a result was accepted without the spot check that it was due, or if its worker's modules differ."""
        if differences := _read_differences(result):
            self._warn_of_differences(result, function, differences)
        if result.reason == UNCONFIRMED and result.detail not in self._doubts:
            self._doubts.add(result.detail)
            hint = f"To count such results, run: swarm show {self._job}"
            _log.warning("Task %s completed, but %s. %s", result.task, result.detail, hint)

    def _warn_of_differences(self, result: Result, function: Function, differences: Iterable[str]) -> None:
        if function.is_sent:
            message = f"Results may differ, because {function.name}() sees other values of these globals:"
            remedy = "Workers import your modules again, so pass the values as arguments."
        else:
            worker = (result.worker if result.manifest is None else result.manifest.worker) or ""
            message = f"Results may differ from this program's, because worker {shorten_address(worker)} has:"
            remedy = "Update that worker, and restart it."
        new = [difference for difference in differences if (message, difference) not in self._differences]
        self._differences.update((message, difference) for difference in new)
        if new:
            _log.warning("%s\n%s", "\n  ".join(map(escape_line, (message, *new))), remedy)

    def _warn_of_faults(self, faults: Iterable[Stall]) -> None:
        for fault in faults:
            if fault.message not in self._faults:
                self._faults.add(fault.message)
                _log.warning("%s", escape_text(f"{fault.message}; {fault.hint}"))

    def _explain(self, call: PendingCall, why: Mapping[str, Any], stalls: Sequence[Stall]) -> str | None:
        """Explain why no worker takes a pending call. Return None if one will, or if a stall gives the reason."""
        definition = call.definition
        codes = {worker.get("refusal", {}).get("code") for worker in why.get("workers", ())}
        if not codes <= _LASTING:
            return None
        if self._is_local and RefusalCode.WORKER_TOO_SMALL in codes:
            hint = "reserve less; a local pool has as many cores as max_workers says"
            raise ConfigurationError(f"{definition.name}() cannot run here: {why['message']}", hint=hint)
        if not codes <= _MISSING:
            if any(stall.message in why["message"] for stall in stalls):
                return None
            return f"Calls of {definition.name}() are waiting: {why['message']}."
        if self._is_local:  # its worker has every function, and is offline only after the machine has slept
            return None
        if call.function.is_sent or RefusalCode.REQUIRES_UNMET not in codes:
            return describe_no_worker(definition, self._labels, sends_code=call.function.is_sent)
        command = _format_command(definition, self._labels, sends_code=False)
        return (
            f"No worker can run version {definition.version} of {definition.name}(), so its calls are waiting.\n"
            f"To see what each worker lacks, run:\n  swarm why {why['task']}\n"
            f"To start one that can, give it this release and source file, and run:\n  {command}"
        )


def _read_differences(result: Result) -> tuple[str, ...]:
    if result.manifest is not None and result.manifest.outcomes:
        return result.manifest.outcomes[0].differences
    return decode_report(result.report).differences if result.report else ()
