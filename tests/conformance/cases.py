"""Conformance cases: recorded responses and their expected results, in one TOML file per subject."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import msgspec

from swarm.wire import NewTask

CASES: Final = Path(__file__).parent


class Case(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A page with its expected ``rows`` or failure ``reason``.

    Args:
        name: The test ID.
        path: The request path. The response is ``responses/PATH.http``.
        about: A one-line description.
        source: A bug report such as ``scrapy/scrapy#1234``, or the specification of the correct behaviour.
        extract: A selector per field. The default extracts the first heading as ``title``.
        each: A selector that yields one row per match.
        spec: Other fields of the scrape spec, such as ``ok_status``.
        robots: The path of the response to serve as robots.txt, if any.
        rows: The expected records, in order.
        reason: The expected failure reason.
    """

    name: str
    path: str
    about: str
    source: str | None = None
    extract: dict[str, str] = msgspec.field(default_factory=lambda: {"title": "h1::text"})
    each: str | None = None
    spec: dict[str, Any] = msgspec.field(default_factory=dict)
    robots: str | None = None
    rows: list[dict[str, Any]] | None = None
    reason: str | None = None

    def __post_init__(self) -> None:
        if (self.rows is None) == (self.reason is None):
            raise ValueError(f"{self.name}: set exactly one of rows and reason")

    def task(self, origin: str) -> NewTask:
        """Build the case's task, without retries."""
        spec = {"extract": self.extract, **({"each": self.each} if self.each else {}), **self.spec}
        return NewTask(kind="scrape", urls=(origin + self.path,), spec=spec, meta={"case": self.name}, max_attempts=1)


class Subject(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A file of cases."""

    case: list[Case]


def read_cases() -> list[Case]:
    """Load the cases of all subjects. Names must be unique."""
    cases: dict[str, Case] = {}
    for path in sorted(CASES.glob("*.toml")):
        for case in msgspec.toml.decode(path.read_bytes(), type=Subject).case:
            if case.name in cases:
                raise ValueError(f"{path.name}: duplicate case {case.name!r}")
            cases[case.name] = case
    return list(cases.values())
