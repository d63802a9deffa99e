"""The limits on the jobs that a model defines.

A page's text may instruct the model, so tool arguments are untrusted. They can set only the options listed here, and
are never expanded: ``@FILE`` and ``${VARIABLE}`` are ordinary text.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import attrs

from swarm.apps.crawler.jobs.crawls import build_submission
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.web.transfer import host_and_port
from swarm.client.jobs.option_types import Kind, Option
from swarm.content.capture import HostUnreachable
from swarm.errors import MalformedInput
from swarm.wire import JobView
from swarm.wire.tasks import PUBLIC_ONLY_LABEL

# The options that a model may set. None of them names a file or another job, sends credentials, clicks a button or
# turns off a guard.
RENDER_OPTIONS: Final = ("render", "wait_for", "scroll")
FIELD_OPTIONS: Final = ("extract", "each", "auto", "markdown", "jsonld", "links", "require", *RENDER_OPTIONS)
CRAWL_OPTIONS: Final = (
    *FIELD_OPTIONS,
    *("extract_from", "next", "next_param", "ignore_total", "detail", "detail_extract", "unique"),
    *("scope", "include", "exclude", "depth", "max_pages"),
)
#: The start of the name of every job that a model starts. Tools refuse any other job.
JOB_PREFIX: Final = "mcp: "

_STRING: Final = {"type": "string"}
_SCHEMAS: Final[Mapping[Kind, Mapping[str, Any]]] = {
    Kind.TEXT: _STRING,
    Kind.INTEGER: {"type": "integer"},
    Kind.FLAG: {"type": "boolean"},
    Kind.LIST: {"type": "array", "items": _STRING},
    Kind.PAIRS: {"type": "object", "additionalProperties": _STRING},
}


@attrs.frozen
class Policy:
    """The job options on the server's command line, which apply to every job."""

    options: Mapping[str, Any]
    guard: Guard

    @property
    def max_pages(self) -> int:
        """The default and the maximum number of pages per job."""
        return int(self.options["max_pages"])

    def describe_options(self, names: Sequence[str]) -> dict[str, Any]:
        """Return the JSON Schemas of some job options, by their keys in a job file."""
        schemas = {OPTIONS[name].key: _describe_option(OPTIONS[name]) for name in names}
        if "max_pages" in names:
            schemas["max-pages"] |= {"default": self.max_pages, "maximum": self.max_pages}
        return schemas

    async def define_job(self, urls: Sequence[str], arguments: Mapping[str, Any]) -> JobDefinition:
        """Define a crawl from arguments that match ``describe_options``. Without fields, it extracts Markdown.

        Raises:
            MalformedInput: An argument is invalid, or a URL has a forbidden address.
        """
        values = {OPTIONS[name].key: value for name, value in self.options.items()} | dict(arguments)
        if not any(values.get(key) for key in ("extract", "each", "auto", "jsonld", "links")):
            values["markdown"] = True
        if not (self.guard.allow_private or self.guard.allow_unresolved):
            # Only the worker sees where redirects and links lead, and what a name resolves to when it connects.
            values["label"] = [*values.get("label", ()), PUBLIC_ONLY_LABEL]
        submission = build_submission(JobDefinition("crawl", urls, values, interface="form"))
        if len(submission.tasks) > (limit := values.get("max-pages", self.max_pages)):  # a crawl fetches all of them
            raise MalformedInput(
                f"{len(submission.tasks)} urls exceed the limit of {limit} pages per job", hint="pass fewer urls"
            )
        for task in submission.tasks:
            try:
                await self.guard.vet_if_known(*host_and_port(task.urls[0]))
            except HostUnreachable as exc:
                hint = "only the user can allow private addresses, with: swarm mcp --allow-private"
                raise MalformedInput(exc.detail, hint=hint) from exc
        return JobDefinition("crawl", urls, values | {"name": f"{JOB_PREFIX}{submission.name}"}, interface="form")


def is_mcp_job(job: JobView, owner: str) -> bool:
    """Return whether a model started a job with an owner's API key."""
    return job.owner == owner and (job.name or "").startswith(JOB_PREFIX)


def _describe_option(option: Option) -> dict[str, Any]:
    schema = {**_SCHEMAS[option.kind], "description": option.help}
    if choices := option.list_choices():
        schema["enum"] = list(choices)
    if option.default is not None:
        schema["default"] = option.default
    return schema
