"""A fix that lets libp2p start on a machine without a name server.

0.8.1 creates a DNS resolver on import and another for each host, which fails if ``resolv.conf`` lists no server. Our
transport uses neither. Unlike the other patches, this one must be applied while libp2p is being imported.
"""

from __future__ import annotations

import sys
from typing import Any, Final

#: The module that creates a resolver on import.
_FIRST_USER: Final = "libp2p.discovery.bootstrap.bootstrap"


def patch_resolver_on_import() -> None:
    """Apply the fix once libp2p needs it. dnspython is slow to import, and some of our modules do without it."""
    sys.meta_path.insert(0, _ImportWatcher())


class _ImportWatcher:
    """An entry of ``sys.meta_path`` that finds no module itself."""

    def find_spec(self, name: str, *_: object) -> None:
        if name == _FIRST_USER:
            from multiaddr.resolvers import DNSResolver

            patched: Any = DNSResolver
            patched.__init__ = _init_resolver


def _init_resolver(self: Any) -> None:
    from dns.asyncresolver import Resolver
    from dns.resolver import NoResolverConfiguration

    try:
        self._resolver = Resolver()
    except NoResolverConfiguration:
        self._resolver = Resolver(configure=False)
