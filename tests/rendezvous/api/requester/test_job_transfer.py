"""Tests for moving half-finished jobs between roots. ``tests/acceptance/test_export.py`` does so with real workers."""

from __future__ import annotations

import asyncio
import json
import random
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pytest
import pytest_asyncio

from harness.api import ApiHarness, Caller
from rendezvous.apps.functions.ledger.code_senders import AllowCode
from rendezvous.commands.operate import _download_export, open_api
from rendezvous.commands.queue_files import ExportSummary
from rendezvous.ledger.jobs.deletion import FinishDeletion, PurgeJob
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.ops import ArchiveTasks
from rendezvous.ledger.space import PauseForSpace
from rendezvous.ledger.state.storage_limits import SetStorageLimit
from rendezvous.store.private_blocks import TransientBlocks
from swarm.cli.output import broken_text
from swarm.client import Client
from swarm.content.calls import CODE_KIND
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.errors import IpfsUnreachable, MalformedInput, StoreFull, SwarmError
from swarm.ipfs.cid import LEAF_BYTES, raw_cid
from swarm.queue.messages import parse_lines, parse_message
from swarm.wire import MAX_TASKS_PER_SUBMISSION, JobView, NewTask
from swarm.wire.base import CONTINUES_HEADER, ENDS_HEADER
from tests.rendezvous.api.requester.test_allowance_routes import REWARD, paid_api

Line = dict[str, Any]


@pytest_asyncio.fixture
async def old(tmp_path: Path) -> AsyncIterator[ApiHarness]:
    async with paid_api(tmp_path / "old") as api:
        yield api


@pytest_asyncio.fixture
async def new(tmp_path: Path) -> AsyncIterator[ApiHarness]:
    async with paid_api(tmp_path / "new") as api:
        yield api


async def export(api: ApiHarness) -> list[Line]:
    return [json.loads(line) for line in (await api.operator.get("/v1/queue/export")).body.splitlines()]


async def list_lacking(api: ApiHarness, omission: str) -> set[str]:
    return {line["job"] for line in await export(api) if omission in line["state"]["job"].get("omitted", ())}


async def summarize(api: ApiHarness) -> ExportSummary:
    summary = ExportSummary()
    for line in await export(api):
        summary.add(json.dumps(line).encode())
    return summary


async def load(api: ApiHarness, lines: list[Line]) -> Any:
    return (await api.operator.post("/v1/queue/import", "\n".join(map(json.dumps, lines)).encode())).data


async def start(caller: Caller, reward_wei: int = 0, **options: Any) -> str:
    tasks = [{"kind": "noop", "urls": [f"http://h{n}.example/"], "reward_wei": str(reward_wei)} for n in range(4)]
    return (await caller.post("/v1/tasks", {"tasks": tasks, **options})).data["job"]


async def work(api: ApiHarness, want: int = 8, files: tuple[bytes, ...] = (b"page",)) -> int:
    """Complete tasks, and return their number."""
    await api.server.store.put_many([(raw_cid(data), data) for data in files])
    refs = tuple(ContentRef(raw_cid(data), len(data)) for data in files)
    worker = await api.worker(f"worker-{len(list(api.server.fleet.live()))}")
    grants = (await worker.poll(want=want)).get("grants", ())
    for grant in grants:
        outcome = UrlOutcome(url=grant["task"]["urls"][0], status=200, body=refs[0], attachments=refs[1:])
        await worker.poll(done=[worker.done(grant, outcomes=(outcome,))])
    return len(grants)


async def read(api: ApiHarness, job: str, part: str = "") -> Any:
    return (await api.operator.get(f"/v1/jobs/{job}{part}")).data


