"""Protocol-level workers, light enough to run a thousand in one process.

They join, keep their sessions and poll with the real client and state machine. Only the download, the parser and the
journal are replaced: a task sleeps, and then reports a generated page.
"""

from __future__ import annotations

import hashlib
import random
import ssl
import time
import uuid
from collections import Counter
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import attrs
import trio

import swarm
from scripts.bench.page_site import filler_text, page
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome, encode_manifest
from swarm.content.outlinks import Outlinks
from swarm.errors import ApiUnreachable, IpfsUnreachable
from swarm.ipfs.bundle import encode_bundles
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.frames import CompressedBlock, compress
from swarm.protocol.identity import load_identity
from swarm.protocol.poll import Done, Grant, Stats
from swarm.protocol.signing import parse_join_link
from swarm.wire import Hello, encode
from swarm.worker.api.connection import Connection, open_connection
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.control import UPLOAD_LEAD_S
from swarm.worker.leasing.effects import Decision, Effect, Settled, Start, Stop
from swarm.worker.leasing.executions import Executions
from swarm.worker.leasing.poll import expire_leases, handle_pushes, poll_loop
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.wake import Wake

KIND = "crawl-page"
#: Each worker has this many requests in flight, which take a second on average.
REQUESTS = 8
LINKS, NEW_LINKS = 50, 3
_FILLER = filler_text(random.Random(0)).replace("a href", "i title").replace("</a>", "</i>")

clock = time.monotonic


def draw_response_time_s() -> float:
    return random.uniform(0.5, 1.5)


def generate_page(url: str) -> tuple[bytes, list[str]]:
    """Return the 30 kB body and the links of ``/page/N``. All but a few of the links are the same on every page."""
    directory, _, name = url.rpartition("/")
    first = LINKS + NEW_LINKS * int(name)
    links = [f"{directory}/{number}" for number in (*range(first, first + NEW_LINKS), *range(LINKS))[:LINKS]]
    words = hashlib.sha256(url.encode()).hexdigest().translate(str.maketrans("0123456789", "ghijklmnop"))
    return page(int(name), f"<p>{words}</p>" + "".join(f'<a href="{link}">more</a>' for link in links) + _FILLER), links


@attrs.define
class Tally:
    """The counts of all workers."""

    gave_up: list[str] = attrs.Factory(list)
    urls: dict[str, str] = attrs.Factory(dict)
    fetched: Counter[str] = attrs.Factory(Counter)
    accepted: Counter[str] = attrs.Factory(Counter)


class LightWorker:
    def __init__(self, directory: Path, tally: Tally) -> None:
        directory.mkdir(mode=0o700)
        self._identity = load_identity(directory)
        self._tally = tally
        self._hello = Hello(version=swarm.__version__, kinds={KIND: "1"}, slots=REQUESTS)
        self.machine = StateMachine(
            boot=uuid.uuid4().hex,
            hello=self._hello,
            instance=self._identity.instance,
            now=clock(),
            concurrency=Concurrency(requests=REQUESTS, per_host=REQUESTS),
        )
        self.connection: Connection | None = None
        self.completed = 0
        self._executions = Executions()
        self._requests = trio.Semaphore(REQUESTS)
        self._results: list[tuple[Done, list[CompressedBlock]]] = []
        self._wake, self._leased, self._finished = Wake(), Wake(), Wake()

    @property
    def is_connected(self) -> bool:
        return self.connection is not None and self.connection.connected and self.machine.answered_at is not None

    def drain(self) -> None:
        """Release the tasks that have not started, and request no more."""
        self.machine.drain(clock())
        self._wake.notify()
        self._finished.notify()

    async def run(self, link: str, tls: ssl.SSLContext, joining: trio.Semaphore) -> None:
        """Join when ``joining`` allows it, and work until cancelled."""
        await joining.acquire()
        try:
            async with (
                open_connection(
                    parse_join_link(link), self._identity, self._hello, directory=self._identity.directory, tls=tls
                ) as connection,
                trio.open_nursery() as nursery,
            ):
                joining.release()
                self.connection, apply = connection, partial(self._apply, nursery)
                nursery.start_soon(self._upload, connection)
                nursery.start_soon(partial(expire_leases, self.machine, apply, leased=self._leased, clock=clock))
                nursery.start_soon(
                    partial(handle_pushes, connection.pushes, self.machine, apply, wake=self._wake, clock=clock)
                )
                await poll_loop(self.machine, connection, apply, wake=self._wake, clock=clock, stats=Stats)
        except ApiUnreachable as exc:
            joining.release()
            self._tally.gave_up.append(exc.reason)

    def _apply(self, nursery: trio.Nursery, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Start):
                nursery.start_soon(self._execute, effect.grant)
            elif isinstance(effect, Stop):
                self._executions.stop(effect.fence, effect.why)
            elif isinstance(effect, Settled) and isinstance(effect.entry, Done):
                if effect.verdict is Decision.TAKEN:
                    self.completed += 1
                    self._tally.accepted[self._tally.urls[effect.entry.task]] += 1
                elif effect.verdict is Decision.UNREADABLE:  # the upload was lost with its session
                    self.machine.leases.release(effect.entry.fence, clock())
        self._wake.notify()
        self._leased.notify()

    async def _execute(self, grant: Grant) -> None:
        with self._executions.scope(grant.fence):
            async with self._requests:
                if not self.machine.leases.started(grant.fence) or self.machine.leases.check_before_fetch(
                    grant.fence, clock()
                ):
                    return
                self._tally.urls[grant.task.id] = grant.task.urls[0]
                self._tally.fetched[grant.task.urls[0]] += 1
                await trio.sleep(draw_response_time_s())
            if self.machine.leases.executed(grant.fence) and self.machine.finished(grant.fence, clock()):
                self._results.append(self._build_result(grant))
                self._finished.notify()

    def _build_result(self, grant: Grant) -> tuple[Done, list[CompressedBlock]]:
        url = grant.task.urls[0]
        body, links = generate_page(url)
        digest = hashlib.sha256(body).hexdigest()
        outlinks = encode(Outlinks(links=tuple(links), names=(url, digest), text=digest, rows=digest))
        blocks = [CompressedBlock(raw_cid(data), len(data), compress(data)) for data in (body, outlinks)]
        refs = [ContentRef(block.cid, block.size_bytes) for block in blocks]
        outcome = UrlOutcome(url=url, status=200, body=refs[0], links=refs[1])
        manifest = encode_manifest(
            Manifest(task=grant.task.id, worker=self._identity.address, kind=KIND, outcomes=(outcome,))
        )
        return Done(grant.task.id, grant.fence, raw_cid(manifest), manifest, ran_s=1.0), blocks

    async def _upload(self, connection: Connection) -> None:
        """Upload and report results in batches, like ``swarm.worker.outbox.upload``."""
        while True:
            while not self._results:
                await self._finished.wait()
            while (wait_s := self.machine.claims.batch_wait_s(clock()) - UPLOAD_LEAD_S) > 0:
                await self._finished.wait(wait_s)
            batch, self._results = self._results, []
            try:
                for bundle in encode_bundles(block for _, blocks in batch for block in blocks):
                    await connection.send_bundle(bundle, via_session=True)
            except IpfsUnreachable:
                self._results += batch
                await trio.sleep(1)
                continue
            for done, _ in batch:
                self.machine.report(done, clock())
            self.machine.claims.end_batch()
            self._wake.notify()
            while any(lease.fence == batch[0][0].fence for lease in self.machine.leases):
                await self._leased.wait()
