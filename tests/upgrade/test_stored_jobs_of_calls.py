"""The groups, replaced calls, checkpoints and commands that 0.8.0 stored open whole, and their jobs resume."""

import json

import pytest

from harness.scene import PROJECT, until
from tests.upgrade.calls_program import NUMBERS, UNLUCKY
from tests.upgrade.store_calls import PROGRAM, build_each_arguments, restore_project, run_in_project
from tests.upgrade.store_functions import find_job
from tests.upgrade.test_functions import LEDGERS, open_recorded_swarm, run_code_worker

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("recorded-calls")]

SQUARES = [(number, number * number) for number in NUMBERS if number != UNLUCKY]
DOUBLED = {"assam.txt": "6\n", "ceylon.txt": "8\n"}


@pytest.fixture(scope="module", params=LEDGERS)
def root(request, builds, needs_sandbox):
    with open_recorded_swarm(request, "release_0.8.0.calls.tar.xz", request.param) as root:
        home = root.scene.directory
        restore_project(home)
        with run_code_worker(root, builds, "--tasks", str(home / "project" / PROGRAM)):
            yield root


def run_swarm(root, *arguments, code=0):
    return run_in_project(root.scene.directory, PROJECT, root, "swarm", *arguments, code=code)


def read_rows(root, name, *, code=0):
    job = find_job(root, name)["id"]
    until(lambda: root.api.job(job)["done"], f"the job {name}")
    rows = map(json.loads, root.scene.swarm("results", job, code=code).splitlines())
    return sorted((row["call"], row["result"]) for row in rows)


def read_files(root, directory):
    return {path.name: path.read_text() for path in (root.scene.directory / "project" / directory).iterdir()}


@pytest.mark.parametrize("name", ["groups", "chunks"])
def test_finished_and_waiting_groups_have_each_value_and_the_failure(root, name):
    assert read_rows(root, name, code=4) == SQUARES

    job = find_job(root, name)
    assert job["total"] < len(NUMBERS) / 4
    rows = map(json.loads, root.scene.swarm("results", job["id"], "--failed", code=4).splitlines())
    (failure,) = (row for row in rows if "result" not in row)
    assert failure["call"] == UNLUCKY
    assert failure["_detail"].startswith(f"ValueError: {UNLUCKY}")


def test_repeated_call_has_only_its_last_result(root):
    assert find_job(root, "replaced")["total"] == 2
    assert read_rows(root, "replaced") == [(0, 1)]


def test_call_resumes_from_its_checkpoint(root):
    assert read_rows(root, "checkpoint") == [(0, 2)]


def test_finished_commands_keep_their_outputs(root):
    done = run_swarm(root, "results", find_job(root, "attached")["id"], "--into", "copy", code=4)

    assert read_files(root, "copy/attached") == DOUBLED
    assert "in/mate.txt" in done.stderr


def test_journal_lets_a_repeated_run_skip_the_finished_commands(root):
    done = run_swarm(root, *build_each_arguments("attached"), code=4)

    assert done.stdout == "assam\nceylon\n"
    assert read_files(root, "attached") == DOUBLED
    jobs = root.api.call("GET", "/v1/jobs").ok()["items"]
    assert sorted(job["total"] for job in jobs if job["name"] == "attached") == [1, 3]


def test_detached_commands_run_once_and_are_collected(root):
    job = find_job(root, "detached")["id"]
    repeated = run_swarm(root, *build_each_arguments("detached"), code=4)
    assert (job[-8:] in repeated.stderr, repeated.stdout) == (True, "assam\nceylon\n")
    jobs = root.api.call("GET", "/v1/jobs").ok()["items"]
    assert sorted(one["total"] for one in jobs if one["name"] == "detached") == [1, 3]

    done = run_swarm(root, "results", job, "--into", ".", code=4)

    assert done.stdout == "assam\nceylon\n"
    assert read_files(root, "detached") == DOUBLED
