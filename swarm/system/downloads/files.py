"""The files that a machine downloads and caches for its hosts or workers."""

from __future__ import annotations

import contextlib
import functools
import http.client
import netrc
import os
import ssl
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, unquote, urlsplit

from swarm.system.downloads.cache import UNWRITABLE_ERRNOS, remove_expired, use_cache
from swarm.system.downloads.errors import DownloadError, DownloadUnavailable
from swarm.system.downloads.indexes import Indexes
from swarm.system.downloads.resumable import Opener, locate_part, resume_download
from swarm.system.net.certificates import trust_certificates
from swarm.system.process.retention import measure_tree
from swarm.system.process.xdg import get_xdg_home

_TIMEOUT_S: Final = 60.0
#: The pauses between attempts. They start again whenever an attempt has made progress.
_PAUSES_S: Final = (0.1, 0.5, 2.0, 5.0)
_BUSY_STATUSES: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
#: A server that has just used up those attempts gets one for each further file, or a long lock would take minutes.
_DOWN_S: Final = 60.0
_down_until: Final[dict[str, float]] = {}


def locate_cache() -> Path:
    return get_xdg_home("cache") / "task-swarm" / "for-hosts"


def ensure_cached(name: str, write: Callable[[Path], object]) -> Path:
    """Return a file in the cache. If it is missing, ``write`` creates it at a temporary path."""
    return use_cache(locate_cache(), lambda cache: _ensure_file(cache, name, write))


def _ensure_file(cache: Path, name: str, write: Callable[[Path], object]) -> Path:
    path = cache / name
    if path.exists():
        path.touch()
        return path
    cache.mkdir(mode=0o700, parents=True, exist_ok=True)
    remove_expired(cache)
    with tempfile.TemporaryDirectory(dir=cache) as temporary:
        write(Path(temporary, name))
        Path(temporary, name).rename(path)
    return path


def ensure_wheel(url: str, sha256: str) -> Path:
    """Return a wheel's file in the cache."""

    def ensure(cache: Path) -> Path:
        path = cache / f"wheel-{sha256}"
        if not path.exists():
            cache.mkdir(mode=0o700, parents=True, exist_ok=True)
            remove_expired(cache)
            download(url, sha256, path)
        path.touch()
        return path

    return use_cache(locate_cache(), ensure)


def download(url: str, sha256: str, path: Path) -> None:
    """Save a file. It uses the login of an index on the same server, which hosts never see.

    Raises:
        DownloadError: It cannot be downloaded, or has another digest.
    """
    parts = urlsplit(url)
    plain_url = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
    passwords = urllib.request.HTTPPasswordMgrWithPriorAuth()
    indexes = Indexes(Path.cwd())
    if login := _find_login(parts, [url, *indexes.list_urls()]):
        passwords.add_password(None, plain_url, *login, is_authenticated=True)
    https = urllib.request.HTTPSHandler(context=indexes.get_tls_context(url, trust_certificates))
    opener = urllib.request.build_opener(urllib.request.HTTPBasicAuthHandler(passwords), https)
    _download_with_retries(functools.partial(opener.open, timeout=_TIMEOUT_S), plain_url, sha256, path)


def _download_with_retries(open_url: Opener, url: str, sha256: str, path: Path) -> None:
    server = urlsplit(url).netloc
    pauses_s = [] if time.monotonic() < _down_until.get(server, 0.0) else list(_PAUSES_S)
    most_bytes = 0
    while not path.exists():
        try:
            resume_download(open_url, url, sha256, path)
        except (OSError, ValueError, http.client.HTTPException) as exc:
            if isinstance(exc, OSError) and exc.errno in UNWRITABLE_ERRNOS:
                raise
            message = f"this machine cannot download {url}: {getattr(exc, 'reason', exc)}"
            if not _is_transient(exc):
                raise DownloadError(message) from None
            if (size_bytes := measure_tree(locate_part(path))) > most_bytes:
                most_bytes = size_bytes
                pauses_s = list(_PAUSES_S)
            if not pauses_s:
                _down_until[server] = time.monotonic() + _DOWN_S
                raise DownloadUnavailable(message) from None
            time.sleep(pauses_s.pop(0))


def _is_transient(error: Exception) -> bool:
    if isinstance(error, urllib.error.HTTPError):
        return error.code in _BUSY_STATUSES or error.code >= HTTPStatus.INTERNAL_SERVER_ERROR
    if isinstance(error, urllib.error.URLError):
        return not isinstance(error.reason, ssl.SSLCertVerificationError | FileNotFoundError | str)
    return not isinstance(error, ValueError)


def name_file(url: str) -> str:
    return unquote(os.path.basename(urlsplit(url).path))


def _find_login(target: SplitResult, urls: Iterable[str]) -> tuple[str, str] | None:
    for parts in map(urlsplit, urls):
        if parts.username and (parts.scheme, parts.hostname, parts.port) == (
            target.scheme,
            target.hostname,
            target.port,
        ):
            return unquote(parts.username), unquote(parts.password or "")
    with contextlib.suppress(OSError, netrc.NetrcParseError):
        if entry := netrc.netrc(os.environ.get("NETRC")).hosts.get(target.hostname or ""):
            return entry[0], entry[2] or ""
    return None
