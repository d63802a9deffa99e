"""The function jobs that version 0.2.0 stored open whole and resume, and its programs still run."""

import hashlib
import json
import sys
import tarfile
from pathlib import Path

import pytest

from rendezvous.ledger.backup import restore
from rendezvous.ledger.db.engine import open_engine
from swarm.client import Client
from swarm.content.call_values import from_json
from tests.acceptance.harness import Scene, until
from tests.patience import TEST_TIMEOUT_S
from tests.upgrade.pool_program import CALLS_BEFORE_STALL, LONG_TEXT, PRICES, TEXTS, VALUES
from tests.upgrade.snapshot import without_new_fields
from tests.upgrade.store_functions import PROGRAM, ROOT_OPTIONS, WORKER_OPTIONS, find_job

pytestmark = pytest.mark.xdist_group("recorded-functions")


@pytest.fixture(scope="module", params=["sqlite", pytest.param("postgresql", marks=pytest.mark.long)])
def root(request, tmp_path_factory):
    """Today's root and worker, on the recorded data directories."""
    directory = tmp_path_factory.mktemp("functions")
    with tarfile.open(Path(__file__).with_name("format_5.functions.tar.xz")) as archive:
        archive.extractall(directory, filter="tar")
    home = directory / request.param
    options = ROOT_OPTIONS
    if request.param == "postgresql":
        database = request.getfixturevalue("postgres").new_database()
        engine = open_engine(database)
        restore(engine, home / "ledger.pgdump")
        engine.dispose()
        options += ("--ledger", database)
    with Scene(home) as scene:
        started = scene.root(*options)
        scene.worker(started, *WORKER_OPTIONS, "--tasks", str(home / PROGRAM), name="alice")
        yield started


def read_values(root, job):
    rows = map(json.loads, root.scene.swarm("results", job).splitlines())
    return {row["call"]: from_json(row["result"]) for row in rows}


def digest(text):
    return hashlib.sha256(PRICES + text.encode()).digest()


def test_finished_job_keeps_its_values_and_its_error(root):
    for path, expected in json.loads((root.scene.directory / "responses.json").read_text()).items():
        assert without_new_fields(root.api.call("GET", path).ok(), expected) == expected, path

    with Client(root.url, root.operator_key) as client:
        *completed, failed = client.results(find_job(root, "finished")["id"])

    values = [from_json(result.records[0]["result"]) for result in completed]
    assert repr(values) == repr([*VALUES, digest(LONG_TEXT), 3])
    assert failed.detail.startswith("KeyError: 'mate'")


def test_interrupted_job_resumes_without_repeating_its_finished_calls(root):
    job = find_job(root, "interrupted")["id"]

    until(lambda: root.api.job(job)["counts"] == {"completed": len(TEXTS)}, "the remaining calls")

    assert read_values(root, job) == dict(enumerate(map(digest, TEXTS)))
    with Client(root.url, root.operator_key) as client:
        results = list(client.results(job))
        manifests = [client.content(result.cid) for result in results]
    assert [b"0.2.0" in manifest for manifest in manifests] == [call < CALLS_BEFORE_STALL for call in range(len(TEXTS))]


def test_program_prints_what_it_printed_before(root):
    home = root.scene.directory

    program = root.scene.start("program", [sys.executable, str(home / PROGRAM), "finished"])

    assert program.wait(TEST_TIMEOUT_S) == 0, root.scene.tails()
    assert program.out.read_text() == (home / "output.txt").read_text()
