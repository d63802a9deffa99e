"""A resumed program repeats the calls whose inputs it cannot verify."""

import sys

import pytest

from tests.swarm.apps.programs.test_chunks import SWARM, run

__all__ = ["run"]

PROGRAM = """
import multiprocessing
def read(number):
    from lxml import etree
    return int(etree.parse(f"../data/{number}.xml").getroot().text)
with multiprocessing.Pool(2) as pool:
    print(pool.map(read, [1, 2]))
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts the bytes that a process reads")
def test_a_file_that_compiled_code_reads_outside_the_working_directory_may_have_changed(run, tmp_path):
    for name in ("data", "project"):
        (tmp_path / name).mkdir()
    (tmp_path / "project/main.py").write_text(PROGRAM)
    (tmp_path / "data/1.xml").write_text("<n>1</n>")
    for value in (2, 200):
        (tmp_path / "data/2.xml").write_text(f"<n>{value}</n>")
        assert run(*SWARM, "--resume", cwd="project")[0] == [1, value]
