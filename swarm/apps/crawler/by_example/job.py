"""The replacement of a job's examples with selectors."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import anyio.from_thread
import attrs

from swarm.apps.crawler.by_example.evidence import gather_evidence
from swarm.apps.crawler.by_example.report import describe_learning, list_warnings
from swarm.apps.crawler.jobs.crawls import normalize_start_urls
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.apps.crawler.web.own_request import PLAIN
from swarm.client.jobs.validation import Interface, InvalidOption
from swarm.wire import RequestOptions


@attrs.frozen(kw_only=True)
class LearnedJob:
    """A job whose examples were replaced with selectors.

    Args:
        job: The new definition.
        report: Lines that tell what was learned and how it was checked.
        warnings: Reasons to doubt the selectors.
    """

    job: JobDefinition
    report: Sequence[str]
    warnings: Sequence[str]


def replace_examples(
    job: JobDefinition, fields: Mapping[str, str], each: str | None, *, interface: Interface = "command line"
) -> JobDefinition:
    """Return a job with fields instead of its examples, or raise ``InvalidOption``."""
    if repeated := [name for name in fields if name in job.extract]:
        options = " and ".join(job.spell(OPTIONS[name]) for name in ("example", "extract"))
        raise InvalidOption("example", f"the field {repeated[0]} is given in both {options}")
    values = job.values | {"example": None, "each": each, "extract": {**fields, **job.values.get("extract", {})}}
    return JobDefinition(job.command, job.urls, values, interface=interface)


def draft_job(job: JobDefinition, *, interface: Interface = "command line") -> JobDefinition:
    """Return a job with placeholder fields, so that its other options can be validated before any request."""
    return replace_examples(job, dict.fromkeys(job.example, "json:"), job.each, interface=interface)


def learn_selectors(
    job: JobDefinition,
    urls: Sequence[str],
    request: RequestOptions | None,
    *,
    check: bool = True,
    interface: Interface = "command line",
) -> LearnedJob:
    """Learn a job's fields from its examples.

    Args:
        job: A job with examples.
        urls: The page with the examples, followed by any others that the user named.
        request: The job's request options.
        check: Fetch a few similar pages, and prefer the selectors that hold there.
        interface: The origin of the job's options.

    Raises:
        InvalidOption: An example is not on the page.
        PageUnavailable: The page could not be fetched.
    """
    draft_job(job, interface=interface)
    urls = normalize_start_urls(urls, keep_routes=bool(job.render))
    gather = partial(gather_evidence, job, urls, request or PLAIN, check=check)
    with anyio.from_thread.start_blocking_portal("trio") as portal:  # the caller may have its own event loop
        evidence = portal.call(gather)
    chosen = evidence.choose_candidates()
    fields = {name: candidate.expression for name, candidate in chosen.items()}
    learned = replace_examples(job, fields, evidence.kind_options.get("each", evidence.each), interface=interface)
    if job.command == "crawl":  # only a crawl has extract_from
        learned = JobDefinition(job.command, job.urls, learned.values | evidence.kind_options, interface=interface)
    return LearnedJob(
        job=learned,
        report=list(describe_learning(evidence, fields, job, check=check)),
        warnings=list(list_warnings(evidence, chosen, job)),
    )
