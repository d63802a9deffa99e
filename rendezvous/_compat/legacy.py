"""Released names that the project no longer uses. The aliases provide them under their original paths."""

from __future__ import annotations

import html
from collections.abc import Iterable

import attrs
import orjson

from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.spot_checks import CREDIT
from swarm.formatting import shell
from swarm.protocol.poll import ClaimLimits

__all__: list[str] = []


@attrs.frozen
class HeldResult:
    """A result that was held back for confirmation, and its worker."""

    worker: WorkerRow
    item: DoneItem


def credit(tx: Transaction, row: TaskRow, worker: WorkerRow) -> None:
    """Reassign a task that is about to complete."""
    row.worker, row.address, row.instance = worker.n, worker.ref.address, worker.ref.instance
    tx.db.write(CREDIT, [{"worker": worker.n, "seq": row.seq}])


def is_connected(limits: ClaimLimits | None, host: str) -> bool:
    """Return whether a worker probably has an open connection to a host."""
    return limits is not None and host in limits.hosts


def json_keys(values: Iterable[object]) -> str:
    """Encode values as the keys of a JSON object."""
    return orjson.dumps(dict.fromkeys(map(str, values))).decode()


def format_join_steps(link: str | None) -> str:
    """Return the HTML of the commands that start a worker from a checkout."""
    commands = {
        "install": "./scripts/setup && source .venv/bin/activate",
        "join": f"swarm-worker {shell.quote(link)}" if link else "swarm-worker 'LINK'",
    }
    items = "".join(f"<li><code id='{name}'>{html.escape(command)}</code></li>" for name, command in commands.items())
    return f"<ol class='steps'>{items}</ol>"
