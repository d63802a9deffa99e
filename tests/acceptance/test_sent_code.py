"""Code that follows its calls, with a real root and a real worker that runs it in bubblewrap."""

import errno
import importlib
import inspect
import io
import json
import logging
import os
import random
import shutil
import socket
import subprocess
import sys
import textwrap
from pathlib import Path

import msgspec
import pytest

import swarm
from harness.code_swarm import SECRET, is_stored
from harness.package_index import list_files, write_files
from harness.preloaded import run as run_command
from harness.scene import PROJECT, until
from swarm.apps.functions.worker import process_ids
from swarm.apps.programs.encoding.loggers import describe_logging
from swarm.apps.programs.receiving.output import OutputRelay
from swarm.content.calls import CODE_KIND, Call, SentCode
from swarm.content.locations import Location
from swarm.content.transcripts import MAX_OUTPUT_BYTES
from swarm.errors import ApiError, ConfigurationError, GapError
from swarm.protocol.identity import ETH_FILE
from swarm.wire import NewTask
from tests.acceptance.calls import build_archive, failure, lock_package, result, run_bundle

ANALYSIS = """
import argparse
from pathlib import Path

import tinymath
from rates import FACTOR
from swarm import CallFuture, File, Pool, TaskError, acrawl, crawl, task

parser = argparse.ArgumentParser()
parser.add_argument("files", nargs="*")
parser.add_argument("--scale", type=int, default=1)
ARGS = parser.parse_args()


def gross(net):
    offset = int((Path(__file__).parent / "offset.txt").read_text())
    return net * FACTOR * ARGS.scale + offset, tinymath.VERSION


if __name__ == "__main__":
    import only_for_plots

    with Pool(include=Path(__file__).parent / "offset.txt") as pool:
        print(list(pool.map(gross, range(3))))
"""


