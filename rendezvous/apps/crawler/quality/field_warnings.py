"""Messages and repair commands for field warnings."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Any, Final

from rendezvous.apps.crawler.ledger.field_stats import FieldRun, StoredWarning
from rendezvous.apps.crawler.policy.field_counts import Example, FieldCounts
from rendezvous.apps.crawler.policy.fields import EMPTY, TYPES, Drop
from rendezvous.apps.crawler.policy.repairs import OPTIONS, apply_repairs
from swarm.system.text import shell
from swarm.wire import ROW_SELECTOR, FieldWarning, SelectorRepair, encode

#: The maximum number of fields in a suggested command.
MAX_COMMAND_FIELDS: Final = 5
_PLACEHOLDER: Final = "NEW SELECTOR"


def build_warnings(
    run: FieldRun, drops: Sequence[tuple[str, str, Drop]], before: FieldCounts | None
) -> Iterator[StoredWarning]:
    """Build a job's warnings, and truncate each field's series so that later runs are compared with its good part."""
    hint = build_repair_command([name for name, _, _ in drops], run)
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
        is_stored=not (run.fails_without(name) or _is_joined(run)),
        is_paused=run.pauses,
        is_missing=drop.new_letter == EMPTY,
    )


def build_repair_command(
    dropped: Sequence[str], run: FieldRun, found: Sequence[SelectorRepair] = (), solved: Container[str] = ()
) -> str:
    """Return the command that extracts the rows again, from the stored pages if possible.

    Args:
        dropped: The broken fields.
        run: Their job.
        found: The verified selectors.
        solved: The fields that those restore. The others get a placeholder.
    """
    spec = apply_repairs(run.counts.asked, found)
    unsolved = [name for name in dropped if name not in solved]
    has_no_rows = "each" in spec and not found and set(unsolved).issuperset(spec["extract"])
    if _is_joined(run):
        return _build_crawl_command(spec, [ROW_SELECTOR] if has_no_rows else unsolved, found)
    is_stored = not any(map(run.fails_without, dropped))
    words = ["swarm", "parse", run.id] if is_stored else ["swarm", "submit", "LIST"]
    if "each" in spec:
        words += ["--each", shell.quote(_PLACEHOLDER if has_no_rows else spec["each"])]
        unsolved = [] if has_no_rows else unsolved
    others = {name: selector for name, selector in spec["extract"].items() if name not in unsolved}
    for name, selector in others.items():
        if len(others) <= MAX_COMMAND_FIELDS or name in solved:
            words += ["-e", shell.quote(f"{name}={selector}")]
    words += [f"-e {shell.quote(name)}={shell.quote(_PLACEHOLDER)}" for name in unsolved[:MAX_COMMAND_FIELDS]]
    words += [f"--require {shell.quote(name)}" for name in (() if is_stored else spec["require"][:MAX_COMMAND_FIELDS])]
    return " ".join(words)


def _is_joined(run: FieldRun) -> bool:
    """Return whether a job's rows depend on several pages, so that ``swarm parse`` cannot rebuild them."""
    return any(key in run.counts.asked for key in ("detail", "download", "unique"))


def _build_crawl_command(spec: Mapping[str, Any], unsolved: Sequence[str], found: Sequence[SelectorRepair]) -> str:
    """Return the options of a crawl that must change."""
    selectors = {repair.field: repair.new for repair in found} | dict.fromkeys(unsolved, _PLACEHOLDER)
    words = ["swarm crawl ..."]
    for name, selector in selectors.items():
        if name in OPTIONS:
            words.append(f"--{OPTIONS[name]} {shell.quote(selector)}")
        else:
            flag = "--detail-extract" if name in spec.get("detail_extract", ()) else "-e"
            words.append(f"{flag} {shell.quote(name)}={shell.quote(selector)}")
    return " ".join(words)
