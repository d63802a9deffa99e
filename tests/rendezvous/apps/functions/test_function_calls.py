"""Calls of task functions, with a real root and real workers."""

import asyncio
import json
from functools import partial

import msgspec
import pytest
import trio

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from swarm.apps.functions.worker.application import Functions
from swarm.client import Client
from swarm.content.calls import Call, name_kind
from swarm.protocol.identity import open_identity
from swarm.protocol.signing import parse_join_link
from swarm.wire import NewTask
from swarm.worker.run import run
from swarm.worker.settings import WorkerSettings
from tests.swarm.apps.functions.test_children import ONE_FUNCTION, SAMPLES

pytestmark = pytest.mark.slow


def build_call(name, *args, number=0, retries_errors=False, **fields):
    function = name if "." in name else f"samples.{name}"
    call = Call(function=function, number=number, arguments=json.dumps([args, {}]), retries_errors=retries_errors)
    return NewTask(kind=name_kind(function), spec=msgspec.to_builtins(call), meta={"call": number}, **fields)


async def run_with_worker(api, directory, requester, *, tasks=(SAMPLES,), say=lambda _: None):
    """Run a worker with one child until ``requester``, which is called with a client, has returned."""
    settings = WorkerSettings(data=directory / "worker", p2p=False, tasks=tasks, processes=1)

    async def work():
        _, stops = trio.open_memory_channel[None](1)
        with open_identity(settings.data) as identity, Client(api.url, api.operator.key) as client:
            with trio.fail_after(TEST_TIMEOUT_S):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(
                        partial(run, settings, parse_join_link(api.url), identity, [Functions()], stops=stops, say=say)
                    )
                    await trio.to_thread.run_sync(requester, client, abandon_on_cancel=True)
                    nursery.cancel_scope.cancel()

    await asyncio.to_thread(trio.run, work)


async def test_results_and_failures_reach_the_requester(tmp_path):
    def request(client):
        calls = [
            build_call("hang", number=0, max_run_s=1, max_attempts=1),
            build_call("fail", "exit", number=1, max_attempts=1),
            build_call("fail", "sys.exit", number=2),
            build_call("repeat", "ab", 1_000_000, number=3),
            build_call("echo", 1, number=4),
        ]
        results = {result.meta["call"]: result for result in client.results(client.submit(calls).job, follow=True)}

        assert [results[number].reason for number in range(3)] == ["run_too_long", "crashed", "executor_error"]
        assert results[3].records == ({"result": "ab" * 1_000_000},)
        assert results[4].records == ({"result": [[1], {}]},)

    lines = []
    async with running_api(tmp_path) as api:
        await run_with_worker(api, tmp_path, request, say=lines.append)

    assert any(line.startswith("  samples.echo (version ") for line in lines)


async def test_changed_function_is_withdrawn_without_using_an_attempt(tmp_path):
    script = tmp_path / "words.py"
    script.write_text(ONE_FUNCTION)

    def finish(client, call):
        (result,) = client.results(client.submit([call]).job, follow=True)
        return result

    def request(client):
        assert finish(client, build_call("words.one")).records == ({"result": 1},)
        script.write_text(ONE_FUNCTION.replace("1", "200"))
        assert finish(client, build_call("fail", "exit", max_attempts=1)).reason == "crashed"

        (submitted,) = client.submit([build_call("words.one", number=1)]).tasks
        until(lambda: "fn.words.one" not in next(iter(client.workers()))["kinds"], "the function to be withdrawn")
        assert finish(client, build_call("echo")).status == "completed"
        task = client.task(submitted)
        assert (task.status, task.attempts) == ("pending", 0)

    async with running_api(tmp_path) as api:
        await run_with_worker(api, tmp_path, request, tasks=(SAMPLES, script))
