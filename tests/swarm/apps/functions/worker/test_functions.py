"""Loading of custom functions, and the reports of their exceptions."""

import asyncio
import functools
import json
import math
import re
import sys
import threading
from importlib.metadata import EntryPoint
from pathlib import Path

import attrs
import msgspec
import pytest
import trio

from swarm.content.manifest import UrlOutcome
from swarm.errors import ConfigurationError, DirectoryLocked
from swarm.executors.base import Execution
from swarm.executors.details import MAX_DETAIL_CHARS
from swarm.executors.families import run_executor
from swarm.executors.function import to_executor
from swarm.executors.registry import GROUP, load_executors
from swarm.executors.tracebacks import describe_exception
from swarm.ipfs.blocks import BlockStore
from swarm.protocol.identity import open_identity
from swarm.stored_text import split_traceback
from swarm.wire import RequestOptions
from swarm.worker import Worker
from swarm.worker.embed import FunctionExecutor
from swarm.worker.outbox.storage import Storage
from swarm.worker.results import Executed
from swarm.worker.settings import WorkerSettings
from tests.swarm.worker.test_parts import grant, run
from tests.swarm.worker.test_parts import tools as build_tools

LINK = "http://127.0.0.1:9"
FILE = "/".join([*__name__.split(".")[:-1], "test_functions.py"])


def decorate(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


async def asynchronous(task, tools):
    pass


def synchronous(task, tools, retries=3):
    pass


class Versioned(FunctionExecutor):
    def __init__(self):
        super().__init__(asynchronous, version="2")


def build_executor(path="model.bin", device="cpu"):
    return Versioned()


def build_function():
    return synchronous


instance, decorated, cached = Versioned(), decorate(synchronous), functools.cache(build_executor)


def load(name):
    return load_executors(plugins=[EntryPoint("mine", f"{__name__}:{name}", GROUP)])


@pytest.mark.parametrize(
    ("name", "version"),
    {
        **dict.fromkeys(["asynchronous", "synchronous", "decorated", "build_function"], "1"),
        **dict.fromkeys(["instance", "Versioned", "build_executor", "cached"], "2"),
    }.items(),
)
async def test_entry_point_is_a_function_an_executor_or_a_factory(name, version):
    executors = load(name)

    assert executors.kinds()["mine"] == version
    assert isinstance(await run(executors["mine"]), Executed)


def square(task):
    pass


async def nullary():
    pass


async def keyword(task, tools, *, model):
    pass


async def generator(task, tools):
    yield {}


class Short:
    version = "1"

    async def run(self, task):
        pass


short = Short()


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("square", "square(task) cannot be called with (task, tools)"),
        ("nullary", "nullary() cannot be called with (task, tools)"),
        ("keyword", "keyword(task, tools, model) cannot be called with (task, tools)"),
        ("short", "Short.run(task) cannot be called with (task, tools)"),
        ("generator", "generator() is a generator"),
    ],
)
def test_wrong_signature_fails_at_start_up(name, message):
    with pytest.raises(ConfigurationError) as embedded:
        Worker(LINK, mine=globals()[name])
    with pytest.raises(ConfigurationError) as installed:
        load(name).kinds()

    assert str(embedded.value) == f"kind mine: {message}"
    assert str(installed.value) == f"plugin {__name__}:{name}: {message}"


class Plain:
    version = "1"

    async def run(self, task, tools):
        return {"bytes": 1}


@pytest.mark.parametrize(
    ("executors", "expected"),
    [
        ({"Mine": asynchronous}, "lower-case"),
        ({"mine": FunctionExecutor(asynchronous, version=2)}, "must be a string"),
        ({"mine": Plain}, "pass an instance"),
    ],
)
def test_worker_rejects_other_mistakes(executors, expected):
    with pytest.raises(ConfigurationError, match=expected):
        Worker(LINK, **executors)


def test_locked_directory_names_the_python_setting(tmp_path):
    worker = Worker(LINK, settings=WorkerSettings(data=tmp_path, p2p=False), mine=asynchronous)
    with open_identity(tmp_path), pytest.raises(DirectoryLocked) as raised:
        worker.run()

    assert "WorkerSettings(data=" in raised.value.hint
    assert raised.value.__notes__ == [raised.value.hint]


