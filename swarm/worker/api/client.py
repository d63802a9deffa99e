"""A worker's HTTP requests to the root, and the endpoints that every worker uses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, TypeVar

import httpx
import msgspec
import trio

from swarm.client.parts import BodySplitter, transfer_time_s
from swarm.errors import ApiError, ApiUnreachable
from swarm.model import Cid, RefusalCode
from swarm.protocol.inputs import Permit
from swarm.protocol.statements import Statement, StatementRequest
from swarm.wire import (
    encode,
)
from swarm.wire.credit import CreditRequest, CreditView
from swarm.wire.jobs import DeletedJobs, Reservation, ResultSize
from swarm.wire.payments import EarningsView
from swarm.worker.api.calls import REQUEST_TIMEOUT_S, call, decode_response, download
from swarm.worker.api.enrolment import Member

T = TypeVar("T")

SPACE_RETRY_S: Final = 1.0
#: Other workers' reservations can delay an upload for this many requests.
MAX_SPACE_REQUESTS: Final = 60
SPARE_SPACE_S: Final = 5.0
#: Many workers may share a slow root.
INPUT_BLOCK_TIMEOUT_S: Final = 120.0


class ApiClient:
    """The sender of authenticated requests to the member's current root.

    A request raises ``ApiError`` if the root rejects it, and ``ApiUnreachable`` if the root does not respond.
    """

    def __init__(self, member: Member, http: httpx.AsyncClient) -> None:
        self.member: Final = member
        self._http: Final = http
        self._splitter: Final = BodySplitter()
        self._spare_bytes = 0
        self._spare_until = 0.0

    async def call(self, method: str, path: str, **options: Any) -> bytes:
        """Send one request, with the options of ``calls.call``."""
        return await call(self._http, method, self.member.url + path, api_key=self.member.api_key, **options)

    async def fetch(self, method: str, path: str, response_type: type[T], **options: Any) -> T:
        """Send one request, and decode its response."""
        return decode_response(self.member.url, await self.call(method, path, **options), response_type)

    async def post(
        self, path: str, body: bytes, *, timeout_s: float = REQUEST_TIMEOUT_S, content_type: str = "application/json"
    ) -> bytes:
        """Send a body that may be large, in parts if a proxy requires that."""
        url, timeout_s = self.member.url, timeout_s + transfer_time_s(len(body))
        send = partial(call, self._http, api_key=self.member.api_key, timeout_s=timeout_s, content_type=content_type)
        while True:
            transfer = self._splitter.split(body)
            try:
                for part_path, part in transfer.parts:
                    await send("PUT", url + part_path, body=part)
                return await send("POST", url + path, body=transfer.body, headers=transfer.headers)
            except ApiError as exc:
                self._splitter.handle_error(url, transfer, exc)

    async def send(
        self, path: str, message: msgspec.Struct, response_type: type[T], *, timeout_s: float = REQUEST_TIMEOUT_S
    ) -> T:
        """Post a message, and decode the response."""
        body = await self.post(path, encode(message), timeout_s=timeout_s)
        return decode_response(self.member.url, body, response_type)

    async def download(self, path: str, receive: Callable[[bytes], Awaitable[None]], *, timeout_s: float) -> None:
        """Pass each chunk of a public file to ``receive``."""
        await download(self._http, self.member.url + path, receive, timeout_s=timeout_s)

    # Endpoints

    async def reserve_space(self, task: str, size_bytes: int) -> bool | None:
        """Return whether the root has room for a result, or None if it does not say."""
        if size_bytes < self._spare_bytes and trio.current_time() < self._spare_until:
            self._spare_bytes -= size_bytes
            return True
        for _ in range(MAX_SPACE_REQUESTS):
            try:
                reservation = await self.send(f"/v1/tasks/{task}/space", ResultSize(size_bytes), Reservation)
                self._spare_bytes = reservation.spare_bytes
                self._spare_until = trio.current_time() + SPARE_SPACE_S
            except ApiError as exc:
                if exc.code != RefusalCode.RATE_LIMITED:
                    return False if exc.code == RefusalCode.STORE_FULL else None
                await trio.sleep(SPACE_RETRY_S)
            except ApiUnreachable:
                return None
            else:
                break
        return True

    async def list_deleted_jobs(self, cursor: int) -> DeletedJobs:
        """Get the jobs that were deleted since a cursor."""
        return await self.fetch("GET", "/v1/deletions", DeletedJobs, params={"cursor": str(cursor)})

    async def fetch_input_permit(self, task: str, cid: Cid) -> Permit:
        """Get permission to use an input of a leased task, and to fetch it from other workers."""
        return await self.fetch("GET", f"/v1/tasks/{task}/inputs/{cid}/permit", Permit)

    async def fetch_input_block(self, task: str, cid: Cid, block: Cid) -> bytes:
        """Download an unverified block of a leased task's input."""
        return await self.call("GET", f"/v1/tasks/{task}/inputs/{cid}/blocks/{block}", timeout_s=INPUT_BLOCK_TIMEOUT_S)

    async def send_statement(self, page: Statement) -> StatementRequest:
        """Send one page of this worker's statement to a restored root."""
        return await self.send("/v1/statements", page, StatementRequest)

    async def fetch_earnings(self) -> EarningsView:
        """Get the rewards of this worker's payout address."""
        return await self.fetch("GET", "/v1/earnings", EarningsView)

    async def update_credit(self, name: str | None) -> CreditView:
        """Set the name under which this worker is credited, and get its totals."""
        return await self.send("/v1/credit", CreditRequest(name), CreditView)
