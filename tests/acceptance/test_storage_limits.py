"""A requester's storage limit, with a real root and a real worker."""

from __future__ import annotations

import os

import pytest

from harness.scene import PROJECT, Scene
from swarm import Pool
from swarm.cli.doctor.account import check_account
from swarm.client import Client
from swarm.errors import ApiError
from tests.acceptance import pool_tasks as tasks
from tests.acceptance.test_backup import swarm_root

MB = 1_000_000


@pytest.mark.slow
def test_requester_at_the_limit_is_rejected_until_a_job_is_deleted(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    scene.worker(root, "--p2p", "off", "--tasks", tasks.__name__, name="worker", env={"PYTHONPATH": str(PROJECT)})
    key = swarm_root("keys", "add", "requester", "alice", "--data", root.data).strip()
    model = scene.directory / "model.bin"
    model.write_bytes(os.urandom(5 * MB))
    too_large = scene.directory / "large.bin"
    too_large.write_bytes(os.urandom(12 * MB))
    assert swarm_root("keys", "storage", "alice", "8MB", "--data", root.data) == "alice\tstored 0 bytes\tlimit 8 MB\n"

    with Client(root.url, key) as client:
        with Pool(client=client) as pool:
            with pytest.raises(ApiError, match="would exceed your storage limit: your jobs store 0 bytes of 8 MB"):
                pool.put(too_large)
            pool.put(model)
            value = os.urandom(2 * MB)
            assert pool.submit(tasks.echo, value).result() == [[value], {}]
            with pytest.raises(ApiError, match=r"your jobs store 9 MB of 8 MB; .* swarm rm JOB"):
                pool.submit(tasks.square, 2).result()
            job = pool.job
        with Pool(client=client) as pool:
            with pytest.raises(ApiError, match="has been reached"):
                pool.put(model)
            with pytest.raises(ApiError, match="has been reached"):
                list(pool.map(tasks.echo, [b"small", value]))
        assert "your jobs store 9 MB of 8 MB" in [finding.says for finding in check_account(root.url, key)]

        client.delete_job(job)
        account = client.account()
        assert (account.stored_bytes, account.storage_limit_bytes) == (0, 8 * MB)
        with Pool(client=client) as pool:
            assert pool.submit(tasks.describe, pool.put(model)).result() == tasks.describe(model)
    assert swarm_root("keys", "storage", "alice", "unlimited", "--data", root.data) == "alice\tstored 5 MB\tunlimited\n"
