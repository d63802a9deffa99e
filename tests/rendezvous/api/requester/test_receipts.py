"""Tests for signing, storing and retrieving receipts."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any

import msgspec
import pytest

from harness.api import ApiHarness, Worker, running_api
from swarm.ipfs.cid import raw_cid
from swarm.protocol.receipts import accepted_work, check_receipt, sign_completion
from swarm.wire import Completion, Receipt


def prove(
    api: ApiHarness, worker: Worker, grant: dict[str, Any], done: dict[str, Any], **changes: Any
) -> dict[str, Any]:
    """Add the worker's signature to a completion."""
    completion = Completion(
        **{
            "network": api.server.publisher.charter.network_id,
            "task": grant["task"]["id"],
            "generation": grant["task"]["generation"],
            "result": done["cid"],
            "fence": grant["fence"],
            "worker": worker.address,
            "payout": worker.address,
            **changes,
        }
    )
    signed = sign_completion(worker.eth_key, completion)
    return {**done, "proof": {"generation": completion.generation, "signature": signed.signature}}


async def completed(api: ApiHarness, **changes: Any) -> tuple[str, Worker, dict[str, Any]]:
    """Report a signed result, and return the task ID, the worker and the poll response."""
    (task,) = await api.submit(await api.requester("carol"))
    alice = await api.worker("alice")
    (grant,) = (await alice.poll(want=1))["grants"]
    done = prove(api, alice, grant, alice.done(grant), **changes)
    return task, alice, await alice.poll(done=[done])


async def test_receipt_is_signed_by_worker_and_root(tmp_path: Path) -> None:
    async with running_api(tmp_path, receipts="all") as api:
        task, alice, response = await completed(api)
        assert response["outcomes"][0]["status"] == "completed"

        carol = await api.requester("carol")
        data = (await carol.get(f"/v1/tasks/{task}/receipt")).data
        receipt = msgspec.convert(data, Receipt)
        assert check_receipt(receipt, signer=api.server.publisher.key_id) is None
        assert (receipt.completion.worker, receipt.completion.task) == (alice.address, task)
        assert receipt.completion.result == raw_cid(alice.manifest(task))
        for caller in (alice, api.operator, carol):
            assert (await caller.get(f"/v1/tasks/{task}/receipt")).data == data


async def test_receipts_agree_with_ledger(tmp_path: Path) -> None:
    async with running_api(tmp_path, receipts="all") as api:
        await api.submit(api.operator, 5)
        for name, count in (("alice", 3), ("bob", 2)):
            worker = await api.worker(name)
            grants = (await worker.poll(want=count, free=count))["grants"]
            await worker.poll(done=[prove(api, worker, grant, worker.done(grant)) for grant in grants])
        views = (await api.operator.get("/v1/tasks?status=completed")).data["items"]
        receipts = [(await api.operator.get(f"/v1/tasks/{view['id']}/receipt")).data for view in views]
        done = accepted_work(msgspec.convert(receipts, list[Receipt]))
        assert {worker: item.results for worker, item in done.items()} == Counter(view["assignee"] for view in views)
        assert sorted(item.results for item in done.values()) == [2, 3]


async def test_a_receipt_is_not_found_by_other_requesters_and_workers(tmp_path: Path) -> None:
    async with running_api(tmp_path, receipts="all") as api:
        task, _, _ = await completed(api)
        for other in (await api.requester("mallory"), await api.worker("bob")):
            rejected = await other.get(f"/v1/tasks/{task}/receipt")
            assert (rejected.status, rejected.code) == (404, "not_found")


@pytest.mark.parametrize(
    "changes",
    [{"network": "another"}, {"fence": 99}, {"payout": "0x" + "00" * 20}, {"generation": 2}, {"result": raw_cid(b"")}],
    ids=lambda changes: next(iter(changes)),
)
async def test_signature_over_wrong_fields_is_rejected(tmp_path: Path, changes: dict[str, Any]) -> None:
    async with running_api(tmp_path, receipts="all") as api:
        task, alice, response = await completed(api, **changes)
        assert response["outcomes"][0]["error"]["code"] == "signature_invalid"

        view = (await api.operator.get(f"/v1/tasks/{task}")).data
        assert (view["status"], view["assignee"]) == ("active", alice.address)
        assert (await alice.get(f"/v1/tasks/{task}/receipt")).code == "not_found"


async def test_unsigned_completion_is_accepted_without_receipt(tmp_path: Path) -> None:
    async with running_api(tmp_path, receipts="all") as api:
        (task,) = await api.submit(api.operator)
        alice = await api.worker("alice")
        (grant,) = (await alice.poll(want=1))["grants"]
        response = await alice.poll(done=[alice.done(grant)])
        assert response["outcomes"][0]["status"] == "completed"
        assert (await alice.get(f"/v1/tasks/{task}/receipt")).code == "not_found"


async def test_missing_receipt_is_explained(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, mallory = await api.requester("carol"), await api.requester("mallory")
        (task,) = await api.submit(carol)
        alice, bob = await api.worker("alice"), await api.worker("bob")

        async def get_error(caller: Any) -> str:
            rejected = await caller.get(f"/v1/tasks/{task}/receipt")
            assert (rejected.status, rejected.code) == (404, "not_found")
            return str(rejected.body["error"]["message"])

        assert await get_error(carol) == f"task {task} is pending; only completed tasks have a receipt"
        (grant,) = (await alice.poll(want=1))["grants"]
        await alice.poll(done=[alice.done(grant)])
        for caller in (carol, alice, api.operator):
            assert "only if the root was running with --receipts all" in await get_error(caller)
        for stranger in (mallory, bob):
            assert await get_error(stranger) == f"task {task} not found"


async def test_complete_endpoint_accepts_signature(tmp_path: Path) -> None:
    async with running_api(tmp_path, receipts="all") as api:
        (task,) = await api.submit(api.operator)
        alice = await api.worker("alice")
        await alice.poll()
        grant = (await alice.post(f"/v1/tasks/{task}/claim")).data
        done = prove(api, alice, grant, alice.done(grant))
        del done["task"]
        assert (await alice.post(f"/v1/tasks/{task}/complete", done)).data["status"] == "completed"
        assert (await alice.get(f"/v1/tasks/{task}/receipt")).status == 200


async def test_receipt_is_unchanged_after_restart(tmp_path: Path) -> None:
    async with running_api(tmp_path, receipts="all") as api:
        task, _, _ = await completed(api)
        before = (await api.operator.get(f"/v1/tasks/{task}/receipt")).data
    async with running_api(tmp_path, receipts="all") as api:
        assert (await api.operator.get(f"/v1/tasks/{task}/receipt")).data == before


async def test_unpaid_tasks_are_not_signed_by_default(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await api.submit(api.operator)
        alice = await api.worker("alice")
        (grant,) = (await alice.poll(want=1))["grants"]
        assert "generation" not in grant["task"]
