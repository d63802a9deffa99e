"""The local swarm keeps a pool's arguments only while its program runs, and the inputs of other jobs for good."""

import os
import subprocess
import sys

import pytest

from harness import preloaded
from harness.patience import TEST_TIMEOUT_S
from swarm.client.local import LocalSettings, data_directory, open_local
from swarm.system.process.retention import measure_tree

pytestmark = pytest.mark.slow

PROGRAM = """
import random, zlib
import swarm

if __name__ == "__main__":
    values = [random.Random(seed).randbytes(size) for seed, size in enumerate([20_000, 2_000_000, *[1_000_000] * 20])]
    with swarm.Pool() as pool:
        assert list(pool.map(zlib.crc32, values)) == list(map(zlib.crc32, values))
"""
SUCCESSIVE_POOLS = """
import contextlib, glob, os
import psutil, swarm

def measure_unnamed_files():
    for process in psutil.Process().children(recursive=True):
        for path in glob.glob(f"/proc/{process.pid}/fd/*"):
            with contextlib.suppress(OSError):
                if "/local/root/" in os.readlink(path) and os.stat(path).st_nlink == 0:
                    yield os.stat(path).st_size

if __name__ == "__main__":
    for _ in range(3):
        with swarm.Pool(1) as pool:
            assert sum(pool.map(len, [os.urandom(1_000_000) for _ in range(5)])) == 5_000_000
            print(sum(measure_unnamed_files()) // 1_000_000)
"""
SIZE_BYTES = 3_000_000


@pytest.mark.parametrize("starts_root", [True, False], ids=["alone", "beside another program"])
def test_a_backup_has_every_input_apart_from_the_arguments_of_pools(tmp_path, starts_root):
    environment = {**os.environ, "XDG_DATA_HOME": str(tmp_path), "SWARM_PROFILE": "none"}

    def run(*arguments):
        options = {"env": environment, "cwd": tmp_path, "timeout": TEST_TIMEOUT_S}
        done = subprocess.run(arguments, capture_output=True, text=True, check=False, **options)
        assert done.returncode == 0, done.stderr

    (tmp_path / "program.py").write_text(PROGRAM)
    if starts_root:
        run(sys.executable, "program.py")
    with open_local(LocalSettings(workers=1, pool_processes=1, crawl=False), environment) as client:
        client.upload_input(client.open_job(), os.urandom(SIZE_BYTES))
        if not starts_root:
            run(sys.executable, "program.py")

    data = data_directory(environment) / "root"
    done = preloaded.run("swarm-root", "backup", str(tmp_path / "backup"), "--data", str(data), env=environment)
    assert done.returncode == 0, done.stderr
    assert "warning" not in done.stderr
    assert SIZE_BYTES < measure_tree(tmp_path / "backup") < 2 * SIZE_BYTES


def test_a_program_that_opens_many_pools_keeps_only_the_arguments_of_the_open_ones(tmp_path):
    (tmp_path / "program.py").write_text(SUCCESSIVE_POOLS)
    environment = {**os.environ, "XDG_DATA_HOME": str(tmp_path), "SWARM_PROFILE": "none"}
    output = subprocess.check_output([sys.executable, "program.py"], cwd=tmp_path, env=environment, text=True)
    assert output.split() == ["5", "5", "5"]
