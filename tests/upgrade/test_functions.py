"""The function jobs that versions 0.2.0 to 0.7.0 stored open whole and resume, and their programs still run."""

import hashlib
import json
import sys
from contextlib import ExitStack, contextmanager

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import AWAIT_NOBODY, Scene, until
from rendezvous.ledger.backup import restore
from rendezvous.ledger.db.engine import open_engine
from swarm.client import Client
from swarm.content.call_values import from_json
from tests.upgrade.pool_program import CALLS_BEFORE_STALL, LONG_TEXT, PRICES, TEXTS, VALUES
from tests.upgrade.recordings import extract_recording
from tests.upgrade.snapshot import check_response
from tests.upgrade.store_functions import PROGRAM, ROOT_OPTIONS, WORKER_OPTIONS, find_job

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("recorded-functions")]

FORMATS = {"0.2.0": "format_5", "0.3.0": "format_6", "0.4.0": "format_7", "0.7.0": "format_8"}
LEDGERS = ["sqlite", pytest.param("postgresql", marks=pytest.mark.postgres)]


@contextmanager
def open_recorded_swarm(request, archive_name, ledger, options=ROOT_OPTIONS):
    """Start today's root on a recorded data directory."""
    directory = request.getfixturevalue("tmp_path_factory").mktemp("recording")
    extract_recording(archive_name, directory)
    home = directory / ledger
    with ExitStack() as stack:
        if ledger == "postgresql":
            postgres = request.getfixturevalue("postgres")
            database = postgres.new_database()
            stack.callback(postgres.drop, database)
            engine = open_engine(database)
            restore(engine, home / "ledger.pgdump")
            engine.dispose()
            run("swarm-root", "recovery", "confirm", "--yes", "--ledger", database).check_returncode()
            options += ("--ledger", database)
        yield stack.enter_context(Scene(home)).root(*options, waits=AWAIT_NOBODY)


@contextmanager
def run_code_worker(root, builds, *options):
    """Run the recorded worker. It takes the Pythons and environments in ``builds``, and leaves its own there."""
    inputs = root.scene.directory / "worker-alice/inputs"
    move_builds(builds, inputs)
    worker = root.scene.worker(root, *WORKER_OPTIONS, "--accept-code", *options, name="alice")
    yield
    worker.kill()
    move_builds(inputs, builds)


def move_builds(source, target):
    for workspace in list(source.glob("work-*")):
        workspace.rename(target / workspace.name)


@pytest.fixture(scope="module", params=FORMATS)
def version(request):
    return request.param


@pytest.fixture(scope="module", params=LEDGERS)
def root(request, version):
    with open_recorded_swarm(request, f"{FORMATS[version]}.functions.tar.xz", request.param) as root:
        root.scene.worker(root, *WORKER_OPTIONS, "--tasks", str(root.scene.directory / PROGRAM), name="alice")
        yield root


def check_responses(root):
    for path, expected in json.loads((root.scene.directory / "responses.json").read_text()).items():
        check_response(root.api.call("GET", path).ok(), expected)


def check_output(root, program_name):
    home = root.scene.directory
    program = root.scene.start("program", [sys.executable, str(home / program_name), "finished"])
    assert program.wait(TEST_TIMEOUT_S) == 0, root.scene.tails()
    assert program.out.read_text() == (home / "output.txt").read_text()


def list_calls_run_by(root, job, version):
    with Client(root.url, root.operator_key) as client:
        results = list(client.results(job))
        return [call for call, result in enumerate(results) if version.encode() in client.content(result.cid)]


def read_values(root, job):
    code = 0 if root.api.job(job)["done"] else 4  # a job stays open without its program
    rows = map(json.loads, root.scene.swarm("results", job, code=code).splitlines())
    return {row["call"]: from_json(row["result"]) for row in rows}


def digest(text):
    return hashlib.sha256(PRICES + text.encode()).digest()


def test_finished_job_keeps_its_values_and_its_error(root):
    check_responses(root)

    with Client(root.url, root.operator_key) as client:
        *completed, failed = client.results(find_job(root, "finished")["id"])

    values = [from_json(result.records[0]["result"]) for result in completed]
    assert repr(values) == repr([*VALUES, digest(LONG_TEXT), 3])
    assert failed.detail.startswith("KeyError: 'mate'")


def test_interrupted_job_resumes_without_repeating_its_finished_calls(root, version):
    job = find_job(root, "interrupted")["id"]

    until(lambda: root.api.job(job)["counts"] == {"completed": len(TEXTS)}, "the remaining calls")

    assert read_values(root, job) == dict(enumerate(map(digest, TEXTS)))
    assert list_calls_run_by(root, job, version) == list(range(CALLS_BEFORE_STALL))


def test_program_prints_what_it_printed_before(root):
    check_output(root, PROGRAM)
