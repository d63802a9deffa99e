"""The ``swarm status`` and ``swarm workers`` commands."""

from __future__ import annotations

import itertools
import re
import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import click
import msgspec

from swarm.cli.base import as_json, connect, print_notice
from swarm.cli.output import format_time, print_json, print_json_lines
from swarm.cli.tables import Short, print_pairs, print_table
from swarm.client.jobs.code_workers import ACCEPT_HINT, describe_refusing_workers, has_accepting_worker, may_send_code
from swarm.content.calls import ANY_SENDER, describe_senders, list_functions
from swarm.errors import ApiError
from swarm.eth.amounts import format_eth
from swarm.model import RefusalCode
from swarm.system.process.command_line import Command
from swarm.system.text.counts import number_of
from swarm.system.text.durations import age, format_run_time
from swarm.system.text.ids import shorten_address, shorten_id, shorten_version
from swarm.system.text.sizes import format_bytes
from swarm.wire.components import Components

MAX_FUNCTIONS: Final = 5
MAX_SENDERS: Final = 5
_PUBLIC_RESULTS: Final = "public: the root's Kubo shares them with other machines"
_SENDERS_COLUMN: Final = "accepts code from"
#: ``ADDRESS:INSTANCE`` is too long for a line of a terminal.
_WORKER_ID: Final = re.compile(r"\b(0x[0-9a-fA-F]{40}):[\w-]+")
#: The columns of ``swarm workers`` that a narrow terminal omits, in this order.
_OPTIONAL_COLUMNS: Final = ("peer ID", "version", "failed checks", "slots", "last seen")
_OPTIONAL_IN_WIDE_TABLES: Final = ("active", "worker", "failed", "connections", "gossip")
_OPTIONAL_COLUMNS_WITH_CORES: Final = (
    *("functions", "peer ID", "slots", "version", "failed checks", "active", "last seen"),
    *("worker", "connections", "gossip", "peers", "memory"),
)


@click.command(
    cls=Command, examples=[("refresh every two seconds", "watch swarm status"), ("print JSON", "swarm status --json")]
)
@as_json
def status(as_json: bool) -> None:
    """Summarise the swarm. --json has more details. A requester sees only who can read results."""
    with connect() as client:
        try:
            response = client.status()
        except ApiError as exc:
            if exc.code != RefusalCode.FORBIDDEN:
                raise
            response = msgspec.to_builtins(client.account())
    if as_json:
        print_json(response)
    elif "role" in response:
        results = _PUBLIC_RESULTS if response.get("are_results_public") else "not published to IPFS peers"
        print_pairs([("account", f"{response['owner']}; only operators see the swarm's totals"), ("results", results)])
    else:
        entries = [
            (name, describe(entry)) for field, name, describe in _LIST_FIELDS for entry in response.get(field, [])
        ]
        if sys.stdout.isatty():
            entries = [(name, _WORKER_ID.sub(lambda match: shorten_address(match[1]), text)) for name, text in entries]
        print_pairs([*_summarize(response), *entries])


def _summarize(status: Mapping[str, Any]) -> Iterator[tuple[str, object]]:
    def join(counts: Mapping[str, int]) -> str:
        return ", ".join(f"{count:,} {name}" for name, count in counts.items() if count) or "none"

    yield "swarm", f"{status['name']}, version {status['version']}, up for {age(status['uptime_s'])}"
    yield "workers", join(status["workers"]) + _describe_slots(status)
    if cores := status.get("cores"):
        busy = status.get("busy_cores", 0)
        yield "cores", f"{busy:,} busy, {cores - busy:,} free"
    yield from _describe_functions(status.get("functions", {}))
    yield from _describe_senders(status)
    yield "tasks", join(status["tasks"])
    if (counted := Counter(status.get("counted", {})))["tasks_done"] or counted["requests_sent"]:
        amounts = f"{number_of(counted['tasks_done'], 'task')}, {number_of(counted['requests_sent'], 'request')}"
        yield "work", f"{amounts} and {format_bytes(counted['bytes_downloaded'])} since the workers started"
    if (free_bytes := status.get("store_free_bytes")) is not None:
        yield "store", f"{format_bytes(free_bytes)} free"
    if status.get("are_results_public"):
        yield "results", _PUBLIC_RESULTS
    yield "peer", status.get("peer") or "peer-to-peer networking is off"
    yield from msgspec.convert(status.get("components", {}), Components).describe()
    if pending_wei := int(status.get("pending_wei", 0)):
        yield "rewards", f"{format_eth(pending_wei)} pending"
    if accounts := status.get("awaiting_funding"):
        yield "funding", f"awaited by {number_of(accounts, 'account')}"


