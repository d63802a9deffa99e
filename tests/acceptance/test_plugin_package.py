"""The plugin package of the docs, installed with pip and run in a terminal."""

import csv
import re
import shutil
import subprocess
import sys

import pytest

from harness.preloaded import run
from harness.scene import PROJECT, command, until
from harness.terminal import COLUMNS, Terminal, read_screen

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("plugin_package")]

PACKAGE = PROJECT / "docs" / "examples" / "page-size"
LOCAL = ("--allow-private", "on", "--rate", "0")
SUBMIT = ("submit", "http://127.0.0.1:9/", "--kind", "measure")


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    target = tmp_path_factory.mktemp("installed")
    options = ("--no-index", "--no-build-isolation", "--no-compile", "--disable-pip-version-check")
    subprocess.run([sys.executable, "-m", "pip", "install", *options, "--target", target, PACKAGE], check=True)
    return target


@pytest.fixture
def env(installed, tmp_path):
    """The environment of a user who has installed the package and is not logged in."""
    shutil.copytree(installed, tmp_path / "site")
    homes = dict.fromkeys(("XDG_DATA_HOME", "XDG_STATE_HOME"), str(tmp_path))
    return homes | {"SWARM_PROFILE": str(tmp_path / "profile.json"), "PYTHONPATH": str(tmp_path / "site")}


def test_docs_show_the_whole_package():
    page = (PROJECT / "docs" / "embedding.md").read_text()

    assert all((PACKAGE / name).read_text() in page for name in ("pyproject.toml", "page_size.py"))


def test_plugin_measures_the_pages_of_a_crawl(scene, env, tmp_path):
    site, pages, sizes = scene.site("--pages", "2"), tmp_path / "pages.csv", tmp_path / "sizes.csv"

    refused = run("swarm", "crawl", site, "--kind", "measure", env=env)
    run("swarm", "crawl", site, "-o", str(pages), *LOCAL, env=env)
    read_screen([*command("swarm"), "submit", str(pages), "--kind", "measure", "-o", str(sizes), *LOCAL], env)

    assert refused.returncode == 2
    assert "swarm submit pages.csv --kind KIND" in refused.stderr
    expected = {row["_url"]: row["size_bytes"] for row in csv.DictReader(pages.read_text().splitlines())}
    assert len(expected) == 3
    assert {row["_url"]: row["bytes"] for row in csv.DictReader(sizes.read_text().splitlines())} == expected


def test_exception_is_shown_before_the_task_is_retried(env, tmp_path):
    (tmp_path / "site" / "page_size.py").write_text("def measure(task, tools):\n    return task.meta['price']\n")

    with Terminal([*command("swarm"), *SUBMIT, *LOCAL], env) as terminal:
        task = until(lambda: re.search(r"swarm show ([\w-]{36})", terminal.output), "the warning")[1]
        warning, shown = terminal.lines, read_screen([*command("swarm"), "show", task], env)

    start = warning.index("warning: a task of kind measure failed, and will be retried")
    assert warning[start + 1 : start + 3] == ["  page_size.py:2 in measure", "  KeyError: 'price'"]
    assert {"detail     KeyError: 'price'", "traceback  page_size.py:2 in measure"} <= set(shown)
    assert max(map(len, shown)) <= COLUMNS


def test_local_command_reports_a_wrong_signature(env, tmp_path):
    (tmp_path / "site" / "page_size.py").write_text("def measure(task):\n    pass\n")

    screen = " ".join(" ".join(read_screen([*command("swarm"), *SUBMIT], env)).split())

    assert "plugin page_size:measure: measure(task) cannot be called with (task, tools)" in screen
    assert "uninstall page-size" in screen


def test_local_command_reports_a_failed_import(env, tmp_path):
    (tmp_path / "site" / "page_size.py").write_text("import absent\n")

    with Terminal([*command("swarm"), *SUBMIT], env) as terminal:
        until(lambda: "they will wait" in terminal.output, "the warnings")

    assert "skipped: failed to load: ModuleNotFoundError: No module named 'absent'" in " ".join(terminal.output.split())
