"""A stateful property test of the worker's state machine against a correct root over a lossy network."""

from __future__ import annotations

import uuid

import attrs
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from swarm.protocol.poll import Done, Grant, Outcome, PollRequest, PollResponse, Renewed
from swarm.wire import Announcement, ErrorBody, Hello, Offer, TaskBody
from swarm.worker.leasing.effects import Effect, Start, Stop
from swarm.worker.leasing.lease_table import Stage
from swarm.worker.leasing.state_machine import StateMachine

pytestmark = pytest.mark.slow

ROOT = "12D3KooWGRUacmEmsDhdzQQ4RKPBoJSvLAjFVXUQzjKs1YeXKp3a"
CID = "bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy"
SLOTS = 3
LEASE_S = 15.0


@attrs.define
class Row:
    """A task in the model root."""

    fence: int = 0
    lease_until: float = 0.0
    completions: int = 0
    active: bool = False
    is_call: bool = False
    #: The lease has expired, and nothing has happened to the call since.
    is_resumable: bool = False
    #: The number of times that the worker has started the task, and that another worker has taken it.
    runs: int = 0
    moves: int = 0


class ModelRoot:
    """A model of the ledger's rules for one worker, on the worker's clock."""

    def __init__(self) -> None:
        self.rows: dict[str, Row] = {}
        self.fence = 0
        self.responses: dict[int, PollResponse] = {}
        self.requests: dict[int, PollRequest] = {}
        self.seq = 0

    def submit(self, *, is_call: bool) -> str:
        task = str(uuid.UUID(int=len(self.rows) + 1))
        self.rows[task] = Row(is_call=is_call)
        return task

    def announce(self, task: str) -> Announcement:
        self.seq += 1
        offer = Offer(id=task, kind="noop", host="site")
        return Announcement(v=1, root=ROOT, epoch=1, seq=self.seq, offers=(offer,), spread_s=1.0)

    def is_leased(self, task: str, fence: int, now: float) -> bool:
        row = self.rows[task]
        return row.active and row.fence == fence and now < row.lease_until

    def expire_leases(self, now: float) -> None:
        for row in self.rows.values():
            if row.active and now >= row.lease_until:
                row.active = False
                row.is_resumable = row.is_call

    def resume(self, row: Row, fence: int, now: float) -> None:
        if row.is_resumable and row.fence == fence:
            row.active, row.is_resumable, row.lease_until = True, False, now + LEASE_S

    def poll(self, request: PollRequest, now: float) -> PollResponse:
        if request.n in self.responses:
            assert self.requests[request.n] == request, "a poll number was reused"
            return self.responses[request.n]
        assert request.n == len(self.responses) + 1
        assert len(request.offers) <= request.free
        assert max(len(request.offers), request.want) <= request.free
        self.expire_leases(now)
        for entry in (*request.done, *request.failed, *request.released, *request.held):
            self.resume(self.rows[entry.task], entry.fence, now)
        outcomes = []
        for entry in (*request.done, *request.failed, *request.released):
            if not self.is_leased(entry.task, entry.fence, now):
                error = ErrorBody(code="lease_expired", message="no")
                outcomes.append(Outcome(task=entry.task, fence=entry.fence, error=error))
                continue
            row = self.rows[entry.task]
            row.active = False
            row.completions += isinstance(entry, Done)
            outcomes.append(Outcome(task=entry.task, fence=entry.fence, status="completed"))
        reported = {entry.fence for entry in (*request.done, *request.failed, *request.released)}
        renewed, lost = [], []
        for held in request.held:
            assert held.fence not in reported, "a lease was both held and reported"
            if not self.is_leased(held.task, held.fence, now):
                lost.append(held.fence)
            elif held.renew:
                self.rows[held.task].lease_until = now + LEASE_S
                renewed.append(Renewed(task=held.task, fence=held.fence, lease_s=LEASE_S))
        grants = [
            self.grant(task, row)  # resent, because the poll neither holds nor reports it
            for task, row in self.rows.items()
            if row.active and row.fence not in {held.fence for held in request.held}
        ]
        capacity = min(request.free, len(request.offers) + request.want)
        for task, row in self.rows.items():
            if capacity and not row.active and not row.completions:
                capacity -= 1
                self.resume(row, row.fence, now)
                if not row.active:
                    self.fence += 1
                    row.active, row.fence, row.lease_until = True, self.fence, now + LEASE_S
                grants.append(self.grant(task, row))
        response = PollResponse(
            n=request.n, outcomes=tuple(outcomes), grants=tuple(grants), renewed=tuple(renewed), lost=tuple(lost)
        )
        self.responses[request.n], self.requests[request.n] = response, request
        return response

    def grant(self, task: str, row: Row) -> Grant:
        body = TaskBody(id=task, job=task, kind="noop", urls=("http://site/",))
        if row.is_call:
            body = TaskBody(id=task, job=task, kind="fn.one", urls=())
        return Grant(task=body, fence=row.fence, lease_s=LEASE_S, via="want")


