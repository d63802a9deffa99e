"""The files and the memory to which a process can write."""

import subprocess
import sys

EXCHANGE = """
import mmap, os
from swarm.system.process.open_files import has_unnamed_shared_memory
with open("mapped", "r+") as file, mmap.mmap(file.fileno(), 1):
    assert not has_unnamed_shared_memory()
memory = mmap.mmap(-1, 1)
if os.fork():
    os.wait()
else:
    print(has_unnamed_shared_memory())
"""


def test_a_fork_notices_shared_memory_that_has_replaced_a_mapping_of_the_same_size(tmp_path):
    (tmp_path / "mapped").write_text("0")
    assert subprocess.check_output([sys.executable, "-c", EXCHANGE], cwd=tmp_path, text=True) == "True\n"
