"""What a running root shows on a terminal: how to use it, its workers as they come and go, and its problems."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from rendezvous.ledger.state.live_workers import LIVE_S
from swarm.system.process.log_sentences import Sentences, describe_event
from swarm.system.process.screen import Screen
from swarm.system.text.counts import list_names, number_of
from swarm.system.text.ids import shorten_address
from swarm.system.text.terminal import escape_line

if TYPE_CHECKING:
    from rendezvous.fleet.registry import Fleet
    from rendezvous.fleet.worker import Worker
    from rendezvous.ledger.models.base import WorkerRef
    from rendezvous.root import Ready

NAME_WAIT_S: Final = 5.0
REFRESH_INTERVAL_S: Final = 0.5
#: A running worker replaces a broken connection within this time.
RECONNECT_S: Final = 5.0

SENTENCES: Final[Sentences] = {
    "address_unusable": "The root cannot listen on {address}: {reason}",
    "alert_began": "{message}",
    "alert_ended": "The alert {code} has ended.",
    "chain_alert": "{message}",
    "file_descriptors_low": "The root is near its limit of {limit} open files, so further workers must wait.",
    "intake_waits": "The queue {queue} cannot be read: {reason}",
    "intake_recovered": "The queue {queue} is being read again.",
    "leases_rearmed": "The root was interrupted for {stalled_s} s. Workers have extra time to report their results.",
    "ledger_available": "The ledger is available again.",
    "ledger_copied": "Saved a copy of the ledger as {copy}",
    "ledger_copying": "Copying the ledger: {done} done.",
    "ledger_hung_up": "The ledger at {address} did not respond within {waited_s} s, so its connections were closed.",
    "ledger_migrated": "Upgraded the ledger in {took_s} s.",
    "ledger_migration_started": "Upgrading the ledger. A large one can take several minutes.",
    "ledger_neighbours_back": "This root has rejoined its cluster.",
    "ledger_neighbours_lost": "This root has lost contact with its cluster: {reason}",
    "pacing_recovered": "The shared rate limits at {address} are available again.",
    "pay_desk_failed": "Payments failed unexpectedly.",
    "pay_desk_waits": "Payments are delayed: {reason}",
    "python_unavailable": "A worker cannot get Python from this root: {reason}",
    "robots_unavailable": "The robots.txt of {origin} is unavailable: {why}",
    "root_address_changed": "The root is now at {url}",
    "store_uploaded": "Uploaded the stored results to {store}",
    "store_uploading": "Uploading the stored results to {store}",
    "vouchers_wait": "Vouchers for {payee} are delayed: {reason}",
}


class RootDisplay:
    """The live view of a root. ``locate`` adds the root's location to the commands in a text."""

    def __init__(
        self, screen: Screen, *, locate: Callable[[str], str] = str, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._screen = screen
        self._clock = clock
        self._locate = locate
        self._online: dict[WorkerRef, Worker] = {}

    def describe(self, event: Mapping[str, Any]) -> str | None:
        """Describe a log event."""
        return describe_event(event, SENTENCES)

    def show_ready(
        self,
        info: Ready,
        *,
        link_hint: str | None,
        login_note: str | None,
        install_lines: Sequence[str] = (),
        has_public_status: bool = False,
    ) -> None:
        """Print the start-up summary."""
        say = self._screen.say
        say(f"The root is running at {info.door}")
        for label, description in info.components.describe():
            say(f"  {label:<10}{description}", wrap=False)
        say(self._locate("For a login link to its dashboard, run: swarm-root dashboard"))
        if has_public_status:
            say(f"Its public status is at {info.door}/status")
        say(f"The operator key is in {info.operator_key_file}")
        if login_note is not None:
            say(login_note[0].upper() + login_note[1:])
        say("\nTo add a worker, run:")
        say(f"  swarm-worker '{info.join_link}'", wrap=False)
        say("To add one that also runs the code that programs send (swarm python), run:")
        say(f"  swarm-worker '{info.join_link}' --accept-code\n", wrap=False)
        for line in install_lines:
            say(f"{line}\n", wrap=False)
        if link_hint is not None:
            say(f"This link works only on this machine; {link_hint}.")

    def show_stopping(self) -> None:
        self._screen.show_status("")
        self._screen.say("Stopping. Press Ctrl-C again to exit immediately.")

    async def watch(self, fleet: Fleet) -> None:
        """Follow the workers until cancelled."""
        while True:
            self.show_workers(fleet)
            await asyncio.sleep(REFRESH_INTERVAL_S)

    def show_workers(self, fleet: Fleet) -> None:
        """Print the workers that have joined or left since the last call, and update the status line."""
        online = {worker.ref: worker for worker in fleet.live() if self._is_known(worker) and not self._is_lost(worker)}
        gone = [worker for ref, worker in self._online.items() if ref not in online]
        for workers, change in (
            ([worker for ref, worker in online.items() if ref not in self._online], "joined"),
            ([worker for worker in gone if worker.last_poll is None], "left"),
            ([worker for worker in gone if worker.last_poll is not None], "stopped responding"),
        ):
            if workers:
                self._screen.say(escape_line(f"{time.strftime('%H:%M')} {list_names(list(_name(workers)))} {change}."))
        self._online = online
        self._screen.show_status(f"{number_of(len(online), 'worker')} online" if online else "Waiting for workers…")

    def _is_known(self, worker: Worker) -> bool:
        """Wait briefly for a new worker's name, which it sends once it knows that the root accepts one."""
        has_waited = worker.ref in self._online or self._clock() - (worker.introduced or 0.0) > NAME_WAIT_S
        return worker.hello is not None and (bool(worker.facts.name) or has_waited)

    def _is_lost(self, worker: Worker) -> bool:
        last_poll, now = worker.last_poll or 0.0, self._clock()
        has_hung_up = worker.session is None and last_poll <= worker.disconnected_at <= now - RECONNECT_S
        return has_hung_up or now - last_poll > LIVE_S - 2 * REFRESH_INTERVAL_S


def _name(workers: list[Worker]) -> Iterator[str]:
    """Yield names with addresses, because the workers of one machine have the same name by default."""
    for worker in workers:
        address = shorten_address(worker.ref.address)
        yield f"{worker.facts.name} ({address})" if worker.facts.name else address
