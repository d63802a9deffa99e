"""The User-Agent and the TLS settings for requests to sites, shared by workers and the root."""

from __future__ import annotations

import functools
import re
import ssl
from pathlib import Path
from typing import Final

import swarm
from swarm.errors import ConfigurationError
from swarm.model import AGENT
from swarm.system.net.certificates import LazyTrustContext

_SWARM_AGENT: Final = re.compile(rf"{AGENT}/[\w.+-]+ \([ -'*-~]+\)", re.ASCII)
#: Allows servers without secure renegotiation (RFC 5746), as browsers do. ``ssl`` has the constant from Python 3.12.
#: The resulting prefix injection attack is harmless to a request without secrets.
_LEGACY_SERVERS: Final = getattr(ssl, "OP_LEGACY_SERVER_CONNECT", 0x4)
#: TLS 1.2 suites in order of preference: Python's defaults, plus the CBC-SHA1 and static RSA suites of browsers.
_CIPHERS: Final = (
    "@SECLEVEL=2:ECDHE+AESGCM:ECDHE+CHACHA20:ECDHE+AES:DHE+AESGCM:DHE+AES+SHA256:"
    "AES128-GCM-SHA256:AES256-GCM-SHA384:AES128-SHA:AES256-SHA:!aNULL:!aDSS:!AESCCM"
)


def user_agent(contact: str | None, *, role: str) -> str:
    """Build the User-Agent, such as ``task-swarm/VERSION (+https://example.org/bot; worker 0x71C7656E)``.

    Raises:
        ConfigurationError: The contact has characters that are not allowed in the header.
    """
    if contact is not None and not (contact.isascii() and contact.isprintable() and not set(contact) & set("();")):
        raise ConfigurationError(
            f"the contact {contact!r} is not valid in a User-Agent header",
            hint="use a URL or an email address without parentheses or semicolons",
        )
    return f"{AGENT}/{swarm.__version__} ({f'+{contact}; ' if contact else ''}{role})"


def is_swarm_agent(agent: str) -> bool:
    """Return whether a User-Agent has the form that ``user_agent`` builds, so that it cannot pose as a browser."""
    return _SWARM_AGENT.fullmatch(agent) is not None


@functools.lru_cache(maxsize=4)
def trusted_cas(ca_file: Path | None = None) -> LazyTrustContext:
    """Create a TLS context that trusts certifi's CAs and those in ``ca_file``, regardless of the environment.

    Raises:
        ConfigurationError: ``ca_file`` cannot be read or contains no certificate.
    """
    context = LazyTrustContext(ssl.PROTOCOL_TLS_CLIENT, trust_system=False)
    context.options |= _LEGACY_SERVERS
    context.set_ciphers(_CIPHERS)
    if ca_file is not None:
        try:
            context.load_verify_locations(cafile=ca_file.expanduser())
        except OSError as exc:
            reason = "no certificate found" if isinstance(exc, ssl.SSLError) else exc.strerror
            raise ConfigurationError(f"--site-ca-file {ca_file}: {reason}", hint="it must be a PEM file") from exc
    return context