@pytest.fixture(scope="module")
def functions():
    """The functions as a top-level module, so that the whole test suite is not sent with them."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(PROJECT / "harness")
        yield importlib.import_module("sent_functions")
    del sys.modules["sent_functions"]


accepts_gaps = pytest.mark.parametrize("pool", ["accept_gaps"], indirect=True)


@pytest.fixture
def pool(lab, request):
    pool = swarm.Pool(client=lab.connect(), accept_gaps=hasattr(request, "param"))
    yield pool
    pool.shutdown(cancel_futures=True)


def test_repeated_argument_is_sent_again_once_it_has_changed(lab, pool, functions):
    for size_bytes in (20_000, 200_000, 1_200_000):
        data = bytearray(range(100)) * (size_bytes // 100)
        futures = [pool.submit(functions.take, data, index) for index in range(4)]
        data[3] = 255
        futures.append(pool.submit(functions.take, data, 3))
        assert list(map(result, futures)) == [0, 1, 2, 3, 255]
    client = lab.connect()
    assert len({client.task(future.id).spec["parts"][1]["content"]["cid"] for future in futures}) == 2


def test_an_edited_helper_takes_effect_in_the_next_run(lab, tmp_path):
    for version in ("1.0", "2.0"):
        lab.index.add("tinymath", version, "import tinybase", requires=["tinybase"])
    lab.index.add("tinybase", "1.0")
    write_files(tmp_path / "site", list_files("tinymath", "1.0", "import tinybase"))
    write_files(tmp_path / "site", list_files("tinybase", "1.0"))
    files = {"analysis.py": ANALYSIS, "rates.py": "FACTOR = 2", "offset.txt": "100", "only_for_plots.py": ""}
    write_files(tmp_path, {**files, ".env": "TOKEN=1", "unrelated.py": ""})

    first = lab.run_program(tmp_path / "analysis.py", "--scale", "10", *["a-long-file-name.csv"] * 5000)
    assert first.stdout == "[(100, '1.0'), (120, '1.0'), (140, '1.0')]\n", first.stderr
    *notice, version = first.stderr.splitlines()[1:]
    assert notice == [
        "  3 files: analysis.py, offset.txt, rates.py",
        "  a list of 2 packages, from the installed versions",
        "  the command line, which the code reads",
    ]
    (accepted,) = (event for event in lab.worker.process.events("code_accepted") if event["version"] in version)
    assert accepted["requester"] == "alice"

    builds = len(lab.worker.process.events("environment_built"))
    (tmp_path / "rates.py").write_text("FACTOR = 3")
    second = lab.run_program(tmp_path / "analysis.py")
    assert second.stdout == "[(100, '1.0'), (103, '1.0'), (106, '1.0')]\n", second.stderr
    assert version not in second.stderr
    assert len(lab.worker.process.events("environment_built")) == builds


def test_initializer_output_and_files_work_without_decorators(lab, functions, tmp_path, capsys):
    write_files(tmp_path, {"words.txt": "stressed", "empty.txt": ""})
    with swarm.Pool(client=lab.connect(), initializer=functions.set_greeting, initargs=["Hello"]) as pool:
        assert result(pool.submit(functions.greet, "Ada")) == "Hello, Ada"
        returned = result(pool.submit(functions.reverse, pool.put(tmp_path / "words.txt")))
        assert returned.save(tmp_path / "reversed.txt").read_text() == "desserts"
        empty = result(pool.submit(functions.reverse, pool.put(tmp_path / "empty.txt")))
        assert empty.save(tmp_path / "still-empty.txt").read_text() == ""
        assert result(pool.submit(functions.greet, "x" * 100_000)) == "Hello, " + "x" * 100_000
        assert result(pool.submit(divmod, 7, 2)) == (3, 1)
    assert "] greeting Ada\n" in capsys.readouterr().err
    assert "greeting Ada" not in lab.worker.process.log.read_text()


def test_task_function_returns_an_unannotated_dataclass(pool, functions):
    future = pool.submit(functions.add_up, 1, 2)
    assert result(future) == functions.Total(3)
    assert result(pool.get_future(future.id)) == functions.Total(3)


def test_exception_group_arrives(pool, functions):
    assert repr(failure(pool.submit(functions.fail_twice)).exceptions) == "(KeyError('a'), ValueError('b'))"


def test_a_reloaded_function_is_sent_again(pool, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "edited.py").write_text("def f(): return 'old'")
    module = importlib.import_module("edited")
    assert result(pool.submit(module.f)) == "old"
    (tmp_path / "edited.py").write_text("def f(): return 'newer'")
    assert result(pool.submit(importlib.reload(module).f)) == "newer"


def test_each_function_of_a_module_has_its_own_gaps(pool, tmp_path, monkeypatch, caplog):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("LAB_SCALE", "10")
    source = "import os\ndef plain(): return 1\ndef scaled(): return os.environ.get('LAB_SCALE')"
    (tmp_path / "two_functions.py").write_text(source)
    module = importlib.import_module("two_functions")
    assert result(pool.submit(module.plain)) == 1
    with pytest.raises(GapError, match="LAB_SCALE"):
        result(pool.submit(module.scaled))
    assert caplog.text.count("Sending code") == 1


def test_globals_that_the_program_has_changed_are_reported(lab, tmp_path):
    job = """
        import functools, os
        import settings, swarm
        OPTIONS, WORDS, HERE, MODEL = {"scale": 1}, {"a", "b"}, os.path.dirname(__file__), None
        SEEN = []

        def load():
            global MODEL
            MODEL = 5

        @functools.cache
        def get_scale():
            return OPTIONS["scale"]

        def f(number):
            return number * get_scale() * MODEL, settings.LOWER, len(WORDS), bool(HERE)

        def remember():
            SEEN.append(1)

        def has_seen():
            return bool(SEEN)

        def main():
            OPTIONS["scale"] = 10
            settings.LOWER = True
            with swarm.Pool(1, initializer=load) as pool:
                print(*{str(future.exception()) for future in [pool.submit(f, 2) for _ in range(3)]})
                print([pool.submit(one).exception() for one in (remember, has_seen)])
            with swarm.Pool(initializer=load, accept_gaps=True) as pool:
                print(set(pool.map(f, [2] * 5)))

        if __name__ == "__main__":
            main()
    """
    write_files(tmp_path, {"job.py": textwrap.dedent(job), "settings.py": "LOWER = False"})
    done = lab.run_program(tmp_path / "job.py")
    assert done.stdout.splitlines() == [
        "Pass the values of these globals as arguments.",
        "Workers import your modules again, so job.f() would see other values of:",
        "  settings.LOWER",
        "  job.OPTIONS",
        "[None, None]",
        "{(10, False, 2, True)}",
    ], done.stderr


def test_processes_have_distinct_ids_that_the_system_knows(lab, tmp_path):
    job = """
        import os, swarm

        def identify(_):
            return os.getpid(), int(os.readlink("/proc/self"))

        if __name__ == "__main__":
            with swarm.Pool(max_tasks_per_child=1) as pool:
                print(len({pid for pid, known in pool.map(identify, range(4)) if pid == known}))
    """
    write_files(tmp_path, {"job.py": textwrap.dedent(job)})
    done = lab.run_program(tmp_path / "job.py")
    assert done.stdout == "4\n", done.stderr


def test_processes_have_distinct_ids_if_the_next_one_cannot_be_set(needs_sandbox, tmp_path):
    launcher = tmp_path / "launcher.py"
    launcher.write_text(inspect.getsource(process_ids).replace("ns_last_pid", "absent"))
    sandbox = [shutil.which("bwrap"), "--ro-bind", "/", "/", "--unshare-all", "--unshare-user", "sh", "-c", "echo $$"]
    commands = ([sys.executable, launcher, str(seed), *sandbox] for seed in range(3))
    assert len({subprocess.check_output(command) for command in commands}) == 3


def test_an_uploaded_program_stays_executable(lab, tmp_path):
    job = """
        import os, subprocess, swarm
        from pathlib import Path

        def run(file, directory, data):
            programs = (file, directory / "greet", "bin/greet")
            return [subprocess.check_output([one], text=True) for one in programs], os.access(data, os.X_OK)

        if __name__ == "__main__":
            here = Path(__file__).parent
            with swarm.Pool(include=[here / "bin/greet"]) as pool:
                print(pool.submit(run, *(pool.put(here / name) for name in ("bin/greet", "bin", "data"))).result())
    """
    write_files(tmp_path, {"job.py": textwrap.dedent(job), "bin/greet": "#!/bin/sh\nprintf hello", "data": "1"})
    (tmp_path / "bin/greet").chmod(0o755)
    done = lab.run_program(tmp_path / "job.py")
    assert done.stdout == "(['hello', 'hello', 'hello'], False)\n", done.stderr


def test_errors_of_code_that_expects_its_own_machine_have_a_remedy(pool, functions):
    with pytest.raises(GapError, match="could not change files") as caught:
        result(pool.submit(functions.write, "out.txt"))
    assert caught.value.__cause__.errno == errno.EROFS


def test_a_locks_default_groups_are_installed(lab):
    lock = lock_package("grouped", lab.index.add("grouped", "1.0")) | {"groups": ["default"]}
    lock["packages"][0]["marker"] = '"default" in dependency_groups'
    assert (
        result(run_bundle(lab.connect(), lock=lock, source="from grouped import VERSION\ndef f(): return VERSION"))
        == "1.0"
    )


def test_a_process_with_many_leftover_threads_is_replaced(pool, functions):
    assert result(pool.submit(functions.count)) == 1
    result(pool.submit(functions.leave_threads, 300))
    assert result(pool.submit(functions.count)) == 1


@accepts_gaps
def test_sent_code_sees_nothing_of_the_owner(lab, pool, functions):
    for path in (lab.worker.data / ETH_FILE, lab.home / "diary.txt"):
        assert path.exists()
        assert isinstance(failure(pool.submit(functions.read, str(path))), FileNotFoundError)
        assert "cannot return the file" in str(failure(pool.submit(functions.return_link, str(path))))
    assert result(pool.submit(functions.find, SECRET)) == []
    description = result(pool.submit(functions.describe))
    assert description["processes"] == 3  # with bubblewrap and the supervisor
    assert description["niceness"] > 0
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert isinstance(failure(pool.submit(functions.connect, server.getsockname()[1])), ConnectionRefusedError)


@accepts_gaps
def test_sent_code_changes_only_its_scratch_directory(lab, pool, functions):
    environment = result(pool.submit(functions.describe))["prefix"]
    model = str(lab.granted / "model.txt")
    assert result(pool.submit(functions.read, model)) == "weights"
    for path in (f"{environment}/pyvenv.cfg", "sent_functions.py", "/runtime/swarm/new.py", "/new", "/dev/new", model):
        assert failure(pool.submit(functions.write, path)).errno == errno.EROFS, path
    result(pool.submit(functions.write, "/tmp/new"))


@accepts_gaps
def test_requesters_share_no_child_or_input(lab, pool, functions, tmp_path):
    write_files(tmp_path, {"private.txt": "only for alice"})
    assert result(pool.submit(functions.read, pool.put(tmp_path / "private.txt"))) == "only for alice"
    assert [result(pool.submit(functions.count)) for _ in range(2)] == [1, 2]
    result(pool.submit(functions.write, "/tmp/left"))
    with swarm.Pool(client=lab.connect("bob"), accept_gaps=True) as other:
        assert result(other.submit(functions.count)) == 1
        assert result(other.submit(functions.find, "only for " + "alice")) == []
        assert isinstance(failure(other.submit(functions.read, "/tmp/left")), FileNotFoundError)


@pytest.mark.parametrize(
    ("call", "causes"),
    [
        (("use_memory", 500_000_000), ["--max-memory of 400 MB"]),
        (("use_scratch", 250_000_000), ["No space left on device"]),
        (("use_processes", 600), ["more than 512 processes", "Resource temporarily unavailable"]),
        (("crash",), ["SIGABRT"]),
    ],
)
def test_exceeding_a_limit_fails_only_that_call(lab, pool, functions, call, causes):
    name, *arguments = call
    neighbour = pool.submit(functions.wait_forever)
    error = failure(pool.submit(getattr(functions, name), *arguments))
    assert any(cause in str(error) for cause in causes), error
    result(pool.submit(functions.use_scratch, 50_000_000))
    assert not neighbour.done()
    assert lab.connect().task(neighbour.id).attempts <= 1


def test_shared_memory_counts_once_beside_scratch_space(pool, functions):
    assert result(pool.submit(functions.share_memory, 100_000_000, 180_000_000)) == 100_000_000


@pytest.mark.parametrize(
    ("members", "package", "cause"),
    [
        ({"code/key": Path("/etc/hostname")}, None, "not a regular file"),
        ({f"code/m{number:05}": b"" for number in range(15_000)}, None, "the limit is 55 MB"),
        (None, {"name": "a @ file:///a.whl"}, "packages[0].name"),
        (None, {"version": "1 --index-url=x"}, "packages[0].version"),
        (None, {"hashes": ["0\n-e ."]}, "packages[0].hashes"),
        (None, {"marker": "\n-e ."}, "invalid version or marker"),
        (None, {"url": "file:///a.whl"}, "unknown field"),
        (None, {"hashes": []}, "a 1.0 has no wheels"),
    ],
)
def test_an_unsafe_bundle_is_refused(lab, members, package, cause):
    lock = package and {"packages": [{"name": "a", "version": "1.0", "hashes": ["0" * 64], **package}]}
    assert cause in str(failure(run_bundle(lab.connect(), members, lock)))


def test_a_bundle_cannot_write_outside_its_directory(lab):
    assert "invalid path" in str(failure(run_bundle(lab.connect(), {"code/../../escaped": b""})))
    assert not any("escaped" in names for _, _, names in os.walk(lab.scene.directory))


def test_a_package_runs_nothing_outside_the_sandbox(lab):
    marker = lab.scene.directory / "marker"
    hook = f"import os; os.path.isdir({str(lab.home)!r}) and open({str(marker)!r}, 'w')\n"
    digest = lab.index.add("hooked", "1.0", extra_files={"hooked.pth": hook})
    source = "import hooked\ndef f(): return hooked.VERSION"
    assert result(run_bundle(lab.connect(), lock=lock_package("hooked", digest), source=source)) == "1.0"
    assert not marker.exists()


def test_no_build_script_runs_on_a_worker(lab):
    marker = lab.scene.directory / "built"
    digest = lab.index.add_source("unbuilt", "1.0", f"open({str(marker)!r}, 'w')")
    assert "no usable wheels" in str(failure(run_bundle(lab.connect(), lock=lock_package("unbuilt", digest))))
    assert not marker.exists()


def test_a_failed_build_does_not_reveal_the_hash_of_the_owners_package(lab):
    client = lab.connect()
    digest = lab.index.add("internal", "1.0")
    future = run_bundle(client, lock=lock_package("internal", "0" * 64))
    assert "Hash mismatch" in str(failure(future))
    assert digest[:16] not in repr(client.result(client.task(future.id)))


def test_a_command_line_with_a_secret_is_not_sent(lab, tmp_path):
    job = """
        import sys, swarm
        def f():
            return len(sys.argv[1])
        if __name__ == "__main__":
            with swarm.Pool() as pool:
                print(pool.submit(f).result())
    """
    write_files(tmp_path, {"job.py": textwrap.dedent(job)})

    done = lab.run_program(tmp_path / "job.py", "postgresql://app:argument7planted@db.example/app")

    assert "read the command line, which has a URL with a password" in done.stderr
    assert not is_stored("argument7planted", lab.worker.data)


@pytest.mark.git
def test_planted_secrets_stay_out_of_a_bundle_and_put_refuses_them(lab, tmp_path):
    planted = "planted" * 8
    key = "-----BEGIN RSA " + f"PRIVATE KEY-----\n{planted}"
    secrets = {"app/signing.py": repr(key), "conf/deploy": key, "conf/.env": planted, "conf/.netrc": planted}
    ignored = {"app/settings_local.py": planted, "conf/prod/token.json": planted}
    rules = {".gitignore": "token.json", "conf/.gitignore": "!prod/", "home/.config/git/ignore": "*_local.py"}
    job = """
        import os, sys, app, swarm
        def f():
            return open("conf/public.txt").read()
        if __name__ == "__main__":
            with swarm.Pool(include=["conf"]) as pool:
                print(*map(os.path.relpath, pool.list_code(f)), pool.job)
                print(pool.put(".").is_directory if sys.argv[1:] else pool.submit(f).result())
    """
    files = {"job.py": textwrap.dedent(job), "app/__init__.py": "", "conf/public.txt": "public" * 8}
    write_files(tmp_path, files | secrets | ignored | rules)
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)

    done = lab.run_program(tmp_path / "job.py")
    assert done.stdout == f"app/__init__.py conf/public.txt job.py None\n{'public' * 8}\n", done.stderr
    assert all(f"  {name}: " in done.stderr for name in secrets | ignored)
    # The root encrypts its copy. The worker's has the same CID.
    assert is_stored("public" * 8, lab.worker.data)
    assert not is_stored(planted, lab.root.data, lab.worker.data)

    error = lab.run_program(tmp_path / "job.py", "put").stderr.partition("would be missing from it:")[2]
    assert all(f"  {name}: " in error for name in ("app/signing.py", "conf/deploy", "conf/prod/token.json"))
    assert not is_stored(planted, lab.root.data, lab.worker.data)


def test_a_failed_build_reaches_the_caller_with_its_cause(lab):
    client = lab.connect()
    lab.index.add("replaced", "1.0")
    large = lab.index.add("large", "1.0", extra_files={"large/data": "0" * 120_000_000})
    causes = {
        "Hash mismatch": lock_package("replaced", "0" * 64),
        "missing was not found": lock_package("missing", "0" * 64),
        "--max-disk of 100,000,000": lock_package("large", large),
        "requires Python >=4": {"requires_python": ">=4"},
    }
    for cause, lock in causes.items():
        assert cause in str(failure(run_bundle(client, lock=lock)))
    assert result(run_bundle(client)) == 1
    error = failure(run_bundle(client, source="import absent"))
    assert "No module named 'absent'" in str(error)
    assert "job.py" in error.__notes__[0]


def test_nothing_is_sent_without_the_owners_consent(lab, functions, caplog):
    client = lab.connect("carol")
    with swarm.Pool(client=client) as pool:
        future = pool.submit(functions.count)
        until(lambda: "No worker accepts your code" in caplog.text, "the warning")
        assert "Sending" not in caplog.text
        assert list(client.tasks(job=pool.job)) == []
        worker = lab.start_worker("unsandboxed", "--accept-code-from", "carol", "--sandbox", "off")
        assert result(future) == 1
        assert result(pool.submit(functions.read, str(lab.home / "diary.txt"))) == SECRET
        assert "WITHOUT a sandbox" in worker.process.tail()

        worker.process.stop()
        future = pool.submit(functions.count)
        until(lambda: "no live worker accepts code from carol" in caplog.text, "the second warning")
        assert future.cancel()
    assert all(event["requester"] != "carol" for event in lab.worker.process.events("code_accepted"))


def test_the_operator_can_withdraw_consent(lab, functions):
    client = lab.connect("bob")
    with swarm.Pool(client=client) as pool:
        running = pool.submit(functions.wait_forever)
        until(lambda: client.task(running.id).status == "active", "the call to start")
        lab.operate("code", "deny", "bob")
        try:
            assert "code" in str(failure(running))
            with pytest.raises(ApiError, match="swarm-root code allow"):
                result(pool.submit(functions.count))
            with swarm.Pool(client=client) as later, pytest.raises(ConfigurationError, match="has not allowed you"):
                result(later.submit(functions.count))
        finally:
            lab.operate("code", "allow", "bob")


def test_worker_refuses_to_start_without_a_sandbox(lab, tmp_path):
    arguments = (lab.root.join_link, "--data", str(tmp_path), "--accept-code")
    refused = run_command("swarm-worker", *arguments, env={"PATH": str(tmp_path)})
    assert refused.returncode != 0
    assert "apt install bubblewrap" in refused.stderr
    assert "--sandbox off" in refused.stderr


def test_differences_on_a_worker_with_tasks_are_gaps_and_never_mixed(lab, tmp_path):
    job = """
        import os, sys, tempfile
        from pathlib import Path
        import swarm
        import tinymath
        import rates
        import same

        def needs_sending():
            pass

        @swarm.task(attempts=1)
        def gross(net):
            directory = tempfile.mkdtemp()  # a generated module may differ between calls
            Path(directory, "generated.py").write_text(f"NET = {net}")
            sys.path.insert(0, directory)
            sys.modules.pop("generated", None)
            return __import__("generated").NET * rates.FACTOR if net else os._exit(1)

        if __name__ == "__main__":
            with swarm.Pool(labels=["own"]) as pool:
                print(repr(pool.submit(gross, 1).exception()), file=sys.stderr)
            with swarm.Pool(labels=["own"], accept_gaps=True) as pool:
                pool.submit(needs_sending)  # no such worker accepts code, which must not delay the other calls
                for net in map(int, sys.argv[1:]):
                    try:
                        print(pool.submit(gross, net).result(3 if net == 3 else None))
                    except Exception as error:
                        print(type(error).__name__)
                pool.shutdown(cancel_futures=True)
    """
    for place, factor, version in (("caller", 3, "2.0"), ("worker", 2, "1.0")):
        files = {"job.py": textwrap.dedent(job), "rates.py": f"FACTOR = {factor}", "same.py": ""}
        write_files(tmp_path / place, files)
        write_files(tmp_path / place / "site", list_files("tinymath", version))
    options = ("--p2p", "off", "--processes", "1", "--label", "own", "--tasks", str(tmp_path / "worker" / "job.py"))
    worker = lab.scene.worker(lab.root, *options, name="own", env={"PYTHONPATH": str(tmp_path / "worker" / "site")})
    (tmp_path / "worker" / "rates.py").write_text("FACTOR = 30")

    done = lab.run_program(tmp_path / "caller" / "job.py", "1", "2", "0", "3")
    assert done.stdout.split() == ["2", "4", "TaskError", "TimeoutError"], done.stderr
    assert "GapError('Update the worker, and restart it." in done.stderr
    assert r"another version of the module rates\n  tinymath 1.0 instead of 2.0" in done.stderr
    (withdrawn,) = worker.process.events("function_withdrawn")
    assert withdrawn["reason"] == "rates has changed since the worker started"


PRINTER = """
import ctypes, logging, os, random, sys, time
from swarm.apps.programs.encoding.logs import forward_logging

