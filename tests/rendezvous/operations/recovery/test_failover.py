"""Tests of failover to a restored root."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.bootstrap import RootIdentity, SettingsPublisher
from rendezvous.operations.recovery.failover import SUCCESSOR_PATH, notify_former_root, publish_root_record
from rendezvous.peer.thread import PeerThread
from swarm.peer.config import PeerConfig
from tests.swarm.worker.api.test_swarm_key_tls import SEED, create_context


async def test_local_restore_does_not_replace_public_root(tmp_path: Path) -> None:
    former = "https://root.example"
    peer = PeerThread(PeerConfig(seed=bytes(32), topic="/swarm/test", rendezvous_tag="/swarm/test"), psk=None)
    async with running_api(tmp_path) as stage, asyncio.timeout(TEST_TIMEOUT_S):  # a real failover never returns
        await notify_former_root(former, stage.server.publisher)
        await publish_root_record(former, peer, stage.server)


async def test_former_root_with_its_own_certificate_is_notified(tmp_path: Path) -> None:
    paths: asyncio.Queue[str] = asyncio.Queue()

    async def handle(request: web.BaseRequest) -> web.Response:
        paths.put_nowait(request.path)
        return web.Response()

    charter = RootIdentity(
        seed=SEED,
        name="test",
        network_id="test",
        admission="invite",
        root_urls=("https://127.0.0.1:1",),
        term=int(time.time()),
    )
    publisher = SettingsPublisher(charter, peer=lambda: None, clock=time.time)
    former = RawTestServer(handle)
    await former.start_server(ssl=create_context(SEED, tmp_path))
    async with former, asyncio.timeout(TEST_TIMEOUT_S), asyncio.TaskGroup() as group:
        notifying = group.create_task(notify_former_root(f"https://127.0.0.1:{former.port}", publisher))
        assert await paths.get() == SUCCESSOR_PATH
        notifying.cancel()
