"""A program that waits for its workers' installations and downloads learns why."""

import os
import re
import signal
import socket

import pytest

from harness import preloaded
from harness.caller import SWARM
from harness.package_index import IndexServer, list_files, write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until

PROGRAM = """
import multiprocessing, {name}
def fit(number):
    return {name}.VERSION
with multiprocessing.Pool() as pool:
    print(set(pool.map(fit, range(60))))
"""


@pytest.fixture
def start_worker(lab):
    """Replace the swarm's worker with those that the test starts."""
    lab.worker.process.stop()
    return lambda name, *options, **variables: lab.start_worker(
        name, "--accept-code", "--name", name, *options, **variables
    )


def write_program(caller, lab, name):
    """Publish a package, install it for the caller, and return a program that needs it."""
    lab.index.add(name, "1.0")
    write_files(caller.create_environment(), list_files(name, "1.0"))
    write_files(caller.directory, {f"use_{name}.py": PROGRAM.format(name=name)})
    return f"use_{name}.py"


def test_an_installation_is_shown_everywhere_and_holds_no_cores(caller, lab, start_worker):
    program = write_program(caller, lab, "slowfit")
    with IndexServer(lab.index) as server:
        for name in ("h1", "h2"):
            start_worker(name, **server.environment, UV_HTTP_TIMEOUT=str(round(TEST_TIMEOUT_S)))
        with caller.watch(program) as terminal:
            row = r"0 of 60 calls · installing 1 package on 2 machines \([\d.]+ \w+\) · fit\(\)"
            until(lambda: re.search(row, terminal.output), "the row")
            job = next(job.id for job in caller.client.jobs() if job.is_open)
            until(lambda: not caller.client.job(job).counts.get("active"), "the calls to be released")
            why = " ".join(preloaded.run("swarm", "why", job, env=caller.variables).stdout.split())
            assert "the task is waiting for a worker to become ready; h1 is installing 1 package" in why
            assert caller.compare("-c", "import multiprocessing as m; print(m.Pool().map(abs, [-1]))")[1]
            assert not caller.client.job(job).counts.get("active")

            page = lab.root.api.read_page(f"/jobs/{job}")
            assert "h2 is installing 1 package" in page
            assert "Stopped" not in page
            assert "<progress" not in page
            server.gate.set()
            assert terminal.wait() == 0
    assert "{'1.0'}" in terminal.output
    assert "Waiting for workers" not in terminal.output


def test_without_a_terminal_one_line_says_so_and_waiting_calls_can_be_taken_back(caller, lab, start_worker):
    with IndexServer(lab.index) as server:
        start_worker("h3", **server.environment)
        process = caller.start(SWARM, "python", "--name", "slowplot", write_program(caller, lab, "slowplot"))
        job = until(lambda: [job.id for job in caller.client.jobs() if job.name == "slowplot"], "the job")[0]
        until(lambda: caller.client.job(job).preparations, "the installation")
        # After ten seconds, the program would print its line without a size. A busy worker may need longer.
        process.send_signal(signal.SIGSTOP)
        until(lambda: any(one.received_bytes for one in caller.client.job(job).preparations), "the download")
        process.send_signal(signal.SIGCONT)
        line = next(line for line in process.stderr if "Waiting" in line)
        assert re.fullmatch(r"Waiting for workers: installing 1 package on 1 machine \([\d.]+ \w+\)\.\n", line)
        until(lambda: not caller.client.job(job).counts.get("active"), "the calls to be released")
        released = [task.id for task in caller.client.tasks(job=job) if task.fence]
        assert released
        assert caller.client._cancel_waiting_tasks(released) == released
        process.kill()


def test_an_unreachable_index_is_named_before_the_installation_fails(caller, lab, start_worker):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        start_worker("h4", UV_DEFAULT_INDEX=f"http://{address}", UV_HTTP_RETRIES="20")
        process = caller.start(SWARM, "python", write_program(caller, lab, "blocked"))
        line = next(line for line in process.stderr if "cannot connect" in line)
        assert line.startswith(f"h4 is installing 1 package, but cannot connect to {address}")
        process.kill()


def test_a_slow_download_of_files_is_named(caller, lab, start_worker):
    start_worker("h5", "--bandwidth", "100kB")
    (caller.directory / "data").mkdir()
    (caller.directory / "data/table").write_bytes(os.urandom(10_000_000))
    source = "import multiprocessing as m, os; m.Pool().map(os.path.getsize, ['data/table'])"
    process = caller.start(SWARM, "python", "--read", "data", "-c", source)
    assert "downloading files on 1 machine" in next(line for line in process.stderr if "Waiting" in line)
    process.kill()
