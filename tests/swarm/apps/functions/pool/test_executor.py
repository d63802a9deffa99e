"""The pool's batching, cancellation and error handling, with a root that the test controls."""

import asyncio
import base64
import functools
import itertools
import json
import multiprocessing
import pickle
import queue
import re
import sys
import threading
import traceback
import types
from concurrent.futures import BrokenExecutor, wait

import attrs
import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from swarm.apps.functions.definitions import get_definition
from swarm.apps.functions.pool import watcher
from swarm.apps.functions.pool.calls import CallBuilder, PendingCall
from swarm.apps.functions.pool.dispatcher import Dispatcher
from swarm.apps.functions.pool.routes import InstalledRoute, LocalRoute
from swarm.apps.functions.pool.swarms import Processes, Session, SharedSwarm
from swarm.apps.functions.pool.tasks import TaskBuilder
from swarm.client import Result
from swarm.client.client import Receipt
from swarm.client.jobs.job_options import JobOptions
from swarm.client.jobs.runner import Run
from swarm.client.submissions import chunks
from swarm.content.call_values import InputFile
from swarm.content.calls import MAX_INLINE_BYTES
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome
from swarm.errors import ApiError, ApiUnreachable, ClosedError, ConfigurationError, SwarmError, UnsupportedValue
from swarm.ipfs.cid import raw_cid
from swarm.model import Status
from swarm.system.net.interruption import get_thread_interruption
from swarm.wire import MAX_SUBMISSION_BYTES, JobView
from swarm.wire.workers import KindSupport, Stall


@swarm.task
def identity(value):
    return value


class FakeClient:
    """Each submission waits for a permit. The test decides when calls finish."""

    def __init__(self):
        self.permits = threading.Semaphore(0)
        self.batches = queue.Queue()
        self.stream = queue.Queue()
        self.cancelled = []
        self.endings = []
        self.stored = []
        self.submission_errors = []
        self.requests_per_batch = []
        self.explanation = {"status": "active"}
        self.stalls = ()
        self.counts = {}
        self.support = KindSupport(workers=1)
        self.tasks = []
        self.uploads = []
        self.inputs_per_request = []
        self.batch_error = None
        self.upload_permits = threading.Semaphore(0)

    def open_job(self, name, **options):
        return "job"

    def _send_heartbeat(self, job, is_drop_in):
        pass

    def job(self, job):
        return JobView(id=job, owner="o", created_at=0, total=0, counts=self.counts, done=False, stalls=self.stalls)

    def account(self):
        return types.SimpleNamespace(owner="alice")

    def kind_support(self, kind, labels=(), trusted=False):
        return self.support

    def _upload_small_inputs(self, job, inputs):
        self.inputs_per_request.append(len(inputs))
        if self.batch_error is not None and len(inputs) > 1:
            raise self.batch_error
        for data in inputs.values():
            self.upload_input(job, data)

    def upload_input(self, job, data):
        if b"too much" in data:
            raise ApiError("storage_limit_exceeded", "no room", status=409)
        self.uploads.append(data)
        self.upload_permits.acquire()
        return ContentRef(raw_cid(data), len(data))

    def submit(self, tasks, job):
        self.tasks += tasks
        numbers = [task.meta["call"] for task in tasks]
        self.requests_per_batch.append(len(list(chunks(tasks))))
        self.batches.put(numbers)
        self.permits.acquire()
        if self.submission_errors:
            raise self.submission_errors.pop()
        return Receipt(job=job, created=len(tasks), duplicates=0, tasks=tuple(f"t{number}" for number in numbers))

    def as_completed(self, job, raw):
        for item in iter(self.stream.get, None):
            if isinstance(item, Exception):
                raise item
            yield item

    def results(self, job):
        return self.stored

    def _is_reading_results(self, job):
        return False

    def why(self, task):
        return self.explanation

    def cancel_tasks(self, tasks):
        self.cancelled += tasks

    def close_job(self, job):
        self.endings.append("closed")
        self.unblock()

    def cancel_job(self, job):
        self.endings.append("cancelled")
        self.unblock()

    def unblock(self):
        """End the requests in progress, which the pool cannot interrupt as it does real ones."""
        self.permits.release(100)
        self.upload_permits.release(100)
        self.stream.put(None)

    def next_batch(self):
        return self.batches.get(timeout=TEST_TIMEOUT_S)


