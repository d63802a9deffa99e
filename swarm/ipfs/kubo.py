"""A worker's blocking client for uploading blocks. ``kubo_node`` reads them.

The endpoint is either Kubo or the root's restricted subset of its API. ``ipfshttpclient.connect()`` is avoided because
it rejects all recent Kubo versions.
"""

from __future__ import annotations

import io
import secrets
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from http import HTTPStatus
from types import TracebackType
from typing import Final, Self

import ipfshttpclient
import ipfshttpclient.exceptions

from swarm.errors import ApiUnreachable, ConfigurationError, ContentMismatch, IpfsUnreachable
from swarm.ipfs.car import CAR_TYPE, encode_car
from swarm.ipfs.cid import Codec, parse_cid
from swarm.ipfs.kubo_rpc import IMPORT_OPTIONS, import_batches, imported_count, rpc_url, shorten_tls
from swarm.model import Cid
from swarm.system.net.error_text import BODY_LIMIT_HINT, reason_of
from swarm.system.net.proxy import find_proxy

#: The RPC's name for each codec.
CODEC_NAMES: Final = {Codec.RAW: "raw", Codec.DAG_PB: "dag-pb"}
#: Upload chunk size. The default of 4 KiB reduces throughput by a third.
CHUNK_BYTES: Final = 256 * 1024
#: Statuses for an unknown or forbidden command.
UNSUPPORTED_STATUSES: Final = frozenset({403, 404, 405})


