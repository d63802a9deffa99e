"""Calls of a door by programs that wait for each answer; and what every client reads out of an answer, or of silence.

Nothing is repeated here, and no redirect is followed: a key is for one door.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from swarm.errors import ClosedError, DoorRefused, DoorUnreachable, MalformedInput
from swarm.net.certificates import plain_hint, speaks_plain_http, trust_certificates
from swarm.net.error_text import reason_of
from swarm.urls.canonical import is_this_machine
from swarm.wire import MAX_TURN_BYTES, Answer, ErrorBody, decode

if TYPE_CHECKING:  # it is slow to import, and whoever starts a swarm first does that meanwhile
    import httpx

__all__ = ["NOT_A_DOOR", "DoorHttp", "data_of", "refused_by", "unreachable"]

#: The code of a "no" that didn't come from a door.
NOT_A_DOOR: Final = "not_a_door"

T = TypeVar("T")


class _Data(Answer, frozen=True):
    data: msgspec.Raw


class _Error(Answer, frozen=True):
    error: ErrorBody


def data_of(body: bytes, shape: type[T]) -> T:
    """The data of an answer that is a yes.

    Raises:
        MalformedInput: it isn't of that shape.
    """
    try:
        data = bytes(decode(body, _Data).data)
    except MalformedInput as fault:
        raise MalformedInput(f"this isn't an answer of a swarm's door: {fault}") from fault
    return decode(data, shape)


def refused_by(status: int, body: bytes | None) -> DoorRefused | None:
    """The door's "no" in an HTTP answer; None where the answer isn't one of our door's."""
    try:
        error = decode(body or b"", _Error, max_bytes=MAX_TURN_BYTES).error
    except MalformedInput:
        return None
    return DoorRefused(
        error.code, error.message, status=status, retry_after_s=error.retry_after_s, details=error.details
    )


def unreachable(url: str, fault: BaseException, *, hint: str | None = None) -> DoorUnreachable:
    """Why a door doesn't answer, and what to do about it."""
    return DoorUnreachable(url, reason_of(fault), hint=plain_hint(url) if speaks_plain_http(fault) else hint)


class DoorHttp:
    """Connections to one door, with one key.

    Args:
        url: the door's.
        key: sent with each call; None for calls that need none.
        timeout_s: how long one answer may take.
        proxies: whether those of the environment are used; none can reach our own loopback.
        transport: how requests travel; None is the network.
        hint: what to do where it doesn't answer.
        ca_file: certificates to trust the door by, beside the usual.
        hear: is given the headers of each answer that is a yes.

    Resource handling: use it as a context manager, or ``close`` it. Safe to share among threads.
    """

    def __init__(
        self,
        url: str,
        key: str | None,
        *,
        timeout_s: float = 30.0,
        proxies: bool = True,
        transport: httpx.BaseTransport | None = None,
        hint: str | None = "is a root running there, and is the address right?",
        ca_file: Path | None = None,
        hear: Callable[[Mapping[str, str]], None] = lambda _: None,
    ) -> None:
        import httpx

        self.url = url.rstrip("/")
        address = httpx.URL(self.url)
        is_here = is_this_machine(address.host)
        self._hint = hint
        self._hear = hear
        self._http = httpx.Client(
            base_url=self.url,
            headers={} if key is None else {"Authorization": f"Bearer {key}"},
            timeout=timeout_s,
            transport=transport,
            # Reading certificates takes a twentieth of a second, and plain HTTP on this machine has none.
            verify=not (is_here and address.scheme == "http") and trust_certificates(ca_file),
            trust_env=proxies and not is_here,
        )

    def __enter__(self) -> DoorHttp:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Hang up."""
        self._http.close()

    def send(self, method: str, path: str, *, body: bytes | None = None, **how: Any) -> bytes:
        """One call.

        Args:
            method: of HTTP.
            path: below the door's URL.
            body: JSON.
            how: ``params`` and ``headers``.

        Returns:
            The body of an answer that is a yes.

        Raises:
            DoorUnreachable: no answer came.
            DoorRefused: the answer is a no; of ``NOT_A_DOOR`` where no door said it.
            ClosedError: it was closed.
        """
        with self.stream(method, path, body=body, **how) as response:
            return response.read()

    @contextlib.contextmanager
    def stream(self, method: str, path: str, *, body: bytes | None = None, **how: Any) -> Iterator[httpx.Response]:
        """The same, with a body that is read while it comes."""
        import httpx

        if self._http.is_closed:  # by another thread, which has what it wanted
            raise ClosedError("this client has hung up")
        if body is not None:
            how["headers"] = {"Content-Type": "application/json", **(how.get("headers") or {})}
        try:
            with self._http.stream(method, path, content=body, **how) as response:
                if not response.is_success:
                    raise _refusal(response)
                self._hear(response.headers)
                yield response
        except httpx.HTTPError as fault:
            raise unreachable(self.url, fault, hint=self._hint) from fault


def _refusal(response: httpx.Response) -> DoorRefused:
    status = response.status_code
    return refused_by(status, response.read()) or DoorRefused(
        NOT_A_DOOR, f"{response.url} answered {status} and isn't a swarm's door", status=status
    )
