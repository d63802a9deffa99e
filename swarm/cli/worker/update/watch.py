"""The conditions on which a worker stops for an update, and on which a new version passes its trial."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import attrs
import structlog
import trio

from swarm import __version__
from swarm.cli.worker.update.failures import Failure, read_failure, save_failure
from swarm.errors import SwarmError, UnreachableError
from swarm.protocol.signing import JoinLink
from swarm.worker.api.connection import Connection
from swarm.worker.leasing.lease_table import Lease, Stage
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.settings import WorkerSettings
from swarm.worker.upgrade_notice import SignedScript, build_link, fetch_script, is_upgrade

log = structlog.get_logger()

#: The time in which a new version must reach the root, after it has imported the modules of --tasks.
TRIAL_TIMEOUT_S: Final = 120.0
_POLL_INTERVAL_S: Final = 0.2
_CHECK_INTERVAL_S: Final = 2.0
_ASK_OPERATOR: Final = "tell the swarm's operator; the worker keeps checking for an update"


@attrs.frozen(kw_only=True)
class Update:
    """A signed script for a later version, and the worker that has stopped for it."""

    script: SignedScript
    link: JoinLink
    directory: Path


@attrs.define(kw_only=True)
class UpdateWatch:
    """Waits until the root offers a later version, and the worker has finished its tasks.

    Attributes:
        is_replaced: Returns whether another process has changed the installation's version.
        on_joined: Called in a thread once the root has responded to a poll.
        update: The update for which the worker has stopped.
    """

    settings: WorkerSettings
    say: Callable[[str], None]
    is_replaced: Callable[[], bool]
    on_joined: Callable[[], None]
    update: Update | None = None
    _last_warning: Failure | None = None
    _has_seen_replacement: bool = False

    async def wait(self, connection: Connection, machine: StateMachine, directory: Path) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._report_joining, machine)
            while self.update is None:
                await self._wait_for_turn(connection)
                self.update = await trio.to_thread.run_sync(
                    self.check,
                    build_link(connection.member.url, connection.member.key_id, connection.member.settings.swarm),
                    directory,
                    abandon_on_cancel=True,  # type: ignore[call-arg]  # outdated trio stubs
                )
            nursery.cancel_scope.cancel()
        self.say(f"Updating to version {self.update.script.version} once the running tasks have finished.")
        machine.throttle.hold("waiting to update")
        await _wait_until(lambda: all(_can_hand_over(lease, connection) for lease in machine.leases))

    async def _report_joining(self, machine: StateMachine) -> None:
        await _wait_until(lambda: _has_joined(machine))
        await trio.to_thread.run_sync(self.on_joined)

    async def _wait_for_turn(self, connection: Connection) -> None:
        """Wait until the root seems newer, and then for a random time, so that workers do not download at once."""
        await _wait_until(lambda: _seems_outdated(connection), _CHECK_INTERVAL_S)
        delay_s = random.uniform(0, self.settings.update_delay_s)  # noqa: S311 -- only used for jitter
        with trio.move_on_after(_CHECK_INTERVAL_S + delay_s):
            # After another worker's update there is nothing to download, and new children would run that version.
            await _wait_until(lambda: not self._has_seen_replacement and self.is_replaced(), _CHECK_INTERVAL_S)
            self._has_seen_replacement = True

    def check(self, link: JoinLink, directory: Path) -> Update | None:
        """Return the update, if there is one to try now. Only the signed script decides that."""
        try:
            script = fetch_script(link, self.settings.ca_file)
        except UnreachableError:  # the status reports that
            return None
        except SwarmError as exc:
            self._warn(directory, Failure(reason=str(exc), todo=_ASK_OPERATOR))
            return None
        if not is_upgrade(script.version):
            reason = f"the root's installer has version {script.version}, which is not later than {__version__}"
            self._warn(directory, Failure(reason=reason, todo=_ASK_OPERATOR))
            return None
        failure = read_failure(directory)
        if failure is not None and failure.script == script.sha256 and time.time() < failure.retry_at:
            return None
        return Update(script=script, link=link, directory=directory)

    def _warn(self, directory: Path, failure: Failure) -> None:
        if failure != self._last_warning:
            self._last_warning = failure
            report_failure(directory, failure)


def report_failure(directory: Path, failure: Failure) -> bool:
    """Tell the owner, and return whether the failure was saved."""
    log.warning("update_failed", version=failure.running, reason=failure.reason, todo=failure.todo)
    return save_failure(directory, failure)


async def wait_for_trial(connection: Connection, machine: StateMachine, _directory: Path) -> None:
    """Take no tasks, and wait until the root has responded to a poll."""
    machine.throttle.hold("trying a new version")
    with trio.move_on_after(TRIAL_TIMEOUT_S):
        await _wait_until(lambda: _has_joined(machine))
        return
    raise UnreachableError(connection.member.url, "it did not respond to this version")


def _can_hand_over(lease: Lease, connection: Connection) -> bool:
    """Return whether a task is left to the new version.

    That resumes a suspended call, which this one no longer would. Without a root, it also delivers the results.
    """
    return lease.stage is Stage.SUSPENDED or not (lease.is_working or connection.connected)


def _seems_outdated(connection: Connection) -> bool:
    return connection.member.refusal is not None or is_upgrade(
        connection.member.settings.swarm.versions.get("root", __version__)
    )


def _has_joined(machine: StateMachine) -> bool:
    return machine.answered_at is not None


async def _wait_until(is_done: Callable[[], bool], interval_s: float = _POLL_INTERVAL_S) -> None:
    while not is_done():  # noqa: ASYNC110 -- no single event covers these conditions
        await trio.sleep(interval_s)
