"""No route lets a requester's rewards exceed their allowance."""

from __future__ import annotations

import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import attrs
import msgspec
import pytest
import uuid_utils

from harness.api import HELLO, ROUTES, ApiHarness, Caller, running_api
from rendezvous.api.requester.schedules import start_run
from rendezvous.ledger.models.admin_ops import SetAllowance
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.outlinks import Outlinks
from swarm.ipfs.cid import raw_cid
from swarm.wire import encode
from swarm.wire.payments import EthereumSettings

REWARD = 10**15
#: The allowance, in rewards.
ALLOWED = 3
ADDRESS = "0x" + "1" * 40
SITE = "http://shop.example/"
CRAWLER = msgspec.structs.replace(HELLO, kinds={"crawl-page": "1"})


@attrs.define
class Spender:
    """A requester who tries to create ten paid tasks. Each method uses one route."""

    api: ApiHarness
    alice: Caller
    #: The options of each new job.
    options: dict[str, Any]
    created: int = 0

    def new_task(self) -> dict[str, Any]:
        self.created += 1
        return {"kind": "noop", "urls": [f"{SITE}{self.created}"], "reward_wei": str(REWARD)}

    async def submit(self) -> None:
        for _ in range(10):
            await self.alice.post("/v1/tasks", {"tasks": [self.new_task()], **self.options})

    async def add_to_open_job(self) -> None:
        job = (await self.alice.post("/v1/jobs", self.options)).data["id"]
        for _ in range(10):
            await self.alice.post("/v1/tasks", {"job": job, "tasks": [self.new_task()]})

    async def fail_ten_tasks(self) -> tuple[str, list[str]]:
        """Return a job and its failed tasks, whose rewards have gone back to the allowance."""
        job = (await self.alice.post("/v1/jobs", self.options)).data["id"]
        tasks = []
        for _ in range(10):
            (task,) = (await self.alice.post("/v1/tasks", {"job": job, "tasks": [self.new_task()]})).data["tasks"]
            await self.api.operator.post("/v1/admin/fail", {"tasks": [task["id"]], "why": "a test"})
            tasks.append(task["id"])
        return job, tasks

    async def replay_tasks(self) -> None:
        _, tasks = await self.fail_ten_tasks()
        for task in tasks:
            await self.alice.post(f"/v1/tasks/{task}/replay")

    async def replay_job(self) -> None:
        job, _ = await self.fail_ten_tasks()
        await self.alice.post(f"/v1/jobs/{job}/replay")

    async def retry_by_hand(self) -> None:
        _, tasks = await self.fail_ten_tasks()
        await self.submit()
        await self.api.operator.post("/v1/admin/fail", {"tasks": tasks, "why": "a test", "retry": True})

    async def crawl(self, *, over_poll: bool = True, **rules: Any) -> str:
        """Start a crawl, and complete its first page with ten links."""
        page = {"kind": "crawl-page", "urls": [SITE], "reward_wei": str(REWARD)}
        submission = {"tasks": [page], "crawl": {"start": [SITE], "max_pages": 1_000, **rules}, **self.options}
        job = (await self.alice.post("/v1/tasks", submission)).data["job"]
        body = encode(Outlinks(links=tuple(f"{SITE}{name}" for name in "abcdefghij")))
        await self.api.server.store.put_many([(raw_cid(body), body)])
        outcome = UrlOutcome(url=SITE, status=200, links=ContentRef(raw_cid(body), len(body)))
        worker = await self.api.worker("bob")
        (grant,) = (await worker.poll(want=1, hello=CRAWLER))["grants"]
        done = worker.done(grant, kind="crawl-page", outcomes=(outcome,))
        if over_poll:
            await worker.poll(done=[done])
        else:
            await self.api.server.store.put_many([(done["cid"], done["manifest"])])
            await worker.post(f"/v1/tasks/{done['task']}/complete", {"fence": done["fence"], "cid": done["cid"]})
        return job

    async def crawl_without_polling(self) -> None:
        await self.crawl(over_poll=False)

    async def widen_crawl(self) -> None:
        job = await self.crawl(depth=0)
        await self.alice.post(f"/v1/jobs/{job}/rules", {"start": [SITE]})

    async def add_schedule(self, task: dict[str, Any]) -> None:
        submission = {"tasks": [task], **self.options}
        schedule = {"name": "daily", "cron": "0 0 1 1 *", "overlap": "allow", "submission": submission}
        assert (await self.alice.post("/v1/schedules", schedule)).status == 200

    async def run_schedule(self) -> None:
        for _ in range(10):
            await self.alice.post("/v1/schedules/daily/run")

    async def schedule(self) -> None:
        await self.add_schedule(self.new_task())
        await self.run_schedule()

    async def make_schedule_paid(self) -> None:
        await self.add_schedule({"kind": "noop", "urls": [SITE]})
        await self.alice.post("/v1/schedules/daily", {"submission": {"tasks": [self.new_task()], **self.options}})
        await self.run_schedule()

    async def add_schedule_part(self) -> None:
        await self.add_schedule({"kind": "noop", "urls": [SITE]})
        await self.alice.post("/v1/schedules/daily/parts", {"number": 1, "submission": {"tasks": [self.new_task()]}})
        # The root's own scheduler, which submits later parts, started before the swarm had a contract.
        ledger = self.api.server.ledger
        for key in "abcdefghij":
            run = await ledger.read(lambda reader: reader.manual_run(1))
            await start_run(ledger, self.api.server.families, run, paid=True, by_hand=key)
            for next_part in await ledger.read(lambda reader: reader.due_runs(ledger.now())):
                await start_run(ledger, self.api.server.families, next_part, paid=True)

    async def import_queue(self) -> None:
        for _ in range(10):
            line = {**self.new_task(), "owner": "alice", "job": str(uuid_utils.uuid7())}
            await self.api.operator.post("/v1/queue/import", json.dumps(line).encode())


