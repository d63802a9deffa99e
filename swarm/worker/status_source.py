"""The collection of a running worker's status from its parts."""

from __future__ import annotations

import contextlib
import math
import os
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final
from urllib.parse import urlsplit

import attrs
import msgspec
import trio

from swarm import __version__
from swarm.content.calls import ANY_SENDER
from swarm.errors import SwarmError
from swarm.eth.amounts import show_wei
from swarm.system.net.proxy import list_proxy_variables
from swarm.system.text.counts import number_of
from swarm.system.text.ids import shorten_address
from swarm.system.text.sizes import format_bytes
from swarm.wire.payments import EarningsView
from swarm.worker.application import ProcessUsage
from swarm.worker.credit import CreditWatch
from swarm.worker.inputs.cache import InputCache
from swarm.worker.leasing.concurrency import resolve_concurrency
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.metrics import Counters
from swarm.worker.notices import advise_on_key
from swarm.worker.outbox.storage import Storage
from swarm.worker.p2p import PeerHandle
from swarm.worker.payee import HOLD_UNPAID
from swarm.worker.resources import Resources
from swarm.worker.root_peer import RootPeerWatch, find_root_transport
from swarm.worker.settings import WorkerSettings
from swarm.worker.status import REFRESH_INTERVAL_S, State, WorkerStatus
from swarm.worker.traffic import MonthlyCap

#: The shortest interval between requests for the earnings, with and without a terminal. A root may have thousands of
#: workers that nobody watches.
SHOWN_EARNINGS_INTERVAL_S: Final = 3.0
EARNINGS_INTERVAL_S: Final = 30.0
#: The interval grows to this while no task is completed and the earnings stay the same.
MAX_EARNINGS_INTERVAL_S: Final = 60.0
#: One extra request follows this long after the last task. The root may cache its totals for five seconds.
IDLE_EARNINGS_DELAY_S: Final = 6.0


