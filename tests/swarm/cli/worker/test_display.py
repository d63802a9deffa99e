"""The worker's sentences and status line."""

import io
import os
import time

import pytest
from msgspec.structs import replace

from swarm.cli.worker.display import (
    NEWS_INTERVAL_S,
    WorkerDisplay,
    describe_arrivals,
    describe_usage,
    describe_worker_event,
    format_status_line,
)
from swarm.cli.worker.program import main
from swarm.protocol.identity import open_identity
from swarm.system.process.screen import Screen
from swarm.worker.status import STATUS_FILE, JobStatus, ProcessStatus, StatusReporter, WorkerStatus

IDLE = WorkerStatus(state="idle", summary=("Joined.",))
PAID = replace(
    IDLE,
    state="working",
    pages=1204,
    pages_per_s=6.1,
    peers=3,
    bytes_downloaded=48_000_000,
    paid_wei=str(231 * 10**14),
    pending_wei=str(9 * 10**14),
)


def narrate(*statuses):
    """Return the sentences for statuses that are half of the interval between news apart."""
    stream, now = io.StringIO(), 0.0
    display = WorkerDisplay(Screen(stream), clock=lambda: now)
    for status in statuses:
        display.show(status)
        now += NEWS_INTERVAL_S / 2
    return [line.rpartition("\x1b[K")[2] for line in stream.getvalue().split("\n")[:-1]]


def test_a_narrow_status_line_keeps_pages_and_earnings():
    assert format_status_line(PAID) == "1,204 pages · 6.1/s · 3 peers · 48 MB · 0.0231 eth paid, 0.0009 pending"
    assert format_status_line(PAID, width=60) == "1,204 pages · 6.1/s · 0.0231 eth paid, 0.0009 pending"


def test_status_line_counts_running_calls():
    processes = tuple(ProcessStatus(state=state) for state in ("running", "waiting", "idle"))
    job = JobStatus(job="job", requester="alice", processes=processes, disk_bytes=0, downloaded_bytes=0)
    status = WorkerStatus(state="working", has_urls=False, jobs=(job,), bytes_downloaded=2000)
    assert format_status_line(status) == "1 call running · 0 tasks done · 2 kB"
    assert format_status_line(replace(status, state="paused")) == "1 call running · 0 tasks done · paused · 2 kB"
    assert format_status_line(replace(status, bytes_received=3000, bytes_sent=5000)).endswith(" · 3 kB in, 5 kB out")


def test_each_change_is_told_once(monkeypatch):
    monkeypatch.setenv("TERM", "dumb")
    paused = replace(IDLE, state="paused", reason="the disk is full", remedy="free up space")
    offline = replace(IDLE, state="offline", reason="no root")
    assert narrate(WorkerStatus(), IDLE, paused, paused, IDLE, offline, offline, IDLE, IDLE) == [
        "Joined.",
        "Not taking tasks: the disk is full",
        "  Free up space",
        "Taking tasks again.",
        "Not taking tasks: no root",
        "Reconnected to the root.",
    ]


def test_the_network_is_described_when_a_method_first_finds_a_peer(monkeypatch):
    monkeypatch.setenv("TERM", "dumb")
    counts = [{"bootstrap": 1}, {"dht": 1, "bootstrap": 1}, {"dht": 2, "bootstrap": 1}, {"bootstrap": 1}]
    statuses = [replace(IDLE, receives_gossip=True, peers=sum(by.values()), peers_found_by=by) for by in counts]
    assert narrate(*statuses)[1:] == [
        "Found 1 peer: 1 from the join link. Listening to gossip.",
        "Found 2 peers: 1 from the join link, 1 through the DHT. Listening to gossip.",
    ]


def test_connections_are_described_when_a_new_kind_appears_or_a_problem_ends(monkeypatch):
    monkeypatch.setenv("TERM", "dumb")
    direct = replace(IDLE, transports={"root": "direct"}, root_transport="direct")
    lost = replace(IDLE, peer_problem="a proxy drops WebSockets")
    tunnelled = replace(IDLE, transports={"root": "websocket"}, root_transport="websocket")
    punched = replace(tunnelled, transports={"root": "websocket", "bob": "hole-punch", "eve": "hole-punch"})
    assert narrate(direct, lost, IDLE, direct, direct, tunnelled, tunnelled, punched, punched)[1:] == [
        "Connected to the root directly.",
        "Connected to the root through a WebSocket.",
        "Connected to the root through a WebSocket, 2 peers by hole punching.",
    ]


def test_new_sites_are_named_at_intervals(monkeypatch):
    monkeypatch.setenv("TERM", "dumb")
    statuses = [replace(PAID, sites=tuple(sites)) for sites in ("a", "ba", "edcba", "ed", "ed", "ed")]
    assert narrate(*statuses)[1:] == ["Working on a.", "Working on e, d, c and 2 more."]


def test_text_from_the_root_stays_on_its_line(monkeypatch):
    monkeypatch.setenv("TERM", "dumb")
    status = replace(IDLE, state="paused", summary=("a\n\x1b[2J",), reason="b\r\nc")
    assert narrate(status) == [r"a\n\u001b[2J", r"Not taking tasks: b\r\nc"]


def test_only_a_pending_withdrawal_is_a_warning():
    event = {"event": "channel_exit", "level": "warning"}
    assert describe_worker_event(event | {"exit_at": 1}).endswith("run: swarm-worker redeem")
    assert describe_worker_event(event | {"exit_at": None}) is None


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        (lambda path: None, "Connecting to the root…"),
        (lambda path: path.write_text("{"), "The worker is running, but has saved no status."),
        (lambda path: os.utime(path, (0, time.time() - 600)), "This status is 10 min old."),
    ],
)
def test_status_of_a_worker_that_reports_nothing(tmp_path, capsys, damage, expected):
    with open_identity(tmp_path):
        StatusReporter(tmp_path)
        damage(tmp_path / STATUS_FILE)
        assert main(["status", "--data", str(tmp_path)]) == 0
    assert capsys.readouterr().out.startswith(expected)
    assert main(["status", "--data", str(tmp_path)]) == 1  # as after a kill
    assert capsys.readouterr().out == "The worker is not running.\n"


def test_status_says_that_the_worker_updates_itself() -> None:
    assert "--auto-update" not in "".join(describe_usage(IDLE))
    assert "--auto-update" in "".join(describe_usage(replace(IDLE, updates_itself=True)))


def test_status_counts_the_tasks_that_arrived_by_gossip() -> None:
    status = replace(IDLE, receives_gossip=True, tasks_received=85)
    assert describe_arrivals(IDLE) is None
    assert describe_arrivals(status) == "0 of 85 tasks arrived by gossip, and 85 directly from the root."
    assert describe_arrivals(replace(status, tasks_by_gossip=85)) == "85 of 85 tasks arrived by gossip."
