"""Tests of a client that follows a job on a real root: no result is missed or repeated."""

from __future__ import annotations

import asyncio
import contextlib
import json
import shutil
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.dispatch.event_buffer import MAX_READERS_PER_KEY
from rendezvous.api.http.auth import digest_of
from rendezvous.ledger.db.counters import COUNTER_GAP
from rendezvous.ledger.models.ops import ArchiveTasks
from swarm.client import Client
from swarm.client.following import MAX_SKIPS
from swarm.client.jobs.runner import open_run
from swarm.errors import ClosedError
from swarm.wire import NewTask, Submission

RELEASES = ("current", "without_status", "without_completions")


class Relay(httpx.HTTPTransport):
    """A transport that records requests, follows a restarted root to its new port, and imitates older roots."""

    def __init__(self, url, release):
        super().__init__()
        self.url = url
        self.release = release
        self.requests = []

    def handle_request(self, request):
        self.requests.append(request.url.path.rpartition("/")[2])
        self.last_query = request.url.params
        request.url = request.url.copy_with(port=httpx.URL(self.url).port)
        is_completions = self.requests[-1] == "completions"
        if is_completions and self.release == "without_completions":
            return httpx.Response(404, json={"error": {"code": "not_found", "message": "no such route"}})
        if is_completions and self.release == "skipping":
            return httpx.Response(200, json={"data": {"items": [], "cursor": len(self.requests), "has_more": True}})
        response = super().handle_request(request)
        if is_completions and self.release == "without_status" and response.status_code == 200:
            body = json.loads(response.read())
            body["data"].pop("job", None)
            return httpx.Response(200, json=body)
        return response


class Job:
    """A job of three running tasks, named a, b and c, and a client that follows it only when asked to."""

    async def start(self, api, release="current", **options):
        self.api = api
        self.alice = await api.worker("alice")
        tasks = [{"kind": "noop", "urls": [f"http://{name}.example/"], "meta": {"name": name}} for name in "abc"]
        self.id = (await api.operator.post("/v1/tasks", {"tasks": tasks})).data["job"]
        self.grants = {}
        await self.claim()
        self.relay = Relay(api.url, release)
        self.client = Client(api.url, api.operator.key, transport=self.relay, sleep=lambda _: None, **options)
        self.batches = self.client.results_together(self.id)

    def move_to(self, api):
        self.api = api
        self.relay.url = self.alice.url = api.url
        self.alice.http = api.http

    async def claim(self):
        for grant in (await self.alice.poll(want=3))["grants"]:
            self.grants[httpx.URL(grant["task"]["urls"][0]).host[0]] = grant

    async def complete(self, names):
        await self.alice.poll(done=[self.alice.done(self.grants[name]) for name in names])

    async def fail(self, name):
        grant = self.grants[name]
        await self.alice.poll(failed=[{"task": grant["task"]["id"], "fence": grant["fence"], "reason": "http_4xx"}])

    async def retry(self):
        assert (await self.api.operator.post(f"/v1/jobs/{self.id}/replay")).data["changed"] == 1
        await self.claim()

    async def archive(self):
        ledger = self.api.server.ledger
        later = time.time() + 10**8
        records, _ = await ledger.read(lambda reader: reader.records_before(later, now=later, after=0))
        assert await ledger.call(
            ArchiveTasks(tasks=tuple(records), ended_before=later, records=tuple(records.values()))
        )

    async def read_batch(self):
        return describe(await asyncio.to_thread(next, self.batches))

    async def read_rest(self):
        return describe(await asyncio.to_thread(lambda: [result for batch in self.batches for result in batch]))


def describe(results):
    assert [result.problem for result in results] == [None] * len(results)
    return [f"{result.meta['name']} {result.status}" for result in results]


async def wait_for_long_poll(api):
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while not api.server.stream.readers:
            await api.operator.get("/v1/account")


@pytest.fixture
def job():
    job = Job()
    yield job
    job.client.close()


async def test_results_and_status_need_only_the_long_poll(tmp_path, job):
    async with running_api(tmp_path) as api:
        await job.start(api)
        await job.complete("b")
        assert await job.read_batch() == ["b completed"]
        assert (await asyncio.to_thread(job.client.recent_status, job.id)).counts == {"active": 2, "completed": 1}
        await job.complete("ca")
        assert await job.read_rest() == ["a completed", "c completed"]
        assert job.relay.requests == [job.id, "completions", "completions"]


@pytest.mark.parametrize("release", RELEASES)
async def test_failed_task_appears_again_only_when_it_completes(tmp_path, job, release):
    async with running_api(tmp_path) as api:
        await job.start(api, release)
        await job.fail("a")
        assert await job.read_batch() == ["a failed"]
        await job.retry()
        await job.fail("a")
        await job.complete("b")
        assert await job.read_batch() == ["b completed"]
        await job.retry()
        await job.complete("ac")
        assert await job.read_rest() == ["a completed", "c completed"]


