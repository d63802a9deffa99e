"""The dependencies of a running worker."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TYPE_CHECKING, Protocol

import attrs
import trio

from swarm.executors.base import Capture
from swarm.executors.registry import Executors
from swarm.net.byte_counts import ByteCounter
from swarm.protocol.identity import Identity
from swarm.protocol.poll import CancelPush, Grant, GrantPush, PausePush, WakeUpPush
from swarm.storage.blocks import BlockStore
from swarm.web.guard import Guard
from swarm.wire import Announcement, Settings
from swarm.wire.credit import CreditView
from swarm.wire.jobs import DeletedJobs
from swarm.wire.payments import EarningsView
from swarm.worker.code.relay import OutputApi
from swarm.worker.cookies import GetSession, SaveCookies
from swarm.worker.inputs.root import InputApi
from swarm.worker.leasing.poll import PollClient
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.network_check import NetworkCheck, probe_host
from swarm.worker.outbox.block_sender import PutBlocks, SendBundle
from swarm.worker.outbox.journal import Journal
from swarm.worker.rendering import SharedBrowser
from swarm.worker.statement import SendStatement

if TYPE_CHECKING:
    from swarm.crawler.parsing.parser import Parser


class WorkerApi(OutputApi, PollClient, InputApi, Protocol):
    """The part of ``swarm.api.client.ApiClient`` that a worker uses."""

    url: str
    settings: Settings
    #: The ID of the key that signed the settings.
    key_id: str
    pushes: trio.MemoryReceiveChannel[WakeUpPush | CancelPush | PausePush | GrantPush]

    @property
    def connected(self) -> bool:
        """True if the root can currently be polled."""
        ...

    def open_tunnel(self, peer_id: str) -> AbstractAsyncContextManager[trio.abc.Stream]:
        """Open a byte stream to the root's peer."""
        ...


@attrs.frozen(kw_only=True)
class Resources:
    """The worker's dependencies, opened by ``run`` or supplied by a test.

    Args:
        fetch: downloads a page through the SSRF guard.
        learn: caches the robots.txt rules included in a grant.
        parser: runs selectors on pages.
        open_uploader: creates an uploader for the IPFS API.
        sitemaps: returns the sitemaps listed in the robots.txt of a URL's site.
        on_announcement: called with each announcement, which includes the roots' URLs.
        save_cookies: updates the cookie jar of a task's job.
        get_session: returns the login session of a task's job.
        network: checks the worker's own network after a connection failure.
        send_bundle: sends compressed results to the root.
        browser: renders pages, if the owner has turned that on.
        send_statement: reports earlier work to a restored root.
        foreign_url: returns a root URL at which another swarm now responds.
        get_refusal: returns why the root refuses this version, while the worker waits for an update.
        watch: runs alongside the worker, and begins before its first poll.
        fetch_earnings: asks the root for the worker's rewards.
        update_credit: gives the root the name of ``--credit``, and asks for the worker's totals.
        is_paused: returns whether the owner has paused the worker.
        reserve_space: asks the root whether it has room for a result.
        list_deleted_jobs: asks the root for the jobs that were deleted since a cursor.
        byte_counter: counts the traffic of all of the worker's connections.
    """

    identity: Identity
    api: WorkerApi
    journal: Journal
    blocks: BlockStore
    executors: Executors
    fetch: Callable[..., Awaitable[Capture]]
    learn: Callable[[Grant], None]
    parser: Parser
    open_uploader: Callable[[], PutBlocks]
    rng: random.Random
    sitemaps: Callable[[str], Awaitable[tuple[str, ...]]] | None = None
    on_announcement: Callable[[Announcement], None] = lambda _: None
    network: NetworkCheck = attrs.field(factory=lambda: NetworkCheck(partial(probe_host, Guard())))
    save_cookies: SaveCookies | None = None
    send_bundle: SendBundle | None = None
    get_session: GetSession | None = None
    browser: SharedBrowser | None = None
    send_statement: SendStatement | None = None
    foreign_url: Callable[[], str | None] = lambda: None
    get_refusal: Callable[[], str | None] = lambda: None
    watch: Callable[[StateMachine], Awaitable[None]] | None = None
    fetch_earnings: Callable[[], Awaitable[EarningsView]] | None = None
    update_credit: Callable[[str | None], Awaitable[CreditView]] | None = None
    is_paused: Callable[[], bool] | None = None
    reserve_space: Callable[[str, int], Awaitable[bool | None]] | None = None
    list_deleted_jobs: Callable[[int], Awaitable[DeletedJobs]] | None = None
    byte_counter: ByteCounter = attrs.field(factory=ByteCounter)
