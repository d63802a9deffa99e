"""Calls of task functions in real child processes."""

import json
import os
import signal
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import msgspec
import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from swarm.apps.functions.children import MAX_IDLE_S, Needs, open_children, remove_secrets
from swarm.apps.functions.executor import SourceChanged, build_executors
from swarm.apps.functions.launchers import launch_own
from swarm.apps.functions.process import ChildProcess
from swarm.apps.functions.resources import THREAD_VARIABLES, Reservations
from swarm.apps.functions.watch import Limits
from swarm.content.call_reports import decode_report
from swarm.content.call_values import InputFile, to_json
from swarm.content.calls import Call, name_kind
from swarm.content.manifest import ContentRef
from swarm.content.serialization.codec import Codec
from swarm.errors import ConfigurationError
from swarm.executors.base import TaskDeferred, TaskFailed, Tools
from swarm.ipfs.cid import build
from swarm.stored_text import split_exception
from swarm.wire.workers import NO_RESOURCES, Resources
from tests.process_state import Baseline, list_processes
from tests.swarm.worker.test_parts import grant

pytestmark = pytest.mark.slow

SAMPLES = str(Path(__file__).with_name("samples.py"))
ONE_FUNCTION = "import swarm\n@swarm.task\ndef one():\n    return 1\n"


class Caller:
    """Runs calls through their executors, and keeps results and inputs in memory and in a directory."""

    def __init__(self, children, directory):
        self.children = children
        self.executors = build_executors(children)
        self._contents = {}
        self._directory = directory

    async def store(self, data):
        ref = ContentRef(build(data).root, len(data))
        self._contents[ref] = data
        return ref

    @asynccontextmanager
    async def open_input(self, ref, name):
        (self._directory / name).write_bytes(self._contents[ref])
        yield self._directory / name

    async def run(self, function, spec, timeout_s=TEST_TIMEOUT_S, **fields):
        kind = name_kind(function)
        task = msgspec.structs.replace(grant().task, kind=kind, urls=(), spec=spec, max_run_s=timeout_s, **fields)
        tools = Tools(fetch=None, store=self.store, worker="", open_input=self.open_input)
        (outcome,) = (await self.executors[kind].run(task, tools)).outcomes
        return Codec().decode_result(self._contents[outcome.records])

    async def __call__(self, function, *args, timeout_s=TEST_TIMEOUT_S, **fields):
        files = []
        fields.setdefault("arguments", json.dumps(to_json([args, {}], "arguments", files)))
        function = function if "." in function else f"samples.{function}"
        call = Call(function=function, number=0, files=tuple(files), **fields)
        return await self.run(function, msgspec.to_builtins(call), timeout_s)


@asynccontextmanager
async def open_caller(directory, *targets, size=1, environment=os.environ, limits=None):
    baseline = Baseline()
    async with open_children(targets or [SAMPLES], size, environment, limits=limits) as children:
        yield Caller(children, directory)
    assert baseline.list_new_processes() == []


async def wait_until(condition):
    with trio.fail_after(TEST_TIMEOUT_S):
        while not condition():  # noqa: ASYNC110 -- it watches other processes
            await trio.sleep(0.01)


async def failure_of(call):
    with pytest.raises(TaskFailed) as failed:
        await call
    return failed.value


async def test_calls_share_a_child_and_values_arrive_unchanged(tmp_path, capfd):
    async with open_caller(tmp_path, size=4) as call:
        values = [None, 2**80, {"a": [b"\xff", 1.5]}, "é"]
        assert await call("echo", *values) == [values, {}]
        assert await call("get_pid") == await call("get_pid") != os.getpid()
        assert [await call("get_loop") for _ in range(2)] == [1, 2]
        assert await call("repeat", "ab", 1_500_000) == "ab" * 1_500_000

        ref = await call.store(b"content")
        assert await call("read", InputFile(ref.cid, ref.size_bytes, "a.txt")) == ["a.txt", b"content"]
        assert await call("echo", arguments=await call.store(b'[[1], {"b": 2}]')) == [[1], {"b": 2}]

    assert capfd.readouterr().err.count("echo was called\n") == 2


async def test_child_gets_nothing_of_the_worker(tmp_path):
    given = {"SWARM_KEY": "k", "LINK": "https://root/join#invite.key", "NOTIFY_SOCKET": "s", "HF_HOME": "/models"}
    with (tmp_path / "key").open("w") as key:
        os.set_inheritable(key.fileno(), True)
        async with open_caller(tmp_path, environment=remove_secrets(given, "invite")) as call:
            seen = await call("inspect_process")

    assert seen["environment"].keys() - {"LC_CTYPE", *THREAD_VARIABLES} == {"HF_HOME", "TMPDIR"}
    assert set(seen["open"]) == {"pipe", "socket", "anon_inode", os.devnull}  # its own connections and event loop
    assert (seen["stdin"], seen["argv"], seen["flag"], seen["networking"]) == ("", [], "1", [])
    assert seen["is_session_leader"]