def _describe_slots(status: Mapping[str, Any]) -> str:
    """Describe the slots, unless the swarm runs only function calls, which they do not limit."""
    has_other_tasks = status["tasks"].get("active", 0) > status.get("active_calls", 0)
    runs_calls = status.get("functions") or status.get("code_workers") or status.get("code_workers_by_sender")
    if not status["slots"] or (runs_calls and not has_other_tasks):
        return ""
    return f"; {status['free_slots']:,} of {status['slots']:,} slots free"


def _describe_functions(functions: Mapping[str, Mapping[str, int]]) -> Iterator[tuple[str, object]]:
    for index, (name, versions) in enumerate(itertools.islice(functions.items(), MAX_FUNCTIONS)):
        counts = (f"{shorten_version(version)} on {number_of(count, 'worker')}" for version, count in versions.items())
        yield "" if index else "functions", f"{name}: version {', '.join(counts)}"
    if len(functions) > MAX_FUNCTIONS:
        yield "", f"and {len(functions) - MAX_FUNCTIONS:,} more, which swarm workers lists"


def _describe_senders(status: Mapping[str, Any]) -> Iterator[tuple[str, object]]:
    counts = list(status.get("code_workers_by_sender", {}).items())
    if workers := status.get("code_workers"):
        counts.insert(0, (ANY_SENDER, workers))
    for index, (sender, count) in enumerate(counts[:MAX_SENDERS]):
        yield "" if index else "sent code", f"accepted from {sender} by {number_of(count, 'worker')}"
    if len(counts) > MAX_SENDERS:
        yield "", f"and from {len(counts) - MAX_SENDERS:,} more, which swarm workers lists"


def _format_action(action: Mapping[str, Any]) -> str:
    reason = f" ({action['why']})" if action["why"] else ""
    return f"{format_time(float(action['at']))} {action['who']}: {action['act']} {action['subject']}{reason}"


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
    """List the swarm's workers."""
    with connect() as client:
        views = list(client.workers())
        refusal = None
        if views and not as_json and may_send_code(client):
            owner = client.account().owner
            if not has_accepting_worker(views, owner):  # otherwise, the others may be meant only for crawling
                refusal = describe_refusing_workers(views, owner)
    if as_json:
        print_json_lines(views)
        return
    _print_workers(views)
    if sys.stdout.isatty():
        _print_functions(views)
        _print_senders(views)
    if refusal is not None:
        print_notice(f"{refusal}; {ACCEPT_HINT}")
    if any("earnings" in worker for worker in views) and len({worker["payout"] for worker in views}) < len(views):
        print_notice("workers that share a payout address show its total earnings")
    for worker in views:
        if stall := worker.get("stall"):
            message = f"{worker.get('name') or worker['address']}: {stall['message']}; {stall['hint']}"
            print_notice(message)


def _print_workers(views: Sequence[Mapping[str, Any]]) -> None:
    columns = ["name", "worker", "status", "active", "slots", "done", "failed", "failed checks", "last seen", "version"]
    rows = [list(_worker_row(view)) for view in views]
    if any(worker.get("gossip") or _count_peers(worker) for worker in views):
        columns += ["peers", "gossip", "connections", "peer ID"]
        rows = [[*row, *_list_peers(view)] for row, view in zip(rows, views, strict=True)]
    if any("earnings" in worker for worker in views):
        columns += ["paid", "pending"]
        rows = [[*row, *_list_earnings(view)] for row, view in zip(rows, views, strict=True)]
    if any("active_calls" in worker for worker in views):
        columns += ["cores busy", "functions"]
        rows = [[*row, _format_cores(view), _format_functions(view)] for row, view in zip(rows, views, strict=True)]
    _add_senders(columns, rows, views)
    _add_memory(columns, rows, views)
    _add_time(columns, rows, views)
    print_table(columns, rows, empty="no workers yet", optional=_list_optional_columns(columns), cut=("name",))