class IpfsUploader:
    """A client for one IPFS RPC endpoint. It is not thread-safe.

    Call ``close`` or use it as a context manager to release the connection.

    Args:
        multiaddr: The endpoint, such as ``/dns4/root.example/tcp/443/https``.
        api_key: A bearer token, or None if the endpoint needs none.
        timeout_s: The timeout per network operation.
        is_root: True if the endpoint is a root, which accepts CAR bodies without multipart encoding.
        path: The path prefix under which a reverse proxy serves the endpoint, such as ``/swarm``.
        key_id: The swarm key that must have signed the endpoint's certificate, for a root with its own certificate.
        connect: For a root at a plain loopback URL, returns a verified connection, given a function that opens one.

    Raises:
        ConfigurationError: The multiaddr is invalid.
    """

    def __init__(
        self,
        multiaddr: str,
        *,
        api_key: str | None,
        timeout_s: float = 30.0,
        is_root: bool = False,
        path: str = "",
        key_id: str | None = None,
        connect: Callable[[Callable[[], socket.socket]], socket.socket] | None = None,
    ) -> None:
        self.address = multiaddr
        self._timeout_s = timeout_s
        #: Kubo's operator may forbid ``dag/import``.
        self._supports_import = True
        #: Kubo requires a multipart body.
        self._use_multipart = not is_root
        # Build the multipart body by hand. ``dag.imprt`` uses a new boundary per request and adds a file name, which
        # takes aiohttp 2 ms to parse.
        self._boundary = secrets.token_hex(16)
        self._part_head = (
            f"--{self._boundary}\r\nContent-Disposition: form-data\r\nContent-Type: {CAR_TYPE}\r\n\r\n".encode()
        )
        url = rpc_url(multiaddr)
        headers = {} if api_key is None else {"Authorization": f"Bearer {api_key}"}
        try:
            self._client = ipfshttpclient.Client(
                shorten_tls(multiaddr),
                base=f"{path}/api/v0".lstrip("/"),
                session=True,
                headers=headers,
                timeout=timeout_s,
                chunk_size=CHUNK_BYTES,
            )
        except ipfshttpclient.exceptions.AddressError as exc:  # it rejects some hosts that DNS allows
            raise ConfigurationError(
                f"ipfshttpclient does not support the address {multiaddr}", hint="use another name for this host"
            ) from exc
        session = self._client._client._session
        if find_proxy(url):
            session.family = socket.AF_UNSPEC  # otherwise the scheme becomes "http+ip4", which matches no proxy
        else:
            session.verify = session.merge_environment_settings(url, {}, None, None, None)["verify"]
            session.trust_env = False  # requests would use a proxy even for localhost
        for adapter in session.adapters.values():
            # ipfshttpclient 0.7.0 passes ``strict``, which is deprecated in urllib3 2 and rejected in urllib3 3.
            adapter.poolmanager.connection_pool_kw.pop("strict", None)
        if api_key is not None:
            session.auth = lambda request: request  # otherwise an entry in ~/.netrc would replace the key
        if key_id is not None or url.startswith("https:"):
            from swarm.ipfs.tls_adapters import SwarmKeyAdapter, SystemTrustAdapter

            session.family = socket.AF_UNSPEC
            session.adapters.clear()  # leave no way to send the API key over plain HTTP
            session.mount("https://", SystemTrustAdapter() if key_id is None else SwarmKeyAdapter(key_id))
        elif connect is not None:
            from swarm.ipfs.tls_adapters import LoopbackAdapter

            session.family = socket.AF_UNSPEC
            session.adapters.clear()
            session.mount("http://", LoopbackAdapter(connect))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self._client.close()

    def put_blocks(self, blocks: Iterable[tuple[Cid, bytes]]) -> None:
        """Upload blocks in batches.

        Raises:
            IpfsUnreachable: The request failed. Earlier batches were stored, and retrying is safe.
            ContentMismatch: The endpoint reported storing different blocks.
        """
        for batch in import_batches(blocks):
            if self._supports_import and not self._import(batch):
                self._supports_import = False
            if not self._supports_import:
                self._put_individually(batch)

    def _import(self, blocks: Sequence[tuple[Cid, bytes]]) -> bool:
        """Upload blocks in one request. Return False if the endpoint does not support that."""
        body, content_type = b"".join(encode_car(blocks)), CAR_TYPE
        if self._use_multipart:
            body = b"%b%b\r\n--%b--\r\n" % (self._part_head, body, self._boundary.encode())
            content_type = f"multipart/form-data; boundary={self._boundary}"
        with self._translate_errors():
            try:
                (response,) = self._client._client.request(
                    "/dag/import",
                    opts=IMPORT_OPTIONS,
                    data=body,
                    headers={"Content-Type": content_type},
                    decoder="json",
                )
            except ipfshttpclient.exceptions.StatusError as exc:
                status = getattr(getattr(exc.original, "response", None), "status_code", None)
                if status in UNSUPPORTED_STATUSES:
                    return False
                if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                    reason = f"an upload of {len(body)} bytes was rejected with HTTP 413"
                    raise IpfsUnreachable(self.address, reason, hint=BODY_LIMIT_HINT) from exc
                raise
            except (KeyError, TypeError, ValueError):  # not a single JSON object
                return False
        stored = imported_count(response)
        if stored is None:  # without a count, the import is unconfirmed
            return False
        if stored != len(blocks):
            raise ContentMismatch(blocks[0][0], f"{self.address} stored {stored} of {len(blocks)} blocks")
        return True

    def _put_individually(self, blocks: Iterable[tuple[Cid, bytes]]) -> None:
        for cid, data in blocks:
            options = {"cid-codec": CODEC_NAMES[parse_cid(cid).codec], "mhtype": "sha2-256", "pin": "false"}
            with self._translate_errors():
                stored = self._client.block.put(io.BytesIO(data), opts=options)["Key"]
            if stored != cid:
                raise ContentMismatch(cid, f"{self.address} stored {str(stored)[:100]} instead of {cid}")

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Convert the client library's exceptions to ``IpfsUnreachable``."""
        try:
            yield
        except ipfshttpclient.exceptions.TimeoutError as exc:
            raise IpfsUnreachable(self.address, f"no response within {self._timeout_s:g} s") from exc
        except ApiUnreachable as exc:
            raise IpfsUnreachable(self.address, exc.reason, hint=exc.hint) from exc
        except ipfshttpclient.exceptions.ErrorResponse as exc:
            raise IpfsUnreachable(self.address, str(exc)) from exc
        except (ipfshttpclient.exceptions.Error, OSError) as exc:  # errors of requests, or a missing CA bundle
            raise IpfsUnreachable(self.address, reason_of(exc)) from exc
        except (KeyError, TypeError, AssertionError) as exc:  # raised by the library for malformed responses
            raise IpfsUnreachable(self.address, "not a valid IPFS RPC response") from exc
