"""The User-Agent and the TLS settings for requests to sites, shared by workers and the root."""

from __future__ import annotations

import functools
import ssl
from pathlib import Path
from typing import Final

import swarm
from swarm.errors import ConfigurationError
from swarm.model import AGENT

__all__ = ["trusted_cas", "user_agent"]

#: Browsers connect to servers that don't know RFC 5746, too, and OpenSSL 3 does so when told; ``ssl`` has a name for it
#: since Python 3.12. What a stranger could slip in before our request is no harm to one that carries no secret.
_LEGACY_SERVERS: Final = getattr(ssl, "OP_LEGACY_SERVER_CONNECT", 0x4)
#: TLS 1.2 suites in order of preference: Python's defaults, plus the CBC-SHA1 and static RSA suites of browsers.
_CIPHERS: Final = (
    "@SECLEVEL=2:ECDHE+AESGCM:ECDHE+CHACHA20:ECDHE+AES:DHE+AESGCM:DHE+AES+SHA256:"
    "AES128-GCM-SHA256:AES256-GCM-SHA384:AES128-SHA:AES256-SHA:!aNULL:!aDSS:!AESCCM"
)


def user_agent(contact: str | None, *, role: str) -> str:
    """Who we say we are: ``task-swarm/0.1.0 (+https://example.org/bot; worker 0x71C7656E)``.

    Raises:
        ConfigurationError: the contact can't stand in a header.
    """
    if contact is not None and not (contact.isascii() and contact.isprintable() and not set(contact) & set("();")):
        raise ConfigurationError(
            f"the contact {contact!r} can't stand in a User-Agent",
            hint="use a URL or an e-mail address, without brackets and semicolons",
        )
    return f"{AGENT}/{swarm.__version__} ({f'+{contact}; ' if contact else ''}{role})"


@functools.lru_cache(maxsize=1)  # reading them takes a tenth of a second
def trusted_cas(ca_file: Path | None = None) -> ssl.SSLContext:
    """Create a TLS context that trusts certifi's CAs and those in ``ca_file``, regardless of the environment.

    Raises:
        ConfigurationError: ``ca_file`` cannot be read or contains no certificate.
    """
    import certifi

    context = ssl.create_default_context(cafile=certifi.where())
    context.options |= _LEGACY_SERVERS
    # The default varies: Python 3.13 adds VERIFY_X509_STRICT, which rejects CAs that browsers accept.
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    context.set_ciphers(_CIPHERS)
    if ca_file is not None:
        try:
            context.load_verify_locations(cafile=ca_file.expanduser())
        except OSError as exc:
            reason = "no certificate found" if isinstance(exc, ssl.SSLError) else exc.strerror
            raise ConfigurationError(f"--site-ca-file {ca_file}: {reason}", hint="it must be a PEM file") from exc
    return context
