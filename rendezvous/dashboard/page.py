"""What a page of the dashboard is, and one request for it: the words that the table of pages and its handlers share.

A handler takes the door's resources and a ``PageRequest``, and gives back a ``Page``, a ``Redirect``, a ``Refusal``
(shown as a page, with the status that a call of the door would have), or a response that it streams itself.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

import attrs
import msgspec
from aiohttp import web

from rendezvous.api.http.request import Caller, Posted
from rendezvous.api.resources import Door
from swarm.errors import MalformedInput
from swarm.model import Refusal

T = TypeVar("T", bound=msgspec.Struct)


def address(*parts: str, **queries: object) -> str:
    """The address of a page below the dashboard's root: ``address("workers", id, status="busy")``.

    Args:
        parts: of its path; none is the overview.
        queries: None or empty ones are left out.
    """
    given = {name: value for name, value in queries.items() if value not in (None, "")}
    return "/".join(quote(part, safe="") for part in parts) + (f"?{urlencode(given)}" if given else "")


@attrs.frozen
class Page:
    """A page to render: its template, and what that shows."""

    template: str
    values: Mapping[str, Any] = attrs.field(factory=dict)
    status: int = 200


@attrs.frozen
class Redirect:
    """Where to go after a change, as ``address`` gives it, and the notice that is shown there."""

    to: str
    notice: str = ""


@attrs.frozen(kw_only=True)
class PageRequest:
    """One request of somebody who is logged in; ``form`` is what was posted."""

    http: web.Request
    caller: Caller
    form: Mapping[str, str] = attrs.field(factory=dict)

    def path(self, name: str) -> str:
        """A part of the path, such as the task's id."""
        return self.http.match_info[name]

    def query(self, name: str, default: str = "") -> str:
        """A part of the address behind the question mark."""
        return self.http.query.get(name, default)

    def read(self, shape: type[T], **more: Any) -> T:
        """What was posted, as the struct that a call of the door takes.

        Args:
            shape: fields that the form lacks, or leaves empty, keep their defaults.
            more: fields that aren't in the form.

        Raises:
            MalformedInput: it doesn't fit.
        """
        known = {field.encode_name for field in msgspec.structs.fields(shape)}
        given = {name: value for name, value in self.form.items() if name in known and value}
        try:
            return msgspec.convert(given | more, shape, strict=False)
        except msgspec.ValidationError as fault:
            raise MalformedInput(str(fault)) from fault

    def call(self, body: T) -> Posted[T]:
        """The same as a call of the door, for one of its handlers."""
        return Posted(request=self.http, caller=self.caller, raw=b"", queries={}, body=body)


Reply = Page | Redirect | Refusal | web.StreamResponse
Handler = Callable[[Door, PageRequest], Awaitable[Reply]]


@attrs.frozen(kw_only=True)
class PageRoute:
    """One row of the table of pages.

    Args:
        live: it shows itself anew while it is open; its handler gives a ``Page`` or a ``Refusal``.
        tab: what it is called in the navigation; None where it isn't there.
        is_paid: its tab is there only where the swarm pays for tasks.
    """

    path: str
    handler: Handler
    method: str = "GET"
    live: bool = False
    tab: str | None = None
    is_paid: bool = False