def completed(number, value=None, **fields):
    manifest = Manifest(task=f"t{number}", worker="0x1", kind="fn.identity", outcomes=(UrlOutcome(url=""),))
    fields = {"raw_record": json.dumps({"result": value}).encode(), "manifest": manifest, **fields}
    return Result(task=f"t{number}", urls=(), status=Status.COMPLETED, meta={"call": number}, **fields)


def pending_call():
    definition = get_definition(identity)
    return PendingCall(0, definition, InstalledRoute.for_function(definition), None, None, "t0")


@pytest.fixture(autouse=True)
def _inline_stamps(monkeypatch):
    """An upload of the stamps would wait for a permit, and their size depends on what this module imports."""
    monkeypatch.setattr("swarm.apps.functions.pool.sent_code.MAX_INLINE_STAMPS_BYTES", 2000)


@pytest.fixture
def client():
    client = FakeClient()
    yield client
    client.unblock()


@pytest.fixture
def pool(client):
    pool = swarm.Pool(client=client)
    yield pool
    pool.shutdown(cancel_futures=True)


def test_callbacks_that_raise_leave_no_future_waiting(pool, client):
    def interrupt(_future):
        raise KeyboardInterrupt

    futures = [pool.submit(identity, number) for number in range(3)]
    for future in futures:
        future.add_done_callback(interrupt)
    client.permits.release(3)
    client.stream.put(SwarmError("the root has gone"))
    assert not wait(futures, TEST_TIMEOUT_S).not_done


@pytest.mark.slow
def test_calls_that_accumulate_are_sent_together(pool, client):
    pool.submit(identity, 0)
    assert client.next_batch() == [0]
    for number in range(1200):
        pool.submit(identity, number)
    client.permits.release(3)
    assert [len(client.next_batch()), len(client.next_batch())] == [1000, 200]


def test_each_batch_of_large_calls_fits_in_one_request(pool, client):
    pool.submit(identity, 0)
    sent = client.next_batch()
    text = "x" * (MAX_INLINE_BYTES - 100)
    count = 2 * MAX_SUBMISSION_BYTES // len(text)
    for _ in range(count):
        pool.submit(identity, text)
    client.permits.release(count)
    while len(sent) <= count:
        sent += client.next_batch()
    assert sent == list(range(count + 1))
    assert set(client.requests_per_batch) == {1}


def test_rejected_batch_fails_only_its_own_calls(pool, client):
    rejection = ApiError("budget_exceeded", "over budget", status=402)
    client.submission_errors.append(rejection)
    client.permits.release(2)
    assert pool.submit(identity, 0).exception(TEST_TIMEOUT_S) is rejection
    future = pool.submit(identity, 1)
    client.stream.put(completed(1, "one"))
    assert future.result(TEST_TIMEOUT_S) == "one"


@pytest.mark.parametrize("status", [500, 503])
def test_server_error_cancels_the_job_because_the_calls_may_be_stored(pool, client, status):
    server_error = ApiError("internal", "the ledger failed", status=status)
    client.submission_errors.append(server_error)
    client.permits.release()
    error = pool.submit(identity, 0).exception(TEST_TIMEOUT_S)
    pool.shutdown()
    assert isinstance(error, BrokenExecutor)
    assert (error.__cause__, client.endings) == (server_error, ["cancelled"])


def test_cancelled_calls_are_withdrawn_or_never_sent(pool, client):
    in_flight = pool.submit(identity, 0)
    client.next_batch()
    unsent, kept = pool.submit(identity, 1), pool.submit(identity, 2)
    assert in_flight.cancel()
    assert unsent.cancel()
    client.permits.release(2)
    assert client.next_batch() == [2]
    client.stream.put(completed(0))
    client.stream.put(completed(2, "two"))
    pool.shutdown()
    assert (kept.result(0), client.cancelled, client.endings) == ("two", ["t0"], ["closed"])


def test_map_keeps_its_order_and_ignores_repeated_results(pool, client):
    client.permits.release(3)
    results = pool.map(identity, "abc")
    for number, value in [(2, "c"), (1, "b"), (1, "again"), (0, "a")]:
        client.stream.put(completed(number, value))
    assert list(results) == ["a", "b", "c"]


def test_map_cancels_its_calls_after_a_timeout(pool, client):
    client.permits.release(1)
    results = pool.map(identity, [0], timeout=0)
    client.next_batch()
    with pytest.raises(TimeoutError):
        next(results)
    pool.shutdown()
    assert client.cancelled == ["t0"]


