"""Verbs that mean an action only in some parts of a URL."""

import pytest

from swarm.apps.crawler.extract.actions import is_action_url


@pytest.mark.parametrize("path", ["/tickets/3/?take", "/t?id=3&subscribe", "/p?do=unpublish&id=3", "/p?action=upvote"])
def test_verb_as_a_flag_or_an_action_is_a_command(path):
    assert is_action_url(f"https://example.com{path}")


@pytest.mark.parametrize("path", ["/watch?v=3", "/items?take=20", "/search?q=lock", "/t?closed", "/p?action=view"])
def test_verb_elsewhere_is_an_ordinary_word(path):
    assert not is_action_url(f"https://example.com{path}")
