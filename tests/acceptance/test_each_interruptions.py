"""Paid runs of ``swarm each`` that are killed and repeated."""

import os
import random
import time

import pytest

from harness.caller import SWARM, read_files
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import until

pytestmark = [pytest.mark.slow, pytest.mark.sandbox]


@pytest.mark.parametrize(("count", "kills"), [(6, 2), pytest.param(30, 10, marks=pytest.mark.exhaustive)])
def test_a_killed_run_is_paid_once_and_leaves_no_partial_file(caller, scene, hardhat, count, kills):
    output = caller.directory / "project/out"
    output.mkdir(parents=True)
    line = "sleep 0.2; for n in {1..20}; do head -c 20000 /dev/urandom > out/{}.$n; done; echo {}"
    inputs = [str(number) for number in range(count)]
    command = [SWARM, "each", line, *inputs, "--files", "out", "--reward", f"{REWARD}wei"]
    rng = random.Random(129)
    with paying_on(hardhat, scene.directory) as paid:
        root = scene.root(*paid.options, "--p2p", "off")
        assert run("swarm-root", "code", "allow", "operator", "--data", str(root.data)).returncode == 0
        worker = scene.worker(root, "--p2p", "off", "--accept-code", "--processes", "1", name="alice")
        caller.variables |= {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}

        for files in sorted(rng.sample(range(1, 20 * (count - 1)), kills)):
            process = caller.start(*command, cwd="project")
            deadline = time.monotonic() + caller.timeout_s
            while len(os.listdir(output)) < files and process.poll() is None and time.monotonic() < deadline:
                os.sched_yield()  # any pause would miss the moments at which files are being saved
            process.kill()
            process.communicate()
        done = caller.run(*command, cwd="project")

        assert (done.returncode, done.stdout.split()) == (0, inputs), done.stderr
        sizes = {name: len(content) for name, content in read_files(output).items()}
        assert sizes == {f"{number}.{n}": 20_000 for number in inputs for n in range(1, 21)}
        assert sum(job["total"] for job in root.api.call("GET", "/v1/jobs").ok()["items"]) == count
        until(lambda: paid.ether(worker.address) == count * REWARD, "the rewards")