async def test_exceptions_fail_the_call_and_keep_the_child(tmp_path):
    async with open_caller(tmp_path, environment={"API_TOKEN": "hunter2hunter2"}) as call:
        pid = await call("get_pid")

        raised = await failure_of(call("fail", "raise"))
        name, message, (frame,) = split_exception(raised.detail)
        assert (raised.reason, raised.retryable, name) == ("executor_error", False, "ValueError")
        assert message.startswith("no …/raise: ")
        assert "hunter2" not in message
        assert frame.startswith("samples.py:")

        for how, expected in {"sys.exit": ("SystemExit", "2"), "interrupt": ("KeyboardInterrupt", "")}.items():
            raised = await failure_of(call("fail", how, retries_errors=True))
            assert (raised.reason, raised.retryable) == ("executor_error", True)
            assert split_exception(raised.detail)[:2] == expected

        rejected = await failure_of(call("fail", "result", retries_errors=True))
        assert rejected.retryable is False
        assert rejected.detail.startswith("UnsupportedValue: the result['set'] has the unsupported type object")

        unlisted = json.dumps(to_json([[InputFile(build(b"").root, 0, "a")], {}], "arguments", []))
        invalid = [call("echo", arguments=text) for text in ("{", "[1, 2]", '[[{"$int": "x"}], {}]', unlisted)]
        invalid.append(call("get_pid", is_deterministic=True))
        invalid.append(call.run("samples.echo", {"function": "os.getpid", "number": 0, "arguments": "[[], {}]"}))
        invalid.append(call.run("samples.echo", {}))
        for attempt in invalid:
            refused = await failure_of(attempt)
            assert refused.reason == "bad_spec"
            assert not refused.retryable

        assert await call("get_pid") == pid


async def test_crash_fails_only_its_own_call(tmp_path):
    async with open_caller(tmp_path) as call:
        endings = {name: f"was killed by {name}" for name in ("SIGSEGV", "SIGTERM")}
        for how, ending in {**endings, "fork and exit": "exited with code 3"}.items():
            crashed = await failure_of(call("fail", how))
            assert (crashed.reason, crashed.detail) == ("crashed", f"the function's process {ending}")

        pid = await call("get_pid")
        os.kill(pid, signal.SIGKILL)
        await trio.to_thread.run_sync(os.waitid, os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        assert await call("get_pid") != pid


async def test_cancellation_kills_only_that_child_and_its_descendants(tmp_path):
    report = tmp_path / "pids"
    async with open_caller(tmp_path, size=2) as call:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(call, "hang", str(report))
            await wait_until(report.exists)
            other = await call("get_pid")
            nursery.cancel_scope.cancel()

        pids = set(map(int, report.read_text().split()))
        await wait_until(lambda: not pids & list_processes().keys())
        assert await call("get_pid") == other


async def test_timeout_excludes_imports_and_a_waiting_call_is_released(tmp_path):
    gate, report = tmp_path / "gate", tmp_path / "pids"
    slow = tmp_path / "slow.py"
    slow.write_text(f"import os, time\nwhile os.path.exists({str(gate)!r}): time.sleep(0.01)\n{ONE_FUNCTION}")
    async with open_caller(tmp_path, SAMPLES, str(slow)) as call, trio.open_nursery() as nursery:
        timed_out = await failure_of(call("hang", timeout_s=0.01))
        assert (timed_out.reason, timed_out.retryable) == ("run_too_long", True)

        gate.touch()
        nursery.start_soon(lambda: call("hang", str(report), timeout_s=1.9))
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(TaskDeferred, match="busy"):  # after 2 s
            await call("get_pid")
        gate.unlink()
        await wait_until(report.exists)
        nursery.cancel_scope.cancel()


async def test_new_child_does_not_run_changed_code(tmp_path):
    script = tmp_path / "my-script.py"
    script.write_text(ONE_FUNCTION)
    async with open_caller(tmp_path, SAMPLES, str(script)) as call:
        script.write_text("import missing")
        assert await call("my-script.one") == 1
        await failure_of(call("fail", "exit"))
        assert "could not start" in (await failure_of(call("my-script.one"))).detail

        script.write_text(ONE_FUNCTION.replace("1", "200"))
        with pytest.raises(SourceChanged):
            await call("my-script.one")
        assert await call("echo") == [[], {}]


async def test_call_leaves_no_directory_to_the_next(tmp_path):
    async with open_caller(tmp_path) as call:
        start, first = await call("enter_temporary_directory")
        again, second = await call("enter_temporary_directory")
        assert (again, await trio.Path(first).is_dir()) == (start, True)  # the process may have cached the path
        assert not await trio.Path(second).parent.exists()

        await failure_of(call("hang", timeout_s=0.01))
        assert not await trio.Path(first).parent.exists()


async def test_exception_has_no_text_beyond_its_message(tmp_path):
    async with open_caller(tmp_path) as call:
        report = decode_report((await failure_of(call("fail", "parse"))).report)
    _, attributes = Codec().decode_arguments(report.error.state, None)
    assert attributes == {"msg": "Expecting value", "pos": 0, "lineno": 1, "colno": 1}


async def test_nans_keep_their_bits(tmp_path):
    module = tmp_path / "points.py"
    module.write_text(
        "import numpy, swarm\n@swarm.task\ndef red():\n    return numpy.uint32([0xFFC81E0A]).view('f4')\n"
    )
    spec = {"function": "points.red", "number": 0, "arguments": "[[],{}]"}
    async with open_caller(tmp_path, str(module)) as call:
        unchecked = await call.run("points.red", spec)
        checked = await call.run("points.red", {**spec, "is_compared": True})
    assert [array.view("u4")[0] for array in (unchecked, checked)] == [0xFFC81E0A] * 2


async def test_reservations_decide_threads_and_gpus(tmp_path):
    gate, seen = tmp_path / "gate", []

    async def read_limits(**resources):
        seen.append(await call("read_limits", str(gate), resources=Resources(**resources) if resources else None))

    async with open_caller(tmp_path, size=256, environment={"CUDA_VISIBLE_DEVICES": "4,GPU-b,-1,7"}) as call:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: read_limits(cores=3, gpus=1))
            nursery.start_soon(lambda: read_limits(cores=3, gpus=1))
            await wait_until(lambda: len(list(tmp_path.glob("gate.*"))) == 2)
            gate.touch()
        await read_limits(gpus=2)  # the idle children give up theirs
        await read_limits(cores=2)
        await read_limits()
        too_large = await failure_of(read_limits(gpus=3))

    assert sorted(seen[:2]) == [["3", "4"], ["3", "GPU-b"]]
    assert seen[2:] == [["1", "4,GPU-b"], ["2", ""], ["1", "4,GPU-b,-1,7"]]
    assert (too_large.reason, too_large.retryable) == ("worker_declined", True)


