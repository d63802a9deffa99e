"""The groups of tests that stay in one process under ``--dist=loadgroup``."""

import pytest


def pytest_itemcollected(item):
    """Keep the users of a file's module fixtures together, because each process would create those again."""
    definitions = item._fixtureinfo.name2fixturedefs.values()
    if any(overrides[-1].scope == "module" for overrides in definitions) and not item.get_closest_marker("xdist_group"):
        item.add_marker(pytest.mark.xdist_group(item.location[0]))
