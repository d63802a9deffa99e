"""The ``swarm-worker status`` command."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.worker.options import data_option, load_settings
from swarm.system.process.command_line import Command
from swarm.system.text.durations import age
from swarm.system.text.terminal import escape_line, fit

if TYPE_CHECKING:
    from swarm.worker.status import WorkerStatus

EXIT_NOT_RUNNING: Final = 1


@click.command(
    cls=Command,
    examples=[
        ("show what the worker is doing", "swarm-worker status"),
        ("show another worker on this machine", "swarm-worker status --data ~/second-worker"),
    ],
    context_settings={"help_option_names": ["-h", "--help"]},
)
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def status(as_json: bool, **options: Any) -> int:
    """Show this machine's worker: its limits, running functions, peers, traffic and earnings.

    If the worker is not running, show the figures of its last run and exit with code 1.
    """
    import msgspec

    from swarm.cli.worker.update.failures import read_failure
    from swarm.protocol.identity import is_locked, read_address
    from swarm.system.process.log_sentences import add_remedy
    from swarm.worker.status import WorkerStatus, describe_stale_worker, read_status

    directory = load_settings(options).data.expanduser()
    read_address(directory)  # fails if this is not a worker's directory
    is_running = is_locked(directory)
    saved, age_s = read_status(directory) or (WorkerStatus(), None)
    if not is_running:  # a worker that was killed could not record this
        saved = saved.as_stopped()
    elif warning := describe_stale_worker(directory):
        click.echo(fit(warning, sys.stderr), err=True)
    if as_json:
        click.echo(msgspec.json.encode(msgspec.structs.asdict(saved) | {"age_s": age_s and round(age_s, 1)}).decode())
    else:
        for line in filter(None, _describe(saved, age_s)):
            click.echo(fit(line, sys.stdout))
    if failure := read_failure(directory):
        text = f"warning: The last automatic update failed: {escape_line(failure.reason)}"
        click.echo(fit(add_remedy(text, failure.todo) if is_running else text, sys.stderr), err=True)
    return 0 if is_running else EXIT_NOT_RUNNING


def _describe(saved: WorkerStatus, age_s: float | None) -> Iterator[str | None]:
    from swarm.cli.worker.display import (
        CONNECTING,
        describe_arrivals,
        describe_connections,
        describe_credit,
        describe_faults,
        describe_network,
        describe_out_of_reach,
        describe_peer_problem,
        describe_reason,
        describe_sites,
        describe_summary,
        describe_usage,
        format_status_line,
    )
    from swarm.worker.status import SAVE_INTERVAL_S

    if saved.state == "stopped":
        yield "The worker is not running."
        if saved.summary and age_s is not None:
            yield f"Its last run ended {age(age_s)} ago."
            yield format_status_line(saved)
    elif age_s is None:
        yield "The worker is running, but has saved no status. Its disk may be full."
    else:
        if age_s > 2 * SAVE_INTERVAL_S:
            yield f"This status is {age(age_s)} old. The worker may be suspended, or its disk may be full."
        yield from describe_summary(saved) or [CONNECTING]
        yield from (describe_network(saved), describe_connections(saved), describe_out_of_reach(saved))
        yield from (describe_arrivals(saved), describe_credit(saved))
        yield from (describe_peer_problem(saved), describe_faults(saved), describe_sites(saved), describe_reason(saved))
        yield from describe_usage(saved)
        if saved.summary:
            yield format_status_line(saved)
