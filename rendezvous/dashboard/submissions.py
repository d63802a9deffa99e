"""Reconstruction of a crawl's submission, so that it can be cloned or shown as a command."""

from __future__ import annotations

import msgspec

from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader
from rendezvous.ledger.reader import LedgerReader
from swarm.client.jobs.limits import field_constraints
from swarm.model import JobId
from swarm.wire import LAST, NewTask, Submission


def read_submission(reader: LedgerReader, job: JobId) -> Submission | None:
    """Return a submission that repeats a crawl, without its request options. Return None if the job is not a crawl."""
    view, tasks = reader.job(job), reader.tasks(None, job, limit=1).items
    if view is None or view.crawl is None or not tasks:
        return None
    first, rules = tasks[0], view.crawl.rules
    task = NewTask(
        kind=first.kind, urls=first.urls, spec=first.spec, requires=first.requires, reward_wei=first.reward_wei
    )
    if first.expires_at is not None:
        lifetime_s = first.expires_at - first.created_at  # downtime may have extended it beyond the limit
        task = msgspec.structs.replace(
            task, expires_in_s=min(lifetime_s, field_constraints(NewTask, "expires_in_s").le)
        )
    return Submission(
        tasks=(task,),
        name=view.name,
        crawl=msgspec.structs.replace(rules, since=rules.since and LAST),  # the root has replaced "last" with a job ID
        settle=view.settle,
        acceptance=view.acceptance,
        trusted_only=view.trusted_only,
        **CrawlReader(reader).crawl_settings(job),
    )
