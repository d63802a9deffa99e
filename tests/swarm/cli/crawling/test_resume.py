"""Resuming an interrupted command after the root has moved or lost the job."""

from __future__ import annotations

import hashlib
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import httpx
import pytest

from harness.patience import TEST_TIMEOUT_S
from swarm.apps.crawler.jobs.crawls import build_submission
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.resume import ResumeFile
from swarm.apps.crawler.outputs.target import read_target
from swarm.cli.jobs.watch import watch_job
from swarm.client import Client
from swarm.client.jobs.runner import open_run
from swarm.errors import ApiError, SwarmError, UnreachableError
from swarm.wire import NewTask
from tests.command import CommandResult, Swarm
from tests.fake_api import KEY, FakeApi

FORBIDDEN = (403, {"code": "forbidden", "message": "not now"})

both_commands = pytest.mark.parametrize("command", ["crawl", "submit"])


@contextmanager
def at_new_url(api: FakeApi) -> Iterator[None]:
    with api.served() as url, pytest.MonkeyPatch.context() as patch:
        patch.setenv("SWARM_URL", url)
        yield


def run(swarm: Swarm, command: str) -> CommandResult:
    return swarm(command, "http://site/1", "-e", "title=title::text", "-o", "out.csv")


def interrupt(swarm: Swarm, api: FakeApi, command: str) -> None:
    api.on_submit = lambda count: api.errors.extend([FORBIDDEN] * 100)
    assert run(swarm, command).code == 1
    api.on_submit = lambda count: None
    api.errors.clear()


def finish(swarm: Swarm, api: FakeApi, command: str) -> str:
    api.on_job_request = api.on_results = lambda job: [api.finish(task, {"title": "Tea"}) for task in api.tasks]
    result = run(swarm, command)
    assert result.code == 0, result.err
    return result.err


def submit(client: Client) -> str:
    return client.submit([NewTask(kind="fetch", urls=("http://site/1",))]).job


@both_commands
def test_command_resumes_at_a_new_url(swarm: Swarm, api: FakeApi, command: str) -> None:
    interrupt(swarm, api, command)

    with at_new_url(api):
        assert "resuming the" in finish(swarm, api, command)

    assert len(api.jobs) == 1
    assert not list(Path("state/swarm/crawls").iterdir())


@both_commands
def test_missing_job_is_reported_once_and_can_still_be_resumed(swarm: Swarm, api: FakeApi, command: str) -> None:
    with Client(os.environ["SWARM_URL"], KEY) as client:  # fake job IDs are sequential, so skip two
        submit(client)
        submit(client)
    interrupt(swarm, api, command)
    job, other = list(api.jobs)[-1], FakeApi()

    with at_new_url(other):
        assert f"does not have the saved job {job}; starting a new job" in finish(swarm, other, command)
        assert "saved job" not in finish(swarm, other, command)

    assert "resuming the" in finish(swarm, api, command)
    assert list(api.jobs)[-1] == job


@both_commands
def test_command_keeps_a_job_whose_results_are_unreadable(swarm: Swarm, api: FakeApi, command: str) -> None:
    interrupt(swarm, api, command)
    (task,) = api.tasks
    del api.blocks[api.finish(task, {"title": "Tea"})]
    assert run(swarm, command).code == 1

    assert "resuming the" in finish(swarm, api, command)
    assert len(api.jobs) == 1


def test_resumed_crawl_that_was_cancelled_says_how_to_start_again(swarm: Swarm, api: FakeApi) -> None:
    interrupt(swarm, api, "crawl")
    (job,) = api.jobs
    assert swarm("cancel", job).code == 0

    result = run(swarm, "crawl")

    assert result.code == 1
    assert result.err.endswith("rerun this command to start a new crawl\n")
    assert "resum" not in finish(swarm, api, "crawl")
    assert len(api.jobs) == 2


def open_crawl(client: Client, output: str):
    build = partial(build_submission, JobDefinition("crawl", ["http://site/1"], {}))
    return open_run(client, build, resume=ResumeFile.of(["key"], os.environ), target=read_target(output, None))