async def test_executor_that_returns_records_fails_only_its_task():
    result = await run(Plain())

    assert (result.reason, result.detail) == ("executor_error", "run() must return an Execution, not dict")


def read_price(row):
    return row["price"]


def buggy(task, tools):
    return read_price({})


async def buggy_async(task, tools):
    return read_price({})


async def buggy_in_nursery(task, tools):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(buggy_async, task, tools)


def locate(function):
    return f"{FILE}:{function.__code__.co_firstlineno + 1} in {function.__name__}"


@pytest.mark.parametrize(
    ("function", "caller"), [(buggy, buggy), (buggy_async, buggy_async), (buggy_in_nursery, buggy_async)]
)
async def test_detail_has_the_frames_of_the_function(function, caller):
    result = await run(FunctionExecutor(function))

    assert result.reason == "executor_error"
    assert split_traceback(result.detail) == ("KeyError: 'price'", [locate(caller), locate(read_price)])


async def test_detail_keeps_the_call_into_a_library():
    def parse(task, tools):
        return json.loads("<html>")

    own, library = split_traceback((await run(FunctionExecutor(parse))).detail)[1]

    assert own == locate(parse)
    assert re.fullmatch(r"json/decoder\.py:\d+ in raw_decode", library)


async def test_long_message_and_deep_stack_fit_the_limit():
    def descend(task, tools, depth=50):
        return descend(task, tools, depth - 1) if depth else 1 / 0

    def shout(task, tools):
        raise ValueError("word\n" * 1_000)

    deep, long = [(await run(FunctionExecutor(function))).detail for function in (descend, shout)]

    assert split_traceback(deep)[1] == [locate(descend)] * 3
    assert len(long) == MAX_DETAIL_CHARS
    assert long.endswith(f"…; traceback: {locate(shout)}")


@pytest.mark.parametrize("call", [lambda: asyncio.sleep(1), lambda: asyncio.sleep(0), asyncio.get_event_loop])
async def test_asyncio_error_mentions_trio(call):
    assert "run under trio" in (await run(FunctionExecutor(lambda task, tools: call()))).detail


async def test_plain_function_can_run_asyncio():
    assert isinstance(await run(FunctionExecutor(lambda task, tools: asyncio.run(asyncio.sleep(0.001)))), Executed)


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (str(FileNotFoundError(2, "Missing", "/home/ada/my models/a.bin")), "[Errno 2] Missing: '…/a.bin'"),
        ("cannot import x (/srv/app/x.py) or file:///srv/y", "cannot import x (…/x.py) or file://…/y"),
        ("`/srv/a`, file:/srv/b, sqlite:////srv/c", "`…/a`, file:…/b, sqlite:///…/c"),
        ("bad from-bearer or from@proxy", "bad *** or ***"),
        (repr(Path("/home/ada/a.bin")), "PosixPath('…/a.bin')"),
        ("postgresql://ada:hunter2@db/shop is down", "postgresql://ada:***@db/shop is down"),
        ("401 for https://api.example/v1?api_key=abc&q=tea", "401 for https://api.example/v1?api_key=***&q=tea"),
        ("bad {'password': 'a b', 'user': 'ada'}", "bad {'password': ***, 'user': 'ada'}"),
        ("Config(token='abc', size=1)", "Config(token=***, size=1)"),
        ("rejected Bearer abcdefgh12345", "rejected ***"),
        ("from-environment was rejected", "*** was rejected"),
        ("sent from-header and from-cookie", "sent *** and ***"),
        ("missing key: price at https://shop.example/p/1, 1/2 of text/html", None),
    ],
)
def test_message_has_no_directories_or_secrets(message, expected):
    request = RequestOptions(
        headers={"X-Client": "from-header", "Authorization": "Bearer from-bearer"},
        cookies={"id": "from-cookie"},
        proxy="http://ada:from%40proxy@proxy.example:8080",
    )
    environment = {"SHOP_API_KEY": "from-environment", "SHOP": "shop.example", "PWD": "/home/ada"}

    detail = describe_exception(ValueError(message), grant(request=request).task, environment)

    assert detail == f"ValueError: {expected or message}"