async def test_small_call_waits_behind_a_large_one(autojump_clock):
    reservations, small, large = Reservations(Resources(4)), Resources(1), Resources(4)
    assert await reservations.acquire(small, 0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reservations.acquire, large, 10)
        await trio.testing.wait_all_tasks_blocked()
        assert not await reservations.acquire(small, 1)
        reservations.release(small)
    assert reservations.used == large
    reservations.release(large)
    assert reservations.used == NO_RESOURCES


async def test_jobs_with_sent_code_keep_their_children_on_one_core():
    async def start_guest(_variables):
        return ChildProcess(partial(launch_own, os.environ))

    started = []
    async with open_children(
        [SAMPLES], 1, {**os.environ, "CUDA_VISIBLE_DEVICES": ""}, limits=Limits(memory_bytes=10**9)
    ) as children:
        for job in "ababca":
            async with children.borrow(Needs(function="f", owner=job, start_guest=start_guest)) as child:
                if child.owner is None:
                    child.owner = job
                    started.append(job)
    assert started == ["a", "b", "c"]


async def test_child_is_replaced_when_it_grows_or_stays_idle(tmp_path, mock_clock):
    mock_clock.rate = 1
    async with open_caller(tmp_path) as call:
        pids = [await call("leak", size) for size in (210_000_000, 100_000_000, 0, 200_000_000, 0)]
        assert pids[0] == pids[3] != pids[4]  # the first call may load a model

        mock_clock.jump(MAX_IDLE_S)
        await wait_until(lambda: pids[4] not in list_processes())
        assert await call("get_pid") != pids[4]


async def test_earlier_module_can_prepare_the_import(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "prepare.py").write_text("import os\nos.environ['READY'] = '1'")
    (tmp_path / "words.py").write_text(f"import os\nos.environ['READY']\n{ONE_FUNCTION}")

    async with open_children(["prepare", "words"], 1, os.environ) as children:
        assert [function.name for function in children.functions] == ["words.one"]


async def test_module_is_found_in_the_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "words.py").write_text(ONE_FUNCTION)
    (tmp_path / "test.py").write_text(f"import words\n{ONE_FUNCTION}")

    async with open_children(["test", "words.py", "words"], 1, os.environ) as children:
        assert [function.name for function in children.functions] == ["test.one", "words.one"]


@pytest.mark.parametrize(
    ("target", "source", "error", "hint"),
    [
        ("words", "\n1 / 0", "failed with ZeroDivisionError: division by zero", 'words.py", line 2, in <module>'),
        ("words", "import sys; sys.exit(4)", "failed with SystemExit: 4", "sys.exit(4)"),
        ("words", "import os; os._exit(4)", "imports the modules exited with code 4", ""),
        ("words", "def one(): pass", "has no task functions", "@swarm.task"),
        ("words", None, "No module named 'words'", "the module's directory"),
        ("words.py", None, "there is no file", ""),
        ("json", ONE_FUNCTION, "has the same name as the module json", "rename"),
        ("pytest.py", ONE_FUNCTION, "has the same name as the module pytest", "rename"),
    ],
)
async def test_unusable_module_is_an_error(tmp_path, monkeypatch, *, target, source, error, hint):
    monkeypatch.chdir(tmp_path)
    if source is not None:
        (tmp_path / target).with_suffix(".py").write_text(source)

    with pytest.raises(ConfigurationError, match=error) as raised:
        async with open_children([target], 1, os.environ):
            pass

    assert hint in (raised.value.hint or "")
