"""Ending a pool or a client leaves no thread that could use a descriptor after it is closed."""

import os
import sys

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Scene
from tests.acceptance import closing_program, pool_tasks

LONG_ROUNDS = int(os.environ.get("CLOSING_ROUNDS", "45"))


@pytest.fixture(scope="module")
def swarm_over_tls(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("closing")) as scene:
        options = ("--p2p", "off", "--allow-private", "on")
        root = scene.root(*options, "--tls", "--host-rate", "0")
        environment = {"PYTHONPATH": str(PROJECT)}
        scene.worker(root, *options, "--tasks", pool_tasks.__name__, name="worker", env=environment, wait=False)
        yield scene, scene.site()


@pytest.mark.slow
@pytest.mark.parametrize(
    "rounds", [len(closing_program.ENDINGS), pytest.param(LONG_ROUNDS, marks=pytest.mark.exhaustive)]
)
def test_files_are_intact_and_no_thread_remains(swarm_over_tls, tmp_path, rounds):
    scene, site = swarm_over_tls
    command = [sys.executable, closing_program.__file__, str(tmp_path), site, str(rounds)]
    program = scene.start(f"program-{rounds}", command, env={"PYTHONPATH": str(PROJECT)})
    assert program.wait(TEST_TIMEOUT_S) == 0, scene.tails()
    assert len(program.out.read_text().splitlines()) == rounds
