"""``/docs``: the calls of the door for readers, by subject, each with an example for a shell; and the plain page.

Made of the same route table as ``/openapi.json``. Readable without scripts; its look is the dashboard's.
"""

from __future__ import annotations

import html
import shlex
from collections.abc import Iterator, Sequence
from typing import Final

import orjson

from rendezvous.api.http.envelope import STATUS_OF
from rendezvous.api.http.request import ANYONE, Route
from rendezvous.api.spec.error_codes import refusals
from rendezvous.api.spec.examples import BODIES, PATH_PARAMETERS
from rendezvous.api.spec.openapi import SUBJECTS, subject_of

_PAGE: Final = """<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title><link rel="stylesheet" href="static/any/dashboard.css">
</head><body><main><h1>{title}</h1>{body}</main></body></html>
"""


def page(title: str, body: str) -> str:
    """A page in the door's look; ``body`` is HTML."""
    return _PAGE.format(title=html.escape(title), body=body)


def docs_page(routes: Sequence[Route], *, url: str = "") -> str:
    """What a person reads: every call, who may make it, what it does; and the refusals.

    Args:
        routes: the route table.
        url: of the door, for the examples.
    """
    return page("Calls of the swarm's door", "".join(_parts(routes, url)))


def _parts(routes: Sequence[Route], url: str) -> Iterator[str]:
    yield (
        "<p>Answers are <code>{&quot;data&quot;: …}</code> or <code>{&quot;error&quot;: {code, message}}</code>. "
        "Send your key as <code>Authorization: Bearer KEY</code>. <a href='openapi.json'>openapi.json</a> has every "
        "field, for programs.</p><nav aria-label='Subjects'><ul class='facts'>"
    )
    yield from (f"<li><a href='#{name}'>{name.capitalize()}</a></li>" for name, _, _ in SUBJECTS)
    yield "<li><a href='#refusals'>Refusals</a></li></ul></nav>"
    for name, about, _ in SUBJECTS:
        yield f"<h2 id='{name}'>{name.capitalize()}</h2><p class='quiet'>{html.escape(about)}</p>"
        yield from (_call(route, url) for route in routes if subject_of(route) == name)
    yield "<h2 id='refusals'>Refusals</h2><table><tr><th>Code</th><th class='number'>Status</th></tr>"
    yield from (
        f"<tr><td><code>{code.value}</code></td><td class='number'>{status}</td></tr>"
        for code, status in sorted(STATUS_OF.items())
    )
    yield "</table>"


def _call(route: Route, url: str) -> str:
    """One call; what isn't needed at a glance is folded away."""
    who = "anyone" if route.who == ANYONE else "a key of: " + ", ".join(sorted(route.who))
    parameters = "".join(
        f"<dt><code>{html.escape(one.name)}</code>{'' if one.required else ' (optional)'}</dt>"
        f"<dd>{html.escape(one.help)}</dd>"
        for one in (*route.queries, *route.headers)
    )
    codes = ", ".join(f"<code>{code.value}</code>" for refused in refusals(route).values() for code in refused)
    return (
        f"<details id='{route.handler.__name__}'><summary><code>{route.method}&nbsp;{html.escape(route.path)}</code> "
        f"{html.escape(route.summary)}</summary><p>For {html.escape(who)}.</p>"
        f"{f'<dl>{parameters}</dl>' if parameters else ''}<pre><code>{html.escape(_curl(route, url))}</code></pre>"
        f"<p class='quiet'>Refused for {codes}.</p></details>"
    )


def _curl(route: Route, url: str) -> str:
    """The call as one types it."""
    path = route.path
    for name, parameter in PATH_PARAMETERS.items():
        path = path.replace(f"{{{name}}}", parameter["example"])
    needed = "&".join(f"{one.name}={one.choices[0] if one.choices else '…'}" for one in route.queries if one.required)
    parts = ["curl"] if route.method == "GET" else [f"curl -X {route.method}"]
    if route.who != ANYONE:
        parts.append('-H "Authorization: Bearer $KEY"')
    if route.body is not None:
        body = orjson.dumps(BODIES.get(route.handler.__name__)).decode()
        parts.append(f"-H 'Content-Type: application/json' -d {shlex.quote(body)}")
    if route.raw:
        parts.append("--data-binary @queue.jsonl")
    return " ".join([*parts, shlex.quote(f"{url}{path}{f'?{needed}' if needed else ''}")])