def test_identical_run_is_refused_only_for_the_same_output_and_swarm(url: str) -> None:
    locks = Path("state/swarm/locks")
    locks.mkdir(parents=True)
    (locks / "of-a-killed-command").touch()
    with Client(url, KEY) as client, open_crawl(client, "out.csv") as first:
        with pytest.raises(SwarmError, match="this command is already running"), open_crawl(client, "./out.csv"):
            pass
        with open_crawl(client, "other.csv") as second:
            assert second.job == first.job
        with FakeApi().served() as other_url, Client(other_url, KEY) as other, open_crawl(other, "out.csv") as third:
            assert third.receipt is not None

    assert not list(locks.iterdir())


def test_simultaneous_runs_submit_one_job(url: str, api: FakeApi) -> None:
    barrier = threading.Barrier(4, timeout=TEST_TIMEOUT_S)

    def start(number: int) -> None:
        with Client(url, KEY) as client:
            barrier.wait()
            with open_crawl(client, f"{number}.csv"):
                pass

    with ThreadPoolExecutor(barrier.parties) as pool:
        list(pool.map(start, range(barrier.parties)))

    assert len(api.jobs) == 1


def test_interrupted_submission_resumes_at_a_new_url(swarm: Swarm, api: FakeApi) -> None:
    Path("urls.txt").write_text("".join(f"http://site/{number}\n" for number in range(1_500)))
    api.on_submit = lambda count: api.errors.append(FORBIDDEN) if count == 1_000 else None
    assert swarm("submit", "urls.txt").code == 1

    with at_new_url(api):
        assert swarm("submit", "urls.txt").code == 0

    assert [api.job_view(job)["total"] for job in api.jobs] == [1_500]


@pytest.mark.parametrize("name", [None, "site"], ids=["e9e74c0", "later"])
def test_interrupted_submission_of_arguments_keeps_its_name(swarm: Swarm, api: FakeApi, name, monkeypatch) -> None:
    urls = [f"http://site/{number}" for number in range(1_500)]
    api.on_submit = lambda count: api.errors.append(FORBIDDEN) if count == 1_000 else None
    with monkeypatch.context() as patch:
        patch.setattr("swarm.cli.crawling.submit_run._find_host", lambda job, urls: name)
        assert swarm("submit", *urls).code == 1

    assert swarm("submit", *urls).code == 0

    assert [(api.job_view(job)["name"], api.job_view(job)["total"]) for job in api.jobs] == [(name, 1_500)]


def test_error_is_not_taken_for_a_missing_job(url: str, api: FakeApi) -> None:
    with Client(url, KEY) as client:
        ResumeFile.of(["key"], os.environ).save(submit(client))
        api.errors.append(FORBIDDEN)

        with pytest.raises(ApiError):
            ResumeFile.of(["key"], os.environ).job(client)


def test_file_of_an_earlier_release_is_resumed_and_then_follows_the_root(url: str) -> None:
    path = Path("state/swarm/crawls", hashlib.sha256(repr((url, "old key")).encode()).hexdigest()[:32])
    path.parent.mkdir(parents=True)
    with Client(url, KEY) as client:
        job = submit(client)
        path.write_text(f"{job}\n")

        assert ResumeFile.of(["key"], os.environ, legacy_parts=["old key"]).job(client) == job
        assert ResumeFile.of(["key"], {**os.environ, "SWARM_URL": "http://127.0.0.1:9002"}).job(client) == job


def test_submission_without_output_is_not_advised_to_rerun(api: FakeApi) -> None:
    with Client("http://root.test", KEY, transport=api.transport(), patience_s=0) as client:
        job = submit(client)
        api.on_job_request = lambda job: api.errors.extend([httpx.ConnectError("refused")] * 100)

        with pytest.raises(UnreachableError) as caught:
            watch_job(client, job)

    assert caught.value.hint == f"job {job} is saved; once the root is back, run: swarm watch {job}"