async def test_abandoned_threads_do_not_block_later_tasks():
    release, started = threading.Event(), trio.Semaphore(0)
    token = trio.lowlevel.current_trio_token()

    def hang(task, tools):
        token.run_sync_soon(started.release)
        release.wait()

    try:
        async with trio.open_nursery() as nursery:
            for _ in range(int(trio.to_thread.current_default_thread_limiter().total_tokens)):
                nursery.start_soon(run, to_executor(hang))
                await started.acquire()
            nursery.cancel_scope.cancel()
        assert trio.to_thread.current_default_thread_limiter().available_tokens > 0
        assert isinstance(await run(to_executor(synchronous)), Executed)
    finally:
        release.set()


def leave(task, tools):
    sys.exit(2)


async def leave_async(task, tools):
    sys.exit(2)


async def leave_in_nursery(task, tools):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.sleep_forever)
        nursery.start_soon(leave_async, task, tools)


class Leaving:
    version = "1"

    async def run(self, task, tools):
        sys.exit(2)


@pytest.mark.parametrize(
    ("handler", "caller"),
    [(leave, leave), (leave_async, leave_async), (leave_in_nursery, leave_async), (Leaving(), Leaving.run)],
)
async def test_exit_fails_only_the_attempt(handler, caller):
    result = await run(to_executor(handler))

    assert result.reason == "executor_error"
    assert split_traceback(result.detail) == ("SystemExit: 2", [locate(caller)])


@pytest.mark.parametrize("error", [KeyboardInterrupt, asyncio.CancelledError])
async def test_other_base_exceptions_fail_only_the_attempt(error):
    def interrupt(task, tools):
        raise error

    assert split_traceback((await run(to_executor(interrupt))).detail)[0] == error.__name__


async def test_timeout_in_a_nursery_is_not_an_error(autojump_clock):
    async def wait(task, tools):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep_forever)

    assert (await run(to_executor(wait), max_run_s=1.0)).reason == "run_too_long"


@pytest.fixture
def blocks(tmp_path):
    store = BlockStore(tmp_path, max_bytes=None)
    yield store
    store.close()


@pytest.mark.parametrize(
    ("value", "records"),
    [
        *((value, [{"result": value}]) for value in (42, 0, False, 1.5, "hi", "", [1, 2], [{"a": 1}, None])),
        (b"", [{"result": {"$bytes": ""}}]),
        ({"b": b"x"}, [{"b": {"$bytes": "eA=="}}]),
        ({"mean": math.nan}, [{"mean": None}]),
        ([], []),
    ],
)
async def test_return_value_becomes_records(value, records, blocks):
    task = msgspec.structs.replace(grant().task, urls=())

    execution = await to_executor(lambda task, tools: value).run(task, build_tools(Storage(blocks, owed=list)))

    (outcome,) = execution.outcomes
    assert (outcome.url, outcome.record_count, outcome.attachments) == ("", len(records), ())
    assert [json.loads(line) for line in blocks.read(outcome.records.cid).splitlines()] == records


@pytest.mark.parametrize(
    ("value", "message"), [([1, math.nan], "the result[1] is nan"), ({1}, "the result has the unsupported type set")]
)
async def test_return_value_that_would_change_is_rejected(value, message):
    result = await run(to_executor(lambda task, tools: value))

    assert result.reason == "executor_error"
    assert result.detail.startswith(message)


async def test_unlisted_content_is_attached_to_a_successful_outcome(blocks):
    async def save(task, tools):
        body, _, _ = await tools.store_all(b"body", b"one", b"one")
        await tools.store(b"two")
        writer = tools.open_writer()
        await writer.write(b"three")
        await writer.finish()
        first, second = task.urls
        return Execution(outcomes=(UrlOutcome(url=first, reason="timeout"), UrlOutcome(url=second, body=body)))

    storage = Storage(blocks, owed=list)
    tools = attrs.evolve(build_tools(storage), open_writer=lambda: storage.open_writer(1, lambda _: None))

    _, outcome = (await run_executor(to_executor(save), grant().task, tools)).outcomes

    assert [blocks.read(ref.cid) for ref in outcome.content_refs()] == [b"body", b"one", b"two", b"three"]
