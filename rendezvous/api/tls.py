"""The API server's TLS certificate."""

from __future__ import annotations

import ssl

from rendezvous.directory import RootDirectory
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError

__all__: list[str] = []


def create_tls_context(settings: RootSettings, directory: RootDirectory | None) -> ssl.SSLContext | None:
    """Return the server's TLS context, or None for plain HTTP.

    Raises:
        ConfigurationError: The certificate cannot be loaded.
    """
    cert = settings.tls_cert
    if cert is None or settings.tls_key is None:
        return None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(cert, settings.tls_key)
    except (OSError, ssl.SSLError) as exc:
        raise ConfigurationError(f"cannot load the certificate {cert}: {exc}", hint="both files must be PEM") from exc
    return context
