"""A paid crawl needs a budget or a page limit, in every interface."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from rendezvous.dashboard.start import CrawlForm
from swarm.apps.crawler.jobs.crawls import build_new_crawl
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.client.jobs.validation import InvalidOption
from tests.rendezvous.api.requester.test_allowance_routes import paid_api

SITE = "https://site.test/"
PAGE = {"kind": "crawl-page", "urls": [SITE], "reward_wei": "5"}
UNLIMITED = {"tasks": [PAGE], "crawl": {"start": [SITE]}}


@pytest.mark.parametrize(
    ("limit", "is_accepted"),
    [({}, False), ({"budget_wei": "50"}, True), ({"crawl": {"start": [SITE], "max_pages": 10}}, True)],
)
async def test_root_needs_a_limit_for_jobs_and_schedules(
    tmp_path: Path, limit: dict[str, Any], is_accepted: bool
) -> None:
    submission = UNLIMITED | limit
    async with paid_api(tmp_path) as api:
        job = await api.operator.post("/v1/tasks", submission)
        schedule = await api.operator.post("/v1/schedules", {"name": "a", "cron": "@daily", "submission": submission})

    for response in (job, schedule):
        assert (response.status < 300, "no_spending_limit" in str(response.body)) == (is_accepted, not is_accepted)


@pytest.mark.parametrize(
    ("job", "message"),
    [
        (JobDefinition("crawl", [SITE], {"reward": "1gwei"}, interface="python"), "needs budget, or a max_pages"),
        (CrawlForm(url=SITE, more={"reward": "1gwei"}).job(), "needs budget, or a max-pages"),
        (JobDefinition("submit", (), {"reward": "1gwei"}), "a paid spider needs --budget"),
    ],
)
def test_error_names_the_options_of_the_interface(job: JobDefinition, message: str) -> None:
    with pytest.raises(InvalidOption, match=message):
        build_new_crawl(job)
