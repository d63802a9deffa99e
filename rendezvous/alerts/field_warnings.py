"""Messages and repair commands for field warnings."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from typing import Final

from rendezvous.ledger.jobs.field_stats import FieldRun, StoredWarning
from rendezvous.policy.field_counts import Example, FieldCounts
from rendezvous.policy.fields import EMPTY, TYPES, Drop
from swarm.wire import FieldWarning, encode

__all__: list[str] = []

#: The maximum number of fields in a suggested command.
MAX_COMMAND_FIELDS: Final = 5


def build_warnings(
    run: FieldRun, drops: Sequence[tuple[str, str, Drop]], before: FieldCounts | None
) -> Iterator[StoredWarning]:
    """Build a job's warnings, and truncate each field's series so that later runs are compared with its good part."""
    hint = _build_repair_command([name for name, _, _ in drops], run)
    for name, kind, drop in drops:
        example = _find_example(name, drop.letter, run.counts, before)
        warning = _build_warning(kind, drop, example, run, hint=hint, name=name)
        run.counts.end_series(name, kind, drop, before)
        yield StoredWarning(job=run.n, field=name, warning=encode(warning).decode())


def _find_example(name: str, letter: str, *runs: FieldCounts | None) -> Example | None:
    """Return a value that the field had before it broke."""
    examples_per_run = [counts.fields[name].examples for counts in runs if counts is not None and name in counts.fields]
    return next((examples[letter] for examples in examples_per_run if letter in examples), None)


def _build_warning(
    kind: str, drop: Drop, example: Example | None, run: FieldRun, *, name: str, hint: str
) -> FieldWarning:
    such_as = "" if example is None else f", such as {example.value}"
    before = f"{drop.found_before} of {drop.pages_before} pages like {kind} had"
    after = f"{drop.found or 'none'} of the last {drop.pages} {'have' if drop.found > 1 else 'has'}"
    if drop.new_letter == EMPTY:
        message = f"{name} is missing: {before} it{such_as}; {after} it"
    else:
        type_ = f"{'an' if drop.letter == 'o' else 'a'} {TYPES[drop.letter]}"
        message = f"{name} changed type to {TYPES[drop.new_letter]}: {before} {type_}{such_as}; {after} one"
    return FieldWarning(
        field=name,
        message=message,
        hint=hint,
        pages=tuple(run.counts.latest.get(kind, ())),
        is_stored=not _fails_without(name, run),
        is_paused=run.pauses,
        is_missing=drop.new_letter == EMPTY,
    )


def _fails_without(name: str, run: FieldRun) -> bool:
    """Return whether a page without the field fails and is not stored. In a crawl it only yields no row."""
    return not run.is_crawl and name in run.counts.asked.get("require", ())


def _build_repair_command(dropped: Sequence[str], run: FieldRun) -> str:
    """Return the command that extracts the rows again, from the stored pages if possible."""
    spec = run.counts.asked
    is_stored = not any(_fails_without(name, run) for name in dropped)
    command = f"swarm parse {run.id}" if is_stored else "swarm submit LIST"
    if "each" in spec and len(dropped) == len(spec["extract"]):  # there are no rows at all
        each_option, dropped = " --each 'NEW SELECTOR'", ()
    else:
        each_option = f" --each {shlex.quote(spec['each'])}" if "each" in spec else ""
    others = {name: selector for name, selector in spec["extract"].items() if name not in dropped}
    unchanged = others.items() if len(others) <= MAX_COMMAND_FIELDS else ()
    fields = [f" -e {shlex.quote(f'{name}={selector}')}" for name, selector in unchanged]
    fields += [f" -e {shlex.quote(name)}='NEW SELECTOR'" for name in dropped[:MAX_COMMAND_FIELDS]]
    required = () if is_stored else spec["require"][:MAX_COMMAND_FIELDS]
    return f"{command}{each_option}{''.join(fields)}{''.join(f' --require {shlex.quote(name)}' for name in required)}"
