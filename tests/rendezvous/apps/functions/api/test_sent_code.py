"""The API for calls that bring their code."""

import asyncio
import base64
import hashlib
import json

import pytest
from eth_account import Account
from msgspec.structs import replace

from harness.api import HELLO, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.apps.functions.api.calls import MAX_BUNDLES
from rendezvous.apps.functions.api.live_output import MAX_JOB_BYTES
from rendezvous.apps.functions.api.worker_output import MAX_BLOCKS_PER_TASK
from rendezvous.apps.functions.ledger.code_senders import AllowCode
from rendezvous.cli import run
from rendezvous.ledger.policy.alarms import MAX_EXECUTOR_ERRORS
from swarm.client import Client
from swarm.content.calls import CODE_KIND
from swarm.ipfs.cid import raw_cid
from swarm.wire import KindSupport
from swarm.wire.workers import Resources
from tests.rendezvous.api.dispatch.test_call_checks import run as run_call
from tests.rendezvous.api.requester.test_inputs import open_job, upload
from tests.rendezvous.lab_job import build_sent_call

ANY_SENDER = replace(HELLO, kinds={CODE_KIND: "1"})
CALL = {"kind": CODE_KIND, "spec": {"function": "words.count"}}


async def join(api, name, hello=ANY_SENDER, **changes):
    worker = await api.worker(name)
    await worker.poll(hello=replace(hello, name=name, **changes))
    return worker


async def add_sender(api, name):
    await api.server.ledger.call(AllowCode(owner=name, who="operator"))
    return await api.requester(name)


async def swarm_root(tmp_path, *arguments):
    return await asyncio.to_thread(run, [*arguments, "--data", str(tmp_path / "root")])


async def test_operator_needs_the_command_that_the_error_names(tmp_path, capsys):
    async with running_api(tmp_path) as api:
        reply = await api.operator.post("/v1/tasks", {"tasks": [CALL]})
        assert reply.code == "forbidden"
        assert reply.body["error"]["message"].endswith("swarm-root code allow operator")
        imported = (await api.operator.post("/v1/queue/import", json.dumps(CALL).encode())).data
        assert (imported["created"], imported["faults"][0]["code"]) == (0, "forbidden")

        assert await swarm_root(tmp_path, "code", "allow", "operator") == 0
        await api.submit(api.operator, urls=(), **CALL)
        worker = await join(api, "alice")
        (grant,) = (await worker.poll(want=1))["grants"]
        assert grant["task"]["code_sender"] == "operator"
        assert (await api.operator.post("/v1/tasks", {"tasks": [{**CALL, "code_sender": "bob"}]})).status == 400

    assert await swarm_root(tmp_path, "keys", "add", "requester", "carol", "--allow-code") == 0
    assert await swarm_root(tmp_path, "code", "deny", "operator") == 0
    assert await swarm_root(tmp_path, "code", "deny", "operator") == 2
    capsys.readouterr()
    assert await swarm_root(tmp_path, "code", "list") == 0
    assert capsys.readouterr().out == "carol\n"


