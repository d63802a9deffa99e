"""The settings that requests outside a worker's fetcher share."""

from __future__ import annotations

import ssl

import attrs

from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.web.signature import RequestSigner


@attrs.frozen(kw_only=True)
class SiteAccess:
    """The identity and the address policy for requests to sites."""

    agent: str
    guard: Guard
    tls: ssl.SSLContext
    signer: RequestSigner | None = None
