"""Small results are committed in the ledger, but are found under their CIDs like any others."""

import contextlib

import pytest

from docs.examples.words import count_words
from harness.scene import until
from harness.services.kubo import running_kubo
from harness.services.seaweedfs import BUCKET, aws_environment, running_seaweedfs
from swarm import Pool
from swarm.client import Client
from swarm.ipfs.car import read_car
from swarm.ipfs.cid import raw_cid
from tests.acceptance.test_backup import swarm_root

RECORD = b'{"result":25}\n'


@pytest.mark.slow
@pytest.mark.parametrize(
    "store", ["directory", pytest.param("kubo", marks=pytest.mark.kubo), pytest.param("s3", marks=pytest.mark.s3)]
)
def test_result_survives_a_kill_and_garbage_collection(scene, store, monkeypatch):
    with contextlib.ExitStack() as stack:
        options = ()
        if store == "kubo":
            kubo = stack.enter_context(running_kubo(scene.directory / "kubo"))
            options = ("--ipfs", kubo.multiaddr)
        elif store == "s3":
            (scene.directory / "s3").mkdir()
            for name, value in aws_environment(stack.enter_context(running_seaweedfs(scene.directory / "s3"))).items():
                monkeypatch.setenv(name, value)
            options = ("--store", f"s3://{BUCKET}/swarm")
        root = scene.root("--p2p", "off", *options)
        scene.worker(root, "--p2p", "off", "--tasks", count_words.__module__, name="alice")
        with Client(root.url, root.operator_key) as client, Pool(client=client) as pool:
            assert pool.submit(count_words, "a " * 25).result() == 25
            job = pool.job

        root.kill()
        root.start()
        swarm_root("gc", "--data", root.data, "--min-age", "0s", *options)

        with Client(root.url, root.operator_key) as client:
            assert [result.records for result in client.results(job)] == [({"result": 25},)]
        archive = scene.directory / "job.car"
        scene.swarm("results", job, "-o", str(archive))
        assert (raw_cid(RECORD), RECORD) in read_car(archive.read_bytes())
        if store == "kubo":
            until(kubo.block_file(raw_cid(RECORD)).exists, "the record to be copied to Kubo")
            kubo.command("repo", "gc")
            assert kubo.command("cat", "--offline", raw_cid(RECORD)).strip() == RECORD.decode().strip()
