"""Tests of the validation and sampling of the results of function calls."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from harness.api import ApiHarness, Worker, running_api
from rendezvous.apps.functions.call_results import MAX_PARSED_BYTES, digest_record
from rendezvous.apps.functions.services import FunctionServices
from rendezvous.ledger.policy.spot_checks import REFETCH_UNTIL
from swarm import __version__
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.serialization.codec import Codec, Encoding
from swarm.ipfs import cid
from swarm.wire import Hello, NewTask

KIND = "fn.words.count_words"
HELLO = Hello(version=__version__, kinds={KIND: "1", "noop": "1"}, slots=8)
ONE = b'{"result":1}\n'


def encode_binary(value: object) -> bytes:
    return Codec().encode_result(value, Encoding.JSON_IF_POSSIBLE).data


def build_call(number: int = 0, *, is_deterministic: bool = True) -> NewTask:
    spec = {
        "function": "words.count_words",
        "number": number,
        "arguments": "[[],{}]",
        "is_deterministic": is_deterministic,
        "is_compared": True,
    }
    return NewTask(kind=KIND, spec=spec, max_attempts=1)


async def submit(api: ApiHarness, calls: int = 1, acceptance: str = "spot-check") -> str:
    body = {"tasks": [build_call(number) for number in range(calls)], "acceptance": acceptance}
    return str((await api.operator.post("/v1/tasks", body)).data["job"])


async def join(api: ApiHarness, name: str) -> Worker:
    worker = await api.worker(name)
    await worker.poll(hello=HELLO)
    return worker


async def run(
    api: ApiHarness, worker: Worker, record: bytes = ONE, *, kind: str = KIND, outcomes: int = 1, **fields: Any
) -> str:
    """Claim a call and report a record. Return the call's new status, or the error code."""
    (grant,) = (await worker.poll(want=1))["grants"]
    dag = cid.build(record)
    await api.server.store.put_many(list(dag.blocks.items()))
    outcome = UrlOutcome(**{"url": "", "records": ContentRef(dag.root, len(record)), "record_count": 1, **fields})
    (response,) = (await worker.poll(done=[worker.done(grant, kind=kind, outcomes=(outcome,) * outcomes)]))["outcomes"]
    return str(response.get("status") or response["error"]["code"])


async def list_finished(api: ApiHarness, job: str) -> list[dict[str, Any]]:
    return list((await api.operator.get(f"/v1/jobs/{job}/completions")).data["items"])


def test_comparison_is_exact_except_for_the_order_of_keys() -> None:
    values = ["1", "1.0", "true", '"1"', "0.0", "-0.0", "0", "false", "null", '""', "[]", "{}", "[1,2]", "[2,1]"]
    assert len({digest_record(b'{"result":%b}' % value.encode()) for value in values}) == len(values)
    assert digest_record(b'{"result":[{"a":1,"b":2}]}\n') == digest_record(b'{"result": [{"b": 2, "a": 1}]}')


MALFORMED_RECORDS = [b"", b"1\n", b"{}\n", b'{"value":1}\n', b'{"result":1,"x":2}\n', b'{"result":}', b'{"result":\n1}']


@pytest.mark.slow
@pytest.mark.parametrize("acceptance", ["trust", "spot-check"])
@pytest.mark.parametrize(
    "fields",
    [
        *({"record": record} for record in MALFORMED_RECORDS),
        {"record": ONE * 2},
        {"record": encode_binary({1})[:-1]},
        {"outcomes": 0},
        {"outcomes": 2},
        {"records": None},
        {"record_count": 2},
        {"reason": "timeout"},
        {"change": "unchanged"},
        {"kind": "noop", "record": b"{}"},
    ],
    ids=str,
)
async def test_malformed_result_is_rejected(tmp_path: Path, acceptance: str, fields: dict[str, Any]) -> None:
    async with running_api(tmp_path) as api:
        job = await submit(api, acceptance=acceptance)
        assert await run(api, await join(api, "mallory"), **fields) == "result_refuted"
        (finished,) = await list_finished(api, job)
        assert (finished["status"], finished["reason"]) == ("failed", "refuted")
        assert 'exactly one record, of the form {"result": VALUE}' in finished["detail"]


async def test_requester_sees_only_the_result_of_the_majority(tmp_path: Path, database: str) -> None:
    large = b'{"result":"%b"}\n' % (b"x" * 1_100_000)
    async with running_api(tmp_path, ledger=database) as api:
        job = await submit(api)
        mallory, alice, bob = [await join(api, name) for name in ("mallory", "alice", "bob")]
        assert [await run(api, mallory), await run(api, alice, large)] == ["pending"] * 2
        assert await list_finished(api, job) == []
        assert "result" not in (await api.operator.get(f"/v1/tasks?job={job}")).data["items"][0]

        assert await run(api, bob, large) == "completed"
        (finished,) = await list_finished(api, job)
        assert "reason" not in finished
        assert cid.build(large).root.encode() in await api.server.store.get(finished["result"])


