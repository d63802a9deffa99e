"""What a worker shows on a terminal: a few sentences and one status line."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from swarm.eth.amounts import format_eth
from swarm.system.process.log_sentences import Sentences, add_remedy, describe_event
from swarm.system.process.screen import Screen
from swarm.system.text.counts import list_names, number_of
from swarm.system.text.durations import age, format_run_time
from swarm.system.text.ids import shorten_id
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import escape_line
from swarm.wire.network import BOOTSTRAP, DHT, DIRECT, HOLE_PUNCH, INBOUND, KNOWN, MDNS, WEBSOCKET
from swarm.worker.status import ProcessStatus, WorkerStatus

#: The minimum time between two sentences about the sites.
NEWS_INTERVAL_S: Final = 30.0

CONNECTING: Final = "Connecting to the root…"

FOUND_BY: Final = {
    BOOTSTRAP: "from the join link",
    MDNS: "by mDNS",
    DHT: "through the DHT",
    KNOWN: "known from earlier",
    INBOUND: "inbound",
}

CONNECTED_BY: Final = {
    DIRECT: "directly",
    HOLE_PUNCH: "by hole punching",
    WEBSOCKET: "through a WebSocket",
}

SENTENCES: Final[Sentences] = {
    "channel_exit": "The payer is withdrawing its deposit. To keep your earnings, run: swarm-worker redeem",
    "channel_unwatched": "The payer's deposit cannot be checked at {node}: {reason}",
    "child_killed": "A function's process was killed, because {reason}",
    "closed_network": "The swarm's peer-to-peer network is private, so only HTTPS is used.",
    "credit_unavailable": "--credit has no effect, because {reason}",
    "code_accepted": "Accepted the code of {function}() from {requester}.",
    "door_not_named": "The saved key is not valid for {url}, so the worker is enrolling there.",
    "door_unreachable": "The root at {url} is unreachable: {reason}",
    "door_untrusted": "The root at {url} is not trusted: {reason}",
    "environment_building": "Installing {packages} packages for that code.",
    "environment_failed": "The packages for that code were not installed: {reason}",
    "executor_broke": "A task of the kind {kind} raised an exception.",
    "executor_left_out": "The plugin for {kind} tasks is not used: {why}",
    "function_fails": "The root reports that {reason}",
    "site_fails": "The root reports that {reason}",
    "functions_restored": "The root gives this worker calls of all its functions again.",
    "invite_suspended": "Waiting to join, because {reason}",
    "job_left": "Left the job {job}, because {reason}.",
    "joining_postponed": "Waiting {wait_s} s to join: {reason}",
    "key_not_taken": "The root rejected the saved key, so the worker is enrolling again: {reason}",
    "no_overlay": "The sandbox has no overlay, which needs Linux 6.6. Programs can share at most {max_shared}.",
    "options_missing": "This start lacks options of the last run: {options}",
    "outcome_refused": "The root rejected a result: {reason}",
    "own_network_suspected": "This machine's network seems to be down. Retrying in {wait_s} s.",
    "parser_died": "The parser exited while it read a page of {page_bytes} bytes.",
    "payout_rejected": "The payout address {payout} rejects ether, so the contract is holding {credit} for it.",
    "python_not_found": "Python {version} is not available: {reason}",
    "root_found_elsewhere": "The root has moved to {url}",
    "root_peer_unreachable": "Not connected to the root's peer: {reason}",
    "root_restored_elsewhere": "The root was restored from a backup at {url}",
    "root_trusted_on_first_use": "The link has no key ID, so the root at {url} is trusted without verification.",
    "shared_files_too_large": "Declined a program's calls: {reason}",
    "update_failed": "Version {version} was not updated: {reason}",
    "upload_waits": "Results cannot be uploaded yet: {reason}",
    "voucher_redeemed": "Redeemed a voucher in the transaction {transaction}",
    "websocket_does_not_pass": "WebSocket connections to {url} fail, so the worker polls over HTTP: {reason}",
    # The status reports these.
    "session_lost": "",
    "worker_stalled": "",
    "work_unpaid": "",
}


def describe_worker_event(event: Mapping[str, Any]) -> str | None:
    is_withdrawal_over = event["event"] == "channel_exit" and not event.get("exit_at")
    return None if is_withdrawal_over else describe_event(event, SENTENCES)


def _format_figures(status: WorkerStatus) -> list[str]:
    """Return the parts of the status line."""
    noun = "page" if status.has_urls else "task"
    parts = [number_of(status.pages, noun, grouped=True)]
    if running := sum(process.state == "running" for job in status.jobs for process in job.processes):
        parts = [f"{number_of(running, 'call')} running", f"{parts[0]} done"]
    if status.tasks_failed:
        parts.append(f"{status.tasks_failed:,} failed")
    if status.state not in ("working", "stopped"):
        parts.append(status.state)
    elif status.state == "working" and (status.pages_per_s or not running):
        parts.append(f"{status.pages_per_s:.1f}/s")
    if status.peers is not None:
        parts.append(number_of(status.peers, "peer"))
    if status.bytes_received is None:
        parts.append(format_bytes(status.bytes_downloaded))
    else:
        parts.append(f"{format_bytes(status.bytes_received)} in, {format_bytes(status.bytes_sent)} out")
    if status.paid_wei is not None:
        pending = format_eth(status.pending_wei or 0).removesuffix(" eth")
        parts.append(f"{format_eth(status.paid_wei)} paid, {pending} pending")
    return parts


def format_status_line(status: WorkerStatus, *, width: float = math.inf) -> str:
    """Join the figures. If they are too wide, those before the last are dropped, from the right."""
    parts = _format_figures(status)
    while len(" · ".join(parts)) > width and len(parts) > 2:
        del parts[-2]
    return " · ".join(parts)


def describe_summary(status: WorkerStatus) -> list[str]:
    return [escape_line(sentence) for sentence in status.summary]


def describe_network(status: WorkerStatus) -> str | None:
    if not status.peers:
        return None
    gossip = " Listening to gossip." if status.receives_gossip else ""
    counts = status.peers_found_by
    methods = ", ".join(f"{counts[method]} {phrase}" for method, phrase in FOUND_BY.items() if method in counts)
    return f"Found {number_of(status.peers, 'peer')}: {methods}.{gossip}"


def describe_arrivals(status: WorkerStatus) -> str | None:
    if not status.tasks_received:
        return None
    received = number_of(status.tasks_received, "task", grouped=True)
    sentence = f"{status.tasks_by_gossip:,} of {received} arrived by gossip"
    if direct := status.tasks_received - status.tasks_by_gossip:
        return f"{sentence}, and {direct:,} directly from the root."
    return f"{sentence}."


def describe_credit(status: WorkerStatus) -> str | None:
    if status.credit is None or not status.credit.tasks:
        return None
    tasks = number_of(status.credit.tasks, "accepted task", grouped=True)
    credited = "" if status.credit.name is None else f" to {status.credit.name}"
    return f"Credit{credited}, over all runs: {tasks} in {format_run_time(status.credit.time_s)}."


def describe_connections(status: WorkerStatus) -> str | None:
    """Say how the root and the other peers are connected."""
    counts = Counter(status.transports.values())
    parts = []
    if status.root_transport in CONNECTED_BY:
        counts[status.root_transport] -= 1
        parts.append(f"the root {CONNECTED_BY[status.root_transport]}")
    parts += [f"{number_of(counts[kind], 'peer')} {phrase}" for kind, phrase in CONNECTED_BY.items() if counts[kind]]
    return f"Connected to {', '.join(parts)}." if parts else None


def describe_out_of_reach(status: WorkerStatus) -> str | None:
    if not status.peers_out_of_reach:
        return None
    workers = number_of(status.peers_out_of_reach, "worker")
    return f"Not dialling {workers} whose private address may belong to another network."


def describe_peer_problem(status: WorkerStatus) -> str | None:
    if status.peer_problem is None:
        return None
    event = {"event": "root_peer_unreachable", "level": "info", "reason": status.peer_problem}
    return describe_worker_event(event | {"hint": status.peer_remedy})


def describe_faults(status: WorkerStatus) -> str | None:
    events = (
        {"event": "site_fails", "level": "info", "reason": one.message, "hint": one.hint} for one in status.faults
    )
    return "\n".join(filter(None, map(describe_worker_event, events))) or None


def describe_sites(status: WorkerStatus) -> str | None:
    is_current = status.state == "working" and status.sites
    return f"Working on {escape_line(list_names(status.sites))}." if is_current else None


def describe_usage(status: WorkerStatus) -> Iterator[str]:
    """Say whose code the worker accepts, and what each job and the whole worker use."""
    if status.code_senders:
        yield f"It accepts code from {', '.join(status.code_senders)}."
    if status.updates_itself:
        yield "It installs the updates that the swarm's key has signed (--auto-update)."
    if status.left_jobs:
        yield f"It has left {number_of(status.left_jobs, 'job')} that paid less than --min-wage."
    for job in status.jobs:
        name = escape_line(f"{shorten_id(job.job)} of {job.requester or 'an unnamed requester'}")
        yield f"Job {name}: {format_bytes(job.disk_bytes)} of disk, {format_bytes(job.downloaded_bytes)} downloaded"
        if job.wage_wei is not None:
            yield f"  pays {format_eth(job.wage_wei)} per core-hour, if its calls succeed now"
        for process in job.processes:
            if process.state != "waiting":
                yield f"  {_describe_process(process)}"
        if waiting := sum(process.state == "waiting" for process in job.processes):
            yield f"  {number_of(waiting, 'call')} waiting for downloads or a core"
    sizes = {"memory": status.memory_bytes, "disk": status.disk_bytes, "this month's traffic": status.month_bytes}
    if parts := [f"{format_bytes(size_bytes)} of {name}" for name, size_bytes in sizes.items() if size_bytes]:
        yield f"In use: {', '.join(parts)}."


def _describe_process(process: ProcessStatus) -> str:
    function = f"{escape_line(process.function)}()"
    parts = [
        {"idle": "an idle process", "installing": f"installing packages for {function}"}.get(process.state, function)
    ]
    if process.age_s is not None:
        parts.append(age(process.age_s))
    if process.memory_bytes is not None:
        parts += [f"{process.cores:.0%} CPU", f"{format_bytes(process.memory_bytes)} of memory"]
    return " · ".join(parts)


def describe_reason(status: WorkerStatus) -> str | None:
    if status.reason is None:
        return None
    return add_remedy(f"Not taking tasks: {escape_line(status.reason)}", escape_line(status.remedy or ""))


class WorkerDisplay:
    """The live view of a worker. It prints a sentence when something changes, and keeps the status line current."""

    def __init__(self, screen: Screen, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._screen = screen
        self._clock = clock
        self._previous = WorkerStatus()
        self._told_methods: set[str] = set()
        #: A direct connection is the usual kind.
        self._told_transports = {DIRECT}
        self._told_sites: set[str] = set()
        self._told_sites_at = -math.inf
        self._has_peer_problem = False

    def show(self, status: WorkerStatus) -> None:
        previous, self._previous = self._previous, status
        if status.state == "stopped":
            self._screen.show_status("")
            if status.summary:
                self._screen.say(f"Stopped. {format_status_line(status)}")
            return
        if not previous.summary:
            for sentence in describe_summary(status):
                self._screen.say(sentence)
        elif previous.state == "offline" and status.state != "offline":
            self._screen.say("Reconnected to the root.")
        if status.reason != previous.reason and (reason := describe_reason(status)):
            self._screen.say(reason)
        elif previous.state == "paused" and status.state in ("idle", "working"):
            self._screen.say("Taking tasks again.")
        self._tell_network(status)
        self._tell_connections(status)
        self._tell_sites(status)
        line = format_status_line(status, width=self._screen.status_width)
        self._screen.show_status(line if status.summary else CONNECTING)

    def _tell_network(self, status: WorkerStatus) -> None:
        """Describe the network when gossip starts to arrive, and when a discovery method first finds a peer."""
        is_news = status.receives_gossip and not self._told_methods.issuperset(status.peers_found_by)
        if is_news and (sentence := describe_network(status)):
            self._told_methods.update(status.peers_found_by)
            self._screen.say(sentence)

    def _tell_connections(self, status: WorkerStatus) -> None:
        """Describe the connections when one of a new kind appears, or when a reported problem ends."""
        is_news = not self._told_transports.issuperset(status.transports.values())
        is_repaired = self._has_peer_problem and status.root_transport is not None
        if (is_news or is_repaired) and (sentence := describe_connections(status)):
            self._told_transports.update(status.transports.values())
            self._screen.say(sentence)
        if status.root_transport is not None:
            self._has_peer_problem = False
        elif status.peer_problem is not None:
            self._has_peer_problem = True

    def _tell_sites(self, status: WorkerStatus) -> None:
        is_due = self._clock() - self._told_sites_at >= NEWS_INTERVAL_S
        if is_due and not self._told_sites.issuperset(status.sites) and (sentence := describe_sites(status)):
            self._told_sites, self._told_sites_at = set(status.sites), self._clock()
            self._screen.say(sentence)