class WorkerAgainstRoot(RuleBasedStateMachine):
    """A worker with simulated slots, on a network that loses requests and responses."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self.root = ModelRoot()
        hello = Hello(version="0.1.0", kinds={"noop": "1"}, slots=SLOTS)
        self.machine = StateMachine(boot="boot-one", hello=hello, instance="alice", now=self.now)
        self.waiting: dict[int, str] = {}
        self.running: dict[int, str] = {}

    def apply(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Start):
                assert effect.grant.fence not in self.running
                self.waiting[effect.grant.fence] = effect.grant.task.id
            elif isinstance(effect, Stop):
                self.waiting.pop(effect.fence, None)
                self.running.pop(effect.fence, None)

    @rule(gossip=st.booleans(), is_call=st.booleans())
    def submit(self, gossip: bool, is_call: bool) -> None:
        task = self.root.submit(is_call=is_call)
        if gossip:
            self.machine.timer.announced(self.root.announce(task), self.now)

    @rule(seconds=st.sampled_from([0.0, 0.1, 1.0, 4.0, 5.0, 10.0, 20.0]))
    def time_passes(self, seconds: float) -> None:
        self.now += seconds
        self.apply(self.machine.overdue(self.now))

    @rule(fate=st.sampled_from(["answered", "answered", "answered", "request lost", "response lost"]))
    def exchange(self, fate: str) -> None:
        request = self.machine.next_poll(self.now)
        if request is None:
            return
        response = self.root.poll(request, self.now) if fate != "request lost" else None
        if response is None or fate == "response lost":
            self.machine.polls.schedule_resend(self.now)
        else:
            self.apply(self.machine.handle_response(response, self.now))

    @precondition(lambda self: self.waiting and len(self.running) < SLOTS)
    @rule()
    def start(self) -> None:
        fence, task = self.waiting.popitem()
        if self.machine.leases.started(fence):
            self.running[fence] = task
            self.root.rows[task].runs += 1

    @precondition(lambda self: self.running)
    @rule()
    def finish(self) -> None:
        fence, task = self.running.popitem()
        if self.machine.leases.executed(fence):
            self.machine.report(Done(task=task, fence=fence, cid=CID), self.now)

    @rule()
    def another_worker_takes_and_releases_expired_calls(self) -> None:
        self.root.expire_leases(self.now)
        for row in self.root.rows.values():
            if row.is_resumable:
                self.root.fence += 1
                row.fence, row.is_resumable = self.root.fence, False
                row.moves += 1

    @rule()
    def wake_up(self) -> None:
        self.machine.timer.wake_up()

    @invariant()
    def prefetch_never_exceeds_slots(self) -> None:
        assert self.machine.leases.working <= 2 * SLOTS

    @invariant()
    def running_pages_have_valid_leases(self) -> None:
        for fence, task in self.running.items():
            assert self.root.rows[task].is_call or self.root.is_leased(task, fence, self.now)

    @invariant()
    def call_runs_again_only_after_it_has_moved(self) -> None:
        assert all(row.runs <= 1 + row.moves for row in self.root.rows.values() if row.is_call)

    @invariant()
    def no_task_is_completed_twice(self) -> None:
        assert all(row.completions <= 1 for row in self.root.rows.values())

    @invariant()
    def never_busy_loops(self) -> None:
        if self.machine.timer.wait_s(self.now) == 0.0:
            request = self.machine.next_poll(self.now)
            assert request is not None, "a poll is due, but none was returned"

    def teardown(self) -> None:
        """Check that every task completes exactly once and no lease remains after the network recovers."""
        for _ in range(400):
            request = self.machine.next_poll(self.now)
            if request is not None:
                self.apply(self.machine.handle_response(self.root.poll(request, self.now), self.now))
            while self.waiting or self.running:
                if self.waiting and len(self.running) < SLOTS:
                    self.start()
                else:
                    self.finish()
            if self.machine.settled and all(row.completions for row in self.root.rows.values()):
                break
            self.now += min(self.machine.timer.wait_s(self.now), self.machine.leases.overdue_in_s(self.now))
            self.apply(self.machine.overdue(self.now))
        assert all(row.completions == 1 for row in self.root.rows.values())
        self.call_runs_again_only_after_it_has_moved()
        assert all(lease.stage is not Stage.RUNNING for lease in self.machine.leases)
        assert self.machine.settled


WorkerAgainstRoot.TestCase.settings = settings(max_examples=150, stateful_step_count=40, deadline=None)
TestWorkerAgainstRoot = WorkerAgainstRoot.TestCase
