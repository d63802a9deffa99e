"""Retrying a job of the local swarm, which has no worker between commands."""

import functools
import json
import shlex
import subprocess
import sys

import pytest

from harness import preloaded
from harness.patience import TEST_TIMEOUT_S
from harness.sites import open_site, reply
from swarm import Pool

KILLED_PROGRAM = """
import os, time, swarm

pool = swarm.Pool(1)
pool.submit(abs, -1).result()
pool.submit(abs, "text").exception()
print(pool.job, pool.submit(time.sleep, 600).id, flush=True)
os._exit(0)
"""
COLLECTING_PROGRAM = """
import sys, swarm

with swarm.Pool() as pool:
    for future in (*pool.attach(sys.argv[1], partial=True), pool.get_future(sys.argv[2])):
        print(future.exception() or future.result())
"""


@pytest.fixture
def swarm(tmp_path, monkeypatch):
    for name in ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    return functools.partial(preloaded.run, "swarm")


@pytest.mark.exhaustive
def test_retry_prints_the_command_that_fetches_the_pages(swarm):
    with open_site({}) as site:
        swarm("crawl", site.url, "--allow-private", "on")
    task = json.loads(swarm("ls", "last", "--json").stdout)

    for reference in (task["id"], "last"):
        assert f"to fetch the pages, run: swarm watch {task['job']}\n" in swarm("retry", reference).stderr


@pytest.mark.slow
def test_remedies_work_when_followed_literally(swarm):
    with open_site({"/": reply(b"<h1>Tea</h1>", headers={"Content-Type": "text/html"})}) as site:
        refused = swarm("crawl", site.url, "-e", "t=h2::text").stderr
        assert "pass --allow-private to crawl" in refused
        retry = refused.partition("or after swarm ")[2].splitlines()[0].split()
        watch = swarm(*retry).stderr.partition("run: swarm ")[2].splitlines()[0].split()
        watched = swarm(*watch, "--allow-private", "--rate", "0").stderr
        assert "address_refused" not in watched
        assert "no page yielded a row" in watched

        empty = swarm("crawl", site.url, "-e", "t=h2::text", "--allow-private", "--rate", "0").stderr
        trial = shlex.split(empty.partition("debug it with: swarm ")[2].splitlines()[0])
        assert "no match for t=h2::text" in swarm(*trial).stderr


@pytest.mark.slow
def test_nothing_waits_for_the_calls_of_a_program_that_has_ended(swarm):
    def run_program(*arguments):
        return subprocess.check_output([sys.executable, "-c", *arguments], text=True, timeout=TEST_TIMEOUT_S)

    job, task = run_program(KILLED_PROGRAM).split()

    result, error, *unfinished = run_program(COLLECTING_PROGRAM, job, task).splitlines()
    assert (result, error) == ("1", "bad operand type for abs(): 'str'")
    assert ["run that program again" in line for line in unfinished] == [True, True]
    for reference in (job, task):
        assert "the program that ran these calls has ended" in swarm("retry", reference).stderr
    for command in ("watch", "resume"):
        assert "the program that ran these calls has ended" in swarm(command, job).stderr
    assert "run that program again" in swarm("why", task).stdout
    assert "bad operand" in swarm("results", job, "--failed").stdout


@pytest.mark.slow
@pytest.mark.usefixtures("swarm")
def test_attached_futures_fail_when_their_program_is_killed():
    source = KILLED_PROGRAM.replace("os._exit(0)", "time.sleep(600)")
    with subprocess.Popen([sys.executable, "-c", source], stdout=subprocess.PIPE, text=True) as program, Pool() as pool:
        try:
            finished, _, running = pool.attach(program.stdout.readline().split()[0], partial=True)
            assert finished.result(TEST_TIMEOUT_S) == 1
            assert not running.done()
        finally:
            program.kill()
        assert "run that program again" in str(running.exception(TEST_TIMEOUT_S))
