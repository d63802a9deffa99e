"""The search for GPUs on Linux and in WSL, whose files are imitated."""

import subprocess
import sys

import pytest

from swarm.system.platform.resources import count_gpus

WSL_CUDA = "usr/lib/wsl/lib/libcuda.so.1"
LIST_SANDBOX_DEVICES = """
import os, sys
from swarm.apps.functions.worker.pythons import BASE_PYTHON
from swarm.apps.functions.worker.sandbox import Sandbox

command = Sandbox(grants=tuple(sys.argv[1:])).build_command(BASE_PYTHON, ())
os.execv(command[0], [*command, "/bin/ls", "/dev"])
"""


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (["dev/nvidia0", "dev/nvidia1", "dev/nvidiactl"], 2),
        (["dev/dxg", WSL_CUDA], 1),
        (["dev/dxg"], 0),
        ([WSL_CUDA], 0),
    ],
)
def test_only_nvidia_gpus_are_counted(tmp_path, files, expected):
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()

    assert count_gpus(tmp_path) == expected


@pytest.mark.sandbox
@pytest.mark.parametrize("grants", [[], ["gpu"]], ids=["default", "granted"])
def test_sandbox_has_the_device_of_wsl_only_if_granted(grants):
    wsl = ["bwrap", "--dev-bind", "/", "/", "--dev", "/dev", "--dev-bind", "/dev/null", "/dev/dxg"]

    devices = subprocess.check_output([*wsl, sys.executable, "-c", LIST_SANDBOX_DEVICES, *grants], text=True).split()

    assert "null" in devices
    assert ("dxg" in devices) == bool(grants)