@pytest.mark.parametrize("release", RELEASES[:2])
async def test_as_completed_keeps_the_order_and_reports_each_failure(tmp_path, job, release):
    async with running_api(tmp_path) as api:
        await job.start(api, release)
        results = job.client.as_completed(job.id)
        for _ in range(2):
            await job.fail("a")
            assert describe([await asyncio.to_thread(next, results)]) == ["a failed"]
            await job.retry()
        for name in "cab":
            await job.complete(name)
        assert describe(await asyncio.to_thread(list, results)) == ["c completed", "a completed", "b completed"]


@pytest.mark.parametrize("release", RELEASES[:2])
async def test_tasks_that_are_archived_before_they_are_read_are_not_missed(tmp_path, job, release):
    async with running_api(tmp_path) as api:
        await job.start(api, release)
        await job.complete("a")
        assert await job.read_batch() == ["a completed"]
        await job.complete("b")
        await job.archive()
        await job.complete("c")
        assert await job.read_rest() == ["c completed", "b completed"]


async def test_job_with_archived_tasks_is_followed_by_polling(tmp_path, job):
    async with running_api(tmp_path) as api:
        await job.start(api)
        await job.complete("b")
        await job.archive()
        assert await job.read_batch() == ["b completed"]
        await job.complete("ac")
        assert await job.read_rest() == ["a completed", "c completed"]
        assert len(await asyncio.to_thread(list, job.client.as_completed(job.id))) == 3


async def test_following_continues_after_a_restart(tmp_path, job):
    async with running_api(tmp_path) as api:
        await job.start(api)
        await job.complete("a")
        assert await job.read_batch() == ["a completed"]
        await job.complete("b")
    async with running_api(tmp_path) as api:
        job.move_to(api)
        await api.operator.post(f"/v1/jobs/{job.id}/cancel")
        assert await job.read_rest() == ["b completed", "c cancelled"]


@pytest.mark.slow
async def test_results_behind_the_cursor_of_a_restored_root_are_not_missed(tmp_path, job):
    async with running_api(tmp_path / "first") as api:
        await job.start(api)
    shutil.copytree(tmp_path / "first", tmp_path / "copy")
    async with running_api(tmp_path / "first") as api:
        job.move_to(api)
        await api.submit(api.operator, 10)
        await api.operator.post(f"/v1/tasks/{job.grants['a']['task']['id']}/cancel")
        assert await job.read_batch() == ["a cancelled"]
    async with running_api(tmp_path / "copy") as api:
        job.move_to(api)
        await api.operator.post(f"/v1/jobs/{job.id}/cancel")
        assert await job.read_rest() == ["b cancelled", "c cancelled"]


async def test_completions_cross_the_event_ids_that_a_restore_skips(tmp_path, job):
    async with running_api(tmp_path) as api:
        await job.start(api)
        await job.complete("a")
        assert await job.read_batch() == ["a completed"]
    with contextlib.closing(sqlite3.connect(tmp_path / "root" / "ledger.sqlite")) as ledger, ledger:
        ledger.execute("UPDATE counters SET value = value + ? WHERE name = 'event'", (COUNTER_GAP,))
    async with running_api(tmp_path) as api:
        job.move_to(api)
        await api.operator.post(f"/v1/jobs/{job.id}/cancel")
        assert await job.read_rest() == ["b cancelled", "c cancelled"]
        assert "results" not in job.relay.requests


async def test_follower_polls_if_an_older_root_only_skips_events(tmp_path, job):
    async with running_api(tmp_path) as api:
        await job.start(api, "skipping")
        assert await job.read_batch() == []
        await job.complete("abc")
        assert await job.read_rest() == ["a completed", "b completed", "c completed"]
        assert job.relay.requests.count("completions") == MAX_SKIPS


async def test_follower_polls_if_too_many_requests_are_waiting(tmp_path, job):
    async with running_api(tmp_path) as api:
        await job.start(api, patience_s=0)
        with contextlib.ExitStack() as stack:
            for _ in range(MAX_READERS_PER_KEY):
                stack.enter_context(api.server.stream.reading(digest_of(api.operator.key)))
            await job.complete("a")
            assert await job.read_batch() == ["a completed"]
            assert "results" not in job.relay.requests  # that request did not have to wait
            assert await job.read_batch() == []
            await job.complete("bc")
            assert await job.read_rest() == ["b completed", "c completed"]


async def test_client_with_a_short_timeout_does_not_ask_the_root_to_wait(tmp_path, job):
    async with running_api(tmp_path) as api:
        await job.start(api, timeout_s=2)
        assert await job.read_batch() == []
        assert job.relay.last_query["wait_s"] == "0"


async def test_closing_a_run_interrupts_its_long_poll_and_keeps_the_client(tmp_path):
    submission = Submission(tasks=(NewTask(kind="noop", urls=("http://a.example/",)),))
    async with running_api(tmp_path) as api:
        with Client(api.url, api.operator.key) as client, ThreadPoolExecutor(1) as thread:
            context = open_run(client, lambda: submission, detach=True)
            run = await asyncio.to_thread(context.__enter__)
            following = asyncio.wrap_future(thread.submit(list, run.results()))
            await wait_for_long_poll(api)
            context.__exit__(None, None, None)
            with pytest.raises(ClosedError):
                await following
            assert not (await asyncio.to_thread(client.job, run.job)).done