@pytest.mark.parametrize("fields", [{"raw_record": None, "problem": "lost"}, {"raw_record": b'{"other": 1}'}])
def test_unreadable_result_is_an_error(pool, client, fields):
    future = pool.submit(identity, 0)
    client.stream.put(completed(0, **fields))
    assert future.exception(TEST_TIMEOUT_S).reason == "unreadable"


def test_unchecked_results_cause_one_warning(pool, client, caplog):
    futures = [pool.submit(identity, number) for number in range(2)]
    for number in range(2):
        client.stream.put(completed(number, "value", reason="unconfirmed", detail="the result was not checked"))
    assert [future.result(TEST_TIMEOUT_S) for future in futures] == ["value", "value"]
    assert ["the result was not checked" in message for message in caplog.messages] == [True]


def test_failure_that_nobody_reads_is_reported_once(client, caplog):
    client.permits.release(4)
    with swarm.Pool(client=client) as pool:
        read = pool.submit(identity, 0)
        pool.map(identity, [1, 2])
        while 2 not in client.next_batch():  # a root cannot report a call that it has not received
            pass
        for number in range(3):
            client.stream.put(
                Result(task="t", urls=(), status=Status.FAILED, meta={"call": number}, reason=f"r{number}")
            )
        assert read.exception().reason == "r0"
        del read
    until(lambda: caplog.messages, "the warning")  # a thread may still hold the future
    (message,) = caplog.messages
    assert re.search(r"never read: .*identity\(\) failed with r[12]", message)


def test_timeout_leaves_the_block_without_waiting(client):
    with pytest.raises(TimeoutError), swarm.Pool(client=client) as pool:
        pool.submit(identity, 0).result(0)
    assert client.endings == ["cancelled"]


class FrozenClient(FakeClient):
    """The root never responds to a request to close the job."""

    def close_job(self, job):
        try:
            get_thread_interruption().sleep(TEST_TIMEOUT_S)
        except ClosedError:
            self.endings.append("interrupted")
        self.unblock()


@pytest.mark.slow
def test_finished_pool_closes_without_the_root(caplog):
    client = FrozenClient()
    client.permits.release()
    with swarm.Pool(client=client) as pool:
        future = pool.submit(identity, 0)
        client.next_batch()
        client.stream.put(completed(0, "zero"))
    pool.shutdown()
    until(lambda: client.endings, "the end of the request")
    assert (future.result(0), client.endings) == ("zero", ["interrupted"])
    (message,) = caplog.messages
    assert message.endswith("may stay open. To end it, run: swarm cancel job")


def test_losing_the_swarm_fails_every_future(pool, client):
    futures = [pool.submit(identity, number) for number in range(3)]
    client.stream.put(ApiUnreachable("http://root.test", "refused"))
    assert not wait(futures, TEST_TIMEOUT_S).not_done
    assert all(isinstance(future.exception().__cause__, ApiUnreachable) for future in futures)
    with pytest.raises(BrokenExecutor, match="refused"):
        pool.submit(identity, 3)


@pytest.mark.parametrize("item", [completed(0), ApiUnreachable("http://root.test", "refused")])
def test_callback_can_shut_down_the_pool(pool, client, item):
    client.permits.release()
    has_returned = threading.Event()
    future = pool.submit(identity, 0)
    future.add_done_callback(lambda _: pool.shutdown())
    future.add_done_callback(lambda _: has_returned.set())
    client.stream.put(item)
    assert has_returned.wait(TEST_TIMEOUT_S)


def test_callback_of_a_cancelled_call_can_shut_down_the_pool(pool, client):
    pool.submit(identity, 0).add_done_callback(lambda _: pool.shutdown())
    thread = threading.Thread(target=pool.shutdown, kwargs={"cancel_futures": True}, daemon=True)
    thread.start()
    thread.join(TEST_TIMEOUT_S)
    assert client.endings == ["cancelled"]


def test_callback_that_exits_leaves_no_future_waiting(pool, client):
    futures = [pool.submit(identity, number) for number in range(4)]
    for future in futures:
        future.add_done_callback(sys.exit)
    for item in (completed(0), completed(1, "one"), ApiUnreachable("http://root.test", "refused")):
        client.stream.put(item)
    assert futures[1].result(TEST_TIMEOUT_S) == "one"
    assert all(isinstance(future.exception(TEST_TIMEOUT_S), BrokenExecutor) for future in futures[2:])


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_process_does_not_wait_for_the_pool(pool):
    pool.submit(identity, 0)
    process = multiprocessing.get_context("fork").Process(target=int)
    process.start()
    process.join(TEST_TIMEOUT_S)
    process.kill()
    assert process.exitcode == 0


