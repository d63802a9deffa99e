"""A check that costly tests are marked ``slow``, which keeps ``scripts/test`` short."""

import os
import sys

import pytest
from hypothesis import strategies

#: Whichever test happens to come first pays for importing a library such as scikit-learn.
IMPORT_ALLOWANCE_S = 10


def pytest_addoption(parser):
    parser.addoption("--cpu-limit", type=float, metavar="SECONDS", help="fail a quick test that needs more CPU time")


def pytest_collection_finish(session):
    if session.config.getoption("cpu_limit"):
        strategies.text().validate()  # the first test that uses text would otherwise build the Unicode tables


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    limit_s = item.config.getoption("cpu_limit")
    if not limit_s or item.get_closest_marker("slow") or item.get_closest_marker("long"):
        return (yield)
    modules = len(sys.modules)
    before_s = _read_cpu_s()
    result = yield
    used_s = _read_cpu_s() - before_s
    if len(sys.modules) > modules:
        limit_s += IMPORT_ALLOWANCE_S
    if used_s > limit_s:
        pytest.fail(f"used {used_s:.1f} s of CPU time: make it cheaper, or add @pytest.mark.slow", pytrace=False)
    return result


def _read_cpu_s():
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system