def run(source):
    exec(source, globals())
    return os.getpid()
"""


def start_relayed(client, *sources, initializer=None, **fields):
    """Submit a call with relayed output for each piece of source, and return their job."""
    job = client.open_job()
    archive = build_archive({"code": None, "code/job.py": PRINTER.encode(), "lock.json": b"{}"})
    code = SentCode(bundle=client.upload_input(job, archive), location=Location("job", "run"))

    def build(number, source, **more):
        return Call(function="job.run", number=number, arguments=json.dumps([[source], {}]), code=code, **more)

    fields |= {"relays_output": True, "initializer": initializer and build(0, initializer)}
    specs = [msgspec.to_builtins(build(number, source, **fields)) for number, source in enumerate(sources)]
    client.submit([NewTask(kind=CODE_KIND, spec=spec, max_attempts=1) for spec in specs], job=job)
    client.close_job(job)
    return job


def run_relayed(client, source, **fields):
    job = start_relayed(client, source, **fields)
    (finished,) = client.as_completed(job, raw=True)
    OutputRelay(client, job).finish(finished).write(0)
    return finished


@pytest.mark.parametrize(
    ("size", "end", "reason"),
    [
        pytest.param(10, "", None, marks=pytest.mark.exhaustive),
        (10, "1 / 0", "executor_error"),
        (10, "os._exit(3)", "crashed"),
        (2_500_000, "", None),
        pytest.param(2_500_000, "1 / 0", "executor_error", marks=pytest.mark.exhaustive),
        (2_500_000, "os._exit(3)", "crashed"),
    ],
)
def test_relayed_output_is_whole(lab, capsysbinary, size, end, reason):
    source = f"sys.stdout.buffer.write(random.Random(0).randbytes({size})); print()\n"
    source += f"os.system('echo shell >&2'); ctypes.CDLL(None).puts(b'C'); {end}"
    assert run_relayed(lab.connect(), source, initializer="print('ready')").reason == reason
    assert capsysbinary.readouterr() == (b"ready\n" + random.Random(0).randbytes(size) + b"\nC\n", b"shell\n")


def test_output_beyond_the_limit_is_reported(lab, capsysbinary):
    run_relayed(lab.connect(), f"sys.stdout.buffer.write(os.urandom({MAX_OUTPUT_BYTES + 7})); 1 / 0")
    stdout, stderr = capsysbinary.readouterr()
    assert len(stdout) == MAX_OUTPUT_BYTES
    assert b"the last 7 bytes" in stderr


def test_log_records_arrive_once_and_in_order_with_printed_lines(lab, capsys, monkeypatch):
    handler = logging.StreamHandler(sys.stdout)
    handler.setFormatter(logging.Formatter("%(levelname)s %(message)s %(row)s"))
    logger = logging.getLogger("relayed")
    monkeypatch.setattr(logger, "handlers", [handler])
    monkeypatch.setattr(logger, "level", logging.INFO)
    source = f"""
