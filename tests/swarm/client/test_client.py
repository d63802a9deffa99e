"""The synchronous client, tested against a fake API."""

from __future__ import annotations

import queue
import threading
from collections.abc import Iterator

import httpx
import pytest

from harness.patience import TEST_TIMEOUT_S
from swarm.client import Client
from swarm.errors import ApiError, ApiUnreachable, ContentMismatch, MalformedInput
from swarm.ipfs.cid import LEAF_BYTES, build
from swarm.model import Status
from swarm.wire import MAX_SUBMISSION_BYTES, MAX_TASKS_PER_SUBMISSION, NewTask
from tests.fake_api import KEY, FakeApi, task_id

BUSY = (503, {"code": "ledger_unavailable", "message": "the disk is full", "retry_after_s": 7.0})


class FakeClock:
    """A clock that advances only on ``sleep``."""

    def __init__(self) -> None:
        self.now = 0.0
        self.slept: list[float] = []

    def sleep(self, seconds: float) -> None:
        self.slept.append(seconds)
        self.now += seconds


@pytest.fixture
def api() -> FakeApi:
    return FakeApi()


@pytest.fixture
def time() -> FakeClock:
    return FakeClock()


@pytest.fixture
def client(api: FakeApi, time: FakeClock) -> Iterator[Client]:
    with Client("https://root", KEY, transport=api.transport(), sleep=time.sleep, clock=lambda: time.now) as opened:
        yield opened


def pages(count: int, *, spec_bytes: int = 0) -> list[NewTask]:
    spec = {"padding": "x" * spec_bytes} if spec_bytes else {}
    return [NewTask(kind="fetch", urls=(f"http://site/{number}",), spec=spec) for number in range(count)]


# ── submit ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_tasks_are_chunked_into_one_job(client: Client, api: FakeApi) -> None:
    progress: list[int] = []

    receipt = client.submit(pages(2_500), name="pages", on_progress=progress.append)

    assert progress == [MAX_TASKS_PER_SUBMISSION, 2 * MAX_TASKS_PER_SUBMISSION, 2_500]
    assert (receipt.created, receipt.duplicates) == (2_500, 0)
    assert list(api.jobs) == [receipt.job]
    assert client.job(receipt.job).total == 2_500
    assert client.job(receipt.job).name == "pages"


def test_big_tasks_are_chunked_by_length(client: Client, api: FakeApi) -> None:
    receipt = client.submit(pages(100, spec_bytes=60_000))

    assert len(api.requests) == 100 * 60_000 // MAX_SUBMISSION_BYTES + 1
    assert receipt.created == 100


def test_oversized_task_is_rejected_before_sending(client: Client, api: FakeApi) -> None:
    with pytest.raises(MalformedInput, match=r"the task for http://site/0 is .* bytes"):
        client.submit(pages(1, spec_bytes=70_000))

    assert api.requests == []


def test_token_resumes_interrupted_submission(client: Client, api: FakeApi) -> None:
    class Interrupted(Exception):
        pass

    def interrupt(sent: int) -> None:
        if sent == 2_000:
            raise Interrupted

    with pytest.raises(Interrupted):
        client.submit(pages(2_500), token="t", on_progress=interrupt)
    receipt = client.submit(pages(2_500), token="t")

    assert len(api.jobs) == 1
    assert (receipt.created, receipt.duplicates) == (2_500, 0)


def test_repeated_submission_creates_new_job(client: Client) -> None:
    assert client.submit(pages(1)).job != client.submit(pages(1)).job


def test_existing_tasks_count_as_duplicates(client: Client) -> None:
    job = client.submit(pages(3)).job

    receipt = client.submit(pages(5), job=job)

    assert (receipt.job, receipt.created, receipt.duplicates) == (job, 2, 3)


def test_empty_submission_is_rejected(client: Client) -> None:
    with pytest.raises(MalformedInput, match="at least one task"):
        client.submit([])


# Retries and errors


def test_first_connection_error_is_not_retried(client: Client, api: FakeApi, time: FakeClock) -> None:
    api.errors = [httpx.ConnectError("refused")]

    with pytest.raises(ApiUnreachable) as caught:
        client.status()

    assert caught.value.address == "https://root"
    assert caught.value.hint is not None
    assert time.slept == []


def test_submission_is_retried_during_outage(client: Client, api: FakeApi, time: FakeClock) -> None:
    client.submit(pages(1))
    api.errors = [httpx.ConnectError("refused"), httpx.ReadTimeout("late"), BUSY]

    receipt = client.submit(pages(2))

    assert receipt.created == 2
    assert time.slept[-1] >= 7.0


def test_retries_stop_at_deadline(client: Client, api: FakeApi, time: FakeClock) -> None:
    client.submit(pages(1))
    api.errors = [httpx.ConnectError("refused")] * 1_000

    with pytest.raises(ApiUnreachable):
        client.job("any")

    assert 50 < time.now <= 60


