"""Validation of the options for pagination, detail pages, downloads and unique rows."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.client.jobs.validation import InvalidOption
from swarm.content.steps import DETAIL_URL, JOIN_KEY, Join, read_increment
from swarm.errors import MalformedInput
from swarm.wire import RequestOptions

_ONLY_NEXT: Final = "a crawl with pagination follows no other links"
_NO_COMPARISON: Final = "its rows cannot be compared page by page"
#: Options that cannot be combined, and why.
_CONFLICTS: Final = (
    (("next",), ("next_param",), "both choose the next page"),
    (("next", "next_param"), ("scope", "include", "follow_nofollow", "extract_from"), _ONLY_NEXT),
    (("next", "next_param", "detail", "download", "unique"), ("since",), _NO_COMPARISON),
    (("detail",), ("schema",), "rows are validated before their detail pages are fetched"),
)


def check_steps(job: JobDefinition, request: RequestOptions | None) -> None:
    """Raise ``InvalidOption`` if a crawl's options are inconsistent."""

    def spell(name: str) -> str:
        return job.spell(OPTIONS[name])

    given = {name for name in job.values if job[name] and job[name] != OPTIONS[name].default}
    for names, others, reason in _CONFLICTS:
        for name, other in ((name, other) for name in names for other in others if {name, other} <= given):
            raise InvalidOption(other, f"{spell(other)} cannot be used with {spell(name)}: {reason}")
    if request is not None and request.method != "GET":
        if not job.next_param:
            hint = f"for a single request, use: swarm submit URL {OPTIONS['body'].flag} …"
            raise InvalidOption("body", f"a crawl with a request body requires {spell('next_param')}", hint=hint)
        _check_body(request.body)
    if job.detail:
        if not job.extract:
            raise InvalidOption("detail", f"{spell('detail')} requires {spell('extract')}")
        _check_selectors(job, "detail", {"detail": job.detail}, each=job.each)
        _check_selectors(job, "detail_extract", job.detail_extract)
    if job.next:
        _check_selectors(job, "next", {"next": job.next})
    if cursors := {name: text for name, text in job.next_param.items() if not read_increment(text)}:
        _check_selectors(job, "next_param", cursors)

    fields = [*job.extract, *job.detail_extract]
    for name in job.detail_extract:
        if name in job.extract or name.startswith("_"):
            raise InvalidOption("detail_extract", f"{spell('detail_extract')} {name}: this name is already in use")
    key_fields = [*fields, DETAIL_URL] if job.detail else fields
    for option, chosen, known in (("download", job.download, fields), ("unique", job.unique, key_fields)):
        if unknown := [name for name in chosen if name not in known]:
            message = f"{spell(option)} {unknown[0]} is not an extracted field"
            raise InvalidOption(option, message, hint=f"available fields: {', '.join(known)}")
    if taken := [name for name in job.download if f"{name}_path" in fields]:
        raise InvalidOption("download", f"{spell('download')} {taken[0]} would replace the field {taken[0]}_path")


def _check_body(body: bytes) -> None:
    from swarm.apps.crawler.web.parameters import update_body

    try:
        update_body(body, {})
    except MalformedInput as exc:
        raise InvalidOption("body", f"invalid request body: {exc}") from exc


def _check_selectors(job: JobDefinition, name: str, selectors: Mapping[str, str], each: str | None = None) -> None:
    from swarm.apps.crawler.extract.pagination import translate_header
    from swarm.apps.crawler.extract.parse import check_selectors

    option = OPTIONS[name]
    if name in ("next", "next_param"):
        selectors = {key: translate_header(text) or text for key, text in selectors.items()}
    try:
        check_selectors(selectors, each=each)
    except MalformedInput as exc:
        label = job.spell(option)
        raise InvalidOption(name, f"{label}: {exc}", hint=f"example: {label} {option.example!r}") from exc


def build_meta(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return the ``meta`` of a crawl's tasks, which tells readers how to assemble the rows."""
    join = Join(
        detail_fields=tuple(spec.get("detail_extract", ())),
        download=tuple(spec.get("download", ())),
        unique=tuple(spec.get("unique", ())),
    )
    if join == Join():
        return {}
    return {JOIN_KEY: msgspec.to_builtins(msgspec.structs.replace(join, keeps_routes=bool(spec.get("render"))))}


def list_selectors(spec: Mapping[str, Any]) -> dict[str, str]:
    """Return all selectors of a crawl's fields and steps, under arbitrary names."""
    texts = [spec.get("next"), spec.get("detail")]
    texts += [text for key in ("extract", "detail_extract", "next_param") for text in spec.get(key, {}).values()]
    return {text: text for text in texts if text and not read_increment(text)}
