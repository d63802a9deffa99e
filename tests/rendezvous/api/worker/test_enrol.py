"""Tests for enrolment, API keys and roles."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from eth_account import Account

from harness.api import HELLO, ApiHarness, Caller, Reply, running_api
from rendezvous.api.http.auth import digest_of, new_invite
from rendezvous.ledger.models.admin_ops import Revoke


async def test_a_worker_that_proves_both_keys_gets_an_api_key(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")

        assert (await alice.poll(want=0))["n"] == 1
        assert alice.key is not None
        assert alice.key.startswith("swk_")


async def test_challenge_is_single_use_per_address(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        challenge = await api.challenge()
        alice, _, _ = api.enrolment("alice", challenge)
        bob, _, _ = api.enrolment("bob", challenge)

        assert (await api.anyone.post("/v1/enrolments", alice)).status == 201
        again = await api.anyone.post("/v1/enrolments", alice)
        assert (again.status, again.code) == (409, "challenge_used")
        assert (await api.anyone.post("/v1/enrolments", bob)).status == 201


async def test_zero_payout_address_is_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        request, _, _ = api.enrolment("alice", await api.challenge(), payout="0x" + "0" * 40)
        rejected = await api.anyone.post("/v1/enrolments", request)
        assert (rejected.status, rejected.code) == (400, "bad_request")
        assert "zero address" in rejected.body["error"]["message"]


async def test_enrolling_again_replaces_the_key(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        first = await api.worker("alice")
        second = await api.worker("alice")

        rejected = await first.post("/v1/turns", first.build_poll())
        assert (rejected.status, rejected.code) == (401, "key_revoked")
        assert (await second.post("/v1/turns", second.build_poll())).status == 200


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"instance": "instance-mallory"}, "signature_invalid"),
        ({"payout": Account.from_key(b"\x22" * 32).address}, "signature_invalid"),
        ({"challenge": "made-up"}, "challenge_expired"),
        ({"address": "0x" + "0" * 40}, "signature_invalid"),
        ({"surprise": 1}, "bad_request"),
        ({"signature": "0x12"}, "bad_request"),
    ],
)
async def test_tampered_enrolment_is_rejected(tmp_path: Path, change: dict[str, object], code: str) -> None:
    async with running_api(tmp_path) as api:
        request, _, _ = api.enrolment("alice", await api.challenge())
        rejected = await api.anyone.post("/v1/enrolments", {**request, **change})
        assert (rejected.status, rejected.code) == (400, code)


async def test_last_concurrent_enrolment_has_the_valid_key(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        keys: list[str] = []

        async def enrol() -> None:
            request, *_ = api.enrolment("alice", api.server.publisher.new_challenge())
            keys.append((await api.anyone.post("/v1/enrolments", request)).data["api_key"])

        await asyncio.gather(*(enrol() for _ in range(8)))
        statuses = [
            (await Caller(http=api.http, url=api.url, key=key).get("/v1/robots?origin=nowhere")).status for key in keys
        ]
    assert [status == 401 for status in statuses] == [True] * 7 + [False]


async def test_invite_use_limit_is_enforced(tmp_path: Path) -> None:
    async with running_api(tmp_path, admission="invite") as api:
        secret, op = new_invite(uses=1, expires_in_s=60)
        await api.server.ledger.call(op)
        without, _, _ = api.enrolment("alice", api.server.publisher.new_challenge())
        alice, _, _ = api.enrolment("alice", api.server.publisher.new_challenge(), invite=secret)
        bob, _, _ = api.enrolment("bob", api.server.publisher.new_challenge(), invite=secret)

        assert (await api.anyone.post("/v1/enrolments", without)).code == "invite_invalid"
        assert (await api.anyone.post("/v1/enrolments", alice)).status == 201
        rejected = await api.anyone.post("/v1/enrolments", bob)
        assert (rejected.status, rejected.code) == (403, "invite_invalid")


async def test_enrolment_can_be_retried_with_spent_invite(tmp_path: Path) -> None:
    async with running_api(tmp_path, admission="invite") as api:
        secret, op = new_invite(uses=1, expires_in_s=60)
        await api.server.ledger.call(op)

        async def enrol(name: str, **changes: str) -> Reply:
            request, _, _ = api.enrolment(name, api.server.publisher.new_challenge(), invite=secret, **changes)
            return await api.anyone.post("/v1/enrolments", request)

        lost = (await enrol("alice")).data
        assert (await enrol("bob")).code == "invite_invalid"
        assert (await enrol("alice", instance="another-directory")).code == "invite_invalid"
        again = (await enrol("alice")).data
        assert {**again, "api_key": ""} == {**lost, "api_key": ""}
        assert (await _refused(api, lost["api_key"]))[0] == 401
        alice = Caller(http=api.http, url=api.url, key=again["api_key"])
        assert (await alice.post("/v1/turns", {"boot": "boot-0001", "n": 1, "free": 0, "hello": HELLO})).status == 200


async def test_revoking_a_worker_ends_its_invite_and_no_other(tmp_path: Path) -> None:
    async with running_api(tmp_path, admission="invite") as api:
        shared, shared_op = new_invite(uses=10, expires_in_s=60)
        other, other_op = new_invite(uses=10, expires_in_s=60)
        await api.server.ledger.call(shared_op)
        await api.server.ledger.call(other_op)

        async def enrol(name: str, invite: str) -> Reply:
            request, _, _ = api.enrolment(name, api.server.publisher.new_challenge(), invite=invite)
            return await api.anyone.post("/v1/enrolments", request)

        alice = (await enrol("alice", shared)).data
        assert (await enrol("bob", shared)).status == 201
        await api.server.ledger.call(Revoke(owner=alice["address"], who="operator", why="a lost laptop"))

        assert (await enrol("alice in disguise", shared)).code == "invite_invalid"
        assert (await enrol("bob", shared)).status == 201
        assert (await enrol("carol", other)).status == 201


async def test_allowlist_admits_only_listed_addresses(tmp_path: Path) -> None:
    async with running_api(tmp_path) as probe:
        address = probe.enrolment("alice", "x" * 43)[0]["address"]
    async with running_api(tmp_path, admission="allowlist", allow=(address,)) as api:
        await api.worker("alice")
        bob, _, _ = api.enrolment("bob", api.server.publisher.new_challenge())
        rejected = await api.anyone.post("/v1/enrolments", bob)
        assert (rejected.status, rejected.code) == (403, "forbidden")


async def test_endpoints_enforce_roles(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        carol = await api.requester("carol")

        assert (await alice.get("/v1/tasks")).code == "forbidden"
        assert (await carol.post("/v1/turns", alice.build_poll())).code == "forbidden"
        assert (await carol.get("/v1/status")).code == "forbidden"
        assert (await carol.get("/metrics")).code == "forbidden"
        assert (await api.operator.get("/v1/workers")).status == 200


async def _refused(api: ApiHarness, key: str | None, **headers: str) -> tuple[int, str]:
    reply = await Caller(http=api.http, url=api.url, key=key).get("/v1/tasks", **headers)
    assert reply.headers["WWW-Authenticate"] == "Bearer"
    return reply.status, reply.code


async def test_missing_or_invalid_key_is_unauthorized(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        assert await _refused(api, None) == (401, "unauthorized")
        assert await _refused(api, "guess") == (401, "unauthorized")
        assert await _refused(api, None, Authorization="Basic Zm9v") == (401, "unauthorized")


async def test_revoked_key_is_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        assert (await carol.get("/v1/tasks")).status == 200
        await api.server.ledger.call(Revoke(owner="carol", who="operator", why="left"))
        api.server.keys.clear_cache()

        assert (await carol.get("/v1/tasks")).code == "key_revoked"


async def test_ledger_stores_no_plaintext_keys(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        assert alice.key is not None
        row = await api.server.ledger.read(lambda reader: reader.key(digest_of(alice.key or "")))
        assert row is not None
        for file in (tmp_path / "root").glob("ledger.sqlite*"):
            assert alice.key.encode() not in file.read_bytes()
