"""A worker compiles the modules of its children, because their sandboxes cannot write bytecode."""

import shutil
import subprocess
import sys

import pytest

from swarm.apps.functions.runtime import locate_module

#: It prints whether a process was started.
PROGRAM = """
import os
from swarm.apps.functions.worker.pythons import cache_runtime
cache_runtime()
print(os.times().children_user > 0)
"""


@pytest.mark.slow
def test_bytecode_is_written_once_and_again_after_an_upgrade(tmp_path):
    package = shutil.copytree(locate_module("swarm"), tmp_path / "swarm", ignore=shutil.ignore_patterns("crawler"))
    shutil.rmtree(package / "apps/functions/__pycache__")

    def cache():
        return subprocess.check_output([sys.executable, "-P", "-c", PROGRAM], env={"PYTHONPATH": tmp_path}, text=True)

    assert [cache(), cache()] == ["True\n", "False\n"]
    compiled = {path.name.partition(".")[0] for path in package.glob("apps/functions/__pycache__/*")}
    assert compiled >= {"child", "observer", "supervised"}
    (package / "apps/functions/messages.py").touch()
    assert [cache(), cache()] == ["True\n", "False\n"]
