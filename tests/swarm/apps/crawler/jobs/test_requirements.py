"""Tests for the options of ``swarm submit`` that select workers."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.jobs.crawls import build_template
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.resume import compute_key
from swarm.wire import Requires


@pytest.mark.parametrize("option", ["region", "profile"])
def test_requirement_reaches_the_tasks_and_makes_another_job(option: str) -> None:
    eu, us = (JobDefinition("submit", ("https://shop.example/",), {option: name}) for name in ("eu", "us"))
    assert build_template(eu)["requires"] == Requires(**{option: "eu"})
    assert compute_key(eu, None) != compute_key(us, None)
