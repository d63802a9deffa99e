"""Calls that outlast an outage or a stop request."""

import signal
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from swarm.content.calls import CODE_KIND
from swarm.protocol.poll import Held, Renewed
from swarm.worker.leasing.effects import Stop, StopReason
from swarm.worker.leasing.shutdown import RELEASE_TIMEOUT_S, drain_on_stop
from swarm.worker.settings import DEFAULT_GRACE_S
from swarm.worker.wake import Wake
from tests.swarm.worker.leasing.test_leasing import Harness, accepted, done, grant, task_id

CALL, PAGE = 1, 2
DAY_S = 86_400.0
CALL_GRANT = replace(grant(CALL), task=replace(grant(CALL).task, kind="fn.models.fit", urls=()))


@pytest.fixture
def alice():
    """Return a worker that runs a call and a page."""
    alice = Harness()
    alice.exchange(grants=(CALL_GRANT, grant(PAGE)))
    assert alice.machine.leases.started(CALL)
    assert alice.machine.leases.started(PAGE)
    return alice


def list_stopped(effects):
    return [effect.fence for effect in effects if isinstance(effect, Stop)]


def test_call_keeps_running_while_the_root_is_unreachable(alice):
    alice.advance(DAY_S)
    assert list_stopped(alice.machine.overdue(alice.now)) == [PAGE]
    renewal = Renewed(task=task_id(CALL), fence=CALL, lease_s=3600.0)
    request, effects = alice.exchange(renewed=(renewal,), grants=(CALL_GRANT,))
    assert request.held == (Held(task=task_id(CALL), fence=CALL, renew=True),)
    assert effects == []


def test_refused_renewal_stops_a_call(alice):
    alice.advance(DAY_S)
    _, effects = alice.exchange(lost=(CALL,))
    assert effects == [Stop(task=task_id(CALL), fence=CALL, why=StopReason.LOST)]


def test_call_survives_a_network_failure_of_pages(alice):
    assert list_stopped(alice.machine.leases.release_unfinished(alice.now)) == [PAGE]


class Shutdown:
    """A worker's shutdown, in virtual time. Its root does not respond unless the test does."""

    def __init__(self, alice, nursery, request, grace_s=None):
        self.output = []
        self.stopped = []
        self.wake = Wake()
        self.exited = trio.Event()
        self.stop, stops = trio.open_memory_channel(2)
        self.stop.send_nowait(request)
        options = {"wake": self.wake, "clock": lambda: alice.now, "grace_s": grace_s, "say": self.output.append}
        nursery.start_soon(self._run, partial(drain_on_stop, stops, alice.machine, self._apply, **options))

    def _apply(self, effects):
        self.stopped += list_stopped(effects)

    async def _run(self, drain):
        await drain()
        self.exited.set()


async def test_ctrl_c_waits_for_calls_but_not_for_pages(alice, nursery, autojump_clock):
    alice.advance(600.0)
    shutdown = Shutdown(alice, nursery, signal.SIGINT)
    await trio.sleep(100.0)
    assert shutdown.stopped == [PAGE]

    assert alice.machine.report(done(CALL), alice.now)
    await trio.sleep(100.0)
    assert not shutdown.exited.is_set()
    assert [line for line in shutdown.output if not line.startswith("Finishing 1 task,")] == [
        "Waiting for 1 call to finish: models.fit, running for 10 min. Press Ctrl-C again to stop now.",
        "Waiting for the root to receive 1 result. Press Ctrl-C again to stop now.",
    ]

    alice.exchange(outcomes=(accepted(CALL), accepted(PAGE, "pending")))
    shutdown.wake.notify()
    with trio.fail_after(1.0):
        await shutdown.exited.wait()


@pytest.mark.parametrize(("request_", "grace_s"), [(signal.SIGTERM, None), (None, None), (signal.SIGINT, 0.5)])
async def test_sigterm_and_an_explicit_grace_limit_the_wait(alice, nursery, autojump_clock, request_, grace_s):
    shutdown = Shutdown(alice, nursery, request_, grace_s)
    await shutdown.exited.wait()
    assert trio.current_time() == (grace_s or DEFAULT_GRACE_S) + RELEASE_TIMEOUT_S
    assert shutdown.stopped == [CALL, PAGE]


async def test_second_request_stops_a_call(alice, nursery, autojump_clock):
    shutdown = Shutdown(alice, nursery, signal.SIGINT)
    await trio.sleep(100.0)
    await shutdown.stop.send(signal.SIGTERM)
    await shutdown.exited.wait()
    assert shutdown.stopped == [PAGE, CALL]


async def test_ctrl_c_names_the_function_of_sent_code(nursery, autojump_clock):
    task = replace(CALL_GRANT.task, kind=CODE_KIND, spec={"function": "chess.analyse"})
    alice = Harness()
    alice.exchange(grants=(replace(CALL_GRANT, task=task),))
    assert alice.machine.leases.started(CALL)
    shutdown = Shutdown(alice, nursery, signal.SIGINT)
    await trio.sleep(1.0)
    assert shutdown.output[0].startswith("Waiting for 1 call to finish: chess.analyse, running for")