def test_api_error_has_code_and_status(client: Client) -> None:
    with pytest.raises(ApiError) as caught:
        client.task(task_id(99))

    assert (caught.value.code, caught.value.status) == ("not_found", 404)


def test_foreign_server_is_detected() -> None:
    transport = httpx.MockTransport(lambda request: httpx.Response(404, html="<h1>nginx</h1>"))

    with Client("https://root", KEY, transport=transport) as client, pytest.raises(ApiError) as caught:
        client.status()

    assert caught.value.code == "not_a_door"


def test_response_without_envelope_is_malformed() -> None:
    transport = httpx.MockTransport(lambda request: httpx.Response(200, json={"hello": 1}))

    with (
        Client("https://root", KEY, transport=transport) as client,
        pytest.raises(MalformedInput, match="not from a swarm root"),
    ):
        client.status()


# ── watch, results ────────────────────────────────────────────────────────────────────────────────────────────────


def test_watching_ends_with_the_last_task(client: Client, api: FakeApi, time: FakeClock) -> None:
    job = client.submit(pages(3)).job
    left = list(api.tasks)
    polls: list[str] = []

    def finish_one_per_poll(job_id: str) -> None:
        polls.append(job_id)
        if len(polls) > 1 and left:
            api.finish(left.pop(0))

    api.on_job_request = finish_one_per_poll

    counts = [view.counts.get("completed", 0) for view in client.watch(job)]

    assert counts == [0, 1, 2, 3]
    assert len(time.slept) == 3


@pytest.mark.parametrize("supports_batches", [True, False], ids=["batched", "older-root"])
def test_results_come_in_order_with_records_and_reasons(client: Client, api: FakeApi, supports_batches: bool) -> None:
    api.supports_batches = supports_batches
    job = client.submit(pages(50)).job
    for number, task in enumerate(api.tasks):
        if number == 7:
            api.fail(task, "http_4xx")
        else:
            api.finish(task, {"title": f"page {number}"})

    results = list(client.results(job))

    assert [result.task for result in results] == list(api.tasks)
    assert results[3].records == ({"title": "page 3"},)
    assert results[3].manifest is not None
    assert (results[7].status, results[7].reason, results[7].records) == (Status.FAILED, "http_4xx", ())
    assert not any(result.problem for result in results)


def test_results_are_paginated(client: Client, api: FakeApi) -> None:
    job = client.submit(pages(450)).job
    for task in api.tasks:
        api.fail(task, "dns")

    assert len(list(client.results(job))) == 450
    assert len(list(client.tasks(job=job, status=Status.FAILED))) == 450


def test_first_failed_download_ends_results(api: FakeApi) -> None:
    """The other downloads hang, so the client must not wait for them or for queued ones."""
    time, release = FakeClock(), threading.Event()
    first: set[int] = set()

    def sleep(seconds: float) -> None:
        if threading.get_ident() in first:
            time.sleep(seconds)
        else:
            release.wait()

    def lose(cid: str) -> None:
        update = first.add if cid == api.tasks[task_id(0)]["result"] else first.discard
        update(threading.get_ident())
        raise httpx.ConnectError("refused")

    opened = Client("https://root", KEY, transport=api.transport(), sleep=sleep, clock=lambda: time.now)
    job = opened.submit(pages(190)).job
    for number, task in enumerate(api.tasks):
        api.finish(task, {"title": f"page {number}"})
    api.on_content = lose
    ended: queue.SimpleQueue[BaseException | None] = queue.SimpleQueue()

    def read() -> None:
        try:
            list(opened.results(job))
            ended.put(None)
        except ApiUnreachable as exc:
            ended.put(exc)

    with opened:
        threading.Thread(target=read, daemon=True).start()
        try:
            assert isinstance(ended.get(timeout=TEST_TIMEOUT_S), ApiUnreachable)
        finally:
            release.set()
    assert 50 < time.now <= 60


def test_results_are_downloaded_in_batches(client: Client, api: FakeApi) -> None:
    job = client.submit(pages(200)).job
    for number, task in enumerate(api.tasks):
        api.finish(task, {"title": f"page {number}"})
    api.requests.clear()

    assert [result.records for result in client.results(job)] == [({"title": f"page {n}"},) for n in range(200)]
    assert len(api.requests) < 20


@pytest.mark.parametrize("damage", ["changed", "gone", "another task's", "no manifest"])
def test_unverified_result_is_never_returned(client: Client, api: FakeApi, damage: str) -> None:
    job = client.submit(pages(2)).job
    bad, good = api.tasks
    cid = api.finish(bad, {"title": "true"})
    other = api.finish(good, {"title": "other"})
    match damage:
        case "changed":
            api.blocks[cid] = api.blocks[cid].replace(b"http", b"HTTP")
        case "gone":
            del api.blocks[cid]
        case "another task's":
            api.tasks[bad]["result"] = other
        case "no manifest":
            api.tasks[bad]["result"] = api.store(b"[1, 2]").cid

    first, second = client.results(job)

    assert first.problem
    assert first.records == ()
    assert first.manifest is None
    assert second.records == ({"title": "other"},)


