"""The ``swarm doctor`` command."""

from __future__ import annotations

import itertools
import os
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from swarm.cli.base import EXIT_REFUSED, as_json, is_logged_in
from swarm.cli.doctor.finding import Finding, FindingLevel, from_error, warning, wrong
from swarm.cli.output import print_json_lines
from swarm.client.address import normalize_root_url
from swarm.client.profile import profile_path, read_profile
from swarm.errors import ConfigurationError, SwarmError
from swarm.system.process.command_line import Command
from swarm.system.text.terminal import escape_line, fit, unwrap

if TYPE_CHECKING:
    from swarm.cli.doctor.plan import Check

#: The time limit for all checks together. Each request has a much shorter timeout.
TIMEOUT_S: Final = 30.0
SYMBOLS: Final = {"ok": ("✓", "green"), "warning": ("!", "yellow"), "wrong": ("✗", "red")}
#: Display names for checks. The JSON output keeps the stable names on the left.
LABELS: Final = {"door": "API", "public door": "public URL", "fault": "error"}


@click.command(
    cls=Command,
    short_help="Diagnose problems and suggest fixes.",
    examples=[
        ("check your login, and any root or worker on this machine", "swarm doctor"),
        ("check a root without an API key", "swarm doctor --url https://root.example"),
        ("check a root or worker with a custom data directory", "swarm doctor --data ~/second-worker"),
        ("list only the problems", "swarm doctor --json | jq 'select(.verdict != \"ok\")'"),
    ],
)
@click.option("--url", metavar="URL", help="Check only the root at this URL.")
@click.option("--data", type=click.Path(path_type=Path), help="Check only this data directory and its root.")
@as_json
def doctor(url: str | None, data: Path | None, as_json: bool) -> int:
    """Diagnose problems and suggest fixes.

    Checks the root that you are logged in to, your account and jobs, and any root or worker on this machine. Exits with
    code 1 if a check fails. Warnings (!) do not affect the exit code.
    """
    from swarm.cli.doctor.plan import check_browser, check_sandbox, plan

    login, findings = None, []
    if data is None and is_logged_in():
        try:
            profile = read_profile(os.environ)
            login = (profile.url, profile.key)
        except ConfigurationError as exc:
            findings.append(from_error("login", exc))
        path = profile_path(os.environ)
        if path.exists() and path.stat().st_mode & 0o077:
            findings.append(warning("login", f"other users can read your API key in {path}", f"chmod 600 {path}"))
    with _spinner("looking for local roots and workers"):  # may ask peers whether a stopped root has moved
        checks = plan(normalize_root_url(url) if url else None, data, login, os.environ)
    if not (checks or findings):
        findings.append(
            warning(
                "login", "not logged in, and no root or worker found on this machine", "swarm login URL, or --url URL"
            )
        )
    if url is None:
        checks["the browser"] = partial(check_browser, os.environ)
        checks["the sandbox"] = check_sandbox
    verdicts = set()
    for finding in [*findings, *_run_checks(checks)] if as_json else _print_findings(findings, checks):
        verdicts.add(finding.verdict)
        if as_json:
            print_json_lines([finding])
    return EXIT_REFUSED if FindingLevel.WRONG in verdicts else 0


def _print_findings(initial: list[Finding], checks: Mapping[str, Check]) -> Iterator[Finding]:
    """Print and yield findings as they arrive, showing a spinner in between."""
    findings = itertools.chain(initial, _run_checks(checks))
    while True:
        with _spinner("checking"):
            finding = next(findings, None)
        if finding is None:
            return
        symbol, colour = SYMBOLS[finding.verdict]
        verdict = f"{symbol} {finding.verdict:<8}"
        label = f"{verdict} {LABELS.get(finding.check, finding.check):<12} "
        line = fit(label + escape_line(finding.says), sys.stdout, indent=len(label))
        if finding.next_step:  # on a terminal it has its own line, with room for a command
            margin = "\n" + " " * len(verdict) if sys.stdout.isatty() else ""
            line += fit(f"{margin} → {escape_line(finding.next_step)}", sys.stdout)
        click.echo(click.style(verdict, fg=colour) + line.removeprefix(verdict), file=unwrap(sys.stdout))
        yield finding


def _spinner(message: str) -> AbstractContextManager[object]:
    """Return a context that shows a spinner if stderr is a terminal. It is not reusable: a restart erases lines."""
    if not sys.stderr.isatty():
        return nullcontext()
    from rich.console import Console

    return Console(file=unwrap(sys.stderr)).status(escape_line(message))


def _run_checks(checks: Mapping[str, Check]) -> Iterator[Finding]:
    """Run the checks concurrently and yield their findings in order."""
    from multiprocessing import TimeoutError as PoolTimeoutError
    from multiprocessing.pool import ThreadPool  # its threads do not block the program's exit

    if not checks:
        return
    deadline = time.monotonic() + TIMEOUT_S
    with ThreadPool(len(checks)) as pool:
        pending = {name: pool.apply_async(_run_check, (check,)) for name, check in checks.items()}
        for name, result in pending.items():
            try:
                yield from result.get(max(0.0, deadline - time.monotonic()))
            except PoolTimeoutError:
                yield wrong("deadline", f"{name}: no response within {TIMEOUT_S:.0f} s", "try again later")


def _run_check(check: Check) -> list[Finding]:
    """Collect a check's findings. An unhandled error becomes the last finding."""
    findings: list[Finding] = []
    try:
        findings.extend(check())
    except SwarmError as exc:
        findings.append(from_error("fault", exc, "rerun swarm doctor; if the error persists, see the root's log"))
    return findings
