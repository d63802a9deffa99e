"""A report of the CPU time of each test file, including the processes that its tests start.

``os.times`` would omit the forks of the harness's servers, so this adds up the whole tree of processes. It misses those
that nobody has waited for, such as the processes in a killed sandbox.
"""

import collections
import contextlib

import psutil
import pytest

MIN_LISTED_S = 1


def pytest_addoption(parser):
    parser.addoption("--cpu-report", action="store_true", help="list the CPU time of each file and its subprocesses")


def pytest_configure(config):
    if config.getoption("cpu_report"):
        config.pluginmanager.register(CpuReport())


def measure_tree_s():
    """Return the CPU time of this process, its descendants, and the children for which those have waited."""
    total_s = 0.0
    for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
        with contextlib.suppress(psutil.Error):  # it has ended
            times = process.cpu_times()
            total_s += times.user + times.system + times.children_user + times.children_system
    return total_s


class CpuReport:
    """The totals by file. Shared servers are charged to the file that is running."""

    def __init__(self):
        self._reported_s = 0.0
        self._ends_file = False
        self._by_file = collections.Counter()

    def pytest_collection_finish(self):
        self._reported_s = measure_tree_s()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item, nextitem):
        self._ends_file = nextitem is None or nextitem.path != item.path

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        if self._ends_file and report.when == "teardown":
            now_s = measure_tree_s()
            report.cpu_s = max(0, now_s - self._reported_s)  # pytest-xdist sends this to its main process
            self._reported_s = now_s
        return report

    def pytest_runtest_logreport(self, report):
        self._by_file[report.fspath] += getattr(report, "cpu_s", 0)

    def pytest_terminal_summary(self, terminalreporter):
        rows = [(name, cpu_s) for name, cpu_s in self._by_file.most_common() if cpu_s >= MIN_LISTED_S]
        rows.append(("other files", self._by_file.total() - sum(cpu_s for _, cpu_s in rows)))
        rows.append(("total, without collection", self._by_file.total()))
        terminalreporter.section("CPU time, including subprocesses")
        for name, cpu_s in rows:
            terminalreporter.line(f"{cpu_s:7.1f} s  {name}")
