"""Conversion between a job's definition and its submission."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol, cast

import msgspec

from swarm.apps.crawler.extract.fields import MARKDOWN, wants_markdown
from swarm.apps.crawler.jobs.auto import collapse_auto
from swarm.apps.crawler.jobs.definition import JobDefinition, format_arguments
from swarm.apps.crawler.jobs.options import OPTIONS, list_spec_keys, options_of
from swarm.apps.crawler.jobs.steps import build_meta, check_steps, list_selectors
from swarm.client.jobs.job_options import MAX_NAME_CHARS
from swarm.client.jobs.limits import check_limit
from swarm.client.jobs.option_types import Affects, Part
from swarm.client.jobs.validation import InvalidOption
from swarm.content.manifest import RENDER_LABEL
from swarm.errors import ConfigurationError, MalformedInput
from swarm.eth.amounts import show_wei
from swarm.model import PURPOSE_KINDS
from swarm.system.net.urls import canonical, host_of, with_scheme
from swarm.system.text import shell
from swarm.wire import (
    LOGIN_LABEL,
    MAX_META_BYTES,
    REQUEST_DIGEST_KEY,
    REQUESTS_LABEL,
    CrawlRules,
    NewTask,
    RequestOptions,
    Requires,
    Submission,
    encode,
)
from swarm.wire.tasks import DEFAULT_MAX_PAGES, RETIRED_LABELS, lacks_spending_limit

#: The default time limit for a crawl.
MAX_TIME_S: Final = JobDefinition("crawl", (), {}).max_time
#: A rendered page waits for a tab, and for the rate limit on each of its requests. A large file takes as long.
RENDER_MAX_RUN_S: Final = 900.0
_EXAMPLE_PAGES: Final = 1_000


class UrlList(Protocol):
    """A list of URLs with their extra columns. It may not fit in memory."""

    def __iter__(self) -> Iterator[tuple[str, list[dict[str, str]]]]: ...

    def texts(self) -> Iterator[tuple[str, str]]:
        """Yield each URL with its columns as text."""


def normalize_start_urls(urls: Iterable[str], *, keep_routes: bool = False) -> tuple[str, ...]:
    """Normalise and deduplicate start URLs, adding a scheme if one is missing.

    Raises:
        MalformedInput: A URL is invalid.
    """
    from swarm.apps.crawler.links.scope import strip_visitor_parameters

    starts = (canonical(url if "://" in url else with_scheme(url), keep_route=keep_routes) for url in urls)
    return tuple(dict.fromkeys(strip_visitor_parameters(url, keep_session=True) for url in starts))


def build_rules(job: JobDefinition) -> CrawlRules:
    """Return a crawl's rules, or raise ``InvalidOption`` if its URLs are invalid."""
    try:
        if not job.urls:
            raise MalformedInput("enter a start URL")
        start = normalize_start_urls(job.urls, keep_routes=bool(job.render))
        check_limit("URL", start, CrawlRules, "start")
    except (MalformedInput, ConfigurationError) as exc:
        raise InvalidOption("urls", str(exc), hint="example: https://example.com/") from exc
    has_steps = any(job[name] for name in list_spec_keys(Affects.STEPS))
    return CrawlRules(start=start, has_steps=has_steps, **job.select(Part.RULES))


def build_submission(
    job: JobDefinition,
    request: RequestOptions | None = None,
    *,
    default_name: str | None = None,
    urls: UrlList | None = None,
) -> Submission:
    """Build the submission of a crawl, a list or an open job, or raise ``InvalidOption``.

    The tasks of a list are an iterator over ``urls``, so that only ``Client.submit`` and schedules can send them. A job
    that is neither a crawl nor a list, such as a spider's, is open and starts without tasks.
    """
    options = job.options
    if urls is None:
        options.check_payment()
    if job.command == "crawl":
        check_steps(job, request)
        submission = submission_of(
            build_rules(job),
            job.spec,
            name=default_name,
            max_time_s=job.max_time,
            request=request,
            labels=options.labels,
            reward_wei=options.reward_wei,
        )
    else:
        tasks = () if urls is None else cast("tuple[NewTask, ...]", _iter_tasks(job, urls))
        submission = Submission(tasks=tasks, name=default_name, request=request)
    return msgspec.structs.replace(options.apply_to(submission), on_drop=job.on_drop)


def build_new_crawl(
    job: JobDefinition, request: RequestOptions | None = None, *, default_name: str | None = None
) -> Submission:
    """Build the submission of a crawl or a spider that is not being resumed, or raise ``InvalidOption``.

    The root also refuses a crawl without a spending limit, but it does not know the names of the user's options.
    """
    submission = build_submission(job, request, default_name=default_name)
    reward_wei = job.options.reward_wei
    budget, max_pages = job.spell(OPTIONS["budget"]), job.spell(OPTIONS["max_pages"])
    hint = f"for example, set {budget} to {show_wei(_EXAMPLE_PAGES * reward_wei)} for {_EXAMPLE_PAGES:,} pages"
    if lacks_spending_limit(submission):
        raise InvalidOption(
            "budget",
            f"a paid crawl needs {budget}, or a {max_pages} other than the default of {DEFAULT_MAX_PAGES}",
            hint=f"{hint}\nto allow about as many pages as the default, set {max_pages} to {DEFAULT_MAX_PAGES - 1}",
        )
    if submission.crawl is None and reward_wei and submission.budget_wei is None:
        raise InvalidOption("budget", f"a paid spider needs {budget}", hint=hint)
    return submission


