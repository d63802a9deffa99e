"""The worker's requests for its credit."""

from types import SimpleNamespace

import trio
from structlog.testing import capture_logs

from swarm.errors import ApiError
from swarm.wire.credit import CreditView
from swarm.worker.credit import CreditWatch


async def test_the_last_result_is_counted_and_an_idle_worker_stops_asking(autojump_clock):
    asked_at = []
    counters = SimpleNamespace(tasks_done=0)

    async def update_credit(name):
        asked_at.append(trio.current_time())
        return CreditView(tasks=int(trio.current_time() > 20), time_s=0, name=name)

    connection = SimpleNamespace(connected=True, sessions=1, api=SimpleNamespace(update_credit=update_credit))
    watch = CreditWatch(connection, "Ada", counters)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        await trio.sleep(10)
        counters.tasks_done = 1  # the root accepts it ten seconds later
        await trio.sleep(3600)
        nursery.cancel_scope.cancel()

    assert watch.credit == CreditView(tasks=1, time_s=0, name="Ada")
    assert asked_at[-1] < 120


async def test_refusal_is_logged_once_and_the_next_session_asks_again(autojump_clock):
    async def update_credit(name):
        if connection.sessions == 1:
            raise ApiError("forbidden", "this name is hidden", status=403)
        return CreditView(tasks=0, time_s=0, name=name)

    connection = SimpleNamespace(connected=True, sessions=1, api=SimpleNamespace(update_credit=update_credit))
    watch = CreditWatch(connection, "Ada", SimpleNamespace(tasks_done=1))
    with capture_logs() as logs:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch.run)
            await trio.sleep(600)
            connection.sessions = 2
            await trio.sleep(5)
            nursery.cancel_scope.cancel()

    assert [entry["event"] for entry in logs] == ["credit_unavailable"]
    assert watch.credit.name == "Ada"
