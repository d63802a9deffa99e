"""A worker's status for its owner, and the file through which other processes read it."""

from __future__ import annotations

import contextlib
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final, Literal

import msgspec
import trio

from swarm import __version__
from swarm.system.process.portable import replace_file
from swarm.wire.credit import CreditView
from swarm.wire.workers import Stall

STATUS_FILE: Final = "status.json"
REFRESH_INTERVAL_S: Final = 1.0
#: An unchanged status is saved this often, to show that the worker is responsive.
SAVE_INTERVAL_S: Final = 15.0
#: The rate is an average over this many refreshes.
RATE_SAMPLES: Final = 10

State = Literal["connecting", "working", "idle", "paused", "offline", "stopped"]


class ProcessStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A call, a build or an idle child. ``cores`` and ``memory_bytes`` are None if it has no child that is measured."""

    state: Literal["running", "waiting", "installing", "idle"]
    function: str = ""
    age_s: int | None = None
    cores: float | None = None
    memory_bytes: int | None = None


class JobStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A job's presence on the worker. ``disk_bytes`` includes the files that it shares with other jobs."""

    job: str
    requester: str | None
    processes: tuple[ProcessStatus, ...]
    disk_bytes: int
    downloaded_bytes: int
    wage_wei: str | None = None


class WorkerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What a worker is doing. The counters begin at its start, and the earnings cover all of its runs.

    Attributes:
        summary: sentences about its swarm and its limits. Empty until it has joined.
        reason: why it takes no tasks, if it is paused or offline.
        sites: the hosts of its latest pages, newest first.
        bytes_shared: the bytes of inputs that it has served to other workers.
        peers: the number of connected peers, or None if it does not use the peer-to-peer network.
        peers_found_by: the number of peers for each way in which a connection came about.
        peers_out_of_reach: the number of other workers that it knows of, but may not dial.
        transports: how each peer is connected, by peer ID. See ``swarm.wire.network``.
        root_transport: how the root's peer is connected, or None if it is not.
        peer_problem: why the root's peer is not connected, once that has lasted for a while.
        paid_wei: a decimal string, or None if it is unknown or the swarm does not pay.
        has_urls: False if ``pages`` counts only tasks without URLs.
        version: None in a file that was saved before 0.4.0.
        memory_bytes: the memory of all child processes, or None if it runs no functions.
        month_bytes: the month's traffic, if it is capped.
        bytes_received: the bytes that all of its connections have received, or None in a file from before 0.5.0.
        bytes_sent: the bytes that they have sent.
        tasks_by_gossip: how many of ``tasks_received`` it claimed because of an announcement.
        credit: the root's totals of its accepted tasks, or None if they are unknown.
        faults: the functions and sites that the root keeps from this worker, because only it fails on them.
    """

    state: State = "connecting"
    summary: tuple[str, ...] = ()
    reason: str | None = None
    remedy: str | None = None
    sites: tuple[str, ...] = ()
    pages: int = 0
    pages_per_s: float = 0.0
    tasks_failed: int = 0
    bytes_downloaded: int = 0
    peers: int | None = None
    peers_found_by: dict[str, int] = msgspec.field(default_factory=dict)
    transports: dict[str, str] = msgspec.field(default_factory=dict)
    root_transport: str | None = None
    peer_problem: str | None = None
    peer_remedy: str | None = None
    receives_gossip: bool = False
    paid_wei: str | None = None
    pending_wei: str | None = None
    has_urls: bool = True
    peers_out_of_reach: int = 0
    bytes_shared: int = 0
    version: str | None = None
    jobs: tuple[JobStatus, ...] = ()
    code_senders: tuple[str, ...] = ()
    tasks_running: int = 0
    memory_bytes: int | None = None
    disk_bytes: int = 0
    month_bytes: int | None = None
    left_jobs: int = 0
    bytes_received: int | None = None
    bytes_sent: int = 0
    tasks_received: int = 0
    tasks_by_gossip: int = 0
    credit: CreditView | None = None
    faults: tuple[Stall, ...] = ()
    updates_itself: bool = False

    def as_stopped(self) -> WorkerStatus:
        """Return the part of the status that remains true after the worker has exited."""
        return msgspec.structs.replace(
            self,
            state="stopped",
            reason=None,
            remedy=None,
            pages_per_s=0.0,
            peers=None,
            peers_found_by={},
            peers_out_of_reach=0,
            transports={},
            root_transport=None,
            peer_problem=None,
            peer_remedy=None,
            receives_gossip=False,
            jobs=(),
            faults=(),
            tasks_running=0,
            left_jobs=0,
            memory_bytes=None,
            credit=None,  # it may lack the last results
        )


class StatusReporter:
    """The task that saves a worker's status and passes it to ``show``. Create it once the directory is locked.

    Attributes:
        read: returns the current status. The worker sets it once it is running.
    """

    def __init__(self, directory: Path, show: Callable[[WorkerStatus], None] | None = None) -> None:
        self.read: Callable[[], WorkerStatus] = lambda: WorkerStatus(version=__version__)
        self.is_shown: Final = show is not None
        self._show = show or (lambda _: None)
        self._path = directory / STATUS_FILE
        self._save(self.read())

    async def run(self) -> None:
        """Refresh the status until cancelled."""
        samples: deque[tuple[float, int]] = deque(maxlen=RATE_SAMPLES + 1)
        saved, saved_at = None, 0.0
        while True:
            now, status = trio.current_time(), self.read()
            samples.append((now, status.pages))
            since, earlier_pages = samples[0]
            if status.pages > earlier_pages:
                state = "working" if status.state == "idle" else status.state
                rate = (status.pages - earlier_pages) / (now - since)
                status = msgspec.structs.replace(status, state=state, pages_per_s=round(rate, 1))
            self._show(status)
            if status != saved or now - saved_at >= SAVE_INTERVAL_S:
                await trio.to_thread.run_sync(self._save, status)
                saved, saved_at = status, now
            await trio.sleep(REFRESH_INTERVAL_S)

    def freeze(self) -> None:
        """Keep the current figures, because their sources are about to close."""
        status = self.read()
        self.read = lambda: status

    def close(self) -> None:
        """Report the final figures."""
        status = self.read().as_stopped()
        self._save(status)
        self._show(status)

    def _save(self, status: WorkerStatus) -> None:
        """Replace the file atomically. It is not worth an fsync, and a full disk is reported elsewhere."""
        temporary = self._path.with_suffix(".tmp")
        try:
            temporary.touch(mode=0o600)
            temporary.write_bytes(msgspec.json.encode(status))
            replace_file(temporary, self._path)
        except OSError:
            with contextlib.suppress(OSError):
                self._path.unlink()  # an outdated status would look current


def describe_stale_worker(directory: Path) -> str | None:
    """Return a warning if the running worker is not the installed version."""
    saved = read_status(directory)
    if saved is None or saved[0].version == __version__:
        return None
    version = saved[0].version or "an older version"
    return f"The running worker is {version}, but {__version__} is installed. Stop it, and start it again."


def read_status(directory: Path) -> tuple[WorkerStatus, float] | None:
    """Return the saved status and its age in seconds, or None if it is missing or damaged."""
    path = directory / STATUS_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=WorkerStatus), time.time() - path.stat().st_mtime
    except (FileNotFoundError, PermissionError, msgspec.MsgspecError):  # Windows denies access during a replacement
        return None
