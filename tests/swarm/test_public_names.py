import sys

import pytest

import swarm


def test_a_name_whose_dependency_is_missing_says_what_to_install(monkeypatch):
    monkeypatch.setitem(sys.modules, "swarm.apps.crawler.crawling", None)
    with pytest.raises(ModuleNotFoundError, match=r"swarm\.crawl needs .*; install the project"):
        _ = swarm.crawl
