"""What a route is, and one call of it: the words that the route table and the handlers share.

A handler takes the door's resources and a ``Call`` (key checked, body parsed, queries parsed) and gives back an
answer struct, a ``Refusal``, or a response that it streams itself. It never sees headers of authentication or JSON.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Awaitable, Callable
from typing import Any, Final, Generic, TypeVar

import attrs
import msgspec
from aiohttp import web

from rendezvous.ledger.models.base import WorkerRef
from swarm.model import Address, Refusal, Role
from swarm.wire import Answer

DEFAULT_BODY_BYTES: Final = 64 * 1024
#: Who may call a route that asks for no key.
ANYONE: Final[frozenset[Role]] = frozenset()


T = TypeVar("T", bound=msgspec.Struct)
B_co = TypeVar("B_co", bound=msgspec.Struct, covariant=True)


class Empty(Answer, frozen=True):
    """An answer that says no more than that it was done."""


@attrs.frozen(kw_only=True)
class Caller:
    """Who calls: what the API key is bound to."""

    digest: bytes
    role: Role
    owner: str
    worker: WorkerRef | None = None
    payout: Address | None = None

    @property
    def sees(self) -> str | None:
        """The owner whose tasks the caller sees; None is all of them."""
        return None if self.role is Role.OPERATOR else self.owner


@attrs.frozen(kw_only=True)
class Query:
    """One query parameter. With ``at_most`` it is an integer, else text; ``format`` says of which kind."""

    name: str
    help: str
    default: int | None = None
    at_least: int = 0
    at_most: int | None = None
    choices: tuple[str, ...] = ()
    required: bool = False
    max_characters: int = 256
    format: str | None = None


@attrs.frozen(kw_only=True)
class Call:
    """One call of a route, checked."""

    request: web.Request
    caller: Caller | None
    raw: bytes
    queries: dict[str, Any]

    @property
    def who(self) -> Caller:
        """The caller of a route that asks for a key."""
        if self.caller is None:
            raise LookupError("this route asks for no key")
        return self.caller

    def path(self, name: str) -> str:
        """A part of the path, such as the task's id."""
        return self.request.match_info[name]


@attrs.frozen(kw_only=True)
class Posted(Call, Generic[B_co]):
    """A call with a body: the struct that its handler names."""

    body: B_co


@attrs.frozen(kw_only=True)
class Shown(Generic[T]):
    """An answer with a status or headers of its own; ``enveloped`` where it brings its own envelope."""

    value: T
    status: int = 200
    headers: dict[str, str] = attrs.field(factory=dict)
    enveloped: bool = False


Reply = msgspec.Struct | Shown[Any] | Refusal | web.StreamResponse
#: It takes the door's resources (``Door``), which this module doesn't know.
Handler = Callable[[Any, Any], Awaitable[Reply]]


def _body_of(route: Route) -> type[msgspec.Struct] | None:
    return next(iter(typing.get_args(typing.get_type_hints(route.handler)["call"])), None)


@attrs.frozen
class Route:
    """One row of the route table.

    Args:
        handler: its docstring says what the call does, its annotations what it takes as a body and what is answered.
        who: the roles that may call it; ``ANYONE`` asks for no key.
        raw: the body is text that the handler parses itself.
        body_optional: an empty body stands for the struct's defaults.
        item: the struct of a ``Page``'s items.
        media: the content type where the answer isn't the JSON envelope.
        limited: False where the rate limit doesn't apply (probes).
        enveloped: ``answer`` is the whole body, its envelope included.
    """

    method: str
    path: str
    handler: Handler
    who: frozenset[Role] = ANYONE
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
    #: The struct that the request body must be; None where there is no body.
    body: type[msgspec.Struct] | None = attrs.field(init=False, default=attrs.Factory(_body_of, takes_self=True))

    @property
    def summary(self) -> str:
        """What the call does, in a sentence."""
        return (inspect.getdoc(self.handler) or "").partition("\n")[0]

    @property
    def answer(self) -> type[msgspec.Struct] | None:
        """The struct of ``data``; None where the handler makes the whole response."""
        told = typing.get_type_hints(self.handler)["return"]
        for kind in (told, *typing.get_args(told)):
            shown = typing.get_args(kind)[0] if typing.get_origin(kind) is Shown else kind
            if isinstance(shown, type) and issubclass(shown, msgspec.Struct):
                return shown
        return None
