"""The HTML API reference at ``/docs``, with a curl example for each endpoint.

It is built from the same route table as ``/openapi.json``, uses the dashboard's stylesheet and needs no JavaScript.
"""

from __future__ import annotations

import html
import re
import shlex
from collections.abc import Iterator, Sequence
from typing import Final

import orjson

from rendezvous.api.http.envelope import STATUS_OF
from rendezvous.api.http.request import ANYONE, Route
from rendezvous.api.spec.error_codes import refusals
from rendezvous.api.spec.examples import PATH_PARAMETERS, get_example_body
from rendezvous.api.spec.openapi import TAGS, subject_of

_PAGE: Final = """<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title><link rel="stylesheet" href="static/any/dashboard.css">
</head><body><main><h1>{title}</h1>{body}</main></body></html>
"""


def page(title: str, body: str) -> str:
    """Render a page with the shared layout. ``body`` must already be escaped."""
    return _PAGE.format(title=html.escape(title), body=body)


def docs_page(routes: Sequence[Route], *, url: str = "") -> str:
    """Render the API reference.

    Args:
        routes: the route table.
        url: the root's URL, for the examples.
    """
    return page("Task swarm HTTP API", "".join(_render_sections(routes, url)))


def _render_sections(routes: Sequence[Route], url: str) -> Iterator[str]:
    yield (
        "<p>Send your API key as <code>Authorization: Bearer KEY</code>. Successful responses have the form "
        "<code>{&quot;data&quot;: …}</code>, and errors <code>{&quot;error&quot;: {code, message}}</code>. "
        "See <a href='openapi.json'>openapi.json</a> for the full request and response schemas.</p>"
        "<nav aria-label='Sections'><ul class='facts'>"
    )
    yield from (f"<li><a href='#{name}'>{name.capitalize()}</a></li>" for name, _, _ in TAGS)
    yield "<li><a href='#refusals'>Error codes</a></li></ul></nav>"
    for name, description, _ in TAGS:
        yield f"<h2 id='{name}'>{name.capitalize()}</h2><p class='quiet'>{html.escape(description)}</p>"
        yield from (_render_endpoint(route, url) for route in routes if subject_of(route) == name)
    yield "<h2 id='refusals'>Error codes</h2><table><tr><th>Code</th><th class='number'>Status</th></tr>"
    yield from (
        f"<tr><td><code>{code.value}</code></td><td class='number'>{status}</td></tr>"
        for code, status in sorted(STATUS_OF.items())
    )
    yield "</table>"


def _render_endpoint(route: Route, url: str) -> str:
    """Render an endpoint as a collapsible section."""
    access = (
        "No API key is required." if route.roles == ANYONE else f"Required role: {' or '.join(sorted(route.roles))}."
    )
    parameters = "".join(
        f"<dt><code>{html.escape(param.name)}</code>{'' if param.required else ' (optional)'}</dt>"
        f"<dd>{_render_text(param.help)}</dd>"
        for param in (*route.queries, *route.headers)
    )
    codes = ", ".join(f"<code>{code.value}</code>" for group in refusals(route).values() for code in group)
    return (
        f"<details id='{route.handler.__name__}'><summary><code>{route.method}&nbsp;{html.escape(route.path)}</code> "
        f"{html.escape(route.summary)}</summary><p>{_render_text(route.description)} {access}</p>"
        f"{f'<dl>{parameters}</dl>' if parameters else ''}"
        f"<pre><code>{html.escape(_curl_example(route, url))}</code></pre>"
        f"<p class='quiet'>Error codes: {codes}.</p></details>"
    )


def _render_text(text: str) -> str:
    """Escape text, and turn spans in backticks into ``<code>`` elements."""
    return re.sub(r"`+([^`]+)`+", r"<code>\1</code>", html.escape(text))


def _curl_example(route: Route, url: str) -> str:
    path = route.path
    for name, parameter in PATH_PARAMETERS.items():
        path = path.replace(f"{{{name}}}", parameter["example"])
    query = "&".join(
        f"{param.name}={param.choices[0] if param.choices else '…'}" for param in route.queries if param.required
    )
    parts = ["curl"] if route.method == "GET" else [f"curl -X {route.method}"]
    if route.roles != ANYONE:
        parts.append('-H "Authorization: Bearer $KEY"')
    if route.body is not None:
        body = orjson.dumps(get_example_body(route)).decode()
        parts.append(f"-H 'Content-Type: application/json' -d {shlex.quote(body)}")
    if route.raw:
        parts.append("--data-binary @queue.jsonl")
    return " ".join([*parts, shlex.quote(f"{url}{path}{f'?{query}' if query else ''}")])
