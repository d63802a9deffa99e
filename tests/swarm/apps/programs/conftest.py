"""Fixtures for the tests that run ``swarm python``."""

import pytest


@pytest.fixture(scope="session")
def shared_cache(tmp_path_factory):
    """A value for ``XDG_CACHE_HOME``, with which only the first run prepares the runtime directory."""
    return str(tmp_path_factory.mktemp("cache"))
