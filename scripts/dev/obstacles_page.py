"""The reference page that lists why calls stay on the program's machine."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.apps.functions.pool.notices import _TEXTS
from swarm.apps.programs import reasons
from swarm.apps.programs.reasons import Obstacle


def obstacles() -> Iterator[str]:
    records = [one.about("…", "…", "…") for one in vars(reasons).values() if isinstance(one, Obstacle) and one.kind]
    observed = [reasons.describe_difference(kind, "PATH") for kind in _TEXTS]
    yield "# Why calls stay on your machine\n"
    yield 'A pool\'s notice says that a function "runs on this machine", and gives one of these causes.'
    yield "See [where calls run](placement.md) for the rules.\n"
    yield from _tabulate("The pool uses", [one for one in records if one.kind == reasons.USED])
    yield ""
    yield from _tabulate("A call stays because", [*observed, *(one for one in records if one.kind != reasons.USED)])


def _tabulate(heading: str, records: list[Obstacle]) -> Iterator[str]:
    yield f"| {heading} | Remedy |\n|---|---|"
    causes: dict[str, list[str]] = {}
    for record in records:
        cause = record.headline.removeprefix("its pool uses ").removesuffix(" (…)")
        causes.setdefault(" ".join(record.remedy.split()), []).append(cause)
    for remedy, texts in causes.items():
        yield f"| {'<br>'.join(texts)} | {remedy} |".replace("__", r"\_\_")
