"""``swarm doctor``: find what is wrong, and say the next step."""

from __future__ import annotations

import itertools
import os
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from swarm.cli.base import EXIT_REFUSED, Command, as_json, is_logged_in

if TYPE_CHECKING:
    from swarm.doctor.finding import Finding
    from swarm.doctor.plan import Check

#: All checks together; each answer is waited for much shorter.
PATIENCE_S: Final = 30.0
SYMBOLS: Final = {"ok": ("✓", "green"), "warning": ("!", "yellow"), "wrong": ("✗", "red")}


@click.command(
    cls=Command,
    short_help="Find what is wrong, and say the next step.",
    examples=[
        ("where one is logged in, or runs a root or a worker", "swarm doctor"),
        ("a door, as somebody without a key", "swarm doctor --url https://root.example"),
        ("a worker or a root that keeps its data elsewhere", "swarm doctor --data ~/second-worker"),
        ("what needs somebody, for a script", "swarm doctor --json | jq 'select(.verdict != \"ok\")'"),
    ],
)
@click.option("--url", help="Look at this door alone.")
@click.option("--data", type=click.Path(path_type=Path), help="Look at this data directory and its door alone.")
@as_json
def doctor(url: str | None, data: Path | None, as_json: bool) -> int:
    """Find what is wrong, and say the next step.

    Looks at the door that you are logged in to, at what your key may see, and at the root and the worker of this
    machine. The exit code is 0 where nothing is wrong, else 1; a warning (!) isn't wrong.
    """
    from swarm.api.address import door_address
    from swarm.cli.output import print_json_lines
    from swarm.doctor.finding import Verdict, of_fault, warning
    from swarm.doctor.plan import plan
    from swarm.errors import ConfigurationError
    from swarm.profile import profile_path, read_profile

    login, found = None, []
    if data is None and is_logged_in():
        try:
            profile = read_profile(os.environ)
            login = (profile.url, profile.key)
        except ConfigurationError as fault:
            found.append(of_fault("login", fault))
        path = profile_path(os.environ)
        if path.exists() and path.stat().st_mode & 0o077:
            found.append(warning("login", f"others may read {path}, which holds your key", f"chmod 600 {path}"))
    with _waiting("looking for what concerns this machine"):  # peers are asked where a root went that is stopped here
        checks = plan(door_address(url) if url else None, data, login, os.environ)
    if not (checks or found):
        found.append(warning("login", "none, and neither a root nor a worker is here", "swarm login URL, or --url URL"))
    verdicts = set()
    for finding in [*found, *_run(checks)] if as_json else _shown(found, checks):
        verdicts.add(finding.verdict)
        if as_json:
            print_json_lines([finding])
    return EXIT_REFUSED if Verdict.WRONG in verdicts else 0


def _shown(found: list[Finding], checks: Mapping[str, Check]) -> Iterator[Finding]:
    """Print findings as they come; on a terminal it shows below them who is asked."""
    waiting = _waiting(f"asking {', '.join(checks)}")
    findings = itertools.chain(found, _run(checks))
    while True:
        with waiting:
            finding = next(findings, None)
        if finding is None:
            return
        symbol, colour = SYMBOLS[finding.verdict]
        step = f" → {finding.next_step}" if finding.next_step else ""
        said = f"{finding.check:<12} {finding.says}{step}"
        text = "".join(each if each.isprintable() else " " for each in said)  # doors and nodes say what they like
        click.echo(f"{click.style(f'{symbol} {finding.verdict:<8}', fg=colour)} {text}")
        yield finding


def _waiting(why: str) -> AbstractContextManager[object]:
    """Show on a terminal why nothing comes yet."""
    if not sys.stderr.isatty():
        return nullcontext()
    from rich.console import Console

    return Console(stderr=True).status(why)


def _run(checks: Mapping[str, Check]) -> Iterator[Finding]:
    """Make all checks at once; what they found comes in their order."""
    from multiprocessing import TimeoutError as TooLate
    from multiprocessing.pool import ThreadPool  # the end of the program waits for none of its threads

    from swarm.doctor.finding import wrong

    if not checks:
        return
    give_up_at = time.monotonic() + PATIENCE_S
    with ThreadPool(len(checks)) as pool:
        asked = {name: pool.apply_async(_make, (check,)) for name, check in checks.items()}
        for name, answer in asked.items():
            try:
                yield from answer.get(max(0.0, give_up_at - time.monotonic()))
            except TooLate:
                yield wrong("deadline", f"{name}: no answer within {PATIENCE_S:.0f} s", "try again later")


def _make(check: Check) -> list[Finding]:
    """All that a check found, up to a fault that it doesn't know itself."""
    from swarm.doctor.finding import of_fault
    from swarm.errors import SwarmError

    found: list[Finding] = []
    try:
        found.extend(check())
    except SwarmError as fault:
        found.append(of_fault("fault", fault, "swarm doctor again; if it stays, the root's log says more"))
    return found
