"""A function job on the local swarm does not use the crawler. ``crawler_probe`` observes each of its processes."""

import json
import sys
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("functions_without_crawler")]

PROBE = Path(__file__).with_name("crawler_probe")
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
        file = pool.put(directory / "input")
        values = list(pool.map(count_words, ["a b", "c " * 20_000]))
        values.append(pool.submit(measure, file).result())
        values.append(pool.submit(count_words, None).exception().type_name)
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


def test_caller_loads_neither_the_crawler_nor_the_extras_of_httpx(directory):
    modules = json.loads((directory / "outcome").read_text())["modules"]
    assert "swarm.apps.functions.pool.executor" in modules
    assert [name for name in modules if name.startswith(("swarm.crawl", "trio", "rich"))] == []


def test_worker_starts_no_parser(directory):
    commands = read_log(directory, "swarm-worker", "spawn")
    assert "swarm.apps.functions.child" in (directory / "log").read_text(), "the probe records no process"
    assert [command for command in commands if "parser_process" in command] == []


def test_root_loads_none_of_the_crawlers_slow_services(directory):
    modules = read_log(directory, "swarm-root", "module")
    assert "rendezvous.apps.crawler.services" in modules
    services = ("family", "page_parser", "quality", "robots.cache", "spot_checks")
    slow = (*(f"rendezvous.apps.crawler.{name}" for name in services), "swarm.apps.crawler.extract")
    assert [name for name in modules if name.startswith(slow)] == []


def test_worker_loads_no_crawler_module(directory):
    modules = read_log(directory, "swarm-worker", "module")
    assert "swarm.worker.run" in modules
    assert [name for name in modules if ".crawler." in name] == []


def test_root_and_worker_share_their_imports(directory):
    for program in ("swarm-root", "swarm-worker"):
        assert "swarm.model" not in read_log(directory, program, "module")
