"""What a restored root tells others of itself."""

from __future__ import annotations

import asyncio
from pathlib import Path

from rendezvous.failover import end_former, tell_doors
from rendezvous.peer_thread import PeerConfig, PeerThread
from tests.patience import PATIENCE_S
from tests.rendezvous.api_harness import door


async def test_a_backup_that_is_tried_out_on_this_machine_doesnt_take_the_roots_place(tmp_path: Path) -> None:
    former = "https://root.example"
    peer = PeerThread(PeerConfig(seed=bytes(32), topic="/swarm/test", rendezvous_tag="/swarm/test"), psk=None)
    async with door(tmp_path) as stage, asyncio.timeout(PATIENCE_S):  # else they go on for ever
        await end_former(former, stage.door.site)
        await tell_doors(former, peer, stage.door)
