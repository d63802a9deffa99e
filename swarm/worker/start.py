"""Worker startup: settings validation, the data directory lock and signal handling."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import structlog
import trio

from swarm.errors import ConfigurationError, DirectoryLocked, MalformedInput
from swarm.eth.abi import is_address
from swarm.executors.base import Executor
from swarm.protocol.agent import trusted_cas, user_agent
from swarm.protocol.identity import Identity, load_identity, lock_directory
from swarm.protocol.signing import JoinLink, parse_join_link
from swarm.system.net.certificates import write_ca_bundle
from swarm.system.process.exception_groups import single_exception
from swarm.system.process.fast_import import WSL_ADVICE
from swarm.system.process.portable import HANGUP_SIGNAL, IS_WINDOWS
from swarm.system.process.sd_notify import notify_ready
from swarm.system.process.suspension import handle_suspension
from swarm.worker.api.connection import Connection
from swarm.worker.api.credentials import read_membership
from swarm.worker.application import WorkerApplication
from swarm.worker.directory import claim_directory, describe_host, find_directory, find_other_host, record_host
from swarm.worker.disk_wait import retry_while_disk_is_full
from swarm.worker.last_run import record_options
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.p2p import check_peer_options
from swarm.worker.run import run
from swarm.worker.settings import WorkerSettings
from swarm.worker.status import StatusReporter, WorkerStatus, describe_stale_worker
from swarm.worker.upgrade_notice import announce_upgrade

log = structlog.get_logger()

#: Stop requests after the second have no further effect.
MAX_STOPS: Final = 8
CA_BUNDLE_FILE: Final = "trusted.pem"
#: The time in which a host that has just locked a directory records its name there.
RECORD_WAIT_S: Final = 1.0

#: A function that returns when the worker should stop. It begins before the first poll, and gets the data directory.
Watch = Callable[[Connection, StateMachine, Path], Awaitable[None]]


def start(
    settings: WorkerSettings,
    link: str,
    applications: Sequence[WorkerApplication],
    *,
    say: Callable[[str], None],
    executors: Mapping[str, Executor] | None = None,
    show_status: Callable[[WorkerStatus], None] | None = None,
    options: Mapping[str, str] | None = None,
    on_joined: Callable[[], None] | None = None,
    is_default_data: bool = False,
    watch: Watch | None = None,
) -> bool:
    """Run a worker in this process until it has drained after SIGINT, SIGTERM or SIGHUP, or after ``watch``.

    ``show_status`` is called once per second. If it is given, the startup summary is not passed to ``say``.
    ``record_options`` describes ``options``, and ``run`` describes ``on_joined``. With ``is_default_data``, this
    host gets a directory of its own if another has ``settings.data``.

    Returns:
        Whether it has stopped without a signal.

    Raises:
        SwarmError: the worker failed.
    """
    try:
        join_link = parse_join_link(link)
    except MalformedInput as exc:
        raise ConfigurationError(str(exc), hint="a link looks like https://root.example/join#INVITE.KEYID") from exc
    _validate_settings(settings)
    for application in applications:
        application.check(settings)
    signalled = trio.Event()

    def run_locked(reporter: StatusReporter) -> None:
        nonlocal settings
        identity = load_identity(directory)
        settings = _restore_payout(settings, identity)
        if settings.ca_file is not None:
            _trust_in_uploads(settings.ca_file, identity.directory / CA_BUNDLE_FILE)
        trio.run(
            lambda: _run(
                settings,
                join_link,
                identity,
                applications,
                reporter,
                say=say,
                executors=executors,
                on_joined=on_joined,
                watch=watch,
                signalled=signalled,
            )
        )

    with ExitStack() as stack:
        stack.enter_context(handle_suspension())
        directory = _lock(settings.data.expanduser(), stack, is_default=is_default_data)
        settings = attrs.evolve(settings, data=directory)
        if options is not None:
            record_options(directory, options)
        reporter = stack.enter_context(closing(StatusReporter(directory, show_status)))
        retry_while_disk_is_full(lambda: run_locked(reporter), directory)
    return not signalled.is_set()


def _lock(directory: Path, stack: ExitStack, *, is_default: bool) -> Path:
    """Lock this host's directory until the stack is closed, and return it."""
    host = describe_host()
    if is_default:
        directory = claim_directory(directory, host)
    try:
        retry_while_disk_is_full(lambda: stack.enter_context(lock_directory(directory)), directory)
    except DirectoryLocked as exc:
        if is_default:
            time.sleep(RECORD_WAIT_S)
            if find_directory(directory, host) != directory:
                return _lock(directory, stack, is_default=True)
        raise _explain_lock(exc, directory) from None
    record_host(directory, host, is_claimed=is_default)
    return directory


