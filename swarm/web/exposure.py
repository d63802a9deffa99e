"""The check for a job whose credentials can reach workers that the operator does not trust."""

from __future__ import annotations

from swarm.content.login import has_credentials
from swarm.wire import RequestOptions


def has_secrets(request: RequestOptions | None) -> bool:
    """Check whether these options give a worker credentials for a site or a proxy."""
    return request is not None and (has_credentials(request) or "@" in (request.proxy or ""))
