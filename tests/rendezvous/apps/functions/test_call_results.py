"""The commands that show and export a job of function calls, against a real root."""

from __future__ import annotations

import contextlib
import json
import sqlite3
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import psycopg
import pytest
from anyio.from_thread import start_blocking_portal

from harness.api import ApiHarness, running_api
from swarm import __version__
from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.content.calls import Call
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.cid import raw_cid
from swarm.wire import Hello, encode
from tests.command import CommandResult, Swarm

KIND = "fn.words.count"
Finish = Callable[..., str]


@pytest.fixture
def finish(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Finish]:
    """Log in to a root, and yield ``finish_calls`` for it. The root has a thread, because commands handle signals."""
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(running_api(tmp_path)) as api:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
        monkeypatch.setenv("SWARM_URL", api.url)
        monkeypatch.setenv("SWARM_KEY", api.operator.key)
        yield lambda *values, **options: portal.call(partial(finish_calls, api, *values, **options))


@pytest.fixture
def swarm(capsys: pytest.CaptureFixture[str]) -> Swarm:
    def call(*arguments: str) -> CommandResult:
        capsys.readouterr()
        code = run(cli, arguments, program="swarm")
        captured = capsys.readouterr()
        return CommandResult(code=code, out=captured.out, err=captured.err)

    return call


async def finish_calls(api: ApiHarness, *values: object, kind: str = KIND, number: int | None = None) -> str:
    """Create a finished job with a call for each value. An exception fails its call. All may share a number."""
    specs = [Call(function="words.count", number=number, arguments="[[],{}]") for number in range(len(values))]
    tasks = [{"kind": kind, "spec": spec, "meta": {"call": number or spec.number}, "max_attempts": 1} for spec in specs]
    job: str = (await api.operator.post("/v1/tasks", {"tasks": tasks})).data["job"]
    worker = await api.worker(job)
    hello = Hello(version=__version__, kinds={kind: "1"})
    for grant, value in zip((await worker.poll(want=8, hello=hello))["grants"], values, strict=True):
        if isinstance(value, Exception):
            lease = {"task": grant["task"]["id"], "fence": grant["fence"]}
            await worker.poll(failed=[{**lease, "reason": "executor_error", "detail": repr(value)}])
            continue
        record = encode({"result": value}) + b"\n"
        await api.server.store.put_many([(raw_cid(record), record)])
        outcome = UrlOutcome(url="", records=ContentRef(raw_cid(record), len(record)), record_count=1)
        await worker.poll(done=[worker.done(grant, kind=kind, outcomes=(outcome,))])
    return job


def test_equal_and_empty_results_are_complete(finish: Finish, swarm: Swarm, tmp_path: Path) -> None:
    job = finish(None, None, "")
    (tmp_path / "calls.csv").write_text("call,result\n0,1\n")

    saved = swarm("results", job, "-o", "calls.csv", "--no-ids")
    assert (saved.code, saved.err) == (0, "3 rows in calls.csv\n")
    assert (tmp_path / "calls.csv").read_text() == "call,result\n0,\n1,\n2,\n"
    assert swarm("show", job).err == "Complete.\n"
    assert swarm("ls", job).out.count("count()") == 3


def test_failed_call_makes_the_job_and_its_archive_incomplete(finish: Finish, swarm: Swarm) -> None:
    job = finish(2, ValueError("no words"))

    report = json.loads(swarm("show", job, "--json").out)
    assert report["verdict"] == "incomplete"
    assert [(finding["message"], finding["example"]) for finding in report["findings"]] == [
        ("1 task failed: executor_error", "call 1: ValueError('no words')")
    ]
    assert "1 row in job.car" in swarm("results", job, "-o", "job.car").err
    archived = swarm("results", "job.car")
    assert archived.rows == [{"call": 0, "result": 2}]
    assert "Incomplete" in archived.err


@pytest.mark.parametrize(("kind", "code"), [(KIND, 0), ("transcribe", 4)])
def test_later_success_makes_up_only_for_a_calls_failure(finish: Finish, swarm: Swarm, kind: str, code: int) -> None:
    job = finish(ValueError("no words"), 2, kind=kind, number=7)

    assert swarm("results", job).code == code


def test_plugins_tasks_with_equal_metadata_keep_their_rows(finish: Finish, swarm: Swarm) -> None:
    job = finish("a", "b", kind="transcribe", number=7)

    assert [row["result"] for row in swarm("results", job).rows] == ["a", "b"]


@pytest.mark.slow
@pytest.mark.parametrize("is_postgres", [False, pytest.param(True, marks=pytest.mark.postgres)])
def test_table_has_one_row_for_each_call(
    finish: Finish, swarm: Swarm, request: pytest.FixtureRequest, is_postgres: bool
) -> None:
    output = request.getfixturevalue("postgres_database") if is_postgres else "calls.sqlite"
    first, second = finish("a", "b"), finish("c")

    for arguments in ([first], [first, "--failed"], [second]):
        assert swarm("results", *arguments, "-o", output).code == 0

    with contextlib.closing(psycopg.connect(output) if is_postgres else sqlite3.connect(output)) as connection:
        assert connection.execute("SELECT result FROM pages ORDER BY 1").fetchall() == [("a",), ("b",), ("c",)]