@attrs.define
class StatusSource:
    """The parts of a worker that its status describes."""

    _settings: WorkerSettings
    _resources: Resources
    _machine: StateMachine
    _counters: Counters
    _p2p: PeerHandle
    _root_peer: RootPeerWatch
    _clock: Callable[[], float]
    _cache: InputCache
    _cap: MonthlyCap | None
    _storage: Storage
    _credit: CreditWatch
    _summary: tuple[str, ...] = attrs.field(default=(), init=False)
    _earnings: EarningsView | None = attrs.field(default=None, init=False)

    async def follow_earnings(self, *, is_shown: bool) -> None:
        """Keep the earnings current until cancelled. After an error, the last known amounts remain."""
        connection = self._resources.connection
        min_interval_s = SHOWN_EARNINGS_INTERVAL_S if is_shown else EARNINGS_INTERVAL_S
        interval_s, asked_at, tasks_done = min_interval_s, -math.inf, 0
        idle_at = math.inf
        while True:
            if self._counters.tasks_done != tasks_done:
                interval_s, tasks_done = min_interval_s, self._counters.tasks_done
                idle_at = self._clock() + IDLE_EARNINGS_DELAY_S
            is_due = self._clock() - asked_at >= interval_s or asked_at < idle_at <= self._clock()
            if connection.connected and connection.member.settings.ethereum is not None and is_due:
                previous, asked_at = self._earnings, self._clock()
                with contextlib.suppress(SwarmError):
                    self._earnings = await connection.api.fetch_earnings()
                is_same = self._earnings == previous
                interval_s = min(2 * interval_s, MAX_EARNINGS_INTERVAL_S) if is_same else min_interval_s
            await trio.sleep(REFRESH_INTERVAL_S)

    def read(self) -> WorkerStatus:
        counters = self._counters
        usages = self._measure_processes()
        if not self._summary and self._resources.connection.connected:
            self._summary = tuple(self._summarize(usages))
        peers = None
        transports = {}
        peers_out_of_reach = 0
        if (peer := self._p2p.peer) is not None:
            peers = peer.describe_peers()
            transports = peer.describe_transports()
            peers_out_of_reach = peer.count_out_of_reach()
        problem = self._root_peer.problem
        state, reason, remedy = self._find_state()
        status = WorkerStatus(
            state=state,
            reason=reason,
            remedy=remedy,
            summary=self._summary,
            sites=tuple(dict.fromkeys(urlsplit(url).hostname or url for url in reversed(counters.recent_urls))),
            pages=counters.pages,
            has_urls=bool(counters.recent_urls) or not (counters.pages or usages),
            tasks_failed=counters.tasks_failed,
            bytes_downloaded=counters.bytes_downloaded,
            bytes_shared=counters.bytes_shared,
            bytes_received=self._resources.byte_counter.received_bytes,
            bytes_sent=self._resources.byte_counter.sent_bytes,
            peers=None if peers is None else len(peers),
            peers_found_by=Counter(methods[0] for methods in (peers or {}).values()),
            peers_out_of_reach=peers_out_of_reach,
            transports=transports,
            root_transport=find_root_transport(self._resources.connection.member.settings, transports),
            peer_problem=None if problem is None else problem.explanation,
            peer_remedy=None if problem is None else problem.next_step,
            tasks_received=self._machine.network.arrivals.total,
            tasks_by_gossip=self._machine.network.arrivals.by_gossip,
            receives_gossip=self._machine.timer.receives_gossip(self._clock()),
            paid_wei=None if self._earnings is None else self._earnings.paid_wei,
            pending_wei=None if self._earnings is None else self._earnings.pending_wei,
        )
        return self._add_usage(status, usages)

    def _measure_processes(self) -> list[ProcessUsage]:
        return [usage for one in self._resources.applications if (usage := one.measure_processes())]

    def _add_usage(self, status: WorkerStatus, usages: Sequence[ProcessUsage]) -> WorkerStatus:
        return msgspec.structs.replace(
            status,
            version=__version__,
            updates_itself=self._settings.auto_update,
            credit=self._credit.credit,
            faults=self._machine.faults,
            jobs=tuple(job for usage in usages for job in usage.jobs),
            code_senders=(self._settings.code_senders or (ANY_SENDER,)) if self._settings.runs_sent_code else (),
            left_jobs=len(self._machine.handshake.hello.filter.left_jobs)
            if self._machine.handshake.hello.filter
            else 0,
            tasks_running=self._machine.leases.working - self._machine.leases.count_suspended(),
            memory_bytes=sum(usage.memory_bytes for usage in usages) if usages else None,
            disk_bytes=self._cache.total_bytes + self._storage.total_bytes,
            month_bytes=self._cap and self._cap.limit_bytes - self._cap.remaining_bytes,
        )

    def _find_state(self) -> tuple[State, str | None, str | None]:
        """Return the state, and any reason for taking no tasks with its remedy."""
        if not self._resources.connection.connected:
            if url := self._resources.connection.member.foreign_url:
                return "offline", f"another swarm now runs at {url}", "ask its operator for a new join link"
            if reason := self._resources.connection.member.refusal:
                return "offline", reason, "the worker waits for an automatic update"
            if not self._summary:
                return "connecting", None, None
            return "offline", "the root is not responding", "the worker keeps trying; to diagnose, run: swarm doctor"
        if (stall := self._machine.throttle.find_stall(self._clock())) is not None:
            return "paused", stall.message, stall.hint
        if self._machine.throttle.paused is not None:
            return "paused", f"the swarm is paused: {self._machine.throttle.paused}", None
        if self._machine.throttle.reason(self._clock()) == HOLD_UNPAID:
            return "paused", "its latest vouchers are pending", "work resumes when the payer's funds are final on chain"
        return "working" if self._machine.leases.working else "idle", None, None

    def _summarize(self, usages: Sequence[ProcessUsage]) -> Iterator[str]:
        settings, member, address = self._settings, self._resources.connection.member, self._resources.identity.address
        name = self._machine.handshake.hello.name or "a worker"
        yield f'Joined "{member.settings.swarm.name}" at {member.url} as {name} ({shorten_address(address)}).'
        yield f"Limits: {', '.join(_list_limits(settings, self._machine.concurrency.processes, usages))}."
        for rule, hosts in (("only contacts", settings.allow_hosts), ("never contacts", settings.deny_hosts)):
            if hosts:
                yield f"It {rule} {', '.join(hosts)}."
        if not settings.crawl:
            yield "It runs only functions, and does not crawl."
        if settings.allow_private:
            yield "Tasks may reach this machine and private networks."
        elif settings.allow_unresolved and list_proxy_variables(os.environ):
            yield "Host names that only the proxy can resolve are sent to it unchecked."
        if settings.render:
            yield f"It runs the JavaScript of up to {settings.render_tabs} pages at once in a browser."
        if member.settings.ethereum is not None:
            yield f"Rewards go to {settings.payout or address}."
            yield from advise_on_key(settings, self._resources.identity)
        if not settings.p2p or settings.roots_only or member.settings.peer is None:
            yield "It connects only to the root, not to peers."
        else:
            yield f"Peers may connect to it on {', '.join(settings.listen) or 'a free port'}."


def _list_limits(settings: WorkerSettings, processes: int, usages: Sequence[ProcessUsage]) -> Iterator[str]:
    if settings.cores is not None:
        yield number_of(settings.cores, "core")
    if processes:
        yield f"{number_of(processes, 'call')} at once"
    if settings.fixed_slots:
        yield f"{settings.fixed_slots} tasks at once"
    else:
        requests = resolve_concurrency(settings, {}).requests
        yield f"{requests} requests at once{' (raise ulimit -n for more)' if requests < settings.concurrency else ''}"
    yield f"{format_bytes(settings.max_disk_bytes)} of disk"
    for usage in usages:
        if usage.max_memory_bytes is not None:
            yield f"{format_bytes(usage.max_memory_bytes)} of memory for functions"
    rate = settings.bandwidth_bytes_per_s
    yield "any bandwidth" if rate is None else f"{format_bytes(rate)}/s"
    if settings.monthly_traffic_bytes is not None:
        yield f"{format_bytes(settings.monthly_traffic_bytes)} per month"
    if settings.hours is not None:
        yield f"{settings.hours} ({settings.hours.zone or 'local time'})"
    if settings.min_reward_wei:
        yield f"at least {show_wei(settings.min_reward_wei)} per task"
    if settings.min_wage_wei:
        yield f"at least {show_wei(settings.min_wage_wei)} per core-hour"
