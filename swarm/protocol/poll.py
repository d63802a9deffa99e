"""The polling protocol between a worker and the root, over a WebSocket session or ``POST /v1/turns``.

In a session, the root can also push frames. Shared types and decoding are in ``swarm.wire``.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, field

from swarm.wire import (
    MAX_INLINE_MANIFEST_BYTES,
    MAX_INT,
    MAX_SLOTS,
    MAX_VOUCHER_TASKS,
    AddressText,
    CidText,
    Count,
    DetailText,
    ErrorBody,
    Fence,
    Hello,
    KindText,
    ReasonText,
    Request,
    Response,
    Seconds,
    SignatureText,
    TaskBody,
    TaskIdText,
    WeiText,
)
from swarm.wire.base import ReportText
from swarm.wire.network import Arrivals, Peers, Transports
from swarm.wire.preparations import MAX_PREPARATIONS, Preparation
from swarm.wire.workers import Stall

#: The WebSocket close code for a revoked API key. The worker must not reconnect.
CLOSE_REVOKED: Final = 4001
#: One for each lease that a poll can list.
MAX_LIMITED_HOSTS: Final = 2 * MAX_SLOTS

_HashText = Annotated[str, Meta(pattern=r"^0x[0-9a-f]{64}$(?!\n)")]
#: The root's opaque acknowledgement of a reward.
IouText = Annotated[str, Meta(min_length=1, max_length=1_024)]
MAX_MARK_CHARS: Final = 256
#: The root's opaque, signed description of its ledger's latest commit.
_MarkText = Annotated[str, Meta(min_length=1, max_length=MAX_MARK_CHARS)]


class CompletionProof(Request, frozen=True):
    """The worker's EIP-712 signature of a completion."""

    #: The funding generation from the grant.
    generation: Annotated[int, Meta(ge=1, le=MAX_INT)]
    signature: SignatureText


class Done(Request, frozen=True):
    """A reported result. A manifest of up to 4 KiB is included inline, in base64."""

    task: TaskIdText
    fence: Fence
    cid: CidText
    manifest: Annotated[bytes, Meta(max_length=MAX_INLINE_MANIFEST_BYTES)] | None = None
    ran_s: Seconds = 0.0
    #: For the receipt. Sent only if the grant had a generation.
    proof: CompletionProof | None = None
    #: True if the root accepted this result before it was restored from a backup. The worker's voucher already covers
    #: it.
    accepted: bool = False


class Failed(Request, frozen=True):
    """A reported failure. ``retryable`` applies only to reasons defined by an executor, and to function calls."""

    task: TaskIdText
    fence: Fence
    reason: ReasonText
    detail: DetailText = ""
    retryable: bool | None = None
    retry_after_s: Seconds | None = None
    ran_s: Seconds = 0.0
    #: Opaque text for the task's owner.
    report: ReportText = ""


class Released(Request, frozen=True):
    """A lease that the worker gives up. The attempt is not counted."""

    task: TaskIdText
    fence: Fence
    #: True if the call has only waited for an installation.
    is_unstarted: bool = False


class Held(Request, frozen=True):
    """A lease that the worker holds. Set ``renew`` to extend it."""

    task: TaskIdText
    fence: Fence
    renew: bool = False


class Charge(Request, frozen=True):
    """The requests that a task has added to its site's load since the last poll. Its grant paid only for the first."""

    task: TaskIdText
    fence: Fence
    requests: Annotated[int, Meta(ge=1, le=MAX_INT)]


class Stats(Request, frozen=True):
    """A worker's counters since it started."""

    uptime_s: Seconds = 0.0
    requests_sent: Count = 0
    requests_failed: Count = 0
    items: Count = 0
    bytes_downloaded: Count = 0
    tasks_done: Count = 0
    tasks_failed: Count = 0
    peers: Count = 0
    blocks_bytes: Count = 0


class VoucherTask(Response, frozen=True, kw_only=True):
    """A task that a voucher pays for."""

    task: TaskIdText
    generation: Annotated[int, Meta(ge=1, le=MAX_INT)]
    result: CidText
    reward_wei: WeiText


