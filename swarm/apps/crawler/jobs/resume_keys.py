"""The keys under which earlier releases stored interrupted jobs. Never change what these functions hash."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final

import msgspec

from swarm.apps.crawler.extract import fields
from swarm.apps.crawler.jobs.crawls import UrlList, build_rules, build_template
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.resume import ResumeFile
from swarm.client.client import Client
from swarm.client.jobs.option_types import Part
from swarm.client.jobs.runner import TOKEN_PREFIX
from swarm.errors import MalformedInput
from swarm.wire import CrawlRules, RequestOptions, Requires, Submission, encode

#: The keys contain these rules even at their defaults, and newer ones only if they are set.
_ORIGINAL_RULES: Final = ("start", "scope", "include", "exclude", "depth", "max_pages", "since")
#: The number of recent jobs in which an interrupted one is looked for.
_MAX_SEARCHED_JOBS: Final = 1_000


def rules_key(rules: CrawlRules) -> str:
    defaults = type(rules)(start=rules.start)
    changed = {name for name in rules.__struct_fields__ if getattr(rules, name) != getattr(defaults, name)}
    names = [*_ORIGINAL_RULES, *sorted(changed.difference(_ORIGINAL_RULES))]
    arguments = ", ".join(f"{name}={getattr(rules, name)!r}" for name in names)
    return f"CrawlRules({arguments})"


def find_crawl(job: JobDefinition, request: RequestOptions | None) -> ResumeFile:
    """Return the file of ``swarm crawl``."""
    key: list[object] = [rules_key(build_rules(job)), repr(job.spec)]
    if request is not None:
        key.append(encode(request))
    options = job.options
    if options.labels or options.reward_wei:
        key.append(encode((options.labels, str(options.reward_wei), str(options.budget_wei), options.settle)))
    if job.example:
        key.append(job.example)
    if job.options.trusted_only:
        key.append("trusted-only")
    return ResumeFile.of(key, os.environ)


def find_calls(job: JobDefinition, options: Mapping[str, Any], request: Mapping[str, Any] | None) -> list[ResumeFile]:
    """Return the files of ``crawl()``. If the call had ``rules=``, its key has them as they were passed, with lists."""
    rules = build_rules(job)
    passed = {name: value for name, value in options.items() if name in rules.__struct_fields__}
    rest = [repr(job.spec), repr(request), *filter(None, [job.example, job.options.trusted_only])]
    variants = (msgspec.structs.replace(rules, **passed), rules)
    return [ResumeFile.of(["crawl()", rules_key(variant), *rest], os.environ) for variant in variants]


def find_spider(job: JobDefinition, arguments: Sequence[str]) -> ResumeFile:
    """Return the file of ``swarm runspider``."""
    key = ["runspider", os.getcwd(), list(arguments), job.options.labels, *map(job.values.get, ("budget", "settle"))]
    return ResumeFile.of([*key, *filter(None, [job.options.trusted_only])], os.environ)


def adopt_list(
    job: JobDefinition, request: RequestOptions | None, urls: UrlList, name: str | None, token_file: Path
) -> ResumeFile | None:
    """Move the token of ``swarm submit`` to ``token_file``, and return its resume file."""
    if not any(token_file.parent.parent.glob("*/*")):  # nothing is unfinished, so do not read the list again
        return None
    template = build_template(job) | {"requires": _build_stored_requirements(job)}
    choices = [repr(template).replace(", trusted=False)", ")"), str(job.options.budget_wei)]
    if job.options.settle:
        choices.append(job.options.settle)
    if job.options.trusted_only:
        choices.append("trusted-only")
    if request is not None:
        choices.append(encode(request).decode())
    fingerprints = (f"{url} {rows}" if rows else url for url, rows in urls.texts())
    token, first_token = name_tokens(name, chain(fingerprints, choices), os.environ)
    for file_name in (token, first_token):
        with suppress(FileNotFoundError):
            token_file.with_name(file_name).replace(token_file)
    return ResumeFile.of((token, job.output), os.environ, legacy_parts=(first_token, job.output))


def restore_labels(submission: Submission, job: JobDefinition, token_file: Path) -> Submission:
    """Give an interrupted list the labels with which it began. Other ones would create a second job."""
    if token_file.read_text().startswith(TOKEN_PREFIX):
        return submission
    requires = _build_stored_requirements(job)
    tasks = (msgspec.structs.replace(task, requires=requires) for task in submission.tasks)
    return msgspec.structs.replace(submission, tasks=tasks)


def _build_stored_requirements(job: JobDefinition) -> Requires:
    """Return the requirements of a list that was stored before 0.8.0, with a label for each feature that it uses."""
    spec = job.spec if job.extract else job.select(Part.SPEC)
    texts = [text for text in (spec.get("each"), *spec.get("extract", {}).values()) if text]
    filters = {keyword for text in texts for keyword, _ in fields.split_filters(text)}
    is_plain = all(fields.selector_of(text) == text and not fields.source_of(text) for text in texts)
    uses = {
        "fields": not is_plain or spec.get("schema"),
        "markdown": fields.wants_markdown(texts),
        "element-markdown": fields.MARKDOWN in filters,
        "values": fields.TEXT in filters or fields.NUMBER in filters,
        "lists": fields.ALL in filters,
        "auto": any(fields.source_of(text) == fields.AUTO for text in texts),
        "selectors": any(map(_has_extended_selector, texts)),
        "embedded": any(map(fields.split_embedded, texts)),
        "purpose": spec.get("purpose"),
        "render": spec.get("render"),
    }
    labels = (*job.options.labels, *(label for label, is_used in uses.items() if is_used))
    return Requires(profile=job.profile, region=job.region, labels=labels)


def _has_extended_selector(text: str) -> bool:
    with suppress(MalformedInput):
        selector = fields.read_field("field", text).selector
        return selector is not None and selector.is_extended
    return False


def find_list_name(client: Client, urls: UrlList, host: str | None) -> str | None:
    """Return the name of an interrupted list of arguments: its host, or None if release e9e74c0 submitted it.

    The name is part of the idempotency key, so another one would create a second job.
    """
    if host is None:
        return None
    first_url, _ = next(urls.texts())
    for job in islice(client.jobs(), _MAX_SEARCHED_JOBS):
        if job.name in (None, host) and any(first_url in task.urls for task in islice(client.tasks(job=job.id), 1)):
            return job.name
    return host


def name_tokens(name: str | None, parts: Iterable[str], environment: Mapping[str, str]) -> list[str]:
    """Return a token's file name, and the one of the first releases, which depended on ``SWARM_URL``."""
    digests = [hashlib.sha256(f"{url}\n{name}\n".encode()) for url in (None, environment.get("SWARM_URL"))]
    for part in parts:
        for digest in digests:
            digest.update(part.encode() + b"\n")
    return [digest.hexdigest()[:32] for digest in digests]