def _add_senders(columns: list[str], rows: list[list[object]], views: Sequence[Mapping[str, Any]]) -> None:
    """Add the column of accepted senders, except on a terminal, which gets a separate table."""
    senders = [_format_senders(view) for view in views]
    if any(senders) and not sys.stdout.isatty():
        columns.append(_SENDERS_COLUMN)
        for row, text in zip(rows, senders, strict=True):
            row.append(text)


def _format_senders(worker: Mapping[str, Any]) -> str | None:
    return describe_senders(worker.get("kinds", {}), worker.get("labels", ()))


def _print_senders(views: Sequence[Mapping[str, Any]]) -> None:
    """Print the online workers that accept code, grouped by the senders that they accept."""
    groups: dict[str, list[str]] = {}
    for worker in views:
        if worker.get("status") != "offline" and (senders := _format_senders(worker)):
            groups.setdefault(senders, []).append(worker.get("name") or shorten_address(worker["address"]))
    if groups:
        click.echo()
        rows = ((", ".join(sorted(names)), senders) for senders, names in sorted(groups.items()))
        print_table(("worker", _SENDERS_COLUMN), rows, empty="")


def _list_optional_columns(columns: Sequence[str]) -> list[str]:
    optional: Sequence[str] = _OPTIONAL_COLUMNS
    if "functions" in columns:
        optional = _OPTIONAL_COLUMNS_WITH_CORES
    elif "peers" in columns or "paid" in columns:
        optional = (*optional, *_OPTIONAL_IN_WIDE_TABLES)
    return [name for name in ("time", *optional) if name in columns]


def _add_memory(columns: list[str], rows: list[list[object]], views: Sequence[Mapping[str, Any]]) -> None:
    """Add the column of memory, but only on a terminal, because scripts read the others by position."""
    if "functions" in columns and sys.stdout.isatty():
        columns.append("memory")
        for row, view in zip(rows, views, strict=True):
            row.append(format_bytes(view["memory_bytes"]) if view.get("memory_bytes") else None)


def _add_time(columns: list[str], rows: list[list[object]], views: Sequence[Mapping[str, Any]]) -> None:
    """Add the time of the accepted tasks."""
    times = [view.get("credit", {}).get("time_s", 0) for view in views]
    if any(times):
        columns.append("time")
        for row, time_s in zip(rows, times, strict=True):
            row.append(format_run_time(time_s))


def _format_cores(worker: Mapping[str, Any]) -> str | None:
    if worker.get("cores"):
        return f"{worker['busy_cores']} of {worker['cores']}"
    return "unknown" if "active_calls" in worker else None


def _format_functions(worker: Mapping[str, Any]) -> str:
    return ",".join(f"{name}={version}" for name, version in list_functions(worker.get("kinds", {})).items())


def _print_functions(views: Sequence[Mapping[str, Any]]) -> None:
    """Print the online workers that offer each version of each function. A terminal seldom fits that column."""
    offers: dict[tuple[str, str], list[str]] = {}
    for worker in views:
        if worker.get("status") != "offline":
            for function in list_functions(worker.get("kinds", {})).items():
                offers.setdefault(function, []).append(worker.get("name") or shorten_address(worker["address"]))
    if offers:
        click.echo()
        rows = (
            (name, Short(version, shorten_version(version)), ", ".join(sorted(names)))
            for (name, version), names in sorted(offers.items())
        )
        print_table(("function", "version", "workers"), rows, empty="")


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
    status = "blamed" if worker.get("is_blamed") and worker["status"] != "offline" else worker.get("status")
    return (
        f"{worker.get('name') or ''} (trusted)".lstrip() if worker.get("is_trusted") else worker.get("name"),
        Short(worker["address"], shorten_address(worker["address"])),
        stall["code"] if (stall := worker.get("stall")) else status,
        worker.get("active"),
        worker.get("slots"),
        (worker.get("credit") or {}).get("tasks", 0),
        stats.get("tasks_failed", 0),
        worker.get("refuted", 0),
        None if seen is None else f"{age(float(seen))} ago",
        worker.get("version"),
    )
