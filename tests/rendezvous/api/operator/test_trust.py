"""Tests for trusted invites, and for jobs that only trusted workers may run."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

import msgspec
import pytest

from harness.api import HELLO, ApiHarness, Reply, Worker, running_api
from rendezvous.api.operator.trust import update_trust_alerts
from rendezvous.ledger.policy.privacy import TRUST_HINT
from rendezvous.ledger.trust import RevokeTrust, format_invite_id
from rendezvous.wiring import new_trusted_invite

PROXY = "http://user:secret@127.0.0.1:1"
REQUEST = {"headers": {"Authorization": "Bearer secret"}, "proxy": PROXY}
#: A worker may claim any label.
BOASTFUL = msgspec.structs.replace(HELLO, labels=("requests", "trusted", "trusted-only", "is_trusted"))


def task(number: int = 0, **fields: Any) -> dict[str, Any]:
    return {"kind": "noop", "urls": [f"http://h{number}.example/"], **fields}


async def submit(api: ApiHarness, **fields: Any) -> tuple[str, str]:
    """Submit a restricted job with one task, and return both IDs."""
    body = {"tasks": [task()], "request": REQUEST, "trusted_only": True, **fields}
    submitted = (await api.operator.post("/v1/tasks", body)).data
    return submitted["job"], submitted["tasks"][0]["id"]


async def invite(api: ApiHarness, expires_in_s: float = 60) -> tuple[str, str]:
    """Create a trusted invite, and return its secret and its ID."""
    secret, op = new_trusted_invite(expires_in_s=expires_in_s)
    await api.server.ledger.call(op)
    return secret, format_invite_id(op.digest)


async def enrol(api: ApiHarness, name: str, secret: str) -> Reply:
    request, _, _ = api.enrolment(name, api.server.publisher.new_challenge(), invite=secret)
    return await api.anyone.post("/v1/enrolments", request)


async def poll(worker: Worker, **fields: Any) -> list[Any]:
    return list((await worker.poll(want=8, hello=BOASTFUL, **fields)).get("grants", []))


async def list_trusted(api: ApiHarness) -> list[str]:
    workers = (await api.operator.get("/v1/workers")).data["items"]
    return [worker["address"] for worker in workers if worker.get("is_trusted")]


async def assert_lease_is_gone(worker: Worker, grant: Any) -> None:
    path, fence = f"/v1/tasks/{grant['task']['id']}", grant["fence"]
    assert await poll(worker) == []
    assert (await worker.post(f"{path}/claim")).code == "requires_unmet"
    assert (await worker.post(f"{path}/session", {"fence": fence, "expired": 0})).code == "lease_expired"
    assert (await worker.post(f"{path}/cookies", {"fence": fence, "cookies": []})).code == "lease_expired"
    assert (await worker.post("/v1/robots", {"origin": "http://h0.example", "proxy": PROXY})).code == "forbidden"


async def test_only_a_trusted_worker_gets_the_task_and_its_secrets(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        _, task_id = await submit(api)
        bob = await api.worker("bob")
        assert await poll(bob, offers=[task_id]) == []
        assert (await bob.post(f"/v1/tasks/{task_id}/claim", {"hello": BOASTFUL})).code == "requires_unmet"

        alice = await api.worker("alice", invite=(await invite(api))[0])
        (grant,) = await poll(alice)
        assert grant["task"]["request"]["headers"] == REQUEST["headers"]
        assert await list_trusted(api) == [alice.address]
        session = await bob.post(f"/v1/tasks/{task_id}/session", {"fence": grant["fence"], "expired": 0})
        assert session.code == "invalid_assignee"


async def test_later_tasks_and_replays_keep_the_restriction(tmp_path: Path, postgres_database: str) -> None:
    async with running_api(tmp_path, ledger=postgres_database) as api:
        job = (await api.operator.post("/v1/jobs", {"trusted_only": True})).data["id"]
        added = (await api.operator.post("/v1/tasks", {"job": job, "tasks": [task()], "request": REQUEST})).data
        task_id = added["tasks"][0]["id"]
        assert len((await api.operator.get("/v1/status")).data["stalls"]) == 1
        secret, invite_id = await invite(api)
        alice, bob = await api.worker("alice", invite=secret), await api.worker("bob")
        assert await poll(bob) == []

        (grant,) = await poll(alice)
        failure = {"fence": grant["fence"], "reason": "http_4xx", "retryable": False}
        assert (await alice.post(f"/v1/tasks/{task_id}/fail", failure)).data["status"] == "failed"
        assert (await api.operator.post(f"/v1/tasks/{task_id}/replay")).data["status"] == "pending"
        assert await poll(bob) == []
        (grant,) = await poll(alice)

        await api.server.ledger.call(RevokeTrust(target=invite_id, who="olga", why=""))
        await assert_lease_is_gone(alice, grant)


async def test_unrestricted_job_cannot_be_restricted_later(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        job, _ = await submit(api, trusted_only=False, trust_all_workers=True)
        rejected = await api.operator.post("/v1/tasks", {"job": job, "tasks": [task(1)], "trusted_only": True})

        assert rejected.body["error"]["message"] == "trusted_only can only be set when a job is created"
        assert (await api.operator.get(f"/v1/jobs/{job}")).data["total"] == 1


@pytest.mark.parametrize("admission", ["invite", "open"])
async def test_trusted_invite_is_single_use_and_can_expire_or_be_revoked(tmp_path: Path, admission: str) -> None:
    async with running_api(tmp_path, admission=admission) as api:
        (used, _), (expired, _), (revoked, invite_id) = await invite(api), await invite(api, 0), await invite(api)
        await api.server.ledger.call(RevokeTrust(target=invite_id, who="olga", why=""))
        alice = await api.worker("alice", invite=used)

        assert (await enrol(api, "alice", used)).status == 201
        for secret in (used, expired, revoked, "trusted-guess"):
            assert (await enrol(api, "bob", secret)).code == "invite_invalid"
        assert await list_trusted(api) == [alice.address]


async def test_revoking_trust_ends_only_the_restricted_leases(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        secret, _ = await invite(api)
        alice = await api.worker("alice", invite=secret)
        await submit(api)
        (grant,) = await poll(alice)
        ordinary = (await api.operator.post("/v1/tasks", {"tasks": [task(1)]})).data["tasks"][0]["id"]
        await alice.post(f"/v1/tasks/{ordinary}/claim", {"boot": alice.boot})

        await api.server.ledger.call(RevokeTrust(target=alice.address.lower(), who="olga", why=""))

        assert [resent["task"]["id"] for resent in await poll(alice)] == [ordinary]
        assert (await api.operator.get(f"/v1/tasks/{grant['task']['id']}")).data["status"] == "pending"
        assert (await enrol(api, "alice", secret)).code == "invite_invalid"
        assert await list_trusted(api) == []


async def test_revoked_worker_is_not_trusted_when_it_is_admitted_again(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice", invite=(await invite(api))[0])
        for action in ("revoke", "admit"):
            assert (await api.operator.post(f"/v1/admin/{action}", {"owner": alice.address, "why": "x"})).status == 200
        await submit(api)

        assert await poll(await api.worker("alice")) == []


async def test_restart_without_trusted_worker_option_ends_its_leases(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
    async with running_api(tmp_path, trusted_worker=(alice.address,)) as api:
        await submit(api)
        (grant,) = await poll(alice := await api.worker("alice"))
    async with running_api(tmp_path) as api:
        alice.http, alice.url = api.http, api.url
        await assert_lease_is_gone(alice, grant)


async def test_waiting_job_is_explained_until_a_trusted_worker_is_live(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        job, task_id = await submit(api)
        await poll(await api.worker("bob"))

        async def explain() -> tuple[str, list[str]]:
            views = [(await api.operator.get(path)).data for path in ("/v1/status", f"/v1/jobs/{job}")]
            why = (await api.operator.get(f"/v1/tasks/{task_id}/why")).data["message"]
            return why, [stall["message"] for view in views for stall in view.get("stalls", ())]

        assert await explain() == (
            f"the task needs a trusted worker, and none is live; {TRUST_HINT}",
            [f"{name} waits for a trusted worker that can run it" for name in (f"job {job}", "this job")],
        )
        alice = await api.worker("alice", invite=(await invite(api))[0])
        await alice.poll(want=0, hello=BOASTFUL)
        assert await explain() == (
            "an eligible worker is live and will get the task when it next polls with a free slot",
            [],
        )


def post(body: bytes) -> dict[str, Any]:
    return {"request": {"method": "POST", "body": base64.b64encode(body).decode()}}


@pytest.mark.parametrize(
    ("fields", "is_private"),
    [
        ({"request": {"headers": REQUEST["headers"]}}, True),
        ({"request": {"headers": {"X-Shop-Access": "1234"}}}, True),
        ({"request": {"cookies": {"sid": "secret"}}}, True),
        ({"request": {"proxy": PROXY}}, True),
        (post(b"user%5Bname%5D=ada&user%5Bpassword%5D=secret"), True),
        (post(b'{"api_key": "1234"}'), True),
        ({"tasks": [task(), task(1, request=REQUEST)]}, True),
        ({"request": REQUEST, "trust_all_workers": True}, False),
        ({"request": {"headers": {"Accept-Language": "de", "X-Requested-With": "XMLHttpRequest"}}}, False),
        ({"request": {"headers": {"X-Country": "de"}}}, False),
        ({"request": {"headers": {"X-Country-Token": "1234"}}}, True),
        ({"request": {"proxy": "http://127.0.0.1:1"}}, False),
        (post(b'{"q": "password", "nextPageToken": "2", "compass": "north"}'), False),
    ],
)
async def test_credentials_need_a_trusted_worker(tmp_path: Path, fields: dict[str, Any], is_private: bool) -> None:
    body = {"tasks": [task()], **fields}
    async with running_api(tmp_path) as api:
        reply = await api.operator.post("/v1/tasks", body)
        if is_private:
            assert reply.code == "no_trusted_worker"
            assert "swarm-root invite --trusted" in reply.body["error"]["message"]
            assert (await api.operator.get("/v1/jobs")).data["items"] == []
            await api.worker("alice", invite=(await invite(api))[0])
            reply = await api.operator.post("/v1/tasks", body)

        job = (await api.operator.get(f"/v1/jobs/{reply.data['job']}")).data
        assert job.get("trusted_only", False) is is_private
        assert bool(await poll(await api.worker("bob"))) is not is_private


async def test_credentials_restrict_an_open_job_from_then_on(tmp_path: Path, postgres_database: str) -> None:
    async with running_api(tmp_path, ledger=postgres_database) as api:
        job = (await api.operator.post("/v1/jobs", {})).data["id"]
        login = {"job": job, "tasks": [task(1, request=REQUEST)]}
        first = (await api.operator.post("/v1/tasks", {"job": job, "tasks": [task()]})).data["tasks"][0]["id"]
        assert (await api.operator.post("/v1/tasks", login)).code == "no_trusted_worker"

        alice, bob = await api.worker("alice", invite=(await invite(api))[0]), await api.worker("bob")
        assert (await api.operator.post("/v1/tasks", login)).data["job"] == job
        assert (await api.operator.get(f"/v1/jobs/{job}")).data["trusted_only"]
        await api.operator.post("/v1/tasks", {"job": job, "tasks": [task(2)]})

        assert [grant["task"]["id"] for grant in await poll(bob)] == [first]
        assert [grant["task"]["is_private"] for grant in await poll(alice)] == [True, True]


async def test_scheduled_run_with_credentials_waits_with_an_alert(tmp_path: Path) -> None:
    schedule = {"name": "orders", "cron": "@yearly", "submission": {"tasks": [task()], "request": REQUEST}}
    async with running_api(tmp_path) as api:
        assert (await api.operator.post("/v1/schedules", schedule)).code == "no_trusted_worker"
        secret, invite_id = await invite(api)
        await api.worker("alice", invite=secret)
        await api.operator.post("/v1/schedules", schedule)
        await api.server.ledger.call(RevokeTrust(target=invite_id, who="olga", why=""))

        job = (await api.operator.post("/v1/schedules/orders/run")).data["job"]
        assert await poll(await api.worker("bob")) == []
        await update_trust_alerts(api.server)
        assert [(alert.subject, alert.hint) for alert in api.server.alerts.active] == [(job, TRUST_HINT)]

        assert len(await poll(await api.worker("carol", invite=(await invite(api))[0]))) == 1
        await update_trust_alerts(api.server)
        assert not api.server.alerts.active


async def test_public_store_refuses_private_jobs_and_holds_earlier_ones(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice", invite=(await invite(api))[0])
        job, _ = await submit(api)
        api.server.ledger.store_access.is_public = True

        for path, body in (
            ("/v1/tasks", {"tasks": [task()], "request": REQUEST}),
            ("/v1/tasks", {"tasks": [task(requires={"trusted": True})]}),
            ("/v1/jobs", {"trusted_only": True}),
            ("/v1/schedules", {"name": "a", "cron": "@yearly", "submission": {"tasks": [task()], "request": REQUEST}}),
        ):
            assert (await api.operator.post(path, body)).code == "public_store"
        ordinary = (await api.operator.post("/v1/tasks", {"tasks": [task(1)]})).data["job"]
        assert [grant["task"]["job"] for grant in await poll(alice)] == [ordinary]
        assert [stall["code"] for stall in (await api.operator.get(f"/v1/jobs/{job}")).data["stalls"]] == [
            "public_store"
        ]

        api.server.ledger.store_access.is_public = False
        assert job in [grant["task"]["job"] for grant in await poll(alice)]


async def test_refusal_names_the_credential_and_both_remedies(tmp_path: Path) -> None:
    body = {"tasks": [task()], "request": {"headers": {"Accept": "*/*", "X-Shop-Access": "hunter2"}}}
    async with running_api(tmp_path) as api:
        error = (await api.operator.post("/v1/tasks", body)).body["error"]

    assert error["message"].startswith("the X-Shop-Access header counts as a credential")
    assert error["message"].endswith("starts a worker with that invite's link")
    assert "trust_all_workers" in error["details"]["hint"]
