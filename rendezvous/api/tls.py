"""The API server's TLS certificate."""

from __future__ import annotations

import contextlib
import functools
import os
import secrets
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, Self

import structlog

from rendezvous.api.http.tls_site import TlsContexts
from rendezvous.directory import RootDirectory
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.system.files.atomic import write_private
from swarm.system.net.certificates import ROOT_CERTIFICATE_FILE

log = structlog.get_logger()

#: These give every TLS 1.2 client the download certificate, which has the RSA key. TLS 1.3 prefers the other one.
_TLS_1_2_CIPHERS: Final = "ECDHE+aRSA+AESGCM:ECDHE+aRSA+CHACHA20"


class _RenewingContext(ssl.SSLContext):
    """A server context that gives each new connection the latest certificate that could be loaded.

    A renewal gets a new context, because loading into the old one would keep a certificate with another type of key.

    Raises:
        OSError: The first certificate cannot be loaded.
    """

    def __new__(cls, cert: Path, key: Path) -> Self:
        return super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)

    def __init__(self, cert: Path, key: Path) -> None:
        self._cert = cert
        self._key = key
        self._versions = (_read_version(cert), _read_version(key))
        self._current = _load_context(cert, key)

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """Start a connection. The event loop calls this for each client."""
        versions = (_read_version(self._cert), _read_version(self._key))
        if versions != self._versions:
            self._versions = versions
            self._reload()
        return self._current.wrap_bio(*args, **kwargs)

    def _reload(self) -> None:
        try:
            self._current = _load_context(self._cert, self._key, password=b"")  # a prompt would block the root
        except OSError as exc:  # for example, only one of the files has been replaced so far
            todo = "the previous certificate is still served; check --tls-cert and --tls-key"
            log.warning("certificate_not_reloaded", path=str(self._cert), reason=str(exc), todo=todo)
        else:
            log.info("certificate_reloaded", path=str(self._cert))


def _read_version(path: Path) -> tuple[int, ...] | None:
    """Return a value that changes with a file's content, its permissions and the target of a link to it."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


def _load_context(cert: Path, key: Path | None, *, password: bytes | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(cert, key, password)
    return context


def create_tls_contexts(settings: RootSettings, directory: RootDirectory) -> TlsContexts:
    """Return the server's TLS contexts. Few roots need the one for tunnels, so it is created on first use.

    Raises:
        ConfigurationError: The certificate cannot be loaded.
    """
    get_tunnelled = functools.cache(functools.partial(_create_tunnelled_context, directory))
    return TlsContexts(https=_create_https_context(settings, directory), get_tunnelled=get_tunnelled)


def _create_tunnelled_context(directory: RootDirectory) -> ssl.SSLContext:
    from swarm.protocol.root_certificate import issue_certificate  # slow to import

    password = secrets.token_hex().encode()
    pem = issue_certificate(directory.seed, password=password)
    with _open_pipe(pem) as cert, _open_pipe(pem) as key:
        return _load_context(cert, key, password=password)


@contextlib.contextmanager
def _open_pipe(content: bytes) -> Iterator[Path]:
    """Yield a path from which a little content can be read once. ``ssl`` needs a path, and the disk may be full."""
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "wb") as file:
            file.write(content)
        yield Path(f"/dev/fd/{reader}")


def _create_https_context(settings: RootSettings, directory: RootDirectory) -> ssl.SSLContext | None:
    if settings.is_self_certified:
        return _create_own_context(directory)
    (directory.path / ROOT_CERTIFICATE_FILE).unlink(missing_ok=True)
    cert = settings.tls_cert
    if cert is None or settings.tls_key is None:
        return None
    try:
        return _RenewingContext(cert, settings.tls_key)
    except OSError as exc:
        raise ConfigurationError(f"cannot load the certificate {cert}: {exc}", hint="both files must be PEM") from exc


def find_certificate_key(directory: RootDirectory) -> str | None:
    """Return the key ID that clients must add to the root's URL, or None unless it last had its own certificate."""
    if not (directory.path / ROOT_CERTIFICATE_FILE).exists():
        return None
    from swarm.protocol.signing import peer_id_from_seed  # slow to import

    return peer_id_from_seed(directory.seed)


def _create_own_context(directory: RootDirectory) -> ssl.SSLContext:
    from swarm.protocol.root_certificate import issue_certificate, issue_download_certificate  # slow to import

    # ``ssl`` loads keys only from files. The password is never saved, so a copy of the file reveals nothing.
    password = secrets.token_hex().encode()
    path = directory.path / ROOT_CERTIFICATE_FILE
    try:
        write_private(path, issue_download_certificate(password=password))
        context = _load_context(path, None, password=password)
        write_private(path, issue_certificate(directory.seed, password=password))
        context.load_cert_chain(path, None, password)  # a context holds one certificate for each type of key
    except OSError as exc:
        raise ConfigurationError(f"cannot save the certificate {path}: {exc}", hint="free some disk space") from exc
    context.set_ciphers(_TLS_1_2_CIPHERS)
    return context
