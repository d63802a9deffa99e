"""A report of the CPU time of each test file, including all processes that its tests start.

``os.times`` would omit the forks of the harness's servers, killed sandboxes and other processes that the test does not
wait for. The kernel's task clock, which ``perf stat`` also reads, counts every descendant.
"""

import collections
import ctypes
import os
import platform
import struct
import sys

import pytest

_PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
_TYPE_SOFTWARE = 1
_TASK_CLOCK = 1
_INHERIT = 1 << 1
#: Ordinary users must set this flag. The task clock still includes system time.
_EXCLUDE_KERNEL = 1 << 5
_CLOSE_ON_EXEC = 1 << 3
_ATTRIBUTES = struct.Struct("=IIQ24xQ16x")
MIN_LISTED_S = 1


def pytest_addoption(parser):
    parser.addoption("--cpu-report", action="store_true", help="list the CPU time of each file and its subprocesses")


def pytest_configure(config):
    if config.getoption("cpu_report"):
        try:
            config.pluginmanager.register(CpuReport(open_task_clock()))
        except OSError as error:  # containers may forbid the call, which is no reason to fail the tests
            print(f"CPU time is not reported: perf_event_open: {error.strerror}", file=sys.stderr)


def open_task_clock():
    """Return a descriptor that counts the CPU time of this thread, and of all later threads and descendants."""
    attributes = _ATTRIBUTES.pack(_TYPE_SOFTWARE, _ATTRIBUTES.size, _TASK_CLOCK, _INHERIT | _EXCLUDE_KERNEL)
    this_thread, any_core, no_group = 0, -1, -1
    arguments = map(ctypes.c_long, (this_thread, any_core, no_group, _CLOSE_ON_EXEC))
    libc = ctypes.CDLL(None, use_errno=True)
    clock = libc.syscall(ctypes.c_long(_PERF_EVENT_OPEN[platform.machine()]), attributes, *arguments)
    if clock < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return clock


class CpuReport:
    """The totals by file. Shared servers are charged to the test that is running."""

    def __init__(self, clock):
        self._clock = clock
        self._reported_s = 0.0
        self._by_file = collections.Counter()

    def _read_s(self):
        return int.from_bytes(os.read(self._clock, 8), sys.byteorder) / 1e9

    def pytest_collection_finish(self):
        self._reported_s = self._read_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        now_s = self._read_s()
        report.cpu_s = now_s - self._reported_s  # pytest-xdist sends a report's attributes to its main process
        self._reported_s = now_s
        return report

    def pytest_runtest_logreport(self, report):
        self._by_file[report.fspath] += getattr(report, "cpu_s", 0)  # the report of a crash has none

    def pytest_terminal_summary(self, terminalreporter):
        total_s = self._read_s()
        rows = [(name, cpu_s) for name, cpu_s in self._by_file.most_common() if cpu_s >= MIN_LISTED_S]
        rows.append(("other files", self._by_file.total() - sum(cpu_s for _, cpu_s in rows)))
        rows.append(("collection and pytest's main process", total_s - self._by_file.total()))
        rows.append(("total", total_s))
        terminalreporter.section("CPU time, including subprocesses")
        for name, cpu_s in rows:
            terminalreporter.line(f"{cpu_s:7.1f} s  {name}")

    def pytest_unconfigure(self):
        os.close(self._clock)
