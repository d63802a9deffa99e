"""A simulated worker: the real polling state machine, with simulated slots and a journal that survives crashes."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import attrs
import msgspec

from harness.simulation.invariants import InvariantChecker, InvariantError
from harness.simulation.network import Network
from harness.simulation.root import IncomingPoll, Root
from harness.simulation.sites import BANNED, Sites
from harness.simulation.time import Timeline
from rendezvous.ledger.models.base import WorkerRef
from swarm.content.manifest import Look, Manifest, UrlOutcome, encode_manifest
from swarm.ipfs.cid import raw_cid
from swarm.model import TaskId
from swarm.protocol.poll import Done, Failed, Grant, GrantPush, PollRejected, PollRequest, PollResponse
from swarm.wire import Announcement, Hello, decode, encode
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.effects import Decision, Effect, Settled, Start, Stop
from swarm.worker.leasing.state_machine import StateMachine

__all__ = ["POISON_PATH", "Worker"]

#: These mirror ``swarm.worker.api.session`` and ``swarm.worker.leasing.poll``.
RESPONSE_TIMEOUT_S: Final = 15.0
RECONNECT_DELAY_S: Final = 0.5
#: These mirror ``swarm.worker.leasing.shutdown``.
GRACE_S: Final = 8.0
FINAL_POLL_S: Final = 3.0
#: A URL that contains this marker crashes the worker, which is then restarted after a random delay.
POISON_PATH: Final = "/deadly/"
CRASH_AFTER_S: Final = 0.05
CRASH_RESTART_S: Final = (0.5, 20.0)
#: The delay before the owner restarts a worker that has exited.
MANUAL_RESTART_S: Final = 1.0
#: The time to store and upload a result.
UPLOAD_S: Final = 0.01
#: The largest ``Retry-After`` that the protocol allows. Liars report this.
MAX_RETRY_AFTER_S: Final = 31_536_000.0


@attrs.define
class _Session:
    """A connection to one root process, over which the root pushes messages."""

    worker: Worker
    root: Root
    process: int

    @property
    def is_up(self) -> bool:
        return self.root.is_up and self.root.process == self.process

    def nudge(self, tasks: tuple[TaskId, ...] = ()) -> None:
        self._push(lambda: self.worker.on_wakeup(tasks))

    def cancel(self, tasks: tuple[TaskId, ...]) -> None:
        self._push(lambda: self.worker.on_cancel(tasks))

    def grant(self, push: GrantPush) -> None:
        self._push(lambda: self.worker.on_grant(push))

    def pause(self, reason: str | None) -> None:
        self._push(lambda: self.worker.on_pause(reason))

    def close(self, code: int, reason: str) -> None:
        """Reject the worker, which then exits."""
        del code, reason
        self._push(self.worker.on_rejected)

    def _push(self, deliver: Callable[[], None]) -> None:
        worker, process = self.worker, self.worker.process

        def arrive() -> None:
            if worker.session is self and worker.is_up and worker.process == process:
                worker.once_awake(deliver)

        worker.network.send(worker.name, arrive)


@attrs.define(kw_only=True)
class Worker:
    """A worker, across all its restarts.

    Args:
        lies: it reports false blocks, and completes tasks that it no longer holds.
        eternal: its false block reports include the longest possible ``Retry-After``.
        receives_gossip: it receives gossip. Otherwise it relies on wake-ups from the root.
        clock_rate: the speed of its clock relative to true time.
    """

    name: str
    ref: WorkerRef
    slots: int
    timeline: Timeline
    network: Network
    sites: Sites
    checker: InvariantChecker
    roots: Sequence[Root]
    rng: random.Random
    counts: Counter[str]
    hello: Hello
    concurrency: Concurrency | None = None
    lies: bool = False
    eternal: bool = True
    receives_gossip: bool = True
    want_limit: int | None = None
    clock_rate: float = 1.0
    #: The mean duration of a no-op task.
    work_s: float = 1.0
    #: Its source IP address.
    address: str = "192.0.2.1"
    is_up: bool = False
    #: An operator has revoked its keys.
    revoked: bool = False
    process: int = 0
    session: _Session | None = None
    #: State that survives a crash: unacknowledged reports, and the results of expired leases.
    journal: dict[tuple[TaskId, int], Done | Failed] = attrs.field(factory=dict)
    cached_results: dict[TaskId, Done] = attrs.field(factory=dict)
    _past_leases: list[tuple[TaskId, int]] = attrs.field(factory=list)
    state: StateMachine = attrs.field(init=False)
    _running: dict[int, Grant] = attrs.field(init=False)
    _queue: list[Grant] = attrs.field(init=False)
    _is_polling: bool = attrs.field(init=False, default=False)
    _poll_id: int = attrs.field(init=False, default=0)
    _timer_id: int = attrs.field(init=False, default=0)
    _positions: dict[str, tuple[int, int]] = attrs.field(init=False)
    _stalled_until: float = attrs.field(init=False, default=0.0)
    _restart_at: float = attrs.field(init=False, default=0.0)

    # Process life cycle

    @property
    def now(self) -> float:
        """The time on the worker's own clock."""
        return self.timeline.now * self.clock_rate

    def start(self) -> None:
        """Start or restart the worker."""
        self.process += 1
        self.is_up = True
        self.state = StateMachine(
            boot=f"{self.name}-{self.process}",
            hello=self.hello,
            instance=self.ref.instance,
            now=self.now,
            concurrency=self.concurrency,
            want_limit=self.want_limit,
        )
        self._running, self._queue = {}, []
        self._is_polling = False
        self._positions = {}
        self._stalled_until = 0.0
        for entry in self.journal.values():
            self.state.adopt(entry, self.now)
        self._step()

    def kill(self) -> None:
        """Simulate SIGKILL."""
        self.is_up = False
        self.session = None
        self.counts["workers killed"] += 1

    def _crash(self) -> None:
        """Crash because of a task, and get restarted by a supervisor."""
        self.kill()
        self.restart_after(self.rng.uniform(*CRASH_RESTART_S))

    def on_rejected(self) -> None:
        """Exit after a permanent rejection. The owner restarts the worker once it is readmitted."""
        self.is_up = False
        self.session = None
        self.counts["workers rejected"] += 1
        if not self.revoked:
            self.restart_after(MANUAL_RESTART_S)

    def restart_after(self, seconds: float) -> None:
        """Restart after a delay, if the worker is down at that time."""
        self._restart_at = self.timeline.now + seconds
        self.timeline.at(self._restart_at, lambda: None if self.is_up else self.start())

    def leave(self, *, returns: bool = True) -> None:
        """Shut down gracefully: drain, release the remaining tasks, and exit."""
        if not returns:
            self._restart_at = math.inf
        self.counts["workers left"] += 1
        self._apply(self.state.drain(self.now))
        self._step()
        self._later(GRACE_S, self._release_all)

    def _release_all(self) -> None:
        self.state.held_results.clear()
        self._apply(self.state.leases.release_all(self.now))
        self._step()
        self._later(FINAL_POLL_S, self._exit)

    def _exit(self) -> None:
        self.kill()
        if self.timeline.now >= self._restart_at:  # the restart was due before the shutdown finished
            self.restart_after(MANUAL_RESTART_S)

    def hold(self, seconds: float) -> None:
        """Stop claiming tasks for a while, as a worker does when it suspects a local problem."""
        self.state.throttle.hold("a test", until=self.now + seconds)
        self._step()

    def release_one(self) -> None:
        """Release a random lease, regardless of its progress."""
        if self.state.leases:
            self._apply(self.state.leases.release(self.rng.choice(list(self.state.leases)).fence, self.now))
            self._step()

    def stall(self, seconds: float) -> None:
        """Freeze like a suspended laptop. The clock keeps running."""
        self._stalled_until = max(self._stalled_until, self.timeline.now + seconds)

    def once_awake(self, callback: Callable[[], None]) -> None:
        """Run a callback now, or when the stall ends."""
        if self.timeline.now >= self._stalled_until:
            callback()
            return
        process = self.process
        self.timeline.at(self._stalled_until, lambda: self.once_awake(callback) if self.is_current(process) else None)

    def is_current(self, process: int) -> bool:
        """Return whether this process is still running."""
        return self.is_up and self.process == process

    def _later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Schedule a callback that is dropped if the process dies."""
        process = self.process
        self.timeline.after(
            seconds / self.clock_rate, lambda: self.once_awake(callback) if self.is_current(process) else None
        )

    # Incoming messages

    def on_announcement(self, announcement: Announcement) -> None:
        """Receive gossip. Like the real peer, ignore announcements that arrive out of order."""
        if self.is_up:
            self.once_awake(lambda: self._handle_announcement(announcement))

    def _handle_announcement(self, announcement: Announcement) -> None:
        position = (announcement.epoch, announcement.seq)
        if position > self._positions.get(announcement.root, (-1, -1)):
            self._positions[announcement.root] = position
            self.state.timer.announced(announcement, self.now)
            self._step()

    def on_wakeup(self, tasks: tuple[TaskId, ...]) -> None:
        self.state.timer.wake_up(tasks, self.now)
        self._step()

    def on_cancel(self, tasks: tuple[TaskId, ...]) -> None:
        self._apply(self.state.cancel(tasks))
        self._step()

    def on_grant(self, push: GrantPush) -> None:
        self._apply(self.state.assigned(push, self.now))
        self._step()

    def on_pause(self, reason: str | None) -> None:
        self.state.pause(reason)
        self._step()

    # Polling

    def _step(self) -> None:
        """Stop tasks whose leases have expired, send a poll if one is due, and schedule the next step."""
        self._apply(self.state.overdue(self.now))
        if not self._is_polling:
            if self.session is None or not self.session.is_up:
                self._connect()
            poll = self.state.next_poll(self.now) if self.session is not None else None
            if poll is not None:
                self._send_poll(poll)
        wait_s = self.state.leases.overdue_in_s(self.now)
        if not self._is_polling:
            wait_s = min(wait_s, self.state.timer.wait_s(self.now) if self.session is not None else RECONNECT_DELAY_S)
        self._later(min(max(wait_s, 0.001), 10.0), self._new_timer())

    def _connect(self) -> None:
        """Connect to a random running root."""
        available = [root for root in self.roots if root.is_up]
        self.session = None
        if available:
            root = self.rng.choice(available)
            self.session = _Session(self, root, root.process)
            self.state.reconnected()

    def _new_timer(self) -> Callable[[], None]:
        """Return a callback that runs a step unless a newer timer has replaced it."""
        self._timer_id += 1
        timer_id = self._timer_id
        return lambda: self._step() if self._timer_id == timer_id else None

    def _send_poll(self, poll: PollRequest) -> None:
        assert self.session is not None
        self._is_polling = True
        self._poll_id += 1
        process, poll_id = self.process, self._poll_id

        def respond(response: PollResponse | PollRejected) -> None:
            self.network.send(self.name, lambda: self.once_awake(lambda: self._on_response(process, poll_id, response)))

        sent = decode(encode(self._forge(poll) if self.lies else poll), PollRequest)  # catches serialisation errors
        incoming = IncomingPoll(
            worker=self.ref, payout=self.ref.address, address=self.address, poll=sent, respond=respond
        )
        root = self.session.root
        self.network.send(self.name, lambda: root.receive(incoming))
        self._later(RESPONSE_TIMEOUT_S, lambda: self._on_timeout(poll_id))

    def _forge(self, poll: PollRequest) -> PollRequest:
        """Add a completion for one of this worker's former leases to a poll."""
        in_use = {entry.fence for entry in (*poll.done, *poll.failed, *poll.released)}
        in_use |= {lease.fence for lease in self.state.leases}
        past = [lease for lease in self._past_leases if lease[1] not in in_use]
        if not past:
            return poll
        held = {lease.task for lease in self.state.leases}
        regranted = [lease for lease in past if lease[0] in held]  # prefer an old lease of a task that it holds again
        task, fence = self.rng.choice(regranted or past)
        done = self._build_result(task, fence, "noop")
        return msgspec.structs.replace(poll, done=(*poll.done, done))

    def _build_result(self, task: TaskId, fence: int, kind: str, look: Look | None = None) -> Done:
        pages = () if look is None else (UrlOutcome(url="", look=look),)
        manifest = Manifest(task=task, worker=self.ref.address, kind=kind, outcomes=pages, versions={"run": str(fence)})
        body = encode_manifest(manifest)
        return Done(task=task, fence=fence, cid=raw_cid(body), manifest=body, ran_s=1.0)

    def _on_response(self, process: int, poll_id: int, response: PollResponse | PollRejected) -> None:
        if not self.is_up or self.process != process or self._poll_id != poll_id or not self._is_polling:
            return  # a stale response
        self._is_polling = False
        if isinstance(response, PollRejected):
            self._apply(self.state.handle_rejection(response.error, self.now))
        else:
            self._apply(self.state.handle_response(response, self.now))
        self._step()

    def _on_timeout(self, poll_id: int) -> None:
        if self._is_polling and self._poll_id == poll_id:
            self._is_polling = False
            self.session = None
            self.state.polls.schedule_resend(self.now, wait_s=RECONNECT_DELAY_S)
            self._step()

    def _apply(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Start):
                self._begin(effect.grant)
            elif isinstance(effect, Stop):
                self._running.pop(effect.fence, None)
                self._queue = [grant for grant in self._queue if grant.fence != effect.fence]
                self._fill_slots()
            elif isinstance(effect, Settled):
                entry = effect.entry
                if isinstance(entry, (Done, Failed)):
                    self.journal.pop((entry.task, entry.fence), None)
                if effect.verdict is Decision.STALE and isinstance(entry, Done):
                    self.cached_results[entry.task] = entry
            else:
                self.journal.pop((effect.entry.task, effect.entry.fence), None)
                self.cached_results[effect.entry.task] = effect.entry

    # Running tasks

    def _begin(self, grant: Grant) -> None:
        self._past_leases.append((grant.task.id, grant.fence))
        cached = self.cached_results.pop(grant.task.id, None)
        if cached is not None and self.state.leases.stored(grant.fence):
            self.counts["cached results used"] += 1
            if grant.host is not None:
                self.checker.rate_limits[grant.host.name].return_token()
            self._later(UPLOAD_S, lambda: self._report(msgspec.structs.replace(cached, fence=grant.fence)))
            return
        self._queue.append(grant)
        self._fill_slots()

    def _fill_slots(self) -> None:
        while self._queue and len(self._running) < self.slots:
            grant = self._queue.pop(0)
            if self.state.leases.started(grant.fence):
                self._running[grant.fence] = grant
                self._run(grant, 0)
        if len(self._running) > self.slots:
            raise InvariantError(f"{self.name} runs {len(self._running)} tasks in {self.slots} slots")

    def _run(self, grant: Grant, index: int, look: Look | None = None) -> None:
        """Fetch the task's URLs one after another."""
        urls = grant.task.urls
        if grant.task.kind == "noop" or index == len(urls):
            wait_s = self.rng.expovariate(1 / self.work_s) if grant.task.kind == "noop" else 0.0
            self._later(wait_s, lambda: self._finish(grant, None, None, look))
            return
        self._apply(
            self.state.leases.check_before_fetch(grant.fence, self.now)
        )  # like ``swarm.apps.crawler.worker.tools`` before each request
        if grant.fence not in self._running:
            return
        self.checker.check_request(grant.task.id, grant.fence, self.ref)
        if POISON_PATH in urls[index]:
            self._later(CRASH_AFTER_S, self._crash)
            return
        response = self.sites.request(urls[index].split("/")[2], self.name, urls[index])
        if self.lies and self.rng.random() < 0.7:
            self._later(
                response.after_s, lambda: self._finish(grant, "blocked", MAX_RETRY_AFTER_S if self.eternal else None)
            )
        elif response.reason is not None:
            self._later(response.after_s, lambda: self._finish(grant, response.reason, response.retry_after_s))
        else:
            self._later(response.after_s, lambda: self._run(grant, index + 1, response.look))

    def _finish(self, grant: Grant, reason: str | None, retry_after_s: float | None, look: Look | None = None) -> None:
        if self._running.pop(grant.fence, None) is None:
            return  # the task was stopped
        if self.state.leases.executed(grant.fence):
            task, fence = grant.task.id, grant.fence
            report: Done | Failed
            if reason is not None:
                report = Failed(task=task, fence=fence, reason=reason, retry_after_s=retry_after_s, ran_s=1.0)
                if reason == BANNED:  # like ``swarm.apps.crawler.worker.triage``
                    report = msgspec.structs.replace(report, reason="blocked", retryable=False)
            else:
                report = self._build_result(task, fence, grant.task.kind, look)
            self._later(UPLOAD_S, lambda: self._report(report))
        self._fill_slots()

    def _report(self, report: Done | Failed) -> None:
        self.journal[report.task, report.fence] = report
        if not self.state.report(report, self.now):
            del self.journal[report.task, report.fence]
            if isinstance(report, Done):
                self.cached_results[report.task] = report
        self._step()
