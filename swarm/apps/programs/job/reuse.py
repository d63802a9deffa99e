"""What a pool takes over from its program's earlier pools: their sandboxes, client and counts of workers."""

from __future__ import annotations

import atexit
import contextlib
import hashlib
import math
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from swarm.apps.functions.pool.swarms import get_connections
from swarm.apps.functions.privacy.variables import Variables
from swarm.content.calls import CODE_KIND
from swarm.errors import SwarmError
from swarm.wire.workers import KindSupport

if TYPE_CHECKING:
    from swarm.client.client import Client

#: After a longer pause, a pool connects again, because the login may have changed.
_MAX_PAUSE_S: Final = 5.0
_MAX_COUNT_AGE_S: Final = 2.0


class Succession:
    """A series of pools, each of which has been created after the previous one had closed.

    Attributes:
        round_trip_s: The time of the quickest request to the root.
    """

    def __init__(self) -> None:
        self.round_trip_s = math.inf
        self._token: Final = os.urandom(16)
        self._client: Client | None = None
        self._environment: Mapping[str, str] = {}
        self._ended_at = -math.inf
        #: The time and the result of each recent count that has found workers.
        self._counts: Final[dict[object, tuple[float, KindSupport]]] = {}

    def connect(self, environment: Mapping[str, str], *, is_optional: bool) -> Client:
        """Return the previous pool's client if it still fits, or else a new one."""
        if environment != self._environment or time.monotonic() - self._ended_at > _MAX_PAUSE_S:
            self.disconnect()
        if self._client is None:
            self._client = get_connections().PatientClient(environment, is_optional=is_optional)
            self._environment = environment
        return self._client

    def disconnect(self) -> None:
        client, self._client = self._client, None
        self._counts.clear()
        self.round_trip_s = math.inf
        if client is not None:
            with contextlib.suppress(SwarmError):  # the process that held it has ended
                client.close()

    def count_workers(self, client: Client, labels: Sequence[str], *, trusted: bool) -> KindSupport:
        """Count the workers that accept this program's code. A recent count is reused, unless it has found none."""
        key = (tuple(labels), trusted)
        started_at = time.monotonic()
        if key in self._counts and started_at - self._counts[key][0] < _MAX_COUNT_AGE_S:
            return self._counts[key][1]
        support = client.kind_support(CODE_KIND, labels=labels, trusted=trusted)
        self.round_trip_s = min(self.round_trip_s, time.monotonic() - started_at)
        if support.workers and client is self._client:
            self._counts[key] = started_at, support
        return support

    def derive_reuse_key(self, variables: Variables) -> str:
        """Return ``SentCode.reuse_key``. It depends on the variables, because packages read those on import."""
        values = (sorted(variables.eligible.items()), sorted(variables.withheld))
        return hashlib.sha256(self._token + ascii(values).encode()).hexdigest()[:32]


#: The successions whose last job has ended. The most recent one is last.
_free: Final[list[Succession]] = []


@contextlib.contextmanager
def hold_succession() -> Iterator[Succession]:
    """Yield a succession that no other job has during the context, so a pool takes nothing from an open one."""
    try:
        succession = _free.pop()
    except IndexError:
        succession = Succession()
    try:
        yield succession
    finally:
        succession._ended_at = time.monotonic()
        _free.append(succession)


@atexit.register
def _disconnect_all() -> None:
    for succession in _free:
        succession.disconnect()


os.register_at_fork(after_in_child=_free.clear)
