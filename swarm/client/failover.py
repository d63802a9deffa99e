"""Failover of the synchronous client to another root of the same swarm.

The roots of a cluster mark their responses with a digest of their URLs. When it changes, the client fetches the signed
settings, so a swarm with one root costs no extra request. The first settings come from the URL that the user gave, and
their key is the only one accepted from then on.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from swarm.client.address import add_key_id, is_https, split_key_id
from swarm.client.http import ApiHttp
from swarm.client.root_urls import RootUrls, check_term
from swarm.errors import ApiError, ApiUnreachable, MalformedInput, SwarmError, UntrustedSettings
from swarm.system.files.outfile import open_outfile
from swarm.system.net.http_clients import HttpClients
from swarm.system.net.plain_http import secure_url
from swarm.system.net.urls import is_same
from swarm.wire import decode, encode
from swarm.wire.base import ROOTS_HEADER

#: When there is another root to move to, a machine that accepts no data for this long counts as lost.
LOST_AFTER_S: Final = 6
REFRESH_RETRY_S: Final = 30.0
#: The digest of settings that were fetched without one. It matches no header, so they are fetched once more.
_UNKNOWN: Final = ""
_UNUSABLE: Final = (ApiError, ApiUnreachable, MalformedInput, UntrustedSettings)


class _Saved(msgspec.Struct, frozen=True):
    #: A digest of the URL and the API key, because another login at the same URL may belong to another swarm.
    login: str
    url: str
    roots_digest: str | None
    settings: bytes


class Failover:
    """A client's choice among the roots of a swarm. It is thread-safe.

    Args:
        url: The URL that the user gave. A ``#KEYID`` applies to the certificates of all roots.
        key: The API key.
        file: The file that keeps the signed settings and the last working URL between runs.
        on_headers: Called with the headers of each successful response.
        options: Further arguments of ``ApiHttp``.

    Attributes:
        http: The connection to the current root.
    """

    def __init__(
        self,
        url: str,
        key: str,
        *,
        file: Path | None,
        on_headers: Callable[[Mapping[str, str]], None],
        **options: Any,
    ) -> None:
        self._login = hashlib.sha256(f"{url.rstrip('/')} {key}".encode()).hexdigest()
        given_url, self._pinned_key_id = split_key_id(url)
        url = secure_url(given_url)
        self._login_url = url
        self._key = key
        self._on_headers = on_headers
        self._options = {**options, "clients": HttpClients()}
        self._file = None if file is None else Path(file)
        self._roots = RootUrls(issuer=url)
        self._key_id = self._pinned_key_id
        self._term = 0
        self._settings = b""
        #: The digest that goes with the settings, and the one in the latest response.
        self._roots_digest: str | None = None
        self._latest_digest: str | None = None
        self._refresh_at = self._searched_at = -math.inf
        self._lock = threading.Lock()
        self._connections: dict[tuple[str, str | None, int | None], ApiHttp] = {}
        self._saved_url = self._load()
        if url != given_url:  # the login predates the root's certificate, but the saved settings may name its key
            self._pinned_key_id = self._key_id
        self.http = self._connect(url, key)

    def close(self) -> None:
        self.http.close()  # the connections share their clients

    def choose(self) -> ApiHttp:
        """Return the connection for the next request.

        If an earlier run had to leave the user's URL, start where it ended, unless that root lists the URL again.
        """
        if self._saved_url not in (None, self._login_url):
            with self._lock:
                url, self._saved_url = self._saved_url, None
                if url is not None and self._verify(url):
                    is_back = any(is_same(self._login_url, signed) for signed in self._roots.signed)
                    self._use(self._login_url if is_back else url)
        return self.http

    def refresh(self) -> None:
        """Fetch the signed settings if the cluster's roots have changed."""
        digest = self._latest_digest
        if digest == self._roots_digest or time.monotonic() < self._refresh_at:
            return
        if self._lock.acquire(blocking=False):
            try:
                url = self.http.url
                self._fetch_settings(url)
                self._roots_digest = digest
                self._use(url if self._may_send_key(url) else self._login_url)
            except _UNUSABLE:
                self._refresh_at = time.monotonic() + REFRESH_RETRY_S
            finally:
                self._lock.release()

    def move_from(self, failed: ApiHttp) -> bool:
        """Switch to another root after a request failed, and return whether there is one."""
        started_at = time.monotonic()
        with self._lock:
            is_searched = failed.url != self.http.url or self._searched_at > started_at  # by another thread
            if self._key_id is not None and not is_searched:
                self._roots.record_failure(failed.url)
                others = (url for url in self._roots.list_candidates() if url != failed.url)
                if (url := next(filter(self._verify, others), None)) is not None:
                    self._use(url)
                self._searched_at = time.monotonic()
            return failed.url != self.http.url

    def _verify(self, url: str) -> bool:
        """Return whether a root of this swarm responds at a URL that may receive the key."""
        if self._may_send_key(url):
            with contextlib.suppress(*_UNUSABLE):
                self._fetch_settings(url)
                self._roots_digest = _UNKNOWN
                return self._may_send_key(url)  # the new settings may not list it
            self._roots.record_failure(url)
        return False

    def _may_send_key(self, url: str) -> bool:
        is_downgrade = is_https(self._login_url) and not is_https(url)
        return self._roots.is_trusted(url) and not is_downgrade

    def _connect(self, url: str, key: str | None) -> ApiHttp:
        """Return a connection to a root. All stay open, because they may share threads and a custom transport."""
        lost_after_s = LOST_AFTER_S if len(self._roots.list_candidates()) > 1 else None
        if (url, key, lost_after_s) not in self._connections:
            options = {"on_headers": self._read_headers} if key is not None else {"timeout_s": LOST_AFTER_S}
            address = add_key_id(url, self._pinned_key_id)
            http = ApiHttp(address, key, lost_after_s=lost_after_s, **{**self._options, **options})
            self._connections[url, key, lost_after_s] = http
        return self._connections[url, key, lost_after_s]

    def _read_headers(self, headers: Mapping[str, str]) -> None:
        self._latest_digest = headers.get(ROOTS_HEADER)
        self._on_headers(headers)

    def _fetch_settings(self, url: str) -> None:
        self._accept(url, self._connect(url, None).send("GET", "/settings"))

    def _accept(self, url: str, body: bytes) -> None:
        from swarm.protocol.signing import verify_settings  # slow to import

        settings, key_id = verify_settings(body, key_id=self._key_id)
        check_term(url, settings, self._term)
        self._key_id, self._term, self._settings = key_id, settings.swarm.term, body
        self._roots.update(settings)

    def _use(self, url: str) -> None:
        self.http = self._connect(url, self._key)
        if self._file is not None:
            saved = _Saved(login=self._login, url=url, roots_digest=self._roots_digest, settings=self._settings)
            with contextlib.suppress(OSError, SwarmError):  # the running command does not need the file
                self._file.parent.mkdir(parents=True, exist_ok=True)
                with open_outfile(str(self._file), "wb", private=True) as file:
                    file.write(encode(saved))

    def _load(self) -> str | None:
        """Load the saved settings, and return the last working URL. An unusable file is replaced later."""
        with contextlib.suppress(OSError, *_UNUSABLE):
            saved = None if self._file is None else decode(self._file.read_bytes(), _Saved)
            if saved is not None and saved.login == self._login:
                self._accept(saved.url, saved.settings)
                self._roots_digest = saved.roots_digest
                return secure_url(saved.url)
        return None
