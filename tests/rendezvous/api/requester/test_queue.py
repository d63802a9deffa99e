"""Tests for queue statistics, export and import."""

from __future__ import annotations

import codecs
import io
import json
from pathlib import Path
from typing import Any

import pytest

from harness.api import ApiHarness, running_api
from rendezvous.commands.queue_files import is_cut_short, read_lines, split_lines


async def _export(api: ApiHarness) -> list[dict[str, Any]]:
    exported = (await api.operator.get("/v1/queue/export")).body
    return [json.loads(line) for line in exported.splitlines()]


def _to_jsonl(lines: list[dict[str, Any]]) -> bytes:
    return b"\n".join(json.dumps(line).encode() for line in lines)


async def test_queue_reports_counts_hosts_and_age(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        assert (await api.operator.get("/v1/queue")).data == {"pending": 0, "waiting": 0, "active": 0}
        new_tasks = [{"kind": "noop", "urls": [f"http://full.example/{number}"]} for number in range(3)]
        await carol.post("/v1/tasks", {"tasks": new_tasks})
        await api.submit(carol, 2)
        await api.submit(carol, 1, not_before_s=60.0, spec={"later": True})
        await alice.poll(want=1)
        stats = (await api.operator.get("/v1/queue")).data
        assert (stats["pending"], stats["waiting"], stats["active"]) == (4, 1, 1)
        assert stats["hosts"][0] == {"host": "full.example", "ready": 2}
        assert stats["oldest_ready_s"] >= 0


async def test_import_preserves_owners_and_jobs(tmp_path: Path) -> None:
    async with running_api(tmp_path / "old") as old:
        carol, dora = await old.requester("carol"), await old.requester("dora")
        await old.submit(carol, 2, priority=8, spec={"a": 1}, requires={"region": "eu"}, expires_in_s=5_000.0)
        await old.submit(dora, 1, not_before_s=600.0)
        lines = await _export(old)
    async with running_api(tmp_path / "new") as new:
        result = (await new.operator.post("/v1/queue/import", _to_jsonl(lines))).data
        assert result == {"created": 3, "duplicates": 0, "refused": 0, "jobs": {line["job"]: "" for line in lines}}
        carol = await new.requester("carol")
        (job,) = (await carol.get("/v1/jobs")).data["items"]
        assert (job["id"], job["total"]) == (lines[0]["job"], 2)
        again = await _export(new)
        for item in (*lines, *again):
            assert 4_000.0 < item.pop("expires_in_s") <= 604_800.0
            assert 590.0 < item.pop("not_before_s", 600.0) <= 600.0
            item.pop("state")
        assert again == lines


async def test_import_is_idempotent(tmp_path: Path) -> None:
    async with running_api(tmp_path / "old") as old:
        carol = await old.requester("carol")
        await old.submit(carol, 2)
        await old.submit(carol, 1, dedupe={"key": "mine", "ttl_s": 200_000.0})
        body = _to_jsonl(await _export(old))
        same = (await old.operator.post("/v1/queue/import", body)).data
        assert (same["created"], same["duplicates"]) == (0, 3)
    async with running_api(tmp_path / "new") as new:
        assert (await new.operator.post("/v1/queue/import", body)).data["created"] == 3
        again = (await new.operator.post("/v1/queue/import", body)).data
        assert (again["created"], again["duplicates"]) == (0, 3)


async def test_task_file_finds_its_job_again(tmp_path: Path) -> None:
    first, second, other = (
        {"id": name, "kind": "noop", "urls": [f"http://{name[0]}.example/"]} for name in ("a", "b", "b2")
    )
    async with running_api(tmp_path) as api:
        started = (await api.operator.post("/v1/queue/import", b"{\n" + _to_jsonl([second]))).data
        corrected = (await api.operator.post("/v1/queue/import", codecs.BOM_UTF8 + _to_jsonl([first, second]))).data
        assert corrected == {"created": 1, "duplicates": 1, "refused": 0, "job": started["job"]}
        later_part = await api.operator.post(f"/v1/queue/import?job={started['job']}", _to_jsonl([first]))
        assert later_part.data["duplicates"] == 1
        assert (await api.operator.post("/v1/queue/import", _to_jsonl([other]))).data["created"] == 1
        assert [job["total"] for job in (await api.operator.get("/v1/jobs")).data["items"]] == [1, 2]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_command_reads_files_as_editors_save_them(encoding: str) -> None:
    assert list(read_lines(io.BytesIO("é\r\nb\rc".encode(encoding)))) == ["é\n".encode(), b"b\n", b"c\n"]


def test_lines_do_not_depend_on_chunk_boundaries() -> None:
    data = b"first\r\n\nthird\rlast"
    for size in range(1, len(data) + 1):
        chunks = [data[start : start + size] for start in range(0, len(data), size)]
        assert list(split_lines(chunks)) == [b"first\n", b"\n", b"third\n", b"last\n"]


async def test_invalid_lines_are_reported_and_skipped(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        body = b"\n".join(
            [
                b"http://plain.example/",
                b"",
                b"{",
                b'{"kind":"noop","urls":["http://a.example/","http://b.example/"]}',
                b'{"kind":"noop","urls":["http://a.example/"],"surprise":1}',
                b'{"kind":"noop","urls":["http://a.example/"],"owner":"a\\u0000b"}',
                b'{"kind":"noop","urls":["http://a.example/"],"reward_wei":"5"}',
                b'{"kind":"noop","urls":["http://a.example/"],"job":"00000000-0000-7000-8000-000000000001"}',
            ]
        )
        result = (await api.operator.post("/v1/queue/import", body)).data
        assert (result["created"], result["refused"]) == (2, 5)
        assert [(error["line"], error["code"]) for error in result["faults"]] == [
            (3, "bad_request"),
            (4, "urls_of_many_hosts"),
            (5, "bad_request"),
            (6, "unstorable_text"),
            (7, "unpaid_swarm"),
        ]


async def test_import_cannot_add_to_another_owners_job(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        job = (await carol.get(f"/v1/tasks/{task}")).data["job"]
        line = {"kind": "noop", "urls": ["http://a.example/"], "owner": "mallory", "job": job}
        result = (await api.operator.post("/v1/queue/import", _to_jsonl([line]))).data
        assert (result["created"], result["faults"][0]["code"]) == (0, "not_found")
        assert (await carol.post("/v1/queue/import", _to_jsonl([line]))).code == "forbidden"
        assert (await api.operator.post("/v1/queue/import", b"x\n" * 10_001)).code == "body_too_large"


async def test_import_rejects_invalid_names_and_job_ids(tmp_path: Path) -> None:
    def line(number: int, **fields: str) -> dict[str, Any]:
        return {"kind": "noop", "urls": [f"http://a.example/{number}"], **fields}

    invalid = [
        line(1, job="0" * 33 + "\u202e" * 3),
        line(2, job="../" * 12),
        line(3, owner="eve\n"),
        line(4, owner="\u202eeve"),
        line(5, kind="noop\n"),
        line(6, tier="bulk\n"),
    ]
    async with running_api(tmp_path) as api:
        result = (await api.operator.post("/v1/queue/import", _to_jsonl([*invalid, line(7, owner="carol")]))).data
        assert (result["created"], result["refused"]) == (1, 6)
        assert [error["code"] for error in result["faults"]] == ["bad_request"] * 6
        carol = await api.requester("carol")
        rejected = await carol.post("/v1/tasks", {"tasks": [line(8, kind="noop\n")]})
        assert (rejected.status, rejected.code) == (400, "bad_request")


async def test_custom_dedupe_key_survives_import(tmp_path: Path) -> None:
    own_key = {"key": "mine", "ttl_s": 200_000.0}
    async with running_api(tmp_path / "old") as old:
        await old.submit(await old.requester("carol"), 1, dedupe=own_key)
        lines = await _export(old)
        assert b"mine" not in _to_jsonl(lines)
    async with running_api(tmp_path / "new") as new:
        assert (await new.operator.post("/v1/queue/import", _to_jsonl(lines))).data["created"] == 1
        task = {"kind": "noop", "urls": ["http://elsewhere.example/"], "dedupe": own_key}
        for name, status in (("carol", "duplicate"), ("dora", "created")):  # keys are scoped to their requester
            response = (await (await new.requester(name)).post("/v1/tasks", {"tasks": [task]})).data
            assert [item["status"] for item in response["tasks"]] == [status]
        (again,) = [line for line in await _export(new) if line["owner"] == "carol"]
        assert again["kept_key"] == lines[0]["kept_key"]


async def test_import_rejects_invalid_dedupe_key(tmp_path: Path) -> None:
    def line(**overrides: Any) -> dict[str, Any]:
        return {
            "kind": "noop",
            "urls": ["http://a.example/"],
            "kept_key": {"digest": "a" * 22, "ttl_s": 2e5, **overrides},
        }

    async with running_api(tmp_path) as api:
        invalid = [line(digest="a" * 21), line(digest="a" * 21 + "\n"), line(ttl_s=-1), line(ttl_s=1), line()]
        result = (await api.operator.post("/v1/queue/import", _to_jsonl(invalid))).data
        assert (result["created"], result["refused"]) == (1, 4)
        assert [error["code"] for error in result["faults"]] == [*["bad_request"] * 3, "dedupe_ttl_too_short"]


async def test_file_that_is_cut_between_two_jobs_is_noticed(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        for name in ("carol", "dora"):
            await api.submit(await api.requester(name), 1)
        first, last = (await api.operator.get("/v1/queue/export")).body.splitlines()

    assert is_cut_short(first)
    assert not is_cut_short(last)
    assert not is_cut_short(b'{"kind": "fetch", "urls": ["https://example.com/"]}')
