"""Put and get blocks at an IPFS address, over the Kubo RPC; every byte is checked against its CID.

The address is the door's own guarded subset or a Kubo; both are spoken to through ``ipfshttpclient``. Synchronous, for
a thread. ``ipfshttpclient.connect()`` isn't used, since it refuses every Kubo of the last years; nor are ``add`` and
``cat``: Kubo's ``cat`` cuts a content short without saying so when a block is missing (facts/ipfs.md, 2).
"""

from __future__ import annotations

import io
import secrets
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from types import TracebackType
from typing import Final, Self

from swarm.content.car import CAR_TYPE, encode_car
from swarm.content.cid import Codec, parse_cid, verify_block
from swarm.content.walk import FileWalk
from swarm.errors import BlockNotFound, ContentMismatch, IpfsUnreachable
from swarm.model import Cid
from swarm.net.error_text import reason_of
from swarm.storage.kubo_rpc import (
    IMPORT_OPTIONS,
    NOT_FOUND,
    import_batches,
    imported_count,
    is_not_found,
    rpc_url,
)
from swarm.web.environment import find_proxy

__all__ = ["CODEC_NAMES", "NOT_FOUND", "IpfsUploader", "rpc_url"]

#: What the RPC calls a block's codec.
CODEC_NAMES: Final = {Codec.RAW: "raw", Codec.DAG_PB: "dag-pb"}
#: A block is sent in pieces of this size; the default of 4 KiB costs a third of the speed (facts/ipfs.md).
CHUNK_BYTES: Final = 256 * 1024
#: The statuses of a call that isn't there, or isn't allowed.
NO_SUCH_CALL: Final = frozenset({403, 404, 405})
#: What a door answers that asks for a form.
NO_FORM: Final = 400