@pytest.mark.slow
@pytest.mark.parametrize("size_bytes", [8, 100_000, MAX_PARSED_BYTES + 8])
async def test_bits_of_nans_are_kept_but_not_compared(tmp_path: Path, size_bytes: int) -> None:
    infinite, x86, arm = (encode_binary(np.full(size_bytes // 8, value)) for value in (np.inf, -np.nan, np.nan))
    assert x86 != arm
    async with running_api(tmp_path) as api:
        await submit(api)
        mallory, alice, bob = [await join(api, name) for name in ("mallory", "alice", "bob")]
        assert [await run(api, mallory, infinite), await run(api, alice, x86)] == ["pending"] * 2
        assert await run(api, bob, arm) == "completed"


async def test_returned_files_are_compared_and_output_is_not(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api)
        mallory, alice, bob = [await join(api, name) for name in ("mallory", "alice", "bob")]
        await api.server.store.put_many([(cid.raw_cid(data), data) for data in (b"wrong", b"right")])
        wrong, right = ((ContentRef(cid.raw_cid(data), len(data)),) for data in (b"wrong", b"right"))
        assert await run(api, mallory, attachments=wrong) == "pending"
        assert await run(api, alice, attachments=right, output="a warning") == "pending"
        assert await run(api, bob, attachments=right, has_changed_tuples=True) == "completed"


async def test_binary_results_are_compared_by_value(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api)
        mallory, alice, bob = [await join(api, name) for name in ("mallory", "alice", "bob")]
        assert await run(api, mallory, encode_binary({1: "b", 2: "a"})) == "pending"
        assert await run(api, alice, encode_binary({1: "a", 2: "b"})) == "pending"
        assert await run(api, bob, encode_binary({2: "b", 1: "a"})) == "completed"


@pytest.mark.slow
async def test_proven_workers_are_sampled_until_they_are_outvoted(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, REFETCH_UNTIL + 4)
        mallory, alice, bob = [await join(api, name) for name in ("mallory", "alice", "bob")]
        api.server.apps.get(FunctionServices).checks._chance = lambda: 0.5
        for _ in range(REFETCH_UNTIL):
            assert [await run(api, mallory), await run(api, alice)] == ["pending", "completed"]
        assert await run(api, mallory) == "completed"

        assert await run(api, bob) == "pending"
        assert [await run(api, mallory, b'{"result":true}'), await run(api, alice)] == ["pending", "completed"]
        assert [await run(api, alice), await run(api, mallory)] == ["completed", "pending"]


@pytest.mark.slow
async def test_worker_that_keeps_being_outvoted_loses_only_that_function(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        mallory, alice, bob = [await join(api, name) for name in ("mallory", "alice", "bob")]
        await submit(api, 8)
        for _ in range(8):
            await run(api, mallory, b'{"result":2}')
            assert [await run(api, alice), await run(api, bob)] == ["pending", "completed"]
        job = await submit(api)
        assert "grants" not in await mallory.poll(want=1)
        (task,) = (await api.operator.get(f"/v1/tasks?job={job}")).data["items"]
        refusal = (await mallory.post(f"/v1/tasks/{task['id']}/claim", {})).body["error"]
        assert refusal["code"] == "quarantined"
        assert "other workers outvoted 8 of its 8 compared results" in refusal["message"]

        assert await run(api, alice) == "pending"
        assert await run(api, bob, b'{"result":2}') == "result_refuted"  # it does not wait for Mallory
        await api.submit(api.operator)
        (grant,) = (await mallory.poll(want=1))["grants"]
        await mallory.poll(done=[mallory.done(grant)])

        (rule,) = (await api.operator.get("/v1/rules")).data["items"]
        assert (rule["kind"], rule["host"]) == ("quarantine", KIND)
        await api.operator.post("/v1/admin/unquarantine", {"worker": mallory.address, "host": KIND})
        await submit(api)
        assert await run(api, mallory) == "pending"


async def test_job_reports_calls_that_could_not_be_checked(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        job = await submit(api)
        assert await run(api, await join(api, "alice")) == "completed"
        (finished,) = await list_finished(api, job)
        assert finished["reason"] == "unconfirmed"
        assert finished["detail"] == "the result was not checked: no other worker was available to run the call"
        findings = (await api.operator.get(f"/v1/jobs/{job}/report")).data["findings"]
        assert [(one["code"], one["severity"], one["count"]) for one in findings] == [("unconfirmed", "doubt", 1)]


@pytest.mark.parametrize("does_return", [True, False])
async def test_restarted_root_gives_other_workers_time_to_reconnect(tmp_path: Path, does_return: bool) -> None:
    async with running_api(tmp_path) as api:
        await join(api, "bob")
    async with running_api(tmp_path) as api:
        await submit(api)
        alice = await join(api, "alice")
        assert await run(api, alice) == "rate_limited"
        if does_return:
            await join(api, "bob")
        else:
            api.server.apps.get(FunctionServices).checks._clock = lambda: math.inf
        assert await run(api, alice) == ("pending" if does_return else "completed")


async def test_job_with_spot_checks_refuses_other_functions(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        tasks = [build_call(), build_call(1, is_deterministic=False)]
        for job in ({"acceptance": "spot-check"}, {"job": await submit(api)}):
            refused = await api.operator.post("/v1/tasks", {"tasks": tasks, **job})
            assert "words.count_words is not declared deterministic" in refused.body["error"]["message"]
        trusting = await submit(api, acceptance="trust")
        assert (await api.operator.post("/v1/tasks", {"tasks": tasks, "job": trusting})).data["job"] == trusting


@pytest.mark.slow
async def test_large_results_are_compared_byte_for_byte(tmp_path: Path) -> None:
    text = b"x" * MAX_PARSED_BYTES
    first = b'{"result":{"a":"%b","b":1}}\n' % text
    second = b'{"result":{"b":1,"a":"%b"}}\n' % text  # equal to the first if it were parsed
    async with running_api(tmp_path) as api:
        await submit(api)
        mallory, alice, bob = [await join(api, name) for name in ("mallory", "alice", "bob")]
        assert [await run(api, mallory, first), await run(api, alice, second)] == ["pending"] * 2
        assert await run(api, bob, second) == "completed"