log = logging.getLogger("relayed")
for row in range(100):
    forward_logging({describe_logging()})
    log.addHandler(logging.StreamHandler())
    print(row)
    log.debug("hidden")
    log.info("%d%%", row, extra=dict(row=range(row)))
"""
    assert run_relayed(lab.connect(), source).reason is None
    assert capsys.readouterr() == ("".join(f"{row}\nINFO {row}% range(0, {row})\n" for row in range(100)), "")


def test_a_terminal_shows_output_while_the_call_runs(lab, monkeypatch):
    terminal = io.StringIO()
    terminal.isatty = lambda: True
    monkeypatch.setattr(sys, "stdout", terminal)
    client = lab.connect()
    signal = lab.granted / "seen"
    job = start_relayed(
        client, f"print('first')\nwhile not os.path.exists('{signal}'): time.sleep(0.02)\nprint('last')"
    )
    relay = OutputRelay(client, job)
    until(lambda: relay.poll() or terminal.getvalue(), "live output")
    signal.touch()
    relay.finish(*client.as_completed(job, raw=True)).write(0)
    signal.unlink()
    assert terminal.getvalue() == "first\nlast\n"


def test_max_per_worker_limits_the_processes(lab, capsys):
    client = lab.connect()
    job = start_relayed(client, *["pass"] * 20, initializer="print('started')", max_per_worker=1)
    relay = OutputRelay(client, job)
    for finished in client.as_completed(job, raw=True):
        assert finished.reason is None
        relay.finish(finished).write(0)
    assert capsys.readouterr() == ("started\n", "")
