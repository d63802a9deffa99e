"""Submission of a crawl from its rules and spec, without following it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from swarm.apps.crawler.jobs.crawls import submission_of
from swarm.client import Client
from swarm.client.jobs.runner import list_job_options
from swarm.errors import IncompleteRun
from swarm.wire import AcceptedBy, CrawlRules


def start_crawl(
    client: Client, rules: CrawlRules, spec: Mapping[str, Any], *, acceptance: AcceptedBy | None = None, **options: Any
) -> str:
    """Submit a crawl's start URLs and return the job ID. ``options`` are those of ``submission_of``."""
    submission = replace(submission_of(rules, spec, **options), acceptance=acceptance)
    return client.submit(submission.tasks, name=submission.name, **list_job_options(submission)).job


def read_incomplete(rows: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the rows of a call of ``crawl()``, which must then raise ``IncompleteRun``."""
    delivered: list[dict[str, Any]] = []
    try:
        delivered.extend(rows)
    except IncompleteRun:
        return delivered
    raise AssertionError("the crawl is complete")
