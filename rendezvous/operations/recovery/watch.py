"""The service that notices each new recovery of a running root's ledger, and drives it."""

from __future__ import annotations

import asyncio
from typing import Final

import structlog

from rendezvous.api.resources import ApiServer
from rendezvous.ledger.policy.recovery import RecoveryWaits
from rendezvous.store.s3 import S3Store
from swarm.errors import SwarmError

log = structlog.get_logger()

#: The interval between looks at the ledger's era, which is in memory.
CHECK_INTERVAL_S: Final = 0.5


async def follow_recoveries(server: ApiServer, *, has_chain: bool, waits: RecoveryWaits) -> None:
    """Run the latest recovery, and start again whenever a new one begins, until cancelled."""
    era = server.ledger.era or await _wait_for_new_era(server, 0)
    from rendezvous.operations.recovery.service import run_recovery  # an unpaid root otherwise loads no payment code

    while True:
        server.polls.note_recovery()
        async with asyncio.TaskGroup() as group:
            service = group.create_task(run_recovery(server, has_chain=has_chain, waits=waits))
            era = await _wait_for_new_era(server, era)
            service.cancel()


async def _wait_for_new_era(server: ApiServer, era: int) -> int:
    """Wait for a recovery to begin, and discard what this root remembers of the commits that were lost."""
    while server.ledger.era == era:  # noqa: ASYNC110 -- the ledger's writer thread changes it
        await asyncio.sleep(CHECK_INTERVAL_S)
    era = server.ledger.era
    log.warning("recovery_began", era=era)
    server.keys.clear_cache()
    for services in server.apps:
        services.clear_caches()
    server.sessions.reconnect_all()  # each worker then introduces itself again, or enrols if its key was lost
    if isinstance(server.store, S3Store):
        try:
            await server.store.repair_index()
        except SwarmError as exc:
            log.error("store_not_repaired", error=str(exc), todo="restart the root")
    return era
