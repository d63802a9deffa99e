"""The dependencies of a running worker."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence

import attrs

from swarm.executors.registry import Executors
from swarm.ipfs.blocks import BlockStore
from swarm.protocol.identity import Identity
from swarm.system.net.byte_counts import ByteCounter
from swarm.worker.api.connection import Connection
from swarm.worker.application import WorkerApplication
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.outbox.ipfs_address import Destination
from swarm.worker.outbox.journal import Journal


@attrs.frozen(kw_only=True)
class Resources:
    """The worker's dependencies, opened by ``run`` or supplied by a test.

    Args:
        is_paused: returns whether the owner has paused the worker.
        byte_counter: counts the traffic of all of the worker's connections.
        watch: runs alongside the worker, and begins before its first poll.
    """

    identity: Identity
    connection: Connection
    journal: Journal
    blocks: BlockStore
    executors: Executors
    applications: Sequence[WorkerApplication]
    destination: Destination
    rng: random.Random
    is_paused: Callable[[], bool] | None = None
    byte_counter: ByteCounter = attrs.field(factory=ByteCounter)
    watch: Callable[[StateMachine], Awaitable[None]] | None = None