def test_error_is_safe_to_print_and_can_be_pickled(pool, client):
    future = pool.submit(identity, 0)
    detail = "ValueError: \x1b[2J; traceback: \x1b[1m.py:1 in f"
    client.stream.put(attrs.evolve(completed(0), status=Status.FAILED, reason="executor_error", detail=detail))
    error = future.exception(TEST_TIMEOUT_S)
    copy = pickle.loads(pickle.dumps(error))  # noqa: S301
    assert (error.message, error.traceback) == (r"\u001b[2J", (r"\u001b[1m.py:1 in f",))
    assert (type(copy), str(copy), vars(copy)) == (swarm.TaskError, str(error), vars(error))


def test_result_that_the_stream_missed_is_recovered(client):
    client.explanation = {"status": "completed"}
    client.stored = [completed(0, "late")]
    client.permits.release()
    checker = watcher.Watcher(client, "job", [])
    assert not any(checker.check([pending_call()]) for _ in range(watcher.MAX_DELIVERY_CHECKS - 1))
    session = Session(Run(client, "job", None), TaskBuilder(client, "job", JobOptions()), checker, None)
    processes = Processes(max_workers=None, context=None, initializer=None, initargs=())
    calls = CallBuilder(InstalledRoute.for_function, is_spot_checked=False)
    call = calls.build(calls.draft(identity, [0], {}))

    dispatcher = Dispatcher(SharedSwarm(processes, client, {}), lambda _: session)  # makes the last check
    dispatcher.add(call, wait_s=None)

    assert call.future.result(TEST_TIMEOUT_S) == "late"
    dispatcher.abort()


@pytest.mark.parametrize(
    ("codes", "expected"),
    [
        ([], "--label gpu"),
        (["kind_unsupported"], "No worker has"),
        (["kind_unsupported", "requires_unmet"], "No worker can run version"),
        (["paused"], r"are waiting: the \u001bcause"),
        (["kind_unsupported", None], None),
        (["funding_waits"], None),
    ],
)
def test_only_lasting_obstacles_are_reported_and_only_once(client, caplog, codes, expected):
    workers = [{"refusal": {"code": code, "message": "m"}} if code else {} for code in codes]
    client.explanation = {"task": "t0", "status": "pending", "message": "the \x1bcause", "workers": workers}
    checker = watcher.Watcher(client, "job", ["gpu"])
    for _ in range(2):
        checker.check([pending_call()])
    assert [expected in message for message in caplog.messages] == ([True] if expected else [])


@pytest.mark.parametrize(
    ("reason", "stall", "count"), [("the wallet is short; send ether", "awaiting_funding", 1), ("paused", None, 2)]
)
def test_reason_that_is_also_a_stall_is_reported_once(client, caplog, reason, stall, count):
    client.stalls = (Stall(code="awaiting_funding", message="the wallet is short", hint="send ether"),)
    refusal = {"code": "paused", "details": {"stall": stall}}
    client.explanation = {"status": "pending", "message": reason, "workers": [{"refusal": refusal}]}
    watcher.Watcher(client, "job", []).check([pending_call()])
    assert len(caplog.messages) == count
    assert caplog.text.count(reason) == 1


@pytest.mark.parametrize("progress", [None, "running", "finishing", "in another pool"])
def test_holders_are_named_once_unless_the_program_makes_progress(client, caplog, progress):
    workers = [{"refusal": {"code": "concurrency_limit"}}]
    client.explanation = {"status": "pending", "workers": workers, "holders": ["bob has held 8 cores for 3 min"]}
    checker = watcher.Watcher(client, "job", [])
    for number in range(3 * watcher.MAX_WAITING_CHECKS):
        client.counts = {"running": {"active": 1}, "finishing": {"completed": number}}.get(progress, {})
        checker.check([pending_call()])
        if progress == "in another pool":
            client.counts = {"active": 1}
            watcher.Watcher(client, "other", []).check([pending_call()])
    assert caplog.text.count("bob has held 8 cores for 3 min") == (progress is None)


