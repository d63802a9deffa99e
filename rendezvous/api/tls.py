"""The API server's TLS certificate."""

from __future__ import annotations

import secrets
import ssl

from rendezvous.directory import RootDirectory
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.net.certificates import ROOT_CERTIFICATE_FILE
from swarm.protocol.identity import write_private

__all__: list[str] = []


def create_tls_context(settings: RootSettings, directory: RootDirectory | None) -> ssl.SSLContext | None:
    """Return the server's TLS context, or None for plain HTTP.

    Raises:
        ConfigurationError: The certificate cannot be loaded.
    """
    if settings.tls:
        if directory is None:
            raise ConfigurationError("--tls needs the root's data directory")
        return _create_own_context(directory)
    if directory is not None:
        (directory.path / ROOT_CERTIFICATE_FILE).unlink(missing_ok=True)
    cert = settings.tls_cert
    if cert is None or settings.tls_key is None:
        return None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(cert, settings.tls_key)
    except (OSError, ssl.SSLError) as exc:
        raise ConfigurationError(f"cannot load the certificate {cert}: {exc}", hint="both files must be PEM") from exc
    return context


def find_certificate_key(directory: RootDirectory) -> str | None:
    """Return the key ID that clients must add to the root's URL, or None unless it last ran with ``--tls``."""
    if not (directory.path / ROOT_CERTIFICATE_FILE).exists():
        return None
    from swarm.protocol.signing import peer_id_from_seed  # slow to import

    return peer_id_from_seed(directory.seed)


def _create_own_context(directory: RootDirectory) -> ssl.SSLContext:
    from swarm.protocol.root_certificate import issue_certificate  # slow to import

    # ``ssl`` loads keys only from files. The password is never saved, so a copy of the file reveals nothing.
    password = secrets.token_hex().encode()
    path = directory.path / ROOT_CERTIFICATE_FILE
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        write_private(path, issue_certificate(directory.seed, password=password))
        context.load_cert_chain(path, password=password)
    except OSError as exc:
        raise ConfigurationError(f"cannot save the certificate {path}: {exc}", hint="free some disk space") from exc
    return context