@pytest.mark.slow
async def test_paid_job_keeps_its_results_and_its_remaining_budget(
    old: ApiHarness, tmp_path: Path, database: str
) -> None:
    await old.server.ledger.call(SetAllowance(owner="carol", amount_wei=10 * REWARD))
    job = await start(await old.requester("carol"), REWARD, name="prices", budget_wei=str(6 * REWARD))
    await work(old, 1)
    await old.operator.post("/v1/admin/fail", {"tasks": [(await export(old))[-1]["id"]], "why": "a test"})
    await (await old.worker("busy")).poll(want=1)
    lines = await export(old)
    assert [line["status"] for line in lines] == ["completed", "active", "pending", "failed"]

    async with paid_api(tmp_path / "new", ledger=database) as new:
        assert (await load(new, lines))["faults"][0]["code"] == "allowance_exceeded"  # although carol has no key here
        assert (await new.operator.get(f"/v1/jobs/{job}")).status == 404
        await new.server.ledger.call(SetAllowance(owner="carol", amount_wei=2 * REWARD))
        assert await load(new, lines) == {"created": 4, "duplicates": 0, "refused": 0, "jobs": {job: mock.ANY}}
        await new.operator.post(f"/v1/jobs/{job}/resume")
        assert (await load(new, lines))["duplicates"] == 4

        before, after = await read(old, job), await read(new, job)
        assert [(await read(api, job, "/cost"))["left_wei"] for api in (old, new)] == [str(3 * REWARD)] * 2
        assert (after["name"], after["size_bytes"]) == ("prices", before["size_bytes"])
        assert (await read(new, job, "/completions"))["items"] == (await read(old, job, "/completions"))["items"]
        assert (await export(new))[0]["state"]["job"]["budget_wei"] == str(5 * REWARD)
        assert {line["state"]["generation"] for line in await export(new)} == {2}
        assert await work(new) == 2


@pytest.mark.slow
async def test_running_paid_job_is_paused_until_a_later_export_replaces_it(old: ApiHarness, new: ApiHarness) -> None:
    job = await start(old.operator, REWARD, budget_wei=str(4 * REWARD))
    assert "paid twice" in (await load(new, await export(old)))["jobs"][job]
    assert await work(new) == 0
    assert await work(old, 1) == 1
    await old.operator.post("/v1/admin/pause", {"why": "moving"})
    later = await export(old)
    assert "swarm rm" in (await load(new, later))["faults"][0]["message"]

    await new.operator.post(f"/v1/jobs/{job}/cancel")
    assert (await new.operator.call("DELETE", f"/v1/jobs/{job}")).status < 400
    while await new.server.ledger.call(PurgeJob(job=1)):
        pass
    await new.server.ledger.call(FinishDeletion(jobs=(1,)))

    assert (await load(new, later))["created"] == 4
    assert (await read(new, job, "/cost"))["left_wei"] == "0"
    assert (await work(old), await work(new)) == (0, 3)


async def test_paid_job_is_safe_to_move_only_if_it_cannot_progress(tmp_path: Path, database: str) -> None:
    async with paid_api(tmp_path, ledger=database) as old:
        active = await start(old.operator, REWARD)
        await (await old.worker("busy")).poll(want=1)
        paused, full, running = [await start(old.operator, REWARD) for _ in range(3)]
        await start(old.operator)
        for job in (active, paused):
            await old.operator.post(f"/v1/jobs/{job}/pause")
        await old.server.ledger.call(PauseForSpace(job=full, why="the disk is full", awaited_bytes=2**60))

        assert await list_lacking(old, "progress") == {active, full, running}
        await old.operator.post("/v1/admin/pause", {"why": "moving"})
        assert await list_lacking(old, "progress") == {active}


@pytest.mark.slow
async def test_job_is_incomplete_between_the_batches_of_the_client(old: ApiHarness, new: ApiHarness) -> None:
    loop = asyncio.get_running_loop()
    exports = []

    def export_now(submitted: int) -> None:
        exports.append(asyncio.run_coroutine_threadsafe(export(old), loop).result())

    tasks = (NewTask(kind="noop", urls=(f"http://a.example/{n}",)) for n in range(MAX_TASKS_PER_SUBMISSION + 1))
    with Client(old.url, old.operator.key) as client:
        job = (await asyncio.to_thread(client.submit, tasks, on_progress=export_now)).job
    early, whole = exports

    assert not whole[0]["state"]["job"].get("omitted")
    assert "still being submitted" in (await load(new, early))["jobs"][job]
    assert await work(new) == 0
    await new.operator.post(f"/v1/jobs/{job}/resume")
    assert broken_text(msgspec.convert(await read(new, job), JobView)) == "; incomplete import"