async def test_why_names_the_workers_options(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        await join(api, "crawler", HELLO)
        await join(api, "choosy", labels=("code-from:dave",))
        submitted = (await carol.post("/v1/tasks", {"tasks": [CALL]})).data
        assert submitted["warnings"] == [
            "no live worker accepts code from carol; the calls will wait until one joins with --accept-code"
        ]
        why = json.dumps((await carol.get(f"/v1/tasks/{submitted['tasks'][0]['id']}/why")).data)
        assert "no live worker accepts code from carol; start one with: swarm-worker LINK --accept-code" in why
        assert "does not accept sent code; its owner can start it with --accept-code" in why
        assert "accepts code only from other requesters; its owner can add --accept-code-from" in why

        await join(api, "friend", labels=("code-from:carol",))
        assert "warnings" not in (await carol.post("/v1/tasks", {"tasks": [CALL]})).data


async def test_kind_support_counts_the_workers_that_could_run_the_task(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        dave = await api.requester("dave")
        await join(api, "any", labels=("gpu",), resources=Resources(4))
        await join(api, "friend", labels=("code-from:carol", "gpu", "a,b &c"))
        await join(api, "own", kinds={"fn.words.count": "2"}, labels=("code-from:carol",))

        async def ask(caller, kind=CODE_KIND, **conditions):
            with Client(api.url, caller.key) as client:
                return await asyncio.to_thread(client.kind_support, kind, **conditions)

        support = await ask(carol)
        assert (support.workers, support.may_send_code, support.cores, len(support.instances)) == (2, True, (4, 1), 2)
        assert await ask(dave) == KindSupport(workers=1, may_send_code=False, cores=(4,))
        assert (await ask(carol, labels=["gpu", "a,b &c"])).workers == 1
        assert (await ask(carol, trusted=True)).workers == 0
        assert await ask(dave, "fn.words.count", version="2") == KindSupport(workers=1, cores=(1,))
        assert await ask(carol, "fn.words.count", version="1") == KindSupport(workers=0, may_send_code=True)
        assert (await carol.get("/v1/kinds/fn.code?" + "&".join(["label=a"] * 100))).code == "bad_request"


async def test_worker_learns_which_of_its_idle_jobs_have_ended(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        jobs = [(await carol.post("/v1/jobs")).data["id"] for _ in range(3)]
        _, closed, cancelled = jobs
        await carol.post(f"/v1/jobs/{closed}/close")
        await carol.post(f"/v1/jobs/{cancelled}/cancel")
        unfinished = (await carol.post("/v1/tasks", {"tasks": [CALL]})).data["job"]
        response = await (await join(api, "alice")).poll(idle_jobs=(*jobs, unfinished, "deleted"))
        assert response["ended_jobs"] == [closed, cancelled, "deleted"]


async def test_deny_command_stops_a_running_call(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        (task,) = await api.submit(carol, urls=(), **CALL)
        await (await join(api, "alice")).poll(want=1)
        events = asyncio.Queue()
        api.server.ledger.subscribe(events.put_nowait)

        assert await swarm_root(tmp_path, "code", "deny", "carol") == 0

        (event,) = await asyncio.wait_for(events.get(), TEST_TIMEOUT_S)
        assert (event.task, event.reason, event.worker.instance) == (task, "code_denied", "instance-alice")
        assert (await carol.post(f"/v1/tasks/{task}/replay")).code == "forbidden"


async def test_messages_name_the_function(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        refused = await carol.post("/v1/tasks", {"tasks": [CALL], "acceptance": "spot-check"})
        assert "words.count is not declared deterministic" in refused.body["error"]["message"]

        tasks = [{**CALL, "spec": {"function": "words.count", "number": n}} for n in range(MAX_EXECUTOR_ERRORS)]
        await carol.post("/v1/tasks", {"tasks": tasks})
        worker = await join(api, "alice")
        for _ in tasks:
            (grant,) = (await worker.poll(want=1))["grants"]
            failure = {"task": grant["task"]["id"], "fence": grant["fence"], "reason": "executor_error"}
            await worker.poll(failed=[{**failure, "retryable": False}])
        await api.server.watch.count_code_errors()
        api.server.watch.check_counts()
        (alert,) = [alert for alert in api.server.alerts.active if alert.code == "executor_errors"]
        assert "executor errors in fn.words.count tasks" in alert.message


@pytest.mark.parametrize(("accepted", "waits"), [("carol", True), ("dave", False)])
async def test_restarted_root_waits_only_for_workers_that_accept_the_sender(tmp_path, accepted, waits):
    async with running_api(tmp_path) as api:
        await join(api, "bob", labels=(f"code-from:{accepted}",))
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        call = {**CALL, "spec": {"function": "words.count", "is_deterministic": True}}
        await carol.post("/v1/tasks", {"tasks": [call], "acceptance": "spot-check"})
        outcome = await run_call(api, await join(api, "alice"), kind=CODE_KIND)
        assert outcome == ("rate_limited" if waits else "completed")


async def test_trusted_only_job_stalls_if_the_trusted_worker_refuses_the_sender(tmp_path):
    address = Account.from_key(hashlib.sha256(b"eth alice").digest()).address
    async with running_api(tmp_path, trusted_worker=(address,)) as api:
        await join(api, "alice", labels=("code-from:dave",))
        for name, codes in (("carol", ["no_trusted_worker"]), ("dave", [])):
            sender = await add_sender(api, name)
            job = (await sender.post("/v1/tasks", {"tasks": [CALL], "trusted_only": True})).data["job"]
            stalls = (await sender.get(f"/v1/jobs/{job}")).data.get("stalls", ())
            assert [stall["code"] for stall in stalls] == codes
        assert (await sender.get("/v1/kinds/fn.code?trusted=true")).data["workers"] == 1


async def test_summary_lists_a_bounded_number_of_bundles(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        cids = [raw_cid(bytes(number)) for number in range(MAX_BUNDLES + 1)]
        job = (await carol.post("/v1/tasks", {"tasks": [build_sent_call(cid) for cid in cids]})).data["job"]
        summary = (await carol.get(f"/v1/jobs/{job}/calls")).data
        assert summary["bundles"] == cids[:0:-1]
        assert summary["omissions"] == ["Only the latest 10 versions of the code are listed."]


async def test_code_of_another_job_is_rejected_at_submission(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        first, second = await open_job(carol), await open_job(carol)
        tasks = [build_sent_call((await upload(carol, first, b"code")).cid)]

        for fields in ({}, {"job": second}):
            reply = await carol.post("/v1/tasks", {"tasks": tasks, **fields})
            assert reply.code == "bad_request"
            assert "belongs to another job" in reply.body["error"]["message"]
        await upload(carol, second, b"code")
        for job in (first, second):
            assert (await carol.post("/v1/tasks", {"tasks": tasks, "job": job})).data["job"] == job


async def submit_calls(caller, count, **fields):
    specs = [{"function": "words.count", "number": n, "arguments": "", **fields} for n in range(count)]
    return (await caller.post("/v1/tasks", {"tasks": [{**CALL, "spec": spec} for spec in specs]})).data["job"]


async def test_max_per_worker_leaves_calls_to_other_workers_and_room_for_other_jobs(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        first = await submit_calls(carol, 9, max_per_worker=2)
        second = await submit_calls(carol, 9, max_per_worker=1)
        for name in ("alice", "bob"):
            worker = await join(api, name)
            grants = (await worker.poll(want=8))["grants"]
            assert sorted(grant["task"]["job"] for grant in grants) == sorted([first, first, second])


@pytest.mark.slow
async def test_output_is_bounded_and_passes_only_from_the_assignee_to_the_owner(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        dave = await api.requester("dave")
        live = f"/v1/jobs/{await submit_calls(carol, 1, relays_output=True)}/live-output"
        alice = await join(api, "alice")
        bob = await join(api, "bob")
        (grant,) = (await alice.poll(want=1))["grants"]
        path = f"/v1/tasks/{grant['task']['id']}"
        body = {"pieces": [{"channel": 1, "offset": 0, "data": base64.b64encode(bytes(60_000)).decode()}]}

        async def send():
            return (await alice.post(f"{path}/live-output", body)).data["is_accepted"]

        assert (await dave.post(live)).code == "not_found"
        assert not await send()
        await carol.post(live)
        assert (await bob.post(f"{path}/live-output", body)).code == "invalid_assignee"
        accepted = sum([await send() for _ in range(12)])
        assert accepted == MAX_JOB_BYTES // 60_000
        assert (await carol.post(live)).data["tasks"] == {grant["task"]["id"]: body["pieces"] * accepted}
        assert await send()

        assert (await bob.post(f"{path}/output", b"0")).code == "invalid_assignee"
        statuses = [(await alice.post(f"{path}/output", b"%d" % n)).status for n in range(MAX_BLOCKS_PER_TASK + 1)]
        assert statuses == [200] * MAX_BLOCKS_PER_TASK + [400]
        assert (await carol.get(f"{path}/output/{raw_cid(b'0')}")).status == 200
        assert (await dave.get(f"{path}/output/{raw_cid(b'0')}")).code == "not_found"


async def test_owner_sees_the_end_of_a_running_calls_output(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        await submit_calls(carol, 1)
        alice, bob = await join(api, "alice"), await join(api, "bob")
        (grant,) = (await alice.poll(want=1))["grants"]
        path = f"/v1/tasks/{grant['task']['id']}"

        await alice.post(f"{path}/live-output", {"tail": "epoch 3"})
        assert (await bob.post(f"{path}/live-output", {"tail": "other"})).code == "invalid_assignee"
        assert (await carol.get(f"{path}/why")).data["output"] == "epoch 3"
