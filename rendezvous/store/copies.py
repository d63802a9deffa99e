"""Background copying of inline manifests to the operator's Kubo, so that its gateway can serve every result.

A manifest sent inside a poll is stored only in the ledger, so that polls never wait for Kubo. The copier follows the
ledger's event log from a checkpoint on disk, and catches up after a crash or a Kubo outage. Copies are idempotent, so
checkpoints can be infrequent and the copier rewinds at startup.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec
import structlog

from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.store.port import RootStore
from swarm.errors import ConfigurationError, ContentMismatch, MalformedInput, SwarmError
from swarm.ipfs.cid import verify_block
from swarm.model import Transition
from swarm.protocol.identity import read_private
from swarm.system.files.atomic import write_private
from swarm.system.net.backoff import backoff

log = structlog.get_logger()

#: Events per window. Each has at most one manifest of up to 4 KiB.
WINDOW_EVENTS: Final = 500
#: The pause after catching up, which lets the next batch grow. Each batch costs Kubo a pin.
PAUSE_S: Final = 1.0
#: Polling interval, to catch tasks completed by other roots.
POLL_INTERVAL_S: Final = 30.0
FIRST_RETRY_S: Final = 1.0
MAX_RETRY_S: Final = 60.0
#: Events to rewind at startup, because roots that share a ledger commit out of order.
REWIND_EVENTS: Final = 2_000


class Checkpoint(msgspec.Struct, frozen=True):
    """The last event copied, and the target Kubo. Copying restarts from the beginning if the target changes."""

    kubo: str
    event: int


@contextlib.contextmanager
def wake_on_completion(ledger: Ledger, woken: asyncio.Event) -> Iterator[None]:
    """Set the event whenever a task completes, until the context exits."""

    def listen(events: Sequence[LedgerEvent]) -> None:
        if any(event.move is Transition.COMPLETE for event in events):
            woken.set()

    unsubscribe = ledger.subscribe(listen)
    try:
        yield
    finally:
        unsubscribe()


async def copy_manifests(ledger: Ledger, store: RootStore, woken: asyncio.Event, *, file: Path, kubo: str) -> None:
    """Copy inline manifests to the store until cancelled, resuming from the checkpoint.

    Args:
        ledger: The source of the manifests.
        store: The destination Kubo store.
        woken: An event that is set when there may be new manifests.
        file: The checkpoint file.
        kubo: The destination's peer ID or address.
    """
    position = _read_checkpoint(file, kubo)
    retry = _Retry()
    while True:
        woken.clear()
        try:
            last = await ledger.read(lambda reader: reader.last_event_id())
            position = min(position, last)  # a ledger restored from a backup has fewer events
            while position < last:
                position = await _copy_window(ledger, store, position, last)
                await asyncio.to_thread(_write_checkpoint, file, Checkpoint(kubo, position))
        except SwarmError as exc:  # Kubo or the database is down or full; polls are not affected
            await retry.wait(exc)
            continue
        retry.reset()
        await asyncio.sleep(PAUSE_S)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(POLL_INTERVAL_S):
                await woken.wait()


class _Retry:
    """A backoff that logs only the start and the end of an outage."""

    def __init__(self) -> None:
        self._delays = backoff(FIRST_RETRY_S, MAX_RETRY_S)
        self._is_down = False

    async def wait(self, error: SwarmError) -> None:
        if not self._is_down:
            self._is_down = True
            log.warning("manifest_copies_wait", reason=str(error))
        await asyncio.sleep(next(self._delays))

    def reset(self) -> None:
        if self._is_down:
            log.info("manifest_copies_resumed")
        self._delays, self._is_down = backoff(FIRST_RETRY_S, MAX_RETRY_S), False


async def _copy_window(ledger: Ledger, store: RootStore, after: int, last: int) -> int:
    """Copy the manifests of up to ``WINDOW_EVENTS`` events in (after, last], and return the last ID covered."""
    # A window counts events instead of IDs, because a restore skips a billion IDs.
    end = await ledger.read(lambda reader: reader.nth_event_id(after, WINDOW_EVENTS))
    up_to = last if end is None else min(end, last)
    manifests = await ledger.read(lambda reader: reader.inline_manifests(after, up_to))
    valid = []
    for cid, body in manifests:
        try:
            verify_block(cid, body)
        except (ContentMismatch, MalformedInput) as exc:  # a corrupt row must not block the rest forever
            log.error("manifest_not_copied", cid=cid, reason=str(exc))
        else:
            valid.append((cid, body))
    await store.put_many(valid)
    return up_to


def _read_checkpoint(file: Path, kubo: str) -> int:
    """Return the event to resume after, or 0 if the checkpoint is missing, corrupt or for another Kubo."""
    try:
        body = read_private(file)
        checkpoint = msgspec.json.decode(body, type=Checkpoint) if body is not None else None
    except (ConfigurationError, msgspec.MsgspecError) as exc:
        log.warning("copies_begin_anew", reason=f"{file}: {exc}")
        checkpoint = None
    return max(0, checkpoint.event - REWIND_EVENTS) if checkpoint is not None and checkpoint.kubo == kubo else 0


def _write_checkpoint(file: Path, checkpoint: Checkpoint) -> None:
    try:
        write_private(file, msgspec.json.encode(checkpoint) + b"\n")
    except OSError as exc:  # for example a full disk; the next start just rewinds further
        log.warning("copies_place_not_noted", reason=str(exc))
