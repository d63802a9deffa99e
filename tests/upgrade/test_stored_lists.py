"""The lists whose columns 0.8.0 copied into their results still export them, and their remaining tasks do not."""

import json

import pytest

from harness.scene import AWAIT_NOBODY
from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.client import Client
from tests.upgrade.recordings import extract_recording
from tests.upgrade.store_crawls import ROOT_OPTIONS, WORKER_OPTIONS
from tests.upgrade.store_functions import find_job
from tests.upgrade.store_lists import ORDERS, Shop, build_arguments

pytestmark = pytest.mark.slow


def test_columns_are_exported_once_and_leak_no_further(scene, monkeypatch):
    home = scene.directory
    monkeypatch.chdir(home)
    monkeypatch.setenv("XDG_STATE_HOME", str(home / "state"))
    monkeypatch.setenv("SWARM_PROFILE", str(home / "profile.json"))
    extract_recording("release_0.8.0.lists.tar.xz", home)
    root = scene.root(*ROOT_OPTIONS, waits=AWAIT_NOBODY)

    finished = find_job(root, "finished")["id"]
    for source in (finished, str(home / "finished.car")):
        rows = scene.swarm("results", source).splitlines()
        assert sorted(rows) == sorted((home / "finished.jsonl").read_text().splitlines())
    scene.swarm("results", finished, "-o", str(home / "again.car"))
    assert (home / "again.car").read_bytes() == (home / "finished.car").read_bytes()

    with Shop():
        scene.worker(root, *WORKER_OPTIONS, name="bob")
        assert run(cli, build_arguments(home, "interrupted"), program="swarm") == 0

    rows = map(json.loads, (home / "interrupted.jsonl").read_text().splitlines())
    columns = sorted([(name, value) for name, value in row.items() if name[0] != "_"] for row in rows)
    assert columns == [[("customer", customer), ("tea", page)] for page, customer in ORDERS]
    with Client(root.url, root.operator_key) as client:
        assert len(list(client.jobs())) == 2
        results = client.results(find_job(root, "interrupted")["id"])
        manifests = {result.records[0]["tea"]: client.content(result.cid) for result in results}
    assert b"ada@example.com" in manifests["assam"]
    assert b"cy@example.com" not in manifests["sencha"]