async def test_submission_lasts_until_its_own_last_batch_or_a_cancellation(tmp_path: Path, database: str) -> None:
    async with paid_api(tmp_path, ledger=database) as old:
        job = await start(old.operator)
        body = {"job": job, "tasks": [{"kind": "noop", "urls": ["http://a.example/"]}]}
        for headers in ({CONTINUES_HEADER: "a"}, {CONTINUES_HEADER: "a"}, {CONTINUES_HEADER: "b"}, {ENDS_HEADER: "b"}):
            assert (await old.operator.post("/v1/tasks", body, **headers)).status == 200
        assert (await old.operator.post("/v1/tasks", body, **{ENDS_HEADER: "a" * 129})).status == 400
        dora = await old.requester("dora")
        await dora.post("/v1/tasks", body, **{ENDS_HEADER: "a"})
        await dora.post(f"/v1/jobs/{job}/cancel")
        await work(old)

        assert (await read(old, job))["done"]  # an abandoned submission must not keep followers waiting
        assert await list_lacking(old, "unsubmitted") == {job}
        await old.operator.post(f"/v1/jobs/{job}/cancel")
        assert await export(old) == []


@pytest.mark.slow
async def test_large_archived_result_arrives_line_by_line(old: ApiHarness, new: ApiHarness) -> None:
    files = tuple(random.Random(seed).randbytes(LEAF_BYTES) for seed in range(3))
    job = await start(old.operator)
    await work(old, 1, files)
    ledger, later = old.server.ledger, old.server.wall() + 1e7
    records, _ = ledger.reader.records_before(later, now=later, after=0)
    assert await ledger.call(ArchiveTasks(tasks=tuple(records), ended_before=later, records=tuple(records.values())))
    lines = await export(old)
    assert len(list(parse_lines(map(json.dumps, lines)))) == 3
    with pytest.raises(MalformedInput, match="not a task to run"):
        parse_message(json.dumps(lines[0]).encode())

    assert (await load(new, lines[2:]))["faults"][0]["code"] == "not_found"
    assert await work(new) == 0
    for line in lines:
        assert (await load(new, [line]))["refused"] == 0

    assert [await new.server.store.get(raw_cid(data)) for data in files] == list(files)
    assert await work(new) == 3
    assert "warnings" not in await read(new, job)

    await old.server.store.delete(raw_cid(files[0]))
    assert sum(line["state"].get("lost_blocks", 0) for line in await export(old)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_earlier", [False, True], ids=["filtered", "earlier"])
async def test_job_without_its_finished_tasks_is_never_complete(
    old: ApiHarness, new: ApiHarness, is_earlier: bool
) -> None:
    job = await start(old.operator, REWARD)
    await work(old, 1)
    lines = (await export(old))[1:]
    if is_earlier:
        lines = [{name: value for name, value in line.items() if name not in ("state", "status")} for line in lines]
    cause = "without a budget" if is_earlier else "only part of the job"

    assert cause in (await load(new, lines))["jobs"][job]
    assert cause in (await read(new, job))["stalls"][0]["message"]
    assert await work(new) == 0

    await new.operator.post(f"/v1/jobs/{job}/resume")
    assert (await load(new, lines))["duplicates"] == 3
    assert await work(new) == 3
    assert "bad_run" in [finding["code"] for finding in (await read(new, job, "/report"))["findings"]]
    assert (await new.operator.post(f"/v1/jobs/{job}/fields", {"fields": ["_import"], "how": "accepted"})).data
    assert "warnings" not in await read(new, job)


async def test_pauses_and_settings_are_kept_and_omissions_are_named(old: ApiHarness, new: ApiHarness) -> None:
    carol = await old.requester("carol")
    paused = await start(carol, trusted_only=True, acceptance="spot-check", settle="channel")
    await carol.post(f"/v1/jobs/{paused}/pause")
    schedule = {"name": "daily", "cron": "0 0 1 1 *", "submission": {"tasks": [{"kind": "noop"}]}}
    await carol.post("/v1/schedules", schedule)
    await carol.post("/v1/schedules/daily/run")
    await start(carol, request={"cookies": {"session": "s3cret"}}, trust_all_workers=True)
    await start(carol, job=(await carol.post("/v1/jobs", {})).data["id"])
    lines, summary = await export(old), await summarize(old)

    causes = (await load(new, lines))["jobs"]

    assert causes.pop(paused).startswith("paused by carol")
    for words, *messages in zip(
        ("schedule", "cookies", "program"), summary.list_warnings(), causes.values(), strict=True
    ):
        assert all(words in message for message in messages)
    assert await read(new, paused) == await read(old, paused)
    assert await work(new) == 0
    assert (await (await new.requester("carol")).post(f"/v1/jobs/{paused}/resume")).status == 200


async def test_job_that_needs_a_paused_site_is_named_and_imported_paused(
    new: ApiHarness, tmp_path: Path, database: str
) -> None:
    async with paid_api(tmp_path / "old", ledger=database if "://" in database else None) as old:
        past = await start(old.operator)
        assert await work(old, want=2) == 2
        (later,) = await old.submit(old.operator, urls=("http://h1.example/later",))
        needy = (await old.operator.get(f"/v1/tasks/{later}")).data["job"]
        await old.operator.post("/v1/admin/pause", {"host": "h1.example", "why": "the owner asked us to stop"})
        lines, summary = await export(old), await summarize(old)

    causes = (await load(new, lines))["jobs"]

    site = r"paused: h1\.example \(by operator\S*: the owner asked us to stop\)"
    (warning,) = summary.list_warnings()
    assert warning.startswith(f"job {needy} will be imported paused: ")
    assert re.search(site, warning)
    assert re.search(site, causes[needy])
    assert not causes[past]
    assert await work(new) == 2
    assert (await read(new, needy))["counts"] == {"pending": 1}


async def test_code_and_inputs_need_the_rights_of_a_submission(old: ApiHarness, new: ApiHarness) -> None:
    await old.server.ledger.call(AllowCode(owner="operator", who="operator"))
    job = (await old.operator.post("/v1/tasks", {"tasks": [{"kind": CODE_KIND}]})).data["job"]
    data = b"private input"
    cid = raw_cid(data)
    await old.server.inputs.add(job, "operator", None, [(cid, data)])
    lines = await export(old)

    assert (await load(new, lines))["faults"][0]["code"] == "forbidden"
    await new.server.ledger.call(AllowCode(owner="operator", who="operator"))
    await new.server.ledger.call(SetStorageLimit(owner="operator", limit_bytes=5))
    assert (await load(new, lines))["faults"][0]["code"] == "storage_limit_exceeded"
    await new.server.ledger.call(SetStorageLimit(owner="operator", limit_bytes=None))
    assert (await load(new, lines))["jobs"] == {job: ""}

    assert await new.server.inputs.read_small(job, [cid], 100) == {cid: data}
    assert await new.server.store.get(cid) is None  # only its encrypted form is stored


async def test_edited_lines_give_no_access_to_another_owners_job(old: ApiHarness) -> None:
    job = await start(await old.requester("carol"))
    await work(old, 1)
    done, pending, *_ = await export(old)
    other, third = (f"00000000-0000-7000-8000-00000000000{n}" for n in (1, 2))
    rules = json.dumps({"start": ["http://a.example/"], "since": job})
    pending["state"]["job"]["crawl"] = {"rules": rules, "reached": "[]", "pages": 1, "left_out": "{}"}
    for line, message in (
        (done, "another owner"),
        (done | {"job": other}, "another job"),
        (done | {"job": other, "id": other}, "another task"),
        (done | {"job": other, "id": other, "state": done["state"] | {"blocks": {}}}, "lacks a part"),
        (done | {"state": None}, "needs its `state`"),
        (pending | {"job": third, "id": third}, "baseline"),
    ):
        result = await load(old, [line | {"owner": "dora"}])
        assert result["created"] == 0
        assert message in result["faults"][0]["message"]


async def test_repeated_import_stores_the_input_whose_write_failed(old: ApiHarness, new: ApiHarness) -> None:
    job = await start(old.operator)
    cid = raw_cid(b"input")
    await old.server.inputs.add(job, "operator", None, [(cid, b"input")])
    lines = await export(old)
    with mock.patch.object(type(new.server.store), "put_verified", side_effect=StoreFull("the disk is full")):
        await new.operator.post("/v1/queue/import", "\n".join(map(json.dumps, lines)).encode())

    assert "only part of the job" in (await load(new, lines[:2]))["jobs"][job]
    assert (await load(new, lines[2:]))["jobs"] == {job: ""}
    assert await new.server.inputs.read_small(job, [cid], 100) == {cid: b"input"}


async def test_a_local_pools_arguments_are_not_exported(old: ApiHarness, new: ApiHarness, tmp_path: Path) -> None:
    job = await start(old.operator)
    cid = raw_cid(b"argument")
    with (tmp_path / "arguments").open("w+b", buffering=0) as file:
        old.server.inputs.transient[job] = TransientBlocks(file)
        await old.server.inputs.add(job, "operator", None, [(cid, b"argument")])
        lines = await export(old)

    assert cid not in json.dumps(lines)
    assert (await load(new, lines))["jobs"] == {job: ""}


async def test_summary_names_the_paid_jobs_to_cancel(old: ApiHarness) -> None:
    await start(old.operator)
    paid = await start(old.operator, REWARD)
    _, advice, _ = (await summarize(old)).describe()
    assert advice.startswith("1 job cannot be moved yet")

    await old.operator.post("/v1/admin/pause", {"why": "moving"})
    first, _, _, command = (await summarize(old)).describe()
    assert (first, command) == ("Exported 2 jobs.", f"  swarm cancel {paid}")


@pytest.mark.parametrize(("earlier_tasks", "message"), [(0, "Connection refused"), (300, "the export is incomplete")])
async def test_export_reports_a_store_failure(
    old: ApiHarness, caplog: pytest.LogCaptureFixture, earlier_tasks: int, message: str
) -> None:
    tasks = [{"kind": "noop", "urls": [f"http://a.example/{n}"], "not_before_s": 600} for n in range(earlier_tasks)]
    if tasks:
        await old.operator.post("/v1/tasks", {"tasks": tasks})
    await start(old.operator)
    await work(old, 1, files=(bytes(200_000),))
    with (
        mock.patch.object(type(old.server.store), "get", side_effect=IpfsUnreachable("kubo", "Connection refused")),
        open_api(old.url, old.operator.key) as api,
        pytest.raises(SwarmError, match=message),
    ):
        await asyncio.to_thread(list, _download_export(api))
    assert "Unhandled exception" not in caplog.text


@pytest.mark.parametrize(
    "row",
    [
        {"table": "job_fields", "run": "weekly", "counts": "bm90IHpsaWI="},
        {"table": "crawl_trails", "digest": "digest", "trail": '{"depth": "deep"}'},
    ],
)
async def test_line_with_damaged_crawler_data_is_rejected(old: ApiHarness, new: ApiHarness, row: Line) -> None:
    await start(old.operator)
    lines = await export(old)
    lines[-1]["state"]["rows"] = [row]
    (fault,) = (await load(new, lines))["faults"]
    assert f"a row of {row['table']} is damaged" in fault["message"]
