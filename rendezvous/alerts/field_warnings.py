"""The text of field warnings: what broke, and the command that repairs it."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from typing import Final

from rendezvous.ledger.jobs.field_stats import FieldRun, KeptWarning
from rendezvous.policy.field_counts import Example, FieldCounts
from rendezvous.policy.fields import EMPTY, TYPES, Drop
from swarm.wire import FieldWarning, encode

__all__: list[str] = []

#: The maximum number of fields in a suggested command.
FIELDS_NAMED: Final = 5


def build_warnings(
    run: FieldRun, drops: Sequence[tuple[str, str, Drop]], before: FieldCounts | None
) -> Iterator[KeptWarning]:
    """Build a job's warnings, and truncate each field's series so that later runs are compared with its good part."""
    hint = _repair([name for name, _, _ in drops], run)
    for name, kind, drop in drops:
        example = _example(name, drop.letter, run.counts, before)
        warning = _warning(kind, drop, example, run, hint=hint, name=name)
        run.counts.end_series(name, kind, drop, before)
        yield KeptWarning(job=run.n, field=name, warning=encode(warning).decode())


def _example(name: str, letter: str, *runs: FieldCounts | None) -> Example | None:
    """Return a value that the field had before it broke."""
    seen = [counts.fields[name].examples for counts in runs if counts is not None and name in counts.fields]
    return next((examples[letter] for examples in seen if letter in examples), None)


def _warning(kind: str, drop: Drop, example: Example | None, run: FieldRun, *, name: str, hint: str) -> FieldWarning:
    such_as = "" if example is None else f", such as {example.value}"
    was = f"{drop.found_before} of {drop.pages_before} pages like {kind} had"
    now = f"{drop.found or 'none'} of the last {drop.pages} {'have' if drop.found > 1 else 'has'}"
    if drop.gives == EMPTY:
        message = f"{name} is missing: {was} it{such_as}; {now} it"
    else:
        type_ = f"{'an' if drop.letter == 'o' else 'a'} {TYPES[drop.letter]}"
        message = f"{name} is {TYPES[drop.gives]} now: {was} {type_}{such_as}; {now} one"
    return FieldWarning(
        field=name,
        message=message,
        hint=hint,
        pages=tuple(run.counts.latest.get(kind, ())),
        is_stored=not _fails(name, run),
        is_paused=run.pauses,
        is_missing=drop.gives == EMPTY,
    )


def _fails(name: str, run: FieldRun) -> bool:
    """Return whether a page without the field fails and is not stored. In a crawl it only yields no row."""
    return not run.is_crawl and name in run.counts.asked.get("require", ())


def _repair(dropped: Sequence[str], run: FieldRun) -> str:
    """Return the command that extracts the rows again, from the stored pages if possible."""
    asked = run.counts.asked
    is_stored = not any(_fails(name, run) for name in dropped)
    command = f"swarm parse {run.id}" if is_stored else "swarm submit LIST"
    if "each" in asked and len(dropped) == len(asked["extract"]):  # there are no rows at all
        rows, dropped = " --each 'NEW SELECTOR'", ()
    else:
        rows = f" --each {shlex.quote(asked['each'])}" if "each" in asked else ""
    others = {name: selector for name, selector in asked["extract"].items() if name not in dropped}
    kept = others.items() if len(others) <= FIELDS_NAMED else ()
    fields = [f" -e {shlex.quote(f'{name}={selector}')}" for name, selector in kept]
    fields += [f" -e {shlex.quote(name)}='NEW SELECTOR'" for name in dropped[:FIELDS_NAMED]]
    required = () if is_stored else asked["require"][:FIELDS_NAMED]
    return f"{command}{rows}{''.join(fields)}{''.join(f' --require {shlex.quote(name)}' for name in required)}"