class SignedVoucher(Response, frozen=True, kw_only=True):
    """A signed statement of the cumulative amount owed to a payee. Anyone can submit it to the contract."""

    chain_id: Annotated[int, Meta(ge=1, le=MAX_INT)]
    contract: AddressText
    payer: AddressText
    payee: AddressText
    cumulative_wei: WeiText
    #: The 32-byte hash chain over the paid tasks.
    tasks_root: _HashText
    #: r and vs (EIP-2098), 64 bytes.
    signature: Annotated[str, Meta(pattern=r"^0x[0-9a-f]{128}$(?!\n)")]
    #: The cumulative amount before ``tasks``: that of the worker's previous voucher, or 0.
    since_wei: WeiText = "0"
    tasks: Annotated[tuple[VoucherTask, ...], Meta(max_length=MAX_VOUCHER_TASKS)] = ()
    #: The hash chain at ``since_wei``. A restored root sets it, because it may not know the worker's previous voucher.
    since_root: _HashText | None = None


_JobText = Annotated[str, Meta(max_length=300)]
#: The root looks up each of a poll's ``idle_jobs``. A worker that has more names them once these have ended.
MAX_IDLE_JOBS: Final = 64
_TaskLimit = Annotated[int, Meta(ge=1, le=MAX_INT)]


class ClaimLimits(Request, frozen=True):
    """Limits on the tasks that a worker holds at once, in addition to its slots."""

    #: The limit for a host that is not in ``hosts``.
    per_host: _TaskLimit
    #: The limits for the hosts that the worker is connected to. The root prefers to give it tasks for these.
    hosts: Annotated[dict[Annotated[str, Meta(max_length=300)], _TaskLimit], Meta(max_length=MAX_LIMITED_HOSTS)] = (
        field(default_factory=dict)
    )
    #: The task kinds that share ``plugin_slots``.
    plugin_kinds: Annotated[tuple[KindText, ...], Meta(max_length=64)] = ()
    plugin_slots: _TaskLimit = MAX_SLOTS
    #: The limit for tasks that may need the browser.
    render_slots: _TaskLimit = MAX_SLOTS
    #: The limit for function calls.
    call_slots: _TaskLimit | None = None
    #: By job, the held calls that no longer need a core. It counts only those whose grants had ``job_cores``.
    finished_calls: Annotated[dict[_JobText, _TaskLimit], Meta(max_length=2 * MAX_SLOTS)] = field(default_factory=dict)


class PollRequest(Request, frozen=True):
    """A worker's poll, which reports results, renews leases and requests tasks."""

    boot: Annotated[str, Meta(min_length=8, max_length=64)]
    n: Annotated[int, Meta(ge=1, le=MAX_INT)]
    #: Free slots, which limit the number of grants in the response.
    free: Annotated[int, Meta(ge=0, le=MAX_SLOTS)]
    #: The number of other tasks to grant if ``offers`` are too few or already taken.
    want: Annotated[int, Meta(ge=0, le=MAX_SLOTS)] = 0
    offers: Annotated[tuple[TaskIdText, ...], Meta(max_length=MAX_SLOTS)] = ()
    held: Annotated[tuple[Held, ...], Meta(max_length=2 * MAX_SLOTS)] = ()
    done: Annotated[tuple[Done, ...], Meta(max_length=2 * MAX_SLOTS)] = ()
    failed: Annotated[tuple[Failed, ...], Meta(max_length=2 * MAX_SLOTS)] = ()
    released: Annotated[tuple[Released, ...], Meta(max_length=2 * MAX_SLOTS)] = ()
    #: True while the worker receives gossip. Otherwise the root sends it wake-ups, regardless of ``want``.
    gossip: bool = False
    hello: Hello | None = None
    stats: Stats | None = None
    #: The cumulative amount of the worker's latest voucher from each payer.
    vouchers_seen: Annotated[dict[AddressText, WeiText], Meta(max_length=64)] = field(default_factory=dict)
    #: The latest voucher, sent with ``hello`` so that a root restored from a backup learns that it signed it.
    voucher: SignedVoucher | None = None
    limits: ClaimLimits | None = None
    charges: Annotated[tuple[Charge, ...], Meta(max_length=2 * MAX_SLOTS)] = ()
    #: This and ``arrivals`` are sent when they have changed.
    peers: Peers | None = None
    arrivals: Arrivals | None = None
    #: The latest mark from a response. If the ledger lacks that commit, the root starts a recovery.
    mark: _MarkText | None = None
    #: Sent when it has changed.
    transports: Transports | None = None
    #: The jobs that have only idle processes on the worker.
    idle_jobs: Annotated[tuple[_JobText, ...], Meta(max_length=MAX_IDLE_JOBS)] = ()
    #: All current installations and downloads.
    preparations: Annotated[tuple[Preparation, ...], Meta(max_length=MAX_PREPARATIONS)] = ()
    #: The time that its recent polls took.
    round_trip_s: Seconds = 0.0


