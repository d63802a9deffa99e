"""The detection of a spider's first credential. Its jar's cookies reach the root as a header, like its own."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from swarm.content.credentials import find_credential
from swarm.wire import RequestOptions


class SpiderCredentials:
    """A record of whether a spider has sent any credential other than the cookies that sites have set.

    Attributes:
        are_sent: It has, so the sites' cookies may belong to a login from now on.
    """

    def __init__(self) -> None:
        #: Hashes, because a site may set a long cookie in every response.
        self._site_cookies: set[int] = set()
        self.are_sent = False

    def record_response(self, headers: Iterable[tuple[str, str]]) -> None:
        for name, value in headers:
            if name.lower() == "set-cookie":
                self._site_cookies.add(_hash_cookie(value.partition(";")[0]))

    def record_request(self, request: RequestOptions | None) -> None:
        if request is None or self.are_sent:
            return
        headers = {name: value for name, value in request.headers.items() if not self._is_from_site(name, value)}
        self.are_sent = find_credential(msgspec.structs.replace(request, headers=headers)) is not None

    def _is_from_site(self, name: str, value: str) -> bool:
        return name.lower() == "cookie" and self._site_cookies.issuperset(map(_hash_cookie, value.split(";")))


def _hash_cookie(pair: str) -> int:
    name, _, value = pair.partition("=")
    return hash((name.strip(), value.strip()))
