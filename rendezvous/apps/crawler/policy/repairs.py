"""Rules for selector repairs: when one is due, whether it can be applied, and what it changes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from rendezvous.apps.crawler.policy.field_counts import page_letter
from rendezvous.apps.crawler.policy.fields import EMPTY, TYPES
from swarm.content.steps import DETAIL_URL, is_counted, selectors_of
from swarm.wire import ROW_SELECTOR, FieldWarning, JobView, SelectorRepair

#: The selectors that are options of their own.
OPTIONS: Final = {ROW_SELECTOR: "each", DETAIL_URL: "detail"}

Rows = Sequence[Mapping[str, Any]]


def list_undiagnosed(job: JobView) -> list[FieldWarning]:
    """Return the field warnings for which no new selector has been searched yet."""
    return [warning for warning in job.warnings if not (warning.is_bad_run or warning.diagnosis)]


def is_due(job: JobView) -> bool:
    """Return whether a job needs a repair or a search for selectors, and will get no more pages until then."""
    warnings = list_undiagnosed(job)
    return (job.awaits_repair or bool(warnings)) if job.done else any(warning.is_paused for warning in warnings)


def apply_repairs(spec: Mapping[str, Any], repairs: Iterable[SelectorRepair]) -> dict[str, Any]:
    """Return a spec with each repaired selector replaced, in order. Selectors that the user has changed are kept."""
    repaired = dict(spec)
    for repair in repairs:
        if (option := OPTIONS.get(repair.field)) and repaired.get(option) == repair.old:
            repaired[option] = repair.new
        for key in ("extract", "detail_extract"):
            selectors = repaired.get(key)
            if isinstance(selectors, dict) and selectors.get(repair.field) == repair.old:
                repaired[key] = {**selectors, repair.field: repair.new}
    return repaired


def is_affected(rows: Rows, repair: SelectorRepair) -> bool:
    """Return whether a page's rows show the breakage that a repair corrects."""
    if repair.field == ROW_SELECTOR:
        return all(page_letter(rows, name) == EMPTY for name in (rows[0] if rows else ()) if name[:1] != "_")
    return TYPES[page_letter(rows, repair.field)] in (TYPES[EMPTY], repair.broken_type)


def find_broken_type(field: str, pages: Iterable[tuple[Rows, Rows]]) -> str:
    """Return the type that a broken field usually has instead of its own, given each page's earlier and new rows."""
    letters = [(page_letter(earlier, field), page_letter(rows, field)) for earlier, rows in pages]
    changed = Counter(now for before, now in letters if before not in (EMPTY, now))
    return TYPES[max(changed, key=changed.__getitem__, default=EMPTY)]


def find_obstacle(
    repairs: Iterable[SelectorRepair],
    spec: Mapping[str, Any],
    earlier_spec: Mapping[str, Any],
    pages: Iterable[tuple[Rows, Rows]],
) -> str:
    """Return the reason that verified selectors must not be applied to a job's stored pages, or an empty string."""
    fields = {repair.field for repair in repairs}
    if spec.get("each") != earlier_spec.get("each") or any(
        selectors_of(spec).get(name) != selectors_of(earlier_spec).get(name) for name in fields
    ):
        return "the earlier run used another selector, which may have meant another value"
    follows_rows = spec.get("detail") or spec.get("download") or is_counted(spec)
    lost_rows = any(earlier and not rows for earlier, rows in pages)
    if (follows_rows and lost_rows) or not fields.isdisjoint((DETAIL_URL, *spec.get("download", ()))):
        return "the pages or files that the missing values lead to were not fetched"
    return ""