class Outcome(Response, frozen=True):
    """The task's new status, or the error, for one entry of ``done``, ``failed`` or ``released``."""

    task: str
    fence: int
    status: str | None = None
    error: ErrorBody | None = None
    #: Set if the result has earned a reward. A root that is restored from a backup honours it.
    iou: IouText | None = None


class HostTerms(Response, frozen=True):
    """A task's host, and the rate limit under which the task was granted."""

    name: str
    #: 0 means no limit.
    rate_per_s: Annotated[float, Meta(ge=0)] = 0.0
    burst: Annotated[float, Meta(ge=1)] = 1.0
    #: True if the host has a crawl delay, so that no other task is granted until this one ends.
    exclusive: bool = False


class Grant(Response, frozen=True):
    """A task and its lease. ``lease_s`` counts from the time the worker sent its poll."""

    task: TaskBody
    fence: Fence
    lease_s: Seconds
    via: str
    #: The robots.txt rules, if the root has them cached. Otherwise the worker requests them.
    robots: str | None = None
    #: None for a task without URLs.
    host: HostTerms | None = None


class Renewed(Response, frozen=True):
    """A renewed lease. ``lease_s`` counts from the time the worker sent its poll."""

    task: str
    fence: Fence
    lease_s: Seconds


class PollResponse(Response, frozen=True, tag="turn", tag_field="frame"):
    """The root's response to a poll."""

    n: Count
    outcomes: tuple[Outcome, ...] = ()
    grants: tuple[Grant, ...] = ()
    renewed: tuple[Renewed, ...] = ()
    #: The fences of leases that the worker has lost. It must stop those tasks and discard their results.
    lost: tuple[Fence, ...] = ()
    #: Tasks that were cancelled while the worker held them, or that ended without its held results.
    cancelled: tuple[str, ...] = ()
    paused: str | None = None
    retry_after_s: Seconds | None = None
    live_workers: Count = 0
    spread_s: Seconds = 0.0
    roots: tuple[str, ...] = ()
    #: Vouchers newer than those in ``vouchers_seen``.
    vouchers: tuple[SignedVoucher, ...] = ()
    #: A newer boot of this worker now receives the grants. The worker must start a new boot to continue.
    outdated: bool = False
    #: A loaded root asks the worker to collect its results for up to this long before it uploads and reports them.
    report_after_s: Seconds = 0.0
    #: Sent with ``report_after_s``. True if the worker's ``limits`` kept it from getting more tasks.
    at_limit: bool = False
    #: The mark to present from now on, if it differs from that of the poll.
    mark: _MarkText | None = None
    #: A number that rises with each recovery. When it changes, the worker sends its statement.
    era: Count = 0
    #: The functions that this worker fails although others complete them. Sent if the poll requested tasks.
    faults: tuple[Stall, ...] = ()
    #: The requesters who may send code. Sent to a worker that accepts code, if the poll had ``stats``.
    code_senders: tuple[str, ...] | None = None
    #: The jobs in the poll's ``idle_jobs`` and ``preparations`` that are done, abandoned or deleted. The worker ends
    #: their idle processes and their builds.
    ended_jobs: tuple[str, ...] = ()


class PollRejected(Response, frozen=True, tag="refused", tag_field="frame"):
    """The rejection of a whole poll in a session. Over HTTP, the usual error response is used instead."""

    n: Count
    error: ErrorBody


class WakeUpPush(Response, frozen=True, tag="nudge", tag_field="frame"):
    """A wake-up that tells the worker to poll for these tasks."""

    tasks: tuple[str, ...] = ()


class CancelPush(Response, frozen=True, tag="cancel", tag_field="frame"):
    """A notice that tasks were cancelled."""

    tasks: tuple[str, ...]


class PausePush(Response, frozen=True, tag="pause", tag_field="frame"):
    """A notice that the swarm was paused or, if there is no reason, resumed."""

    reason: str | None = None


class GrantPush(Response, frozen=True, tag="grants", tag_field="frame"):
    """Tasks that the root assigned without a poll.

    The leases start ``after_s`` seconds after the worker first sent poll ``n`` of ``boot``. The worker measures this on
    its own clock, so a lease never lasts longer for the worker than for the root.
    """

    boot: str
    n: Count
    after_s: Seconds
    grants: tuple[Grant, ...]


Frame = PollResponse | PollRejected | WakeUpPush | CancelPush | PausePush | GrantPush