@pytest.mark.parametrize(
    ("reports_waits", "has_results", "checks"), [(True, True, 1), (False, False, 1), (False, True, 5)]
)
def test_stall_is_reported_even_while_results_arrive(client, caplog, reports_waits, has_results, checks):
    client.stalls = (Stall(code="store_full", message="the store is full", hint="delete jobs"),)
    client.explanation = {"status": "active"}
    checker = watcher.Watcher(client, "job", [], reports_waits=reports_waits)
    call = pending_call()
    for _ in range(checks):
        assert not caplog.messages
        if has_results:
            checker.check_result(completed(0))
        checker.check([call])
    assert caplog.messages == ["the store is full; delete jobs"]


def test_retry_is_reported_in_short_lines():
    message = "a call failed on worker lab-3: ImportError: libGL.so.1: cannot open shared object file"
    fault = Stall(code="call_retried", message=message, hint="f() will be retried on another worker")
    assert watcher._format_fault(fault).splitlines() == [
        "A call failed on worker lab-3: ImportError: libGL.so.1: cannot open",
        "  shared object file",
        "f() will be retried on another worker.",
    ]


def test_pause_for_lack_of_space_is_reported_once(client, caplog):
    client.stalls = (Stall(code="store_full", message="the store is full", hint="delete jobs"),)
    client.explanation = {"status": "pending", "message": "paused", "workers": [{"refusal": {"code": "paused"}}]}
    watcher.Watcher(client, "job", []).check([pending_call()])
    assert caplog.messages == ["the store is full; delete jobs"]


def test_pool_refuses_calls_after_shutdown(pool):
    pool.shutdown()
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(identity, 0)


def define_nested_function():
    @swarm.task
    def nested():
        pass

    return nested


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (functools.cache(identity), "cannot import identity"),
        (define_nested_function(), "not at the top level"),
    ],
)
def test_function_that_workers_cannot_import_is_refused(pool, function, message):
    with pytest.raises(ConfigurationError, match=message):
        pool.submit(function)
    assert pool.job is None


def test_plain_function_is_refused_unless_code_may_be_sent(pool):
    with pytest.raises(ConfigurationError, match=r"len is not a task function\n.*code allow alice"):
        pool.submit(len).result(TEST_TIMEOUT_S)


def test_function_in_a_notebook_is_refused(pool, monkeypatch):
    notebook = types.ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", notebook)
    exec("import swarm\n@swarm.task\ndef in_cell(): pass", vars(notebook))  # noqa: S102
    with pytest.raises(ConfigurationError, match="not defined in a file"):
        pool.submit(notebook.in_cell)
    assert pool.job is None


def test_unsupported_arguments_are_refused(pool):
    with pytest.raises(UnsupportedValue, match=r"identity\(\) argument value\[0\] has the unsupported type object"):
        pool.submit(identity, value=[object()])
    with pytest.raises(UnsupportedValue, match="uploaded to another pool"):
        pool.submit(identity, InputFile("cid", 0, "a.txt"))


def test_spot_checks_need_a_deterministic_function(client):
    with pytest.raises(ConfigurationError, match="not declared deterministic"):
        swarm.Pool(client=client, acceptance="spot-check").submit(identity, 0)


@pytest.mark.parametrize("options", [{"budget": "1eth"}, {"reward": "much"}, {"acceptance": "never"}])
def test_invalid_options_are_refused(options):
    with pytest.raises(ConfigurationError, match=next(iter(options))):
        swarm.Pool(**options)


def submit_as_one_batch(pool, client, values):
    pool.submit(identity, 0)
    client.next_batch()
    futures = [pool.submit(identity, value) for value in values]
    client.upload_permits.release(100)
    client.permits.release(2)
    return futures, client.next_batch()


@pytest.mark.parametrize(("size_bytes", "requests"), [(20_000, [6]), (1_000_000, [4, 2])])
def test_arguments_of_a_batch_are_uploaded_together(pool, client, size_bytes, requests):
    submit_as_one_batch(pool, client, [bytes([number]) * size_bytes for number in range(6)])
    assert client.inputs_per_request == requests
    assert not any(task.requires.labels for task in client.tasks)


def test_arguments_are_uploaded_separately_if_the_root_rejects_them_together(pool, client):
    client.batch_error = ApiError("rejected", "the root is full", status=409)
    futures, sent = submit_as_one_batch(pool, client, [text * 20_000 for text in ("a", "too much", "b")])
    assert (sent, len(client.uploads)) == ([1, 3], 2)
    assert futures[1].exception(TEST_TIMEOUT_S).code == "storage_limit_exceeded"


