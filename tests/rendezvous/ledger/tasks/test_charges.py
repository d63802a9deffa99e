"""The browser's requests count against a site's rate limit, with a real ledger and real request limiters."""

from functools import partial

import attrs
import pytest
import trio

from harness.ledger import ALICE, BOB, CID, FAST, NOOP, START, World, new_task
from rendezvous.api.dispatch.poll import grant_of
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LeaseRef
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.rate_limit import MAX_DEBT_S
from swarm.apps.crawler.worker.limiter import RequestLimiter
from swarm.protocol.poll import Done, Outcome, PollResponse, Stats
from swarm.wire import Hello, Requires
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.effects import Start, Stop
from swarm.worker.leasing.executions import Executions
from swarm.worker.leasing.poll import poll_loop
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.wake import Wake

RATE_PER_S, BURST = 2.0, 5.0
SITE = "shop.test"


@pytest.fixture
def world(tmp_path):
    world = World(tmp_path / "ledger.db", attrs.evolve(FAST, host_rate_per_s=RATE_PER_S, host_burst=BURST))
    world.poll = partial(world.poll, facts=WorkerFacts(kinds=NOOP.kinds, labels=frozenset({"render"})))
    world.submit(
        *(new_task(host=SITE, spec={"render": "always"}, requires=Requires(labels=("render",))) for _ in range(30))
    )
    yield world
    world.close()


def test_debt_delays_the_grants_of_all_workers(world):
    (lease,) = world.claim(ALICE)
    world.poll(ALICE, charges=((lease, 24),), partial=True)
    world.now += 10
    assert world.claim(BOB, want=9) == []
    world.now += 1
    assert len(world.claim(BOB, want=9)) == 2


def test_only_the_assignee_can_charge_and_only_up_to_a_limit(world):
    (lease,) = world.claim(ALICE)
    world.poll(BOB, charges=((lease, 100),), partial=True)
    assert world.claim(BOB)
    world.poll(ALICE, charges=((lease, 10**9),), partial=True)
    world.now += MAX_DEBT_S + 1
    assert world.claim(BOB)


def test_task_that_needs_no_browser_cannot_be_charged(world):
    task = world.submit_one(host=SITE, priority=9)
    (lease,) = world.claim(ALICE, want=0, offers=(task,))
    world.poll(ALICE, charges=((lease, 100),), partial=True)
    assert world.claim(BOB)


class Worker:
    """A worker whose pages send several requests at once."""

    sessions = 0

    def __init__(self, world, ref, hosts, log, *, count):
        self.world, self.ref, self.hosts, self.log, self.count = world, ref, hosts, log, count

    async def poll(self, request):
        await trio.sleep(0.02)
        self.world.now = START + trio.current_time()
        charges = tuple((LeaseRef(entry.task, entry.fence), entry.requests) for entry in request.charges)
        if charges:
            self.world.poll(self.ref, charges=charges, partial=True)
        for entries, report in ((request.done, self.world.complete), (request.released, self.world.release)):
            for entry in entries:
                report(self.ref, LeaseRef(entry.task, entry.fence))
        granted = self.world.poll(self.ref, want=request.want, partial=True).granted
        outcomes = tuple(Outcome(entry.task, entry.fence) for entry in (*request.done, *request.released))
        return PollResponse(request.n, outcomes, tuple(map(grant_of, granted)), live_workers=self.count)

    async def run(self, nursery):
        now, executions, wake = trio.current_time, Executions(), Wake()
        hello, concurrency = Hello(version="1", kinds={"noop": "1"}, slots=8), Concurrency(requests=8, per_host=8)
        machine = StateMachine(boot="boot-boot", hello=hello, instance="one", now=now(), concurrency=concurrency)

        async def send(gate, host):
            leave = await gate.enter(host, has_crawl_delay=False)
            self.log.append((now(), host))
            await trio.sleep(0.05)
            leave()

        async def execute(grant):
            machine.leases.started(grant.fence)
            with executions.scope(grant.fence):
                await send(gate := limiter.gate(grant), SITE)
                async with trio.open_nursery() as page:
                    for host in self.hosts:
                        page.start_soon(send, gate, host)
                machine.report(Done(grant.task.id, grant.fence, CID), now())
                wake.notify()

        def apply(effects):
            for effect in effects:
                if isinstance(effect, Start):
                    nursery.start_soon(execute, effect.grant)
                elif isinstance(effect, Stop):
                    executions.stop(effect.fence, effect.why)
            wake.notify()

        limiter = RequestLimiter(machine, executions, apply, clock=now)
        nursery.start_soon(partial(poll_loop, machine, self, apply, wake=wake, clock=now, stats=Stats))
        while True:
            await trio.sleep(1)
            machine.timer.wake_up()
            wake.notify()


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.parametrize(
    ("workers", "hosts"),
    [(1, [SITE] * 3), (3, [SITE] * 3), (3, [SITE, *["api.test"] * 4])],
)
async def test_requests_of_pages_stay_within_the_rate_limit(world, autojump_clock, workers, hosts):
    log = []
    with trio.move_on_after(40):
        async with trio.open_nursery() as nursery:
            for number in range(workers):
                ref = WorkerRef(address=f"0x{number:040x}", instance="one")
                nursery.start_soon(Worker(world, ref, hosts, log, count=workers).run, nursery)
    busiest = sum(host == hosts[-1] for _, host in log)
    # The root learns the cost of the first pages only after it has granted them.
    assert 0.8 * 40 * RATE_PER_S <= busiest <= 40 * RATE_PER_S + 2 * BURST
