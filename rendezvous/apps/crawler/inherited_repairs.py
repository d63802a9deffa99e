"""Inheritance of repaired selectors by the later runs of a job."""

from __future__ import annotations

from msgspec.structs import replace

from rendezvous.apps.crawler.ledger.field_stats import build_run_key
from rendezvous.apps.crawler.ledger.repairs import RepairReader
from rendezvous.apps.crawler.policy.repairs import apply_repairs
from rendezvous.apps.crawler.since import Review
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import Submit
from swarm.wire import encode


async def inherit_repairs(op: Submit, *, ledger: Ledger, review: Review | None) -> Submit:
    """Replace the selectors that the previous run with ``--on-drop repair`` had to replace."""
    if op.job_named:  # a later part of a list must get the same selectors as the first
        if not any("extract" in task.spec for task in op.tasks):
            return op
        repairs = list(await ledger.read(lambda reader: RepairReader(reader).list_repairs(op.job), brief=True))
    elif op.on_drop == "repair":
        run, repairs = build_run_key(op.owner, op.crawl, op.name or op.job), []
        previous = await ledger.read(lambda reader: RepairReader(reader).find_last_repairable_run(run))
        if previous is not None:
            if review is not None:  # it may have finished a moment ago
                await review(previous)
            spec = op.tasks[0].spec
            for repair in await ledger.read(lambda reader: RepairReader(reader).list_repairs(previous)):
                if (repaired := apply_repairs(spec, [repair])) != spec:
                    spec, repairs = repaired, [*repairs, repair]
        op = replace(op, repairs=(run, encode(repairs).decode()))
    else:
        return op
    if not repairs:
        return op
    return replace(op, tasks=tuple(replace(task, spec=apply_repairs(task.spec, repairs)) for task in op.tasks))
