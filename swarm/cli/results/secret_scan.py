"""A search for reasons not to publish a job. It covers the job's metadata, but not its pages and rows."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

import msgspec

from swarm.apps.crawler.outputs.columns import columns_of
from swarm.content.url_keys import find_possible_key
from swarm.stored_text import names_proxy
from swarm.system.text.secrets import ACCESS_TOKEN, URL_CREDENTIALS, is_sensitive_name

if TYPE_CHECKING:
    from swarm.content.manifest import Manifest, UrlOutcome
    from swarm.protocol.archives import ArchivedTask
    from swarm.wire import JobView

#: Findings of further kinds are only counted.
MAX_FINDINGS: Final = 10
#: Content delivery networks use these headers to name cache entries.
_CACHE_HEADER: Final = re.compile("(?:surrogate|cache)-?key", re.IGNORECASE)


class SecretScan:
    """The findings in one job. They name a secret and a task that has it, but never its value."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._examples: dict[str, str] = {}
        self._columns: set[str] = set()

    def inspect_task(self, task: ArchivedTask, manifest: Manifest | None) -> None:
        input_rows, _ = columns_of(task.meta)
        self._columns.update(*input_rows)
        for finding in dict.fromkeys(_inspect_task(task, manifest)):
            is_listed = finding in self._counts or len(self._counts) < MAX_FINDINGS
            key = finding if is_listed else "other possible secrets"
            self._counts[key] += 1
            self._examples.setdefault(key, task.task)

    def describe(self, job: JobView) -> list[str]:
        """Return a line for each kind of finding, including those in the job's summary."""
        lines = [
            f"{finding}: task {self._examples[finding]}" + (f" and {count - 1} more" if count > 1 else "")
            for finding, count in self._counts.items()
        ]
        if self._columns:  # no search can tell a customer's name from a product's
            columns = ", ".join(map(repr, sorted(self._columns)[:MAX_FINDINGS]))
            lines.append(f"the rows have columns from the URL list, which workers do not get: {columns}")
        if job.trusted_only:
            lines.append("the job was restricted to trusted workers")
        names = dict.fromkeys(_search(msgspec.to_builtins(job)))
        return lines + [f"the job's name, crawl rules or warnings contain {name}" for name in names]


def _inspect_task(task: ArchivedTask, manifest: Manifest | None) -> Iterator[str]:
    if task.has_credentials:
        yield "a request used cookies, a login, a custom header or a worker's profile"
    yield from (f"a URL contains {name}" for name in _search([task.urls, task.spec.extract_from]))
    yield from (f"meta or an input column contains {name}" for name in _search([task.meta, manifest and manifest.meta]))
    yield from (f"an error message contains {name}" for name in _search([task.detail, task.report]))
    for outcome in manifest.outcomes if manifest else ():
        yield from _inspect_outcome(outcome)
        yield from (f"a call's output contains {name}" for name in _search(outcome.output))


def _inspect_outcome(outcome: UrlOutcome) -> Iterator[str]:
    urls = dict.fromkeys([outcome.url, outcome.final_url, *(response.url for response in outcome.answers)])
    yield from (f"a URL contains {name}" for name in _search([*urls]))
    warnings = outcome.rendering.warnings if outcome.rendering else ()
    yield from (f"an error message contains {name}" for name in _search([outcome.detail, warnings]))
    if names_proxy(outcome.detail):
        yield "an error message contains the address of a proxy"
    if outcome.change == "gone" and (outcome.body or outcome.records):
        yield "a removed page has content from an earlier crawl, which may have used credentials"
    for response in outcome.answers:
        if response.method not in ("GET", "HEAD"):
            yield "a request had a body, which may have contained credentials"
        for header, _, value in (line.partition(":") for line in response.head.splitlines()[1:]):
            if is_sensitive_name(header) and not _CACHE_HEADER.search(header):
                yield f"a response has the header '{header}'"
            yield from (f"a response header contains {name}" for name in _search(value))


def _search(value: object) -> Iterator[str]:
    """Yield a description of each possible secret in a JSON value."""
    if isinstance(value, str):
        if URL_CREDENTIALS.search(value) or URL_CREDENTIALS.search(unquote(value)):
            yield "'credentials'"
        elif name := find_possible_key(value):
            yield f"'{name}'"
        elif ACCESS_TOKEN.search(value):
            yield "an access token"
    elif isinstance(value, dict):
        for key, item in value.items():
            if item not in (None, "") and is_sensitive_name(key.strip().replace(" ", "_")):
                yield f"'{key}'"
            yield from _search([key, item])
    elif isinstance(value, (list, tuple)):
        for item in value:
            yield from _search(item)
