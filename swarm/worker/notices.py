"""Status messages for the worker's owner: the startup summary, and the reason for being idle."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import Final

import structlog
import trio

from swarm.eth.amounts import show_wei
from swarm.protocol.identity import ETH_FILE, Identity
from swarm.system.net.proxy import list_proxy_variables
from swarm.system.process.browser import find_browser
from swarm.system.text.sizes import format_bytes
from swarm.wire import Settings
from swarm.worker.api.connection import Connection
from swarm.worker.leasing.concurrency import resolve_concurrency
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.settings import DEFAULT_GRACE_S, WorkerSettings

log = structlog.get_logger()

#: The interval at which an idle worker logs the reason.
IDLE_LOG_INTERVAL_S: Final = 60.0


async def print_joined(
    connection: Connection, settings: WorkerSettings, identity: Identity, *, link_url: str, say: Callable[[str], None]
) -> None:
    """Print the startup summary once the worker has joined, possibly at a different URL than the link's."""
    await connection.wait_joined()
    for line in start_lines(
        settings, identity, connection.member.settings, url=connection.member.url, link_url=link_url
    ):
        say(line)


def start_lines(
    settings: WorkerSettings, identity: Identity, swarm: Settings, *, url: str, link_url: str
) -> Iterator[str]:
    """Yield the lines of the startup summary."""
    yield f"Joined {swarm.swarm.name} at {url} as {identity.address}."
    if url != link_url:
        yield f"  root       using a URL published by the swarm; {link_url} is unavailable or not listed"
    if settings.fixed_slots:
        yield f"  slots      {settings.fixed_slots}"
    else:
        concurrency = resolve_concurrency(settings, {})
        cause = "; raise ulimit -n for more" if concurrency.requests < settings.concurrency else ""
        yield f"  requests   at most {concurrency.requests} at once, {concurrency.per_host} per site{cause}"
    yield f"  disk       at most {format_bytes(settings.max_disk_bytes)}, in {identity.directory}"
    yield from _describe_limits(settings)
    if settings.p2p and swarm.peer is not None:
        addresses = ", ".join(settings.listen) if settings.listen else "a free port"
        others = f" and to {', '.join(settings.serve_to)}" if settings.serve_to else ""
        yield (
            f"  inbound    peers may connect to {addresses}; results are served to the swarm's roots and stores{others}"
        )
    else:
        yield "  inbound    none; the worker only connects to the root's API"
    yield f"  private    tasks may {'' if settings.allow_private else 'not '}reach private addresses"
    if list_proxy_variables(os.environ) and not settings.allow_private:
        action = "sent to it unchecked" if settings.allow_unresolved else "declined (--allow-unresolved)"
        yield f"  proxy      names that only it can resolve are {action}"
    if settings.render:
        yield f"  render     at most {settings.render_tabs} pages at once, in {find_browser(settings.browser)}"
    yield from _describe_payout(settings, identity, swarm)
    yield f"  stop       Ctrl-C waits {_describe_grace(settings)}; press it again to stop now"


def _describe_grace(settings: WorkerSettings) -> str:
    if settings.grace_s is not None:
        return f"up to {settings.grace_s:g} s for running tasks"
    if settings.tasks or settings.runs_sent_code:
        return f"for running calls, and up to {DEFAULT_GRACE_S:g} s for other tasks"
    return f"up to {DEFAULT_GRACE_S:g} s for running tasks"


def _describe_payout(settings: WorkerSettings, identity: Identity, swarm: Settings) -> Iterator[str]:
    yield f"  payout     {settings.payout or identity.address}"
    if swarm.ethereum is not None:
        for sentence in advise_on_key(settings, identity):
            yield f"             {sentence}"


def advise_on_key(settings: WorkerSettings, identity: Identity) -> Iterator[str]:
    """Yield advice for an owner whose rewards go to the worker's own key."""
    if settings.payout in (None, identity.address):
        yield f"Back up its key, which is not encrypted: {identity.directory / ETH_FILE}"
        yield "To move the ether, run: swarm-worker withdraw ADDRESS"


def _describe_limits(settings: WorkerSettings) -> Iterator[str]:
    rate, cap = settings.bandwidth_bytes_per_s, settings.monthly_traffic_bytes
    bandwidth = "unlimited" if rate is None else f"{format_bytes(rate)}/s"
    monthly = "" if cap is None else f" and {format_bytes(cap)} per month"
    yield f"  bandwidth  {bandwidth}; at most {format_bytes(settings.max_body_bytes)} per page{monthly}"
    if settings.max_memory_bytes is not None:
        yield f"  memory     at most {format_bytes(settings.max_memory_bytes)} for functions"
    if not settings.crawl:
        yield "  crawling   off; the worker runs only functions"
    if settings.hours is not None:
        yield f"  hours      {settings.hours} ({settings.hours.zone or 'local time'})"
    for rule, hosts in (("only", settings.allow_hosts), ("never", settings.deny_hosts)):
        if hosts:
            yield f"  hosts      {rule} {', '.join(hosts)}"
    if settings.min_reward_wei:
        yield f"  reward     at least {show_wei(settings.min_reward_wei)} per task"


async def log_idle(machine: StateMachine, connection: Connection, *, clock: Callable[[], float]) -> None:
    """Log the reason once per minute while the worker is idle, until cancelled."""
    while True:
        await trio.sleep(IDLE_LOG_INTERVAL_S)
        if machine.leases.working:
            continue
        is_connected = connection.connected
        if not is_connected and (url := connection.member.foreign_url):
            log.info("idle", reason=f"another swarm now runs at {url}", todo="ask its operator for a new join link")
        elif connection.member.refusal:
            log.info("idle", reason=connection.member.refusal)
        else:
            todo = {} if is_connected else {"todo": "wait for the root to return, or run `swarm doctor`"}
            log.info("idle", reason=why_idle(machine, connected=is_connected, now=clock()), **todo)


def why_idle(machine: StateMachine, *, connected: bool, now: float) -> str:
    if not connected:
        return "the root is not responding"
    if (stall := machine.throttle.find_stall(now)) is not None:
        return stall.message
    reason = machine.throttle.reason(now)
    if reason is not None:
        return reason
    return "there is no task for this worker"
