"""A function job on the local swarm does not use the crawler. ``crawler_probe`` observes each of its processes."""

import json
import re
import sys
from pathlib import Path

import pytest

from tests.acceptance.harness import Scene
from tests.patience import TEST_TIMEOUT_S

PROBE = Path(__file__).with_name("crawler_probe")
#: The pool reads its job's status once a second, and the status of any job is looked up in the crawler's tables too.
STATUS_QUERIES = re.compile(r"Reader\._(crawls|warnings|repairs)_of")
#: The ledger's readers and operations include those of these tables.
TABLE_MODULES = ("__init__", "crawl_reader", "field_stats", "logins", "repairs", "reviews", "run_reader")
SCRIPT = """
import json, os, pathlib, sys
import swarm

@swarm.task
def count_words(text):
    return len(text.split())

@swarm.task
def measure(file):
    return file.stat().st_size

if __name__ == "__main__":
    directory = pathlib.Path(os.environ["PROBE_DIRECTORY"])
    (directory / "input").write_text("four")
    with swarm.Pool(name="words", labels=["fast"]) as pool:
        file = pool.put(directory / "input")  # this starts the swarm
        (directory / "calling").touch()
        values = list(pool.map(count_words, ["a b", "c " * 20_000]))
        values.append(pool.submit(measure, file).result())
        values.append(pool.submit(count_words, None).exception().type_name)
        (directory / "calling").unlink()
    (directory / "outcome").write_text(json.dumps({"values": values, "modules": list(sys.modules)}))
"""


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    """Run the job, and return the directory with its outcome and the probe's log."""
    directory = tmp_path_factory.mktemp("probe")
    script = directory / "words.py"
    script.write_text(SCRIPT)
    env = {"PYTHONPATH": str(PROBE), "PROBE_DIRECTORY": str(directory), "XDG_DATA_HOME": str(directory / "data")}
    with Scene(directory) as scene:
        assert scene.start("script", [sys.executable, str(script)], env=env).wait(TEST_TIMEOUT_S) == 0, scene.tails()
    assert json.loads((directory / "outcome").read_text())["values"] == [2, 20_000, 4, "AttributeError"]
    return directory


def read_log(directory, program, event):
    entries = map(json.loads, (directory / "log").read_text().splitlines())
    return [subject for *key, subject in entries if key == [program, event]]


def test_caller_loads_no_crawler_module(directory):
    modules = json.loads((directory / "outcome").read_text())["modules"]
    assert "swarm.pool.executor" in modules
    assert [name for name in modules if name.startswith("swarm.crawl")] == []


def test_worker_loads_no_crawler_module(directory):
    assert read_log(directory, "swarm-worker", "setup") == []


def test_root_loads_no_crawler_module_except_for_its_tables(directory):
    loaded = {name.partition(":")[0] for name in read_log(directory, "swarm-root", "setup")}
    assert loaded == {f"rendezvous/ledger/crawler/{name}.py" for name in TABLE_MODULES}


def test_worker_starts_no_parser(directory):
    commands = read_log(directory, "swarm-worker", "spawn")
    assert "swarm.functions.child" in (directory / "log").read_text(), "the probe records no process"
    assert [command for command in commands if "parser_process" in command] == []


@pytest.mark.parametrize("program", ["swarm-worker", "swarm-root"])
def test_calls_run_no_crawler_function(directory, program):
    assert [name for name in read_log(directory, program, "call") if not STATUS_QUERIES.search(name)] == []