@pytest.mark.parametrize(("size_bytes", "uploads"), [(2_000_000, 1), (20_000, 2)])
def test_repeated_argument_is_shared(pool, client, size_bytes, uploads):
    submit_as_one_batch(pool, client, [[bytes(size_bytes), number] for number in range(5)])
    assert sum(len(data) >= size_bytes for data in client.uploads) == uploads
    assert not client.tasks[-1].requires.labels


@pytest.mark.slow
def test_upload_blocks_neither_a_timeout_nor_an_event_loop(pool, client):
    with pytest.raises(TimeoutError):
        next(pool.map(identity, ["x" * 20_000], timeout=0.01))

    async def submit_large_values():
        return [pool.submit(identity, bytes(40_000_000)) for _ in range(3)]

    assert not any(future.done() for future in asyncio.run(submit_large_values()))
    with pytest.raises(TimeoutError):  # instead of holding ever more arguments in memory
        pool.map(identity, itertools.repeat(bytes(40_000_000), 3), timeout=0.01)


def test_id_of_a_rejected_call_raises_its_error(pool, client):
    client.submission_errors.append(ApiError("budget_exceeded", "over budget", status=402))
    client.permits.release()
    with pytest.raises(ApiError, match="over budget"):
        _ = pool.submit(identity, 0).id


def test_own_path_is_reported_once(pool, caplog, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for path in (tmp_path / "missing", tmp_path, tmp_path):
        pool.submit(identity, path)
    (message,) = caplog.messages
    assert f"{str(tmp_path)!r}, but its content stays on this machine" in message


@pytest.mark.parametrize("function", [lambda: 0, [].append, define_nested_function.__call__, functools.cache(abs)])
def test_local_pool_refuses_a_function_that_needs_pickle(function):
    with pytest.raises(ConfigurationError, match="not a function at the top level"):
        CallBuilder(LocalRoute.for_function, is_spot_checked=False).draft(function, [], {})


def test_detach_reports_rejected_calls(pool, client):
    client.submission_errors.append(ApiError("budget_exceeded", "over budget", status=402))
    client.permits.release()
    assert pool.submit(identity, 0).exception(TEST_TIMEOUT_S)
    with pytest.raises(SwarmError, match="rejected some of the calls: over budget"):
        pool.detach()


def fail_with(pool, client, raised, reason="executor_error"):
    future = pool.submit(identity, 0)
    fields = {"reason": reason, "report": json.dumps({"error": raised}), "meta": {"call": 0}}
    client.stream.put(Result(task="t0", urls=(), status=Status.FAILED, **fields))
    return future.exception(TEST_TIMEOUT_S)


def test_workers_report_cannot_break_the_pool(pool, client):
    raised = {"classes": [["builtins", "ValueError"]], "message": ""}
    for _ in range(200):
        raised = {**raised, "cause": raised}
    assert fail_with(pool, client, raised, "setup_failed").reason == "setup_failed"
    future = pool.submit(identity, 1)
    client.stream.put(completed(1, "one"))
    assert future.result(TEST_TIMEOUT_S) == "one"


@pytest.mark.parametrize("name", ["builtins.SyntaxError", "urllib.error.HTTPError", "os.system", "this.Error"])
def test_rebuilt_error_is_safe_to_print(pool, client, name):
    state = json.dumps([["\x1b[2J", ["\x1b", 1, 1, "\x1b[2J"]], {"__notes__": ["\x1b"], "add_note": 1}]).encode()
    raised = {"classes": [name.rsplit(".", 1)], "message": "\x1b", "state": base64.b64encode(state).decode()}
    error = fail_with(pool, client, {**raised, "cause": raised})
    assert isinstance(error, swarm.TaskError)
    assert "\x1b" not in "".join(traceback.format_exception(error))
    assert not hasattr(error, "missing")
    assert "this" not in sys.modules


def test_task_whose_name_refers_to_another_function_is_rejected(client, monkeypatch):
    original = identity
    monkeypatch.setitem(globals(), "identity", functools.wraps(original)(lambda value: 2 * original(value)))
    with swarm.Pool(client=client) as pool, pytest.raises(ConfigurationError, match="now refers to something else"):
        pool.submit(original, 1)
