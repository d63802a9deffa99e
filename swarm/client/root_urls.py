"""The rules by which workers and clients move between a swarm's roots. No I/O.

Anyone can replay signed settings, so serving them proves nothing. An API key is therefore sent only to trusted URLs:
those that the settings list, and the one that the key came from. Beyond loopback, plain URLs are upgraded to HTTPS.
"""

from __future__ import annotations

import itertools

from swarm.errors import ApiUnreachable
from swarm.system.net.plain_http import secure_url
from swarm.system.net.urls import is_same
from swarm.wire import Settings


class RootUrls:
    """The URLs that may receive an API key, and the order in which to try them.

    Attributes:
        issuer: The URL that the API key came from, if known.
        signed: The URLs in the latest verified settings.
    """

    def __init__(self, issuer: str | None = None) -> None:
        self.issuer = issuer
        self.signed: tuple[str, ...] = ()
        self._failures: dict[str, int] = {}
        self._counter = itertools.count(1)

    def update(self, settings: Settings) -> None:
        """Trust the URLs in these verified settings, instead of the earlier ones."""
        self.signed = _list_urls(settings)

    def has_left_issuer(self, settings: Settings) -> bool:
        """Return whether newer settings have dropped the issuer. The URL of a tunnel, which none list, is kept."""
        issuer = self.issuer and secure_url(self.issuer)
        if issuer is None or not any(is_same(issuer, url) for url in self.signed):
            return False
        return not any(is_same(issuer, url) for url in _list_urls(settings))

    def is_trusted(self, url: str) -> bool:
        return any(is_same(url, secure_url(trusted)) for trusted in (self.issuer, *self.signed) if trusted is not None)

    def record_failure(self, url: str) -> None:
        self._failures[url] = next(self._counter)

    def list_candidates(self, *preferred: str | None, last: str | None = None) -> list[str]:
        """Return the given and the trusted URLs. Those that have failed come last, in the order of their failures."""
        urls = (secure_url(url) for url in (*preferred, self.issuer, *self.signed, last) if url is not None)
        return sorted(dict.fromkeys(urls), key=lambda url: self._failures.get(url, 0))


def _list_urls(settings: Settings) -> tuple[str, ...]:
    return tuple(secure_url(url.rstrip("/")) for url in settings.swarm.doors)


def check_term(url: str, settings: Settings, latest_term: int) -> None:
    """Raise ``ApiUnreachable`` if the root that served these settings has been replaced by a restored one."""
    if settings.swarm.term < latest_term:
        raise ApiUnreachable(url, "this is an outdated copy of the root, which has been restored elsewhere")
