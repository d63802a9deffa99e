"""A record of the tests that have passed, with which an interrupted run continues."""

from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--passed-file", type=Path, help="leave out the tests in this file, and add those that pass")


def pytest_configure(config):
    if path := config.getoption("passed_file"):
        # A process that replaces a crashed one must collect the same tests, although the file has grown since.
        passed = config.workerinput["passed"] if hasattr(config, "workerinput") else set(path.read_text().splitlines())
        config.pluginmanager.register(Progress(path, passed))


class Progress:
    def __init__(self, path, passed):
        self._path = path
        self._passed = passed
        self._passed_call = None

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        node.workerinput["passed"] = self._passed

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, items):
        yield  # pytest-xdist adds groups to the IDs
        items[:] = [item for item in items if repr(item.nodeid) not in self._passed]

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        if report.passed and report.when == "call":
            self._passed_call = item
        if report.passed and report.when == "teardown" and self._passed_call is item:
            with self._path.open("a") as file:
                file.write(f"{item.nodeid!r}\n")  # the quotes keep a truncated line from naming another test
        return report