def fail_downloads(api: FakeApi, time: FakeClock, *, for_s: float) -> Client:
    """Return a client whose root cannot reach its store at first."""
    transport = api.transport()

    def handle(request: httpx.Request) -> httpx.Response:
        if request.url.path.startswith("/v1/content") and time.now < for_s:
            return httpx.Response(503, json={"error": {"code": "ipfs_unavailable", "message": "the bucket is down"}})
        return transport.handle_request(request)

    return Client("https://root", KEY, transport=httpx.MockTransport(handle), sleep=time.sleep, clock=lambda: time.now)


@pytest.mark.parametrize("count", [1, 3])
def test_results_survive_a_store_outage(api: FakeApi, time: FakeClock, count: int) -> None:
    with fail_downloads(api, time, for_s=150) as client:
        job = client.submit(pages(count)).job
        for task in api.tasks:
            api.finish(task, {"title": "tea"})

        assert [result.records for result in client.results(job)] == [({"title": "tea"},)] * count


def test_store_outage_is_reported_once(api: FakeApi, time: FakeClock, caplog: pytest.LogCaptureFixture) -> None:
    with fail_downloads(api, time, for_s=30) as client:
        assert client.content(api.store(b"tea").cid) == b"tea"

    assert caplog.messages == ["the root's IPFS node (Kubo) or bucket is not responding; retrying"]


def test_suspended_key_is_reported_at_once_and_works_after_the_confirmation(
    api: FakeApi, time: FakeClock, caplog: pytest.LogCaptureFixture
) -> None:
    transport = api.transport()

    def handle(request: httpx.Request) -> httpx.Response:
        assert bool(caplog.messages) == (time.now > started_at)
        if time.now < started_at + 1800:
            return httpx.Response(503, json={"error": {"code": "access_suspended", "message": "it is suspended"}})
        return transport.handle_request(request)

    started_at = time.now
    mock = httpx.MockTransport(handle)
    with Client("https://root", KEY, transport=mock, sleep=time.sleep, clock=lambda: time.now) as client:
        assert client.content(api.store(b"tea").cid) == b"tea"

    assert set(caplog.messages) == {"waiting, because it is suspended"}


def test_long_store_outage_is_an_error_instead_of_missing_rows(api: FakeApi, time: FakeClock) -> None:
    with fail_downloads(api, time, for_s=3600) as client:
        job = client.submit(pages(1)).job
        api.finish(*api.tasks, {"title": "tea"})

        with pytest.raises(ApiError, match="the bucket is down"):
            list(client.results(job))


def test_multi_block_content_is_assembled(client: Client, api: FakeApi) -> None:
    data = bytes(range(256)) * (3 * LEAF_BYTES // 256) + b"tail"
    ref = api.store(data)

    assert client.content(ref.cid) == data


def test_oversized_content_is_rejected_after_first_block(client: Client, api: FakeApi) -> None:
    ref = api.store(b"x" * (2 * LEAF_BYTES))

    with pytest.raises(MalformedInput, match="the limit is 1000"):
        client.content(ref.cid, max_bytes=1_000)

    assert len(api.requests) == 1


def test_tampered_leaf_is_detected(client: Client, api: FakeApi) -> None:
    dag = build(b"x" * LEAF_BYTES + b"y" * LEAF_BYTES)
    api.blocks.update(dag.blocks)
    leaf = next(cid for cid in dag.blocks if cid != dag.root)
    api.blocks[leaf] = b"z" * LEAF_BYTES

    with pytest.raises(ContentMismatch):
        client.content(dag.root)


def test_pages_have_body_or_problem(client: Client, api: FakeApi) -> None:
    job = client.submit(pages(3)).job
    for number, task in enumerate(api.tasks):
        api.finish(task, {"title": f"page {number}"}, body=b"page %d" % number)
    lost = next(page.outcome.body for batch in client.pages(job) for page in batch)
    assert lost is not None
    del api.blocks[lost.cid]

    stored = [page for batch in client.pages(job) for page in batch]

    assert [page.body for page in stored] == [b"", b"page 1", b"page 2"]
    assert [page.problem is None for page in stored] == [False, True, True]


def test_follow_yields_each_result_once(client: Client, api: FakeApi) -> None:
    job = client.submit(pages(450)).job
    waiting = list(api.tasks)

    def advance(_: str) -> None:
        """Finish some tasks in order and some out of order."""
        for task in {*waiting[:60], *waiting[-3:]}:
            api.fail(task, "dns")
            waiting.remove(task)

    api.on_job_request = advance
    yielded = [result.task for result in client.results(job, follow=True)]

    assert len(yielded) == len(set(yielded)) == 450
    assert yielded[:60] == list(api.tasks)[:60]
