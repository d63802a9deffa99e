"""Inputs on real roots and workers."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest

from harness.input_functions import digest
from harness.input_spread import measure
from harness.scene import AWAIT_NOBODY, Scene, until
from harness.services.kubo import running_kubo
from harness.services.seaweedfs import BUCKET, aws_environment, running_seaweedfs
from harness.two_roots import second_root
from swarm import Pool
from swarm.client import Client
from swarm.errors import TaskError
from swarm.ipfs.cid import LEAF_BYTES, build
from tests.acceptance.test_backup import swarm_root

pytestmark = pytest.mark.slow

WORKER = ("--p2p", "off", "--tasks", digest.__module__)


@pytest.fixture
def model(tmp_path: Path) -> Path:
    path = tmp_path / "model.bin"
    path.write_bytes(os.urandom(4 * LEAF_BYTES))
    return path


@pytest.mark.netns
def test_workers_that_start_together_share_the_download(tmp_path: Path) -> None:
    assert 1 < measure(tmp_path, size_mb=25, workers=3, rate_mbit=40).copies < 2


@pytest.mark.parametrize(
    "store", [pytest.param("kubo", marks=pytest.mark.kubo), pytest.param("s3", marks=pytest.mark.s3)]
)
def test_input_survives_garbage_collection_and_is_not_in_the_store_under_its_cid(
    scene: Scene, model: Path, store: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.ExitStack() as stack:
        if store == "kubo":
            kubo = stack.enter_context(running_kubo(scene.directory / "kubo"))
            options = ("--ipfs", kubo.multiaddr)
        else:
            (scene.directory / "s3").mkdir()
            for name, value in aws_environment(stack.enter_context(running_seaweedfs(scene.directory / "s3"))).items():
                monkeypatch.setenv(name, value)
            options = ("--store", f"s3://{BUCKET}/swarm")
        root = scene.root("--p2p", "off", *options)
        with Client(root.url, root.operator_key) as client, Pool(client=client) as pool:
            file = pool.put(model)
            swarm_root("gc", "--data", root.data, "--min-age", "0s", *options)
            if store == "kubo":
                kubo.command("repo", "gc")
                assert not any(kubo.block_file(cid).exists() for cid in build(model.read_bytes()).blocks)
            scene.worker(root, *WORKER, name="alice")
            assert pool.submit(digest, file).result() == digest(model)


@pytest.mark.kubo
def test_input_is_read_through_another_root_of_a_cluster(scene: Scene, model: Path, postgres_database: str) -> None:
    with running_kubo(scene.directory / "kubo") as kubo:
        options = ("--p2p", "off", "--ledger", postgres_database, "--ipfs", kubo.multiaddr)
        one = scene.root(*options, name="one")
        two = second_root(scene, one, *options)
        until(lambda: two.url.encode() in one.api.call("GET", "/settings").raw, "both roots to be advertised")
        with Client(one.url, one.operator_key) as client, Pool(client=client) as pool:
            file = pool.put(model)
            one.kill()
            scene.worker(two, *WORKER, name="alice")
            assert pool.submit(digest, file).result() == digest(model)


def test_call_that_did_not_fit_is_retried_on_a_restored_root(scene: Scene, model: Path) -> None:
    root = scene.root("--p2p", "off")
    scene.worker(root, *WORKER, "--max-disk", "3MB", name="small")
    with Client(root.url, root.operator_key) as client, Pool(client=client) as pool:
        with pytest.raises(TaskError, match="--max-disk is 3,000,000"):
            pool.submit(digest, pool.put(model)).result()
        job = pool.job or ""
    swarm_root("backup", scene.directory / "backup", "--data", root.data)
    root.kill()
    swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")
    swarm_root("recovery", "confirm", "--yes", "--data", scene.directory / "second-data")

    second = scene.root("--p2p", "off", name="second", waits=AWAIT_NOBODY)
    scene.worker(second, *WORKER, name="large")
    second.api.call("POST", f"/v1/jobs/{job}/replay").ok()
    second.api.wait_done(job)
    with Client(second.url, second.operator_key) as client:
        assert [result.records for result in client.results(job)] == [({"result": digest(model)},)]
