"""The checks that keep a bad run from replacing an existing output."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from swarm.apps.crawler.outputs.incomplete import Identify, list_new_doubts, list_repeated_gaps
from swarm.apps.crawler.outputs.target import DATABASES, Target
from swarm.apps.crawler.reports.catalog import UNREADABLE
from swarm.apps.crawler.reports.decisions import PendingOutput, Replacement, may_replace
from swarm.client.jobs.report import JobReport, Severity
from swarm.errors import BadRun


def has_values(records: Iterable[Mapping[str, Any]]) -> bool:
    """Return whether any selector matched."""
    return any(value not in (None, "", []) for record in records for name, value in record.items() if name[:1] != "_")


def check_replacement(report: JobReport, target: Target, identify: Identify, *, has_new_data: bool) -> Replacement:
    """Return whether a run may replace an output's data, or raise ``BadRun`` if the run is bad or empty."""
    output = PendingOutput(
        has_new_data=has_new_data,
        has_previous_data=True,
        repeated_gaps=list_repeated_gaps(target, report, identify) if report.gaps else (),
        new_doubts=list_new_doubts(target, report, identify),
        is_table=target.format in DATABASES,
    )
    decision = may_replace(report, output)
    if decision is Replacement.BAD_RUN:
        hint = report.select(Severity.BAD)[0].message
        raise BadRun(f"{target.name} was not changed because this run looks broken", hint=hint)
    if decision is Replacement.EMPTY and any(gap.code == UNREADABLE.code for gap in report.gaps):
        raise BadRun(f"{target.name} was not changed because this run's results could not be read")
    if decision is Replacement.EMPTY:
        raise BadRun(f"{target.name} was not changed because this run extracted nothing")
    return decision
