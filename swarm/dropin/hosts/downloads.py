"""The hub's downloads for its hosts, and its cache of them."""

from __future__ import annotations

import contextlib
import hashlib
import netrc
import os
import shutil
import tempfile
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, unquote, urlsplit

from swarm.code.indexes import Indexes
from swarm.dropin.hosts.shell import HostError
from swarm.dropin.hosts.workspace import UNWRITABLE_ERRNOS, remove_expired, use_cache
from swarm.net.certificates import trust_certificates
from swarm.process.xdg import get_xdg_home

__all__: list[str] = []

_TIMEOUT_S: Final = 60.0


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


def download(url: str, sha256: str, path: Path) -> None:
    """Save a file. It uses the login of an index on the same server, which hosts never see.

    Raises:
        HostError: It cannot be downloaded, or has another digest.
    """
    parts = urlsplit(url)
    plain_url = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
    passwords = urllib.request.HTTPPasswordMgrWithPriorAuth()
    indexes = Indexes(Path.cwd())
    if login := _find_login(parts, [url, *indexes.list_urls()]):
        passwords.add_password(None, plain_url, *login, is_authenticated=True)
    https = urllib.request.HTTPSHandler(context=indexes.get_tls_context(url, trust_certificates))
    opener = urllib.request.build_opener(urllib.request.HTTPBasicAuthHandler(passwords), https)
    try:
        with opener.open(plain_url, timeout=_TIMEOUT_S) as response, path.open("w+b") as file:
            shutil.copyfileobj(response, file)
            file.seek(0)
            digest = hashlib.file_digest(file, "sha256").hexdigest()
    except (OSError, ValueError) as exc:
        if isinstance(exc, OSError) and exc.errno in UNWRITABLE_ERRNOS:
            raise
        raise HostError(f"this machine cannot download {plain_url}: {getattr(exc, 'reason', exc)}") from None
    if digest != sha256:
        raise HostError(f"the download of {plain_url} is incomplete, or has another hash than expected")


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
