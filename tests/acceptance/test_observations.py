"""What the sandboxes of the drop-ins report about the network, and about what earlier calls have lacked."""

import socket
import textwrap

from harness.package_index import write_files
from swarm.apps.functions.pool.bundles import read_environment
from swarm.content.environment import Kind
from swarm.wire import NewTask, Requires

PROGRAM = """
import asyncio, contextlib, multiprocessing, os, shutil, socket, subprocess, sys, tempfile, urllib.request

def call(number):
{body}

if __name__ == "__main__":
    with multiprocessing.Pool(1) as pool:
        for number in range({calls}):
            print(pool.apply(call, [number]))
"""


def observe(caller, body, *options, calls=1):
    """Run a function's body in successive tasks. Return the finished program, and the report of each task."""
    source = PROGRAM.format(body=textwrap.indent(textwrap.dedent(body), "    "), calls=calls)
    write_files(caller.directory, {"observed/main.py": source})
    with caller.record_jobs() as jobs:
        done = caller.run_swarm("--no-local", "--accept-gaps", *options, "observed/main.py")
    assert done.returncode == 0, done.stderr
    (job,) = jobs
    results = sorted(caller.client.results(job), key=lambda result: result.task)
    return done, [read_environment(result) for result in results]


def list_names(report, kind):
    return [name for one, name in (report.observations if report else ()) if one == kind]


def test_hosts_and_ports_that_a_call_cannot_reach_are_reported(caller, lab):
    body = """
        for attempt in (
            lambda: urllib.request.urlopen("http://data.invalid/"),
            lambda: socket.gethostbyname("name.invalid"),
            lambda: socket.socket().connect_ex(("192.0.2.1", 81)),
            lambda: socket.socket(type=socket.SOCK_DGRAM).sendto(b"", ("192.0.2.1", 82)),
            lambda: socket.socket(type=socket.SOCK_DGRAM).connect(("192.0.2.1", 80)),
            lambda: socket.create_connection(("localhost", 83), timeout=5),
            lambda: asyncio.run(asyncio.open_connection("127.0.0.1", 84)),
        ):
            try:
                attempt()
            except OSError as error:
                last = error
        return type(last).__name__
    """
    done, (report,) = observe(caller, body)
    hosts = [
        "data.invalid",
        "name.invalid",
        "192.0.2.1:81",
        "192.0.2.1:82",
        "192.0.2.1:80",
        "localhost:83",
        "localhost:84",
    ]
    assert list_names(report, Kind.NETWORK) == hosts
    assert done.stdout == "ConnectionRefusedError\n"


def test_what_needs_no_network_is_not_reported(caller, lab):
    body = """
        socket.getfqdn()
        socket.gethostbyname(socket.gethostname())
        for attempt in (
            lambda: socket.getaddrinfo(socket.gethostname(), 80, socket.AF_INET6),
            lambda: socket.getaddrinfo("name.invalid", 80, flags=socket.AI_NUMERICHOST),
            lambda: socket.socket(socket.AF_UNIX).connect("missing"),
        ):
            with contextlib.suppress(OSError):
                attempt()
        assert socket.socket().connect_ex(("127.0.0.1", 8001))
        socket.create_server(("127.0.0.1", 8001)).close()
        assert socket.socket().connect_ex(("127.0.0.1", 8002))
        server = "import socket; server = socket.create_server(('127.0.0.1', 8002)); print(flush=True); input()"
        with subprocess.Popen([sys.executable, "-c", server], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            process.stdout.readline()
            asyncio.run(asyncio.open_connection("localhost", 8002))
            process.kill()
    """
    _, (report,) = observe(caller, body)
    assert list_names(report, Kind.NETWORK) == []


def test_a_worker_that_grants_the_network_reports_no_refusal(caller, lab):
    worker = lab.start_worker("open", "--accept-code-from", "alice", "--grant", "network", "--label", "open")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        body = f"assert socket.socket().connect_ex({closed.getsockname()})"
        _, (report,) = observe(caller, body, "--label", "open")
    worker.process.stop()
    assert list_names(report, Kind.NETWORK) == []


def test_later_reports_repeat_what_the_process_has_lacked(caller, lab):
    write_files(caller.directory, {"rates.txt": ""})
    body = """
        if number == 0:
            os.path.exists("rates.txt")
            shutil.which("absent-program")
            socket.socket().connect_ex(("127.0.0.1", 83))
            with contextlib.suppress(ImportError):
                __import__("absent" + "_module")
            open("left.txt", "w").close()
        if number == 2:
            for index in range(25):
                shutil.which(str(index).ljust(450, "x"))
        if number == 3:
            for index in range(10):
                shutil.which(str(index).ljust(450, "y"))
    """
    done, (first, second, _, last) = observe(caller, body, calls=4)
    assert list_names(first, Kind.WRITTEN)
    repeated = {Kind.MODULE, Kind.NETWORK, Kind.PATH, Kind.PROGRAM}
    assert {kind for kind, _ in second.observations} == repeated
    assert set(second.observations) < set(first.observations)
    assert [name[-1] for _, name in last.observations[:11]] == [*"y" * 10, "x"]
    assert not last.is_partial
    assert done.stderr.count("--files left.txt") == 1  # a lost output is named even if gaps are accepted


def test_the_client_takes_back_a_task_that_no_worker_has_started(caller, lab):
    task = NewTask(kind="noop", urls=("http://h.example/",), requires=Requires(labels=("absent",)))
    (submitted,) = caller.client.submit([task]).tasks
    assert caller.client._cancel_waiting_tasks([submitted]) == [submitted]


def test_the_options_that_are_named_for_a_cache_supply_it_without_its_token(caller, lab):
    cache = caller.directory / ".cache/huggingface"
    write_files(cache, {"hub/blobs/1": "text/model model", "token": "hf_" + "a" * 34})
    (cache / "hub/types").symlink_to("blobs/1")
    source = """if True:
        import mimetypes, multiprocessing, os, sys

        def load():  # mimetypes stands for a library that opens its own files
            global MODEL
            MODEL = mimetypes.read_mime_types(os.path.expanduser("~/.cache/huggingface/hub/types"))[".model"]

        def call():
            return MODEL, mimetypes.read_mime_types(os.path.expanduser("~/.cache/huggingface/token")) is not None

        print(*multiprocessing.Pool(2, load).apply(call))
    """
    done = caller.run_swarm("-c", source)
    assert done.stdout == "text/model True\n", done.stderr
    assert f"HF_HUB_OFFLINE=1 swarm python --read {cache} --env HF_HUB_OFFLINE" in done.stderr
    done = caller.run_swarm("--no-local", "-c", source)  # like a paid job
    assert (done.returncode, done.stderr.count("--read")) == (1, 1), done.stderr
    assert f"HF_HUB_OFFLINE=1 swarm python --read {cache} --env HF_HUB_OFFLINE" in done.stderr
    assert "--accept-gaps" not in done.stderr
    done = caller.run_swarm("--read", cache, "--env", "HF_HUB_OFFLINE", "-c", source, HF_HUB_OFFLINE="1")
    assert done.stdout == "text/model False\n", done.stderr
