"""Types shared by the route table and the request handlers.

A handler receives the API server and an authenticated, parsed ``Call``. It returns a response struct, a ``Refusal`` or
an aiohttp response of its own.
"""

from __future__ import annotations

import functools
import inspect
import typing
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any, Final, Generic, TypeVar

import attrs
import msgspec
from aiohttp import web

from rendezvous.ledger.models.base import WorkerRef
from swarm.model import Address, Refusal, RefusalCode, Role
from swarm.wire import Response

DEFAULT_BODY_BYTES: Final = 64 * 1024
#: The roles of a public route, which needs no API key.
ANYONE: Final[frozenset[Role]] = frozenset()
WORKERS: Final = frozenset({Role.WORKER})
#: Requesters, who see their own jobs, and operators, who see all.
OWNERS: Final = frozenset({Role.REQUESTER, Role.OPERATOR})


T = TypeVar("T", bound=msgspec.Struct)
B_co = TypeVar("B_co", bound=msgspec.Struct, covariant=True)


class Empty(Response, frozen=True):
    """A successful response with no data."""


@attrs.frozen(kw_only=True)
class Caller:
    """The identity associated with an API key."""

    digest: bytes
    role: Role
    owner: str
    worker: WorkerRef | None = None
    payout: Address | None = None

    @property
    def owner_filter(self) -> str | None:
        """The owner whose tasks the caller may see, or None for all owners."""
        return None if self.role is Role.OPERATOR else self.owner


@attrs.frozen(kw_only=True)
class Query:
    """A query parameter: an integer if ``at_most`` is set, otherwise a string with an optional OpenAPI ``format``."""

    name: str
    help: str
    default: int | None = None
    at_least: int = 0
    at_most: int | None = None
    choices: tuple[str, ...] = ()
    required: bool = False
    max_characters: int = 256
    format: str | None = None
    #: If set, the parameter may be repeated this many times, and its value is a tuple.
    max_items: int | None = None


@attrs.frozen(kw_only=True)
class Call:
    """A validated request."""

    request: web.Request
    caller: Caller | None
    raw: bytes
    queries: dict[str, Any]

    @property
    def identity(self) -> Caller:
        """The authenticated caller. Not available on public routes."""
        if self.caller is None:
            raise LookupError("a public route has no authenticated caller")
        return self.caller

    def path(self, name: str) -> str:
        """Return a path parameter, such as a task ID."""
        return self.request.match_info[name]


@attrs.frozen(kw_only=True)
class Posted(Call, Generic[B_co]):
    """A validated request with a decoded body."""

    body: B_co


@attrs.frozen(kw_only=True)
class CustomResponse(Generic[T]):
    """A response with a custom status or headers. Set ``enveloped`` if the value includes its own envelope."""

    value: T
    status: int = 200
    headers: dict[str, str] = attrs.field(factory=dict)
    enveloped: bool = False


Reply = msgspec.Struct | CustomResponse[Any] | Refusal | web.StreamResponse
#: The first argument is the API server, which cannot be imported here without a cycle.
Handler = Callable[[Any, Any], Awaitable[Reply]]


@attrs.frozen
class Route:
    """An entry in the route table.

    Args:
        handler: its docstring is the endpoint's public documentation, and its annotations define the request and
            response types.
        roles: the roles that may call it, or ``ANYONE`` for a public route.
        raw: whether the handler parses the body itself.
        body_optional: whether an empty body means the struct's defaults.
        item: the item type, if the response is a ``Page``.
        media: the content type, if the response is not a JSON envelope.
        limited: whether the rate limit applies. Health checks are exempt.
        enveloped: whether the response struct includes its own envelope.
        has_hello: whether a worker enrols or polls here, so that its message may state its version.
        example: an example of the request body, for an application's route. The core's are in ``spec``.
        errors: the error codes that are specific to an application's route.
    """

    method: str
    path: str
    handler: Handler
    roles: frozenset[Role] = ANYONE
    body_optional: bool = False
    raw: bool = False
    item: type[msgspec.Struct] | None = None
    status: int = 200
    media: str | None = None
    queries: tuple[Query, ...] = ()
    headers: tuple[Query, ...] = ()
    max_body_bytes: int = DEFAULT_BODY_BYTES
    limited: bool = True
    enveloped: bool = False
    has_hello: bool = False
    example: Mapping[str, Any] | None = attrs.field(default=None, eq=False)
    errors: Collection[RefusalCode] = ()

    @functools.cached_property
    def body(self) -> type[msgspec.Struct] | None:
        """The type of the request body, if there is one."""
        return next(iter(typing.get_args(typing.get_type_hints(self.handler)["call"])), None)

    @property
    def is_page(self) -> bool:
        """Whether the response is a page for people."""
        return self.media == "text/html"

    @property
    def summary(self) -> str:
        """The first line of the handler's docstring."""
        return (inspect.getdoc(self.handler) or "").partition("\n")[0]

    @property
    def description(self) -> str:
        """The rest of the handler's docstring, as one paragraph."""
        return " ".join((inspect.getdoc(self.handler) or "").partition("\n")[2].split())

    @property
    def response_type(self) -> type[msgspec.Struct] | None:
        """The type of the response's ``data``, or None if the handler builds the response itself."""
        annotation = typing.get_type_hints(self.handler)["return"]
        for member in (annotation, *typing.get_args(annotation)):
            candidate = typing.get_args(member)[0] if typing.get_origin(member) is CustomResponse else member
            if isinstance(candidate, type) and issubclass(candidate, msgspec.Struct):
                return candidate
        return None
