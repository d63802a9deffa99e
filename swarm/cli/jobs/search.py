"""The ``swarm search`` command."""

from __future__ import annotations

import click

from swarm.cli.base import as_json, connect, print_notice
from swarm.cli.output import print_json_lines
from swarm.cli.tables import Short, print_table
from swarm.system.process.command_line import Command
from swarm.system.text.ids import shorten_address, shorten_id
from swarm.wire.summaries import SearchMatch, SearchResults


@click.command(
    cls=Command,
    short_help="Find jobs, tasks and workers.",
    examples=[
        ("find jobs and workers by name", "swarm search attic"),
        ("identify a short ID", "swarm search 7f3a9c1e"),
    ],
)
@click.argument("text")
@as_json
def search(text: str, as_json: bool) -> None:
    """Find your jobs and tasks. Operators search all of them, and the workers too.

    TEXT is part of a job's or worker's name, an ID or its last eight characters, or a worker's address.
    """
    with connect() as client:
        results = client._connection.call("GET", "/v1/search", SearchResults, params={"q": text})
    if as_json:
        print_json_lines(results.matches)
    else:
        rows = ((match.type, _format_id(match), match.name, match.status) for match in results.matches)
        print_table(("type", "ID", "name", "status"), rows, empty="nothing matches", cut=("name",))
    if results.has_more:
        print_notice("there are more matches; enter more of the name")


def _format_id(match: SearchMatch) -> Short:
    if match.type == "worker":
        return Short(match.id, shorten_address(match.id.partition(":")[0]))
    return Short(match.id, shorten_id(match.id))