def _explain_lock(error: DirectoryLocked, directory: Path) -> DirectoryLocked:
    if other := find_other_host(directory, describe_host()):
        hint = f"its worker is that of the host {other}; omit --data to give this host its own directory"
    elif "SLURM_JOB_ID" in os.environ:
        hint = (
            "one worker uses all cores of its task, so start one on each host: srun --ntasks-per-node=1 -c CORES\n"
            "to run several on a host, give each a directory:\n"
            "srun sh -c 'swarm-worker LINK --data ~/workers/$SLURM_JOB_ID-$SLURM_PROCID'"
        )
    else:
        return DirectoryLocked(str(error), hint=describe_stale_worker(directory) or error.hint)
    return DirectoryLocked(str(error), hint=hint)


def _restore_payout(settings: WorkerSettings, identity: Identity) -> WorkerSettings:
    """Use the payout address of the last enrolment, in whichever swarm, unless the settings name one."""
    member = read_membership(identity.directory)
    if settings.payout is not None or member is None:
        return settings
    return attrs.evolve(settings, payout=member.payout)


def _validate_settings(settings: WorkerSettings) -> None:
    """Reject invalid settings before the worker contacts a root."""
    check_platform(settings)
    if settings.payout is not None and not is_address(settings.payout):
        raise ConfigurationError(
            f"--payout: {settings.payout} is not a checksummed Ethereum address",
            hint="copy it from your wallet without changing its case",
        )
    if settings.rpc is not None and not re.match(r"https?://[^/?#]", settings.rpc):
        raise ConfigurationError("--rpc is not an HTTP URL", hint="example: http://127.0.0.1:8545")
    user_agent(settings.contact, role="worker")
    trusted_cas(settings.site_ca_file)
    check_peer_options(settings)
    if settings.render and not settings.crawl:
        raise ConfigurationError("--render cannot be used with --crawl off")


def check_platform(settings: WorkerSettings) -> None:
    """Reject the options that need Unix."""
    needs_unix = {
        "--accept-code": settings.runs_sent_code,
        "--tasks": settings.tasks,
        "--render": settings.render,
    }
    for option, is_given in needs_unix.items():
        if IS_WINDOWS and is_given:
            raise ConfigurationError(f"{option} needs Linux; {WSL_ADVICE}")


def _trust_in_uploads(ca_file: Path, bundle: Path) -> None:
    """Make ipfshttpclient trust a CA. It takes the path of its CA bundle only from the environment."""
    try:
        write_ca_bundle(bundle, ca_file)
    except OSError as exc:
        raise ConfigurationError(f"--ca-file {ca_file}: {exc.strerror}", hint="expected a PEM file") from exc
    os.environ["REQUESTS_CA_BUNDLE"] = str(bundle)


async def _run(
    settings: WorkerSettings,
    link: JoinLink,
    identity: Identity,
    applications: Sequence[WorkerApplication],
    reporter: StatusReporter,
    *,
    say: Callable[[str], None],
    executors: Mapping[str, Executor] | None,
    on_joined: Callable[[], None] | None,
    watch: Watch | None,
    signalled: trio.Event,
) -> None:
    stop, stops = trio.open_memory_channel[signal.Signals | None](MAX_STOPS)
    working = trio.Event()

    async def stop_after(watch: Watch, connection: Connection, machine: StateMachine) -> None:
        await watch(connection, machine, identity.directory)
        if not signalled.is_set():  # a second request would release the tasks
            stop.send_nowait(None)

    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(HANGUP_SIGNAL) is signal.SIG_DFL:  # nohup ignores it, and an application may handle it
        numbers.append(HANGUP_SIGNAL)
    with trio.open_signal_receiver(*numbers) as signals:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_forward_signals, signals, stop, working, signalled, nursery.cancel_scope)
                nursery.start_soon(reporter.run)
                nursery.start_soon(_notify_when_ready, working)
                if watch is None:
                    nursery.start_soon(announce_upgrade, identity.directory, settings.ca_file, working, say)
                await run(
                    settings,
                    link,
                    identity,
                    applications,
                    stops=stops,
                    executors=executors,
                    say=say,
                    working=working,
                    reporter=reporter,
                    on_joined=on_joined,
                    watch=None if watch is None else partial(stop_after, watch),
                )
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            error = single_exception(group)
            if error is None:
                raise
            raise error from group


async def _notify_when_ready(working: trio.Event) -> None:
    await working.wait()
    notify_ready()


async def _forward_signals(
    signals: AsyncIterator[int],
    stop: trio.MemorySendChannel[signal.Signals | None],
    working: trio.Event,
    signalled: trio.Event,
    starting: trio.CancelScope,
) -> None:
    async for number in signals:
        signalled.set()
        if not working.is_set():
            starting.cancel()  # there are no leases to drain yet
        try:
            stop.send_nowait(signal.Signals(number))
        except trio.WouldBlock:
            continue
