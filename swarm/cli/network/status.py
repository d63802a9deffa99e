"""The ``swarm status`` and ``swarm workers`` commands."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

import click

from swarm.cli.base import Command, as_json, connect, print_notice
from swarm.cli.output import format_time, number_of, print_json, print_json_lines
from swarm.cli.tables import Short, print_pairs, print_table
from swarm.eth.amounts import format_eth
from swarm.formatting.durations import age
from swarm.formatting.ids import shorten_address, shorten_id
from swarm.formatting.sizes import format_bytes

__all__: list[str] = []


@click.command(
    cls=Command, examples=[("refresh every two seconds", "watch swarm status"), ("print JSON", "swarm status --json")]
)
@as_json
def status(as_json: bool) -> None:
    """Summarise the swarm (operators only). --json has more details."""
    with connect() as client:
        response = client.status()
    if as_json:
        print_json(response)
    else:
        entries = [
            (name, describe(entry)) for field, name, describe in _LIST_FIELDS for entry in response.get(field, [])
        ]
        print_pairs([*_summarize(response), *entries])


def _summarize(status: Mapping[str, Any]) -> Iterator[tuple[str, object]]:
    def join(counts: Mapping[str, int]) -> str:
        return ", ".join(f"{count:,} {name}" for name, count in counts.items() if count) or "none"

    yield "swarm", f"{status['name']}, version {status['version']}, up for {age(status['uptime_s'])}"
    slots = f"; {status['free_slots']:,} of {status['slots']:,} slots free" if status["slots"] else ""
    yield "workers", join(status["workers"]) + slots
    yield "tasks", join(status["tasks"])
    if (counted := Counter(status.get("counted", {})))["tasks_done"] or counted["requests_sent"]:
        amounts = f"{number_of(counted['tasks_done'], 'task')}, {number_of(counted['requests_sent'], 'request')}"
        yield "work", f"{amounts} and {format_bytes(counted['bytes_downloaded'])} since the workers started"
    if (free_bytes := status.get("store_free_bytes")) is not None:
        yield "store", f"{format_bytes(free_bytes)} free"
    yield "peer", status.get("peer") or "peer-to-peer networking is off"
    if accounts := status.get("awaiting_funding"):
        yield "funding", f"awaited by {number_of(accounts, 'account')}"


def _format_action(action: Mapping[str, Any]) -> str:
    return f"{format_time(float(action['at']))} {action['who']}: {action['act']} {action['subject']} ({action['why']})"


def _format_alert(alert: Mapping[str, Any]) -> str:
    return f"{alert['code']}: {alert['message']}; {alert['hint']}"


def _format_pause(pause: Mapping[str, Any]) -> str:
    scope = " ".join(part for part in (pause["scope"], pause.get("name")) if part)
    return f"{scope} since {format_time(float(pause['since']))}, by {pause['who']}: {pause['why']}"


def _format_quarantine(rule: Mapping[str, Any]) -> str:
    author = rule.get("who") or "the root"
    host = "every site" if rule["host"] == "*" else rule["host"]
    return f"{rule['worker']} on {host} for another {rule['left_s']:.0f} s, by {author}: {rule['why']}"


def _format_approval(approval: Mapping[str, Any]) -> str:
    return f"{approval['name']} {', '.join(approval['versions'])}"


#: Status fields that get one line per item, as (field, label, formatter).
_LIST_FIELDS: Final = (
    ("alerts", "alert", _format_alert),
    ("stalls", "stall", _format_alert),
    ("paused", "paused", _format_pause),
    ("quarantines", "quarantine", _format_quarantine),
    ("approved", "approved version", _format_approval),
    ("acts", "operator", _format_action),
)


@click.command(cls=Command, examples=[("list all workers", "swarm workers")])
@as_json
def workers(as_json: bool) -> None:
    """List the swarm's workers (operators only)."""
    with connect() as client:
        views = list(client.workers())
    if as_json:
        print_json_lines(views)
        return
    columns = ["name", "worker", "status", "active", "slots", "done", "failed", "failed checks", "last seen", "version"]
    optional = ["version", "failed checks", "slots", "last seen"]
    if has_peers := any(worker.get("gossip") or _count_peers(worker) for worker in views):
        columns += ["peers", "gossip", "connections", "peer ID"]
        optional.insert(0, "peer ID")
    if is_paid := any("earnings" in worker for worker in views):
        columns += ["paid", "pending"]
    if is_paid or has_peers:
        optional += ["active", "worker", "failed"]
    rows = (
        [*_worker_row(view), *(_list_peers(view) if has_peers else ()), *(_list_earnings(view) if is_paid else ())]
        for view in views
    )
    print_table(columns, rows, empty="no workers yet", optional=optional, cut=("name",))
    if is_paid and len({worker["payout"] for worker in views}) < len(views):
        print_notice("workers that share a payout address show its total earnings")
    for worker in views:
        if stall := worker.get("stall"):
            message = f"{worker.get('name') or worker['address']}: {stall['message']}; {stall['hint']}"
            print_notice(message)


def _list_earnings(worker: Mapping[str, Any]) -> tuple[str, str]:
    return format_eth(worker["earnings"]["paid_wei"]), format_eth(worker["earnings"]["pending_wei"])


def _count_peers(worker: Mapping[str, Any]) -> int:
    return int((worker.get("stats") or {}).get("peers", 0))


def _list_peers(worker: Mapping[str, Any]) -> tuple[object, ...]:
    peer_id, peers = worker.get("peer_id"), _count_peers(worker)
    state = (None, None) if worker.get("status") == "offline" else (peers, "yes" if worker.get("gossip") else "no")
    return *state, _list_transports(worker), peer_id and Short(peer_id, f"…{shorten_id(peer_id)}")


def _list_transports(worker: Mapping[str, Any]) -> str:
    """Count a worker's connections by kind. Each entry is one word, so that a narrow column wraps between them."""
    counts = Counter((worker.get("network") or {}).get("transports", {}).values())
    return " ".join(f"{transport}:{count}" for transport, count in sorted(counts.items()))


def _worker_row(worker: Mapping[str, Any]) -> tuple[object, ...]:
    stats = worker.get("stats") or {}
    seen = worker.get("last_seen_s")
    return (
        f"{worker.get('name') or ''} (trusted)".lstrip() if worker.get("is_trusted") else worker.get("name"),
        Short(worker["address"], shorten_address(worker["address"])),
        stall["code"] if (stall := worker.get("stall")) else worker.get("status"),
        worker.get("active"),
        worker.get("slots"),
        stats.get("tasks_done", 0),
        stats.get("tasks_failed", 0),
        worker.get("refuted", 0),
        None if seen is None else f"{age(float(seen))} ago",
        worker.get("version"),
    )
