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

    watch = CreditWatch(SimpleNamespace(connected=True, update_credit=update_credit), "Ada", counters)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        await trio.sleep(10)
        counters.tasks_done = 1  # the root accepts it ten seconds later
        await trio.sleep(3600)
        nursery.cancel_scope.cancel()

    assert watch.credit == CreditView(tasks=1, time_s=0, name="Ada")
    assert asked_at[-1] < 120


async def test_an_older_root_is_named_once(autojump_clock):
    async def update_credit(_name):
        raise ApiError("not_found", "no such route", status=404)

    api = SimpleNamespace(connected=True, update_credit=update_credit)
    with capture_logs() as logs, trio.fail_after(3600):
        await CreditWatch(api, "Ada", SimpleNamespace(tasks_done=0)).run()

    assert [entry["event"] for entry in logs] == ["credit_unavailable"]