SPENDING_ROUTES = {
    "/v1/tasks": Spender.submit,
    "/v1/jobs": Spender.add_to_open_job,
    "/v1/tasks/{id}/replay": Spender.replay_tasks,
    "/v1/jobs/{id}/replay": Spender.replay_job,
    "/v1/admin/fail": Spender.retry_by_hand,
    "/v1/turns": Spender.crawl,
    "/v1/tasks/{id}/complete": Spender.crawl_without_polling,
    "/v1/jobs/{id}/rules": Spender.widen_crawl,
    "/v1/schedules": Spender.schedule,
    "/v1/schedules/{id}/run": Spender.schedule,
    "/v1/schedules/{id}": Spender.make_schedule_paid,
    "/v1/schedules/{id}/parts": Spender.add_schedule_part,
    "/v1/queue/import": Spender.import_queue,
}
#: The routes that write, but cannot add a reward.
OTHER_ROUTES = """
    /v1/jobs/{id}/heartbeat /v1/tasks/{id}/space /v1/cancellations/unstarted
    /v1/jobs/{id}/live-output /v1/tasks/{id}/live-output /v1/tasks/{id}/output
    /v1/invites /v1/link-checks
    /v1/successor /v1/enrolments /v1/contents /v1/cancellations /v1/uploads/{id} /v1/blocks /v1/statements
    /v1/credit /v1/robots /v1/robots/batch /v1/signing-key /v1/alerts/test /v1/rules /v1/schedules/{id}/deliver
    /v1/jobs/{id}/close /v1/jobs/{id}/cancel /v1/jobs/{id}/pause /v1/jobs/{id}/resume /v1/jobs/{id}/fields
    /v1/jobs/{id}/inputs/{cid} /v1/jobs/{id}/inputs/{cid}/reuse
    /v1/tasks/{id}/cancel /v1/tasks/{id}/claim /v1/tasks/{id}/fail /v1/tasks/{id}/release
    /v1/tasks/{id}/session /v1/tasks/{id}/cookies /v1/jobs/{id}/small-inputs
    /v1/admin/pause /v1/admin/resume /v1/admin/quarantine /v1/admin/unquarantine /v1/admin/approve-version
    /v1/admin/revoke /v1/admin/admit /v1/admin/apart
"""


@contextlib.asynccontextmanager
async def paid_api(tmp_path: Path, **settings: Any) -> AsyncIterator[ApiHarness]:
    async with running_api(tmp_path, **settings) as api:
        ethereum = EthereumSettings(network="test", chain_id=1, contract=ADDRESS, payer=ADDRESS)
        api.server.publisher.charter = attrs.evolve(api.server.publisher.charter, ethereum=ethereum)
        yield api


def test_every_route_that_writes_is_classified() -> None:
    writing = {route.path for route in ROUTES if route.method not in ("GET", "DELETE")}
    assert writing == {*SPENDING_ROUTES, *OTHER_ROUTES.split()}


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"budget_wei": str(100 * REWARD)}], ids=["no-budget", "budget"])
@pytest.mark.parametrize("route", SPENDING_ROUTES)
async def test_route_spends_the_allowance_and_no_more(tmp_path: Path, route: str, options: dict[str, Any]) -> None:
    async with paid_api(tmp_path) as api:
        alice = await api.requester("alice")
        await api.server.ledger.call(SetAllowance(owner="alice", amount_wei=ALLOWED * REWARD))

        await SPENDING_ROUTES[route](Spender(api, alice, options))

        tasks = (await alice.get("/v1/tasks")).data["items"]
        account = (await alice.get("/v1/account")).data

    rewards_wei = sum(int(task.get("reward_wei", 0)) for task in tasks if task["status"] != "failed")
    assert rewards_wei == int(account["spent_wei"]) == ALLOWED * REWARD
