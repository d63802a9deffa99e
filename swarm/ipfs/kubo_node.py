"""A thread-safe Kubo RPC client that reads and pins job archives. It can stream, and use Unix sockets."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import IO, Any, Final

import httpx
import orjson

from swarm.errors import BlockNotFound, InvalidArchive, IpfsUnreachable
from swarm.ipfs.car import CAR_TYPE
from swarm.ipfs.cid import MAX_BLOCK_BYTES
from swarm.ipfs.kubo_rpc import NOT_FOUND, parse_rpc_address
from swarm.model import Cid
from swarm.system.net.certificates import trust_certificates
from swarm.system.net.error_text import reason_of
from swarm.system.net.http_clients import HttpClients
from swarm.system.net.urls import is_this_machine

#: The time for a request apart from Kubo's search for a block.
RESPONSE_TIMEOUT_S: Final = 30.0
_TIMED_OUT: Final = "context deadline exceeded"


class KuboNode:
    """A connection to a Kubo node.

    Args:
        multiaddr: The address of its RPC API.
        timeout_s: How long the node may search the network for one block.
        token: A bearer token, if the API requires one.

    Raises:
        ConfigurationError: The multiaddr is invalid.
    """

    def __init__(self, multiaddr: str, *, timeout_s: float, token: str | None = None) -> None:
        self.address = multiaddr
        self._timeout_s = timeout_s
        origin, self._socket = parse_rpc_address(multiaddr)
        url = httpx.URL(f"{origin}/api/v0/")
        self._clients = HttpClients()
        self._build_client = partial(
            httpx.Client,
            base_url=url,
            headers={"Authorization": f"Bearer {token}"} if token else {},
            timeout=timeout_s + RESPONSE_TIMEOUT_S,
            verify=trust_certificates(None),
            trust_env=not is_this_machine(url.host),
        )

    def _create_client(self) -> httpx.Client:
        return self._build_client(transport=httpx.HTTPTransport(uds=self._socket) if self._socket else None)

    def close(self) -> None:
        self._clients.close()

    def check(self) -> None:
        """Raise ``IpfsUnreachable`` unless the node responds."""
        with self._request("version"):
            pass

    def get(self, cid: Cid) -> bytes:
        """Return an unverified block, or raise ``BlockNotFound`` if the node cannot find it in time."""
        block = bytearray()
        try:
            with self._request("block/get", params={"arg": cid, "timeout": f"{self._timeout_s:f}s"}) as response:
                for piece in response.iter_bytes():
                    block += piece
                    if len(block) > MAX_BLOCK_BYTES:
                        raise InvalidArchive(f"block {cid} is oversized: the limit is {MAX_BLOCK_BYTES} bytes")
        except IpfsUnreachable as exc:
            if NOT_FOUND in exc.reason or _TIMED_OUT in exc.reason:
                advice = "connect it to a node that pins the archive, or raise --ipfs-timeout"
                hint = f"the node at {self.address} did not find it; {advice}"
                raise BlockNotFound(self.address, cid, hint=hint) from exc
            raise IpfsUnreachable(self.address, f"cannot read block {cid}: {exc.reason}", hint=exc.hint) from exc
        return bytes(block)

    def pin(self, car: IO[bytes], root: Cid) -> None:
        """Import a CAR file and pin its root, which Kubo does only if it has every block.

        Raises:
            IpfsUnreachable: The request failed, or the node did not confirm the pin.
        """
        # Kubo walks the whole archive before it responds, so no read timeout fits every size.
        timeout = httpx.Timeout(self._timeout_s + RESPONSE_TIMEOUT_S, read=None)
        with self._request("dag/import", files={"file": ("job.car", car, CAR_TYPE)}, timeout=timeout) as response:
            reply = response.read()
        with contextlib.suppress(orjson.JSONDecodeError):
            match orjson.loads(reply):
                case {"Root": {"Cid": {"/": pinned}, "PinErrorMsg": ""}} if pinned == root:
                    return
        raise IpfsUnreachable(self.address, f"{root} was not pinned: {reply[:300].decode(errors='replace').strip()}")

    @contextlib.contextmanager
    def _request(self, command: str, **options: Any) -> Iterator[httpx.Response]:
        try:
            with self._clients.borrow(self._create_client) as http, http.stream("POST", command, **options) as response:
                if not response.is_success:
                    text = next(response.iter_text(), "")[:300].strip()
                    raise IpfsUnreachable(self.address, f"HTTP {response.status_code}: {text}")
                yield response
        except httpx.HTTPError as exc:
            hint = "start a Kubo node with 'ipfs daemon', or pass the address of its RPC API with --ipfs"
            raise IpfsUnreachable(self.address, reason_of(exc), hint=hint) from exc
