"""Request, response and route types for dashboard handlers.

A handler takes the API server and a ``PageRequest``. It returns a ``Page``, a ``Redirect``, a streamed response, or a
``Refusal``, which is rendered as an error page with the same status as in the API.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

import attrs
import msgspec
from aiohttp import web

from rendezvous.api.http.request import Caller, Posted
from rendezvous.api.resources import ApiServer
from swarm.errors import MalformedInput
from swarm.model import Refusal

T = TypeVar("T", bound=msgspec.Struct)


def page_url(*parts: str, **queries: object) -> str:
    """Build a URL relative to the dashboard's root, as in ``page_url("workers", id, status="busy")``.

    Args:
        parts: The path segments. Pass none for the overview.
        queries: The query parameters. None and empty values are omitted.
    """
    params = {name: value for name, value in queries.items() if value not in (None, "")}
    return "/".join(quote(part, safe="") for part in parts) + (f"?{urlencode(params)}" if params else "")


@attrs.frozen
class Page:
    """A template and its context."""

    template: str
    values: Mapping[str, Any] = attrs.field(factory=dict)
    status: int = 200


@attrs.frozen
class Redirect:
    """A redirect to a URL relative to the dashboard's root, with an optional flash message."""

    to: str
    notice: str = ""


@attrs.frozen(kw_only=True)
class PageRequest:
    """An authenticated request, with any submitted form fields."""

    http: web.Request
    caller: Caller
    form: Mapping[str, str] = attrs.field(factory=dict)

    def path(self, name: str) -> str:
        """Return a path parameter."""
        return self.http.match_info[name]

    def query(self, name: str, default: str = "") -> str:
        """Return a query parameter."""
        return self.http.query.get(name, default)

    def read(self, shape: type[T], **more: Any) -> T:
        """Convert the form to an API request struct.

        Args:
            shape: The struct type. Missing and empty fields keep their defaults.
            more: Additional field values.

        Raises:
            MalformedInput: Validation failed.
        """
        field_names = {field.encode_name for field in msgspec.structs.fields(shape)}
        params = {name: value for name, value in self.form.items() if name in field_names and value}
        try:
            return msgspec.convert(params | more, shape, strict=False)
        except msgspec.ValidationError as exc:
            raise MalformedInput(str(exc)) from exc

    def call(self, body: T) -> Posted[T]:
        """Wrap a body as an API request from the same caller, to pass to an API handler."""
        return Posted(request=self.http, caller=self.caller, raw=b"", queries={}, body=body)


Reply = Page | Redirect | Refusal | web.StreamResponse
Handler = Callable[[ApiServer, PageRequest], Awaitable[Reply]]


@attrs.frozen(kw_only=True)
class PageRoute:
    """An entry in the dashboard's route table.

    Args:
        handler: If None, it is looked up in ``handlers``.
        live: Whether the page refreshes itself. If so, the handler must return a ``Page`` or a ``Refusal``.
        tab: The label in the navigation bar, if the page is listed there.
        is_paid: Whether the tab appears only in swarms that pay or have paid.
        application: The name of the application without which the page does not exist.
    """

    path: str
    handler: Handler | None = None
    method: str = "GET"
    live: bool = False
    tab: str | None = None
    is_paid: bool = False
    application: str | None = None
