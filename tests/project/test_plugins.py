"""The plugins that decide which tests run."""

import os
import re
import subprocess
import sys
import textwrap

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT

pytestmark = pytest.mark.slow

#: ``cpu_limit`` imports Hypothesis, so only its own test loads it.
OWN_PLUGINS = ("services", "selection", "groups", "progress", "cpu_report")
PLUGINS = ["xdist.plugin", *(f"tests.plugins.{name}" for name in OWN_PLUGINS)]
KINDS = """
    @pytest.fixture
    def server(needs_redis): ...
    @pytest.fixture
    def queue(server): ...
    def test_quick(): ...
    def test_service(queue): ...
    @pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.slow)])
    def test_sizes(size): ...
    @pytest.mark.slow
    @pytest.mark.smoke
    def test_smoke(): ...
    @pytest.mark.exhaustive
    def test_seed(): ...
"""


@pytest.fixture
def run_tests(tmp_path):
    """Run tests on a machine without Redis. Return the outcome of each by name, and the output."""
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = slow\n smoke\n exhaustive\n long\n")
    environment = os.environ | {"PATH": "", "PYTHONPATH": str(PROJECT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def run(source, *options):
        (tmp_path / "test_it.py").write_text("import os, time, pytest\n" + textwrap.dedent(source))
        command = [sys.executable, "-m", "pytest", "-rA", *(f"-p{name}" for name in PLUGINS), *options]
        output = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False
        ).stdout
        results = (line.split()[:2] for line in output.splitlines() if line.startswith(("PASSED", "FAILED", "ERROR")))
        return {name.partition("::test_")[2]: outcome for outcome, name in results}, output

    return run


def test_the_default_run_counts_what_it_leaves_out(run_tests):
    outcomes, output = run_tests(KINDS, "-n2", "-m", "not long", "--count-left-out")
    assert outcomes == {"quick": "PASSED", "sizes[1]": "PASSED", "smoke": "PASSED"}
    assert output.splitlines()[-5:] == [
        "3 tests were left out:",
        "      1 need a service, such as PostgreSQL, a browser or a sandbox",
        "      1 are slow",
        "      1 are run only before a release",
        "To run every test and check, as root: ./scripts/test --all",
    ]


@pytest.mark.parametrize(
    ("options", "expected"),
    [pytest.param((), {}, marks=pytest.mark.exhaustive), (("--require-services",), {"service": "ERROR"})],
)
def test_a_missing_service_is_named(run_tests, options, expected):
    outcomes, output = run_tests(KINDS, "-m", "redis", *options)
    assert outcomes == expected
    assert "sudo apt-get install redis-server" in output


@pytest.mark.exhaustive
def test_an_interrupted_run_continues_with_all_tests_that_have_not_passed(run_tests, tmp_path):
    source = """
        @pytest.fixture
        def broken():
            yield
            raise OSError
        def test_passed(): ...
        def test_failed(): raise OSError
        def test_teardown(broken): ...
        def test_killed():
            if not os.path.exists("killed"):
                os.mkdir("killed")
                os._exit(1)
        def test_later(): ...
    """
    (tmp_path / "passed").touch()
    first, _ = run_tests(source, "-n1", "--passed-file=passed")
    outcomes, _ = run_tests(source, "-n1", "--passed-file=passed")
    assert (first["killed"], first["later"]) == ("FAILED", "PASSED")
    assert outcomes == {"failed": "FAILED", "teardown": "ERROR", "killed": "PASSED"}


@pytest.mark.exhaustive
def test_a_module_fixture_is_created_in_only_one_process(run_tests):
    source = """
        @pytest.fixture(scope="module")
        def server(): os.mkdir("created")
        @pytest.mark.parametrize("number", range(4))
        def test_served(server, number): ...
    """
    outcomes, _ = run_tests(source, "-n2", "--dist=loadgroup")
    assert list(outcomes.values()) == ["PASSED"] * 4


@pytest.mark.exhaustive
def test_a_costly_test_must_be_marked(run_tests):
    source = """
        def test_costly():
            end = time.process_time() + 0.2
            while time.process_time() < end: ...
        @pytest.mark.slow
        def test_marked(): test_costly()
    """
    outcomes, output = run_tests(source, "-ptests.plugins.cpu_limit", "--cpu-limit=0.1")
    assert outcomes == {"costly": "FAILED", "marked": "PASSED"}
    assert "add @pytest.mark.slow" in output


@pytest.mark.exhaustive
def test_a_file_is_charged_for_a_server_that_is_still_running(run_tests):
    source = """
        def test_server():
            ready, report = os.pipe()
            if os.fork() == 0:
                while time.process_time() < 1.1: ...
                os.write(report, b"1")
                time.sleep(2)
                os._exit(0)
            os.read(ready, 1)
    """
    _, output = run_tests(source, "-n1", "--cpu-report")
    figures = {name: float(seconds) for seconds, name in re.findall(r"([\d.]+) s  (.+)", output)}
    assert 1 <= figures["test_it.py"] <= figures["total, without collection"]