class IpfsUploader:
    """One IPFS address. Used by one thread at a time.

    *Resource handling*: holds a connection; ``close`` it, or use it as a context manager.

    Args:
        multiaddr: where the RPC is, such as ``/dns4/root.example/tcp/443/https``.
        api_key: sent as a bearer token; None where none is asked for.
        timeout_s: the longest silence of the other side.
        is_door: it is a root's door, which takes many blocks without a form around them.

    Raises:
        ConfigurationError: the multiaddr isn't one of an RPC.
    """

    def __init__(self, multiaddr: str, *, api_key: str | None, timeout_s: float = 30.0, is_door: bool = False) -> None:
        import ipfshttpclient

        self.address = multiaddr
        self._timeout_s = timeout_s
        #: Doors before 0.2 don't take many blocks at once, nor does a Kubo whose owner allows only other calls.
        self._imports = True
        #: Earlier doors ask for a form, as Kubo does.
        self._in_form = not is_door
        # ``dag.imprt`` chooses another boundary for each request, and names the file: aiohttp takes two milliseconds to
        # parse that.
        self._boundary = secrets.token_hex(16)
        self._part_head = (
            f"--{self._boundary}\r\nContent-Disposition: form-data\r\nContent-Type: {CAR_TYPE}\r\n\r\n".encode()
        )
        url = rpc_url(multiaddr)
        headers = {} if api_key is None else {"Authorization": f"Bearer {api_key}"}
        self._client = ipfshttpclient.Client(
            multiaddr, session=True, headers=headers, timeout=timeout_s, chunk_size=CHUNK_BYTES
        )
        session = self._client._client._session
        if find_proxy(url):
            session.family = socket.AF_UNSPEC  # otherwise the scheme becomes "http+ip4", which matches no proxy
        elif url.startswith("http:"):
            session.trust_env = False  # requests would use a proxy even for localhost
        for adapter in session.adapters.values():
            # ipfshttpclient 0.7.0 passes on what urllib3 2 warns of and urllib3 3 refuses.
            adapter.poolmanager.connection_pool_kw.pop("strict", None)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, fault: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self._client.close()

    def put_blocks(self, blocks: Iterable[tuple[Cid, bytes]]) -> None:
        """Put blocks, as many in one request as ``TOGETHER_BYTES`` hold.

        Raises:
            IpfsUnreachable: the address doesn't answer or refuses; those before are put, and may be put again.
            ContentMismatch: it says that it stored something else.
        """
        for batch in import_batches(blocks):
            if self._imports and not self._import(batch):
                self._imports = False
            if not self._imports:
                self._put_singly(batch)

    def _import(self, blocks: Sequence[tuple[Cid, bytes]]) -> bool:
        """Put blocks in one request; False where the address has no such call."""
        import ipfshttpclient.exceptions

        body, kind = b"".join(encode_car(blocks)), CAR_TYPE
        if self._in_form:
            body = b"%b%b\r\n--%b--\r\n" % (self._part_head, body, self._boundary.encode())
            kind = f"multipart/form-data; boundary={self._boundary}"
        with self._faults(blocks[0][0]):
            try:
                (said,) = self._client._client.request(
                    "/dag/import", opts=IMPORT_OPTIONS, data=body, headers={"Content-Type": kind}, decoder="json"
                )
            except ipfshttpclient.exceptions.StatusError as fault:
                status = getattr(getattr(fault.original, "response", None), "status_code", None)
                if status in NO_SUCH_CALL:
                    return False
                if status != NO_FORM or self._in_form:
                    raise
                self._in_form = True
                return self._import(blocks)
            except (KeyError, TypeError, ValueError):  # not a single JSON object
                return False
        stored = imported_count(said)
        if stored is None:  # without a count, the import is unconfirmed
            return False
        if stored != len(blocks):
            raise ContentMismatch(blocks[0][0], f"{self.address} stored {stored} blocks where {len(blocks)} were put")
        return True

    def _put_singly(self, blocks: Iterable[tuple[Cid, bytes]]) -> None:
        for cid, data in blocks:
            options = {"cid-codec": CODEC_NAMES[parse_cid(cid).codec], "mhtype": "sha2-256", "pin": "false"}
            with self._faults(cid):
                stored = self._client.block.put(io.BytesIO(data), opts=options)["Key"]
            if stored != cid:
                raise ContentMismatch(cid, f"{self.address} stored {str(stored)[:100]} where {cid} was put")

    def get_block(self, cid: Cid) -> bytes:
        """Get one block.

        Raises:
            BlockNotFound: the address doesn't have it, and didn't find it in time.
            IpfsUnreachable: the address doesn't answer or refuses.
            ContentMismatch: it gave other bytes.
        """
        parse_cid(cid)
        with self._faults(cid):
            block: bytes = self._client.block.get(cid, opts={"timeout": f"{self._timeout_s:g}s"})
        verify_block(cid, block)
        return block

    def get(self, cid: Cid, max_bytes: int) -> bytes:
        """Get a content by its root.

        Raises:
            BlockNotFound: a block of it isn't there.
            IpfsUnreachable: the address doesn't answer or refuses.
            ContentMismatch: it gave other bytes.
            MalformedInput: it is longer than ``max_bytes``, or isn't a file.
        """
        walk = FileWalk(cid, max_bytes=max_bytes)
        parts = []
        while (wanted := walk.wanted) is not None:
            parts.append(walk.feed(self.get_block(wanted)))
        return b"".join(parts)

    @contextmanager
    def _faults(self, cid: Cid) -> Iterator[None]:
        """Turn whatever goes wrong on the way into one of our faults."""
        import ipfshttpclient.exceptions
        import requests

        try:
            yield
        except ipfshttpclient.exceptions.TimeoutError as fault:
            raise IpfsUnreachable(self.address, f"no answer within {self._timeout_s:g} s") from fault
        except ipfshttpclient.exceptions.ErrorResponse as fault:
            if is_not_found(fault):
                raise BlockNotFound(self.address, cid) from fault
            raise IpfsUnreachable(self.address, str(fault)) from fault
        except (ipfshttpclient.exceptions.Error, requests.RequestException) as fault:
            raise IpfsUnreachable(self.address, reason_of(fault)) from fault
        except (KeyError, TypeError, AssertionError) as fault:  # its ways to find an answer of another shape
            raise IpfsUnreachable(self.address, "it answers, but not as an IPFS RPC does") from fault
