"""The marker ``long``, for the tests that ``scripts/test`` leaves out, and the count of those tests."""

import collections

import pytest

from tests.plugins.services import list_services

_left_out = collections.Counter()


def pytest_addoption(parser):
    parser.addoption("--count-left-out", action="store_true", help="end with the number of tests that were left out")


def pytest_itemcollected(item):
    if _find_reason(item) and not item.get_closest_marker("smoke"):
        item.add_marker("long")


def _find_reason(item):
    """Return why a test is not a quick one, as the end of "2 tests …"."""
    if item.get_closest_marker("exhaustive"):
        return "are run only before a release"
    if list_services(item):
        return "need a service, such as PostgreSQL, a browser or a sandbox"
    if item.get_closest_marker("slow"):
        return "are slow"
    return None


def pytest_deselected(items):
    _left_out.update(_find_reason(item) or "are quick" for item in items)


def pytest_sessionfinish(session):
    if hasattr(session.config, "workeroutput"):
        session.config.workeroutput["left_out"] = dict(_left_out)


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node):
    """Take the counts from one process of pytest-xdist. All of them collect the same tests."""
    if not _left_out:
        _left_out.update(getattr(node, "workeroutput", {}).get("left_out", {}))


def pytest_unconfigure(config):
    if not (config.getoption("count_left_out") and _left_out) or hasattr(config, "workeroutput"):
        return
    print(f"\n{_left_out.total():,} tests were left out:")
    for reason, count in _left_out.most_common():
        print(f"{count:7,} {reason}")
    print("To run every test and check, as root: ./scripts/test --all")
