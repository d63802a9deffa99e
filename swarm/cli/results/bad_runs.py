"""Reporting and accepting bad or incomplete runs on the command line."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from swarm.apps.crawler.outputs.target import TABLE, Target
from swarm.system.process.command_line import print_error
from swarm.system.text import shell

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.errors import BadRun


def has_content(target: Target) -> bool:
    return target.has_content or Path(target.location).is_dir()


def accept_run(client: Client, job: str) -> None:
    """Clear all of a job's warnings, which makes it the baseline for later runs."""
    if fields := [warning.field for warning in client.warnings(job)]:
        client.end_warnings(job, fields, "accepted")


def report_kept_output(error: BadRun, job: str, target: Target, *, output_format: str | None, chosen: str) -> None:
    """Print that an output was kept, and the command that replaces it anyway.

    ``output_format`` is the ``--format`` option, and ``chosen`` the flags that select rows, joined by ``+``.
    """
    command = ["swarm", "results", job, "--accept", "-o", target.name]
    command += ["-f", output_format] if output_format else []
    command += ["--table", target.table] if target.table != TABLE else []
    command += [f"--{flag}" for flag in chosen.split("+") if flag]
    print_error(str(error), f"to see its rows: {shell.join(command[:3])}\nto write them anyway: {shell.join(command)}")