def _iter_tasks(job: JobDefinition, urls: UrlList) -> Iterator[NewTask]:
    from swarm.apps.crawler.outputs.columns import with_columns

    template = build_template(job)
    metadata = template.pop("meta")
    for url, rows in urls:
        yield NewTask(urls=(url,), meta=with_columns(metadata, rows), **template)


def build_template(job: JobDefinition) -> dict[str, Any]:
    """Return the fields that all tasks of a list share. Their order is part of stored resume keys."""
    kind = job.kind or ("scrape" if job.extract else "fetch")
    if job.purpose and kind not in PURPOSE_KINDS:
        raise ConfigurationError(f"--purpose cannot be used with --kind {kind}", hint="use --kind fetch or scrape")
    if len(encode(job.meta)) > MAX_META_BYTES:
        raise ConfigurationError(f"--meta can be at most {MAX_META_BYTES} bytes in total")
    # The keys of --spec belong to the task kind, even if they have the names of options.
    labels = list_worker_labels(job.spec if job.extract else job.select(Part.SPEC))
    template = {
        "kind": kind,
        "spec": job.spec,
        "meta": job.meta,
        "priority": job.priority,
        "tier": job.tier,
        "requires": Requires(profile=job.profile, region=job.region, labels=(*job.options.labels, *labels)),
        **({"reward_wei": str(job.options.reward_wei)} if job.options.reward_wei else {}),
        **({"max_run_s": RENDER_MAX_RUN_S} if job.render else {}),
    }
    limits = {"max_run_s": job.timeout, "max_attempts": job.attempts}
    return template | {name: value for name, value in limits.items() if value is not None}


def submission_of(
    rules: CrawlRules,
    spec: Mapping[str, Any],
    *,
    name: str | None = None,
    max_time_s: float = MAX_TIME_S,
    request: RequestOptions | None = None,
    labels: Sequence[str] = (),
    reward_wei: int = 0,
) -> Submission:
    """Build the submission that starts a crawl. Linked pages inherit the labels and the reward."""
    template: dict[str, Any] = {
        "spec": {**spec, "sitemaps": rules.scope != "page"},
        "meta": build_meta(spec),
        "requires": Requires(labels=(*labels, *list_worker_labels(spec))),
        "expires_in_s": max_time_s,
        "reward_wei": str(reward_wei),
        **({"max_run_s": RENDER_MAX_RUN_S} if spec.get("render") or spec.get("download") else {}),
    }
    if request is not None and request.method == "GET":  # a POST is sent only to its task's site
        request = msgspec.structs.replace(request, sites=rules.start)
    return Submission(
        tasks=tuple(NewTask(kind="crawl-page", urls=(url,), **template) for url in rules.start),
        name=(name or host_of(rules.start[0]))[:MAX_NAME_CHARS],
        crawl=rules,
        request=request,
    )


def list_worker_labels(spec: Mapping[str, Any]) -> list[str]:
    """Return the labels of the optional abilities that a spec needs."""
    labels = []
    if wants_markdown(list_selectors(spec)):
        labels.append(MARKDOWN)
    if spec.get("render"):
        labels.append(RENDER_LABEL)
    return labels


def read_values(submission: Submission) -> dict[str, Any]:
    """Return the options of a submitted crawl that differ from their defaults. Request options are not included."""
    rules, task = submission.crawl, submission.tasks[0]
    implied_labels = {REQUESTS_LABEL, LOGIN_LABEL, *RETIRED_LABELS, *list_worker_labels(task.spec)}
    values = {
        **collapse_auto({option.name: task.spec.get(option.name) for option in options_of("crawl", Part.SPEC)}),
        **{option.name: getattr(rules, option.name) for option in options_of("crawl", Part.RULES)},
        "max_time": _format_duration(task.expires_in_s),
        "label": [label for label in task.requires.labels if label not in implied_labels],
        "trusted_only": submission.trusted_only,
        "trust_all_workers": submission.trust_all_workers,
        "on_drop": submission.on_drop != "warn" and submission.on_drop,
        "acceptance": submission.acceptance == "spot-check" and submission.acceptance,
    }
    if reward_wei := int(task.reward_wei):
        values["reward"] = show_wei(reward_wei)
        values["budget"] = submission.budget_wei and show_wei(int(submission.budget_wei))
        values["settle"] = submission.settle == "channel" and "channel"
    return {name: one for name, one in values.items() if (one or type(one) is int) and one != OPTIONS[name].default}


def format_command(submission: Submission) -> str:
    """Return the ``swarm crawl`` command for a crawl, with a placeholder for its request options."""
    start = submission.crawl.start if submission.crawl else ()
    values = read_values(submission) | (
        {"headers": ["@FILE"]} if REQUEST_DIGEST_KEY in submission.tasks[0].spec else {}
    )
    return shell.join(["swarm", "crawl", *start, *format_arguments(values)])


def _format_duration(duration_s: float) -> str:
    seconds = max(1, round(duration_s))
    units = (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1))
    return next(f"{seconds // unit_s}{unit}" for unit, unit_s in units if seconds % unit_s == 0)
