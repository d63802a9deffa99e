"""The warning that a worker can use the root's API, but has no connection to the root's peer."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs
import structlog
import trio

from swarm.client.address import add_key_id
from swarm.client.http import ApiHttp
from swarm.client.peer_access import probe_peer, probe_websockets
from swarm.system.net.causes import Diagnosis
from swarm.system.net.proxy import find_proxy
from swarm.wire import PeerSettings, Settings
from swarm.worker.api.connection import Connection
from swarm.worker.p2p import PeerHandle

log = structlog.get_logger()

#: A peer needs much less time than this to start, to try the root's port and to fall back to a WebSocket.
WARN_AFTER_S: Final = 60.0
CHECK_INTERVAL_S: Final = 5.0
PROBE_TIMEOUT_S: Final = 5.0


def find_root_transport(settings: Settings, transports: Mapping[str, str]) -> str | None:
    """Return how the peer of any of the swarm's roots is connected, or None if none is."""
    roots = settings.swarm.roots if settings.peer is None else (settings.peer.id, *settings.swarm.roots)
    return next((transports[root] for root in roots if root in transports), None)


@attrs.define
class RootPeerWatch:
    """The task that logs the cause once for each long period without a connection.

    Args:
        p2p: the worker's peer.
        ca_file: additional CA certificates to trust for the root.

    Attributes:
        problem: the cause, while it lasts.
    """

    _connection: Connection
    _p2p: PeerHandle
    _ca_file: Path | None = None
    problem: Diagnosis | None = attrs.field(default=None, init=False)

    async def run(self) -> None:
        """Watch the connection until cancelled."""
        missing_s = 0.0
        while True:
            await trio.sleep(CHECK_INTERVAL_S)
            peer = self._connection.member.settings.peer
            if peer is None or not self._is_missing():
                missing_s = 0.0
                self.problem = None
                continue
            missing_s += CHECK_INTERVAL_S
            if self.problem is None and missing_s >= WARN_AFTER_S:
                problem = await trio.to_thread.run_sync(
                    self._diagnose,
                    peer,
                    abandon_on_cancel=True,  # type: ignore[call-arg]  # outdated trio stubs
                )
                if self._is_missing():
                    self.problem = problem
                    log.warning("root_peer_unreachable", reason=problem.explanation, hint=problem.next_step)

    def _is_missing(self) -> bool:
        """Return whether only the peer connection is missing. An outage of the API is reported elsewhere."""
        peer = self._p2p.peer
        if peer is None or not self._connection.connected:
            return False
        return find_root_transport(self._connection.member.settings, peer.describe_transports()) is None

    def _diagnose(self, peer: PeerSettings) -> Diagnosis:
        address = self._connection.member.url
        if self._connection.member.settings.swarm.self_certified:
            address = add_key_id(address, self._connection.member.key_id)
        websockets_pass = None
        uses_proxy = find_proxy(self._connection.member.url) is not None
        try:
            with ApiHttp(address, None, timeout_s=PROBE_TIMEOUT_S, ca_file=self._ca_file, proxies=uses_proxy) as api:
                websockets_pass = probe_websockets(api, peer)
        except Exception as exc:  # noqa: BLE001 - supervision boundary: httpx rejects proxies that a worker ignores
            log.debug("websocket_probe_failed", reason=repr(exc))
        return probe_peer(self._connection.member.url, peer, websockets_pass=websockets_pass).explain_failure()
