"""The task model: statuses, the transition table, failure reasons and error codes.

``TRANSITIONS`` is the only definition of the allowed status changes. The ledger enforces it, and the state machine
tests are driven by it.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Any, Final

import attrs

TaskId = str  #: UUIDv7, lower-case text
JobId = str  #: UUIDv7, lower-case text
Address = str  #: EIP-55 checksummed Ethereum address
Cid = str  #: CIDv1, base32, sha2-256
Wei = int  #: a decimal string in JSON

#: The product token at the start of the User-Agent header, also used to match robots.txt rules.
AGENT: Final = "task-swarm"


class Status(enum.StrEnum):
    """The state of a task."""

    #: Delayed, or backing off after a failure. It becomes pending when the delay ends.
    WAITING = "waiting"
    #: Ready to be granted.
    PENDING = "pending"
    #: Granted to a worker. It has an assignee, a fence and a lease.
    ACTIVE = "active"
    #: Finished with a result.
    COMPLETED = "completed"
    #: A dead letter. It has a failure reason and can be replayed.
    FAILED = "failed"
    #: Cancelled by its owner or an operator.
    CANCELLED = "cancelled"


TERMINAL: Final = frozenset({Status.COMPLETED, Status.FAILED, Status.CANCELLED})


class Actor(enum.StrEnum):
    """A party that can change a task's status."""

    REQUESTER = "requester"
    WORKER = "worker"
    ASSIGNEE = "assignee"
    LEDGER = "ledger"
    OPERATOR = "operator"
    POLICY = "policy"


class Role(enum.StrEnum):
    """The role of an API key, which determines its permissions."""

    WORKER = "worker"
    REQUESTER = "requester"
    OPERATOR = "operator"


class Via(enum.StrEnum):
    """The way in which a task was granted."""

    #: The worker claimed this specific task after an offer, by gossip or over its session.
    OFFER = "offer"
    #: The worker requested any available task.
    WANT = "want"
    #: The root pushed the task to the least loaded worker.
    ASSIGN = "assign"


class Transition(enum.StrEnum):
    """A task transition. It updates the task and appends one event in the same transaction."""

    SUBMIT = "submitted"
    WAKE = "woken"
    GRANT = "granted"
    RENEW = "renewed"
    COMPLETE = "completed"
    RELEASE = "released"
    EXPIRE_LEASE = "lease_expired"
    QUARANTINE = "quarantined"
    RETRY = "retried"
    FAIL = "failed"
    FAIL_BY_HAND = "failed_by_hand"
    EXPIRE = "expired"
    UNFUND = "funding_failed"
    CANCEL = "cancelled"
    REJECT = "rejected"
    REPLAY = "replayed"


@attrs.frozen(kw_only=True)
class TransitionRule:
    """A row of the transition table. A source of None means that the task does not exist yet."""

    sources: frozenset[Status | None]
    targets: frozenset[Status]
    actors: frozenset[Actor]


def _rule(
    sources: set[Status | None] | set[Status] | set[None], targets: set[Status], actors: set[Actor]
) -> TransitionRule:
    return TransitionRule(sources=frozenset(sources), targets=frozenset(targets), actors=frozenset(actors))


_W, _P, _A, _C, _F, _X = (
    Status.WAITING,
    Status.PENDING,
    Status.ACTIVE,
    Status.COMPLETED,
    Status.FAILED,
    Status.CANCELLED,
)

#: The transition table: source statuses, target statuses and permitted actors.
TRANSITIONS: Final[Mapping[Transition, TransitionRule]] = {
    Transition.SUBMIT: _rule({None}, {_P, _W}, {Actor.REQUESTER}),
    Transition.WAKE: _rule({_W}, {_P}, {Actor.LEDGER}),
    Transition.GRANT: _rule({_P}, {_A}, {Actor.WORKER}),
    # A call whose lease has expired returns to its worker, unless it has been granted again.
    Transition.RENEW: _rule({_A, _P}, {_A}, {Actor.ASSIGNEE}),
    # A funded task that was cancelled can still be completed until its lease would have expired.
    Transition.COMPLETE: _rule({_A, _X}, {_C}, {Actor.ASSIGNEE}),
    # A page waits while it is compared with other workers' pages.
    Transition.RELEASE: _rule({_A}, {_P, _W}, {Actor.ASSIGNEE, Actor.LEDGER, Actor.OPERATOR}),
    Transition.EXPIRE_LEASE: _rule({_A}, {_P, _F}, {Actor.LEDGER}),
    Transition.QUARANTINE: _rule({_A}, {_P}, {Actor.LEDGER, Actor.OPERATOR}),
    Transition.RETRY: _rule({_A}, {_W}, {Actor.ASSIGNEE}),
    Transition.FAIL: _rule({_A}, {_F}, {Actor.ASSIGNEE, Actor.LEDGER}),
    Transition.FAIL_BY_HAND: _rule({_P, _W, _A}, {_W, _F}, {Actor.OPERATOR}),
    Transition.EXPIRE: _rule({_A, _W, _P}, {_F}, {Actor.LEDGER}),
    Transition.UNFUND: _rule({_A, _W, _P}, {_F}, {Actor.LEDGER}),
    Transition.CANCEL: _rule({_A, _W, _P}, {_X}, {Actor.REQUESTER, Actor.OPERATOR}),
    Transition.REJECT: _rule({_C}, {_P, _F}, {Actor.POLICY}),
    Transition.REPLAY: _rule({_F}, {_P}, {Actor.REQUESTER, Actor.OPERATOR, Actor.LEDGER}),
}


class Settle(enum.StrEnum):
    """The payment method of a job. It is fixed when the job is created."""

    #: Each task is funded and paid individually on chain.
    TASK = "task"
    #: Tasks are paid with vouchers on each worker's payment channel.
    CHANNEL = "channel"


class Reason(enum.StrEnum):
    """The reason why an attempt or a task failed. Executors may define custom reasons in the same format."""

    #: The host name could not be resolved.
    DNS = "dns"
    #: The connection to the site or proxy failed, broke off, or returned invalid HTTP.
    CONNECT = "connect"
    #: The site or proxy did not respond in time.
    TIMEOUT = "timeout"
    #: The site returned a server error (HTTP 5xx).
    HTTP_5XX = "http_5xx"
    #: The site returned HTTP 408 (Request Timeout).
    HTTP_408 = "http_408"
    #: The worker crashed or lost its connection to the root while it held the task.
    WORKER_LOST = "worker_lost"
    #: The site rate-limited the worker, showed a challenge or refused every page. The task is retried after a delay.
    BLOCKED = "blocked"
    #: The site returned a client error, such as HTTP 404.
    HTTP_4XX = "http_4xx"
    #: The TLS handshake failed, or the site's certificate is invalid.
    TLS = "tls"
    #: The site's robots.txt disallows the URL.
    ROBOTS = "robots"
    #: The response exceeded a size limit, or was too large to parse. For a call, a returned file exceeded 8 GB, or
    #: did not fit on the worker. Only that last case is retried.
    TOO_LARGE = "too_large"
    #: A required field was not found on the page.
    SELECTOR_MISSING = "selector_missing"
    #: The URL has an unsupported scheme, or points to a private, loopback, link-local or cloud metadata address that
    #: the worker may not connect to.
    ADDRESS_REFUSED = "address_refused"
    #: The redirect limit was exceeded, usually because of a redirect loop.
    TOO_MANY_REDIRECTS = "too_many_redirects"
    #: The site redirected to an invalid or non-HTTP URL, or to several URLs at once.
    BAD_REDIRECT = "bad_redirect"
    #: The response body could not be decoded according to its ``Content-Encoding``, and is not plain content either.
    BAD_ENCODING = "bad_encoding"
    #: The task's ``spec`` is invalid for its kind.
    BAD_SPEC = "bad_spec"
    #: The executor raised an exception, usually because of a bug. The detail has the end of the traceback, and the
    #: worker's log has all of it. A ``@swarm.task`` function's exception is retried only if it sets ``attempts``.
    EXECUTOR_ERROR = "executor_error"
    #: The attempt ran for longer than the task's ``max_run_s``. Only calls of ``@swarm.task`` functions are retried.
    RUN_TOO_LONG = "run_too_long"
    #: The task did not finish within its ``expires_in_s``.
    EXPIRED = "expired"
    #: The task's reward could not be funded on chain.
    FUNDING_FAILED = "funding_failed"
    #: The result was rejected: its rows are not on the page that the worker stored, or it is not a valid result of a
    #: function call.
    REFUTED = "refuted"
    #: Workers returned different results for a spot-checked page or function call, and there was no majority. Or
    #: only workers that are known to get wrong pages were left to fetch a page.
    DISPUTED = "disputed"
    #: An operator marked the task as failed.
    BY_HAND = "by_hand"
    #: The site returned HTTP 403 for this page. Its other pages are still fetched.
    FORBIDDEN = "forbidden"
    #: The task's proxy or a redirect leads to a host that the worker's owner has excluded. The task normally waits for
    #: another worker, and fails only if its session is bound to this one or if many workers have declined it.
    WORKER_DECLINED = "worker_declined"
    #: The site opts this page out of the job's ``--purpose``, so it was not stored.
    OPTED_OUT = "opted_out"
    #: The process that ran a ``@swarm.task`` function died or could not start. The detail has the signal or exit code.
    CRASHED = "crashed"
    #: A pool's initializer raised an exception, or its local process could not import the function.
    SETUP_FAILED = "setup_failed"
    #: The call brings its own code, and the operator has withdrawn the requester's permission to send code.
    CODE_DENIED = "code_denied"


#: Failures that the worker's own network may have caused.
NETWORK_REASONS: Final = frozenset({Reason.DNS, Reason.CONNECT, Reason.TIMEOUT})
#: The uses of content that a site can opt out of, as Content Signals names them.
PURPOSES: Final = ("search", "ai-input", "ai-train")
#: The built-in task kinds whose spec may have a ``purpose``. For other kinds, that key is the plugin's own.
PURPOSE_KINDS: Final = ("fetch", "scrape", "crawl-page")
CRAWL_KIND: Final = "crawl-page"

#: The task completed, but another task in the crawl fetched the same page. Its rows are omitted.
DUPLICATE: Final = "duplicate"
#: The task completed, but it was redirected to a URL that the crawl's rules reject. Its rows are omitted.
OUT_OF_SCOPE: Final = "out_of_scope"
#: The task's pool has sent its calls again. Its rows are omitted, and it cannot be retried.
REPLACED: Final = "replaced"
#: Completed tasks with these reasons yield no rows.
DISCARDED: Final = frozenset({DUPLICATE, OUT_OF_SCOPE, REPLACED})
#: The end of the year 9999, the latest time that ``datetime`` supports. A root can sign any number.
MAX_TIMESTAMP: Final = 253_402_300_799

#: The task completed, and found that a page from the previous crawl no longer exists.
GONE: Final = "gone"
#: The function call completed without the spot check that it was selected for. The detail says why.
UNCONFIRMED: Final = "unconfirmed"

RETRYABLE_REASONS: Final = frozenset(
    {
        Reason.DNS,
        Reason.CONNECT,
        Reason.TIMEOUT,
        Reason.HTTP_5XX,
        Reason.HTTP_408,
        Reason.WORKER_LOST,
        Reason.BLOCKED,
        Reason.EXECUTOR_ERROR,
        Reason.CRASHED,
    }
)


def is_retryable(reason: str, retry_hint: bool | None = None) -> bool:
    """Return whether a failure may be retried.

    Args:
        reason: a ``Reason``, or an executor's custom reason.
        retry_hint: the executor's retry flag. It is ignored for built-in reasons.
    """
    try:
        return Reason(reason) in RETRYABLE_REASONS
    except ValueError:
        return bool(retry_hint)


class RefusalCode(enum.StrEnum):
    """The stable error codes of the API."""

    # Invalid requests

    #: The request is malformed or has an invalid parameter. The message says which.
    BAD_REQUEST = "bad_request"
    #: The request contains text that the database cannot store, such as a NUL character.
    UNSTORABLE_TEXT = "unstorable_text"
    #: The request body, or a task in it, exceeds the size limit.
    BODY_TOO_LARGE = "body_too_large"
    #: The request line or a header is too long.
    HEADERS_TOO_LARGE = "headers_too_large"
    #: The path does not support this HTTP method.
    METHOD_NOT_ALLOWED = "method_not_allowed"
    #: The ``Expect`` header has a value other than ``100-continue``.
    EXPECTATION_FAILED = "expectation_failed"
    #: The resource does not exist, or belongs to another requester.
    NOT_FOUND = "not_found"
    #: The ``Idempotency-Key`` was already used for a different request. Use a new key.
    IDEMPOTENCY_MISMATCH = "idempotency_mismatch"
    #: A task contains URLs from more than one host. Submit one task per host.
    URLS_OF_MANY_HOSTS = "urls_of_many_hosts"
    #: A URL is invalid or is not allowed.
    BAD_URL = "bad_url"
    #: The dedupe key could expire while its task is still being retried. Increase ``dedupe.ttl_s``.
    DEDUPE_TTL_TOO_SHORT = "dedupe_ttl_too_short"
    #: The requester has reached its storage limit, or the root's disk has no room for more tasks. Delete jobs.
    STORAGE_LIMIT_EXCEEDED = "storage_limit_exceeded"
    #: The job has credentials, and no worker is trusted. Start one with the link from ``swarm-root invite --trusted``.
    NO_TRUSTED_WORKER = "no_trusted_worker"
    #: The job has credentials or is trusted-only, and the root stores results in a Kubo that other peers can read.
    PUBLIC_STORE = "public_store"

    # Payments

    #: The request needs payments, which are not set up in this swarm.
    UNPAID_SWARM = "unpaid_swarm"
    #: The rewards exceed the requester's remaining allowance. Ask the operator to raise it.
    ALLOWANCE_EXCEEDED = "allowance_exceeded"
    #: The rewards exceed the job's remaining budget.
    BUDGET_EXCEEDED = "budget_exceeded"
    #: A paid crawl has no budget, and its page limit is the default.
    NO_SPENDING_LIMIT = "no_spending_limit"

    # Authentication and client checks

    #: The API key is missing, malformed or unknown.
    UNAUTHORIZED = "unauthorized"
    #: An operator has revoked the API key.
    KEY_REVOKED = "key_revoked"
    #: The caller is not permitted to do this, usually because the API key has the wrong role.
    FORBIDDEN = "forbidden"
    #: The root was restored, and its operator has yet to confirm this API key or invite. Retry later.
    ACCESS_SUSPENDED = "access_suspended"
    #: The invite is missing, unknown, expired or used up. Ask the operator for a new join link.
    INVITE_INVALID = "invite_invalid"
    #: The enrolment challenge has expired or was not issued by this swarm. Get a new one from ``/settings``.
    CHALLENGE_EXPIRED = "challenge_expired"
    #: The enrolment challenge has already been used. Get a new one from ``/settings``.
    CHALLENGE_USED = "challenge_used"
    #: A signature is invalid or covers the wrong data.
    SIGNATURE_INVALID = "signature_invalid"
    #: The root does not admit this worker's or client's version. The message says which side to upgrade.
    VERSION_UNSUPPORTED = "version_unsupported"
    #: The client has sent too many requests to the root. Retry later.
    RATE_LIMITED = "rate_limited"
    #: The poll's sequence number is lower than that of an earlier poll from the same worker process.
    STALE_TURN = "stale_turn"

    # Rejected task transitions

    #: The task is not assigned to this worker, or a newer grant has superseded the worker's fence.
    INVALID_ASSIGNEE = "invalid_assignee"
    #: The lease expired or was withdrawn before the report arrived.
    LEASE_EXPIRED = "lease_expired"
    #: The operation is not possible in the resource's current state, such as claiming a cancelled task.
    WRONG_STATUS = "wrong_status"
    #: This worker has already completed the task with a different result. The first result is kept.
    RESULT_DIFFERS = "result_differs"
    #: The root could not read or verify the result's manifest. Upload it and report the result again.
    RESULT_UNREADABLE = "result_unreadable"
    #: The result's manifest belongs to a different task or worker.
    RESULT_MISMATCH = "result_mismatch"
    #: The result failed a spot check: its rows are not on the page that the worker stored.
    RESULT_REFUTED = "result_refuted"
    #: The page is being compared with other workers' pages, and the lease has ended. Keep the result for a new grant.
    #: If `retry_after_s` is set, this worker is first in line, and should keep claiming the task for that long.
    RESULT_HELD = "result_held"
    #: Other workers got a different page, so one of them fetches it. The result is discarded.
    RESULT_DOUBTED = "result_doubted"

    # Grants denied by policy

    #: The worker has no executor for this kind of task.
    KIND_UNSUPPORTED = "kind_unsupported"
    #: The worker lacks a region, label or version that the task requires.
    REQUIRES_UNMET = "requires_unmet"
    #: The worker does not have the task's profile, or the profile is bound to another worker.
    PROFILE = "profile"
    #: The profile is new, and gets tasks at a reduced rate until enough of them have been accepted.
    PROFILE_MATURING = "profile_maturing"
    #: The profile was blocked too often and is permanently retired. Use another profile name.
    PROFILE_RETIRED = "profile_retired"
    #: The task's session is in use on another worker.
    SESSION_ELSEWHERE = "session_elsewhere"
    #: It is outside the working hours that the operator set for the worker's region.
    OUTSIDE_HOURS = "outside_hours"
    #: Other workers are preferred for now, because this one already tried the task or was recently blocked by its host.
    PASSED_OVER = "passed_over"
    #: The task may have crashed a worker, and this worker already holds such a task. They run one at a time.
    SUSPECT_HELD = "suspect_held"
    #: The host's rate limit has been reached.
    HOST_PACED = "host_paced"
    #: Requests to the host are temporarily on hold for all workers, for example because it blocked several of them.
    HOST_HELD = "host_held"
    #: The host has a crawl delay, and another request to it is in progress.
    HOST_BUSY = "host_busy"
    #: The host responds slowly, and the worker's remaining slots are reserved for faster hosts.
    HOST_SLOW = "host_slow"
    #: The worker holds as many tasks as it accepts for this host, or for plugin executors.
    CONCURRENCY_LIMIT = "concurrency_limit"
    #: The job is running as many tasks as its ``max_running`` allows.
    JOB_LIMIT = "job_limit"
    #: The call reserves more cores, memory or GPUs than the worker has.
    WORKER_TOO_SMALL = "worker_too_small"
    #: The swarm-wide rate limit has been reached.
    SWARM_PACED = "swarm_paced"
    #: The swarm, host or job is paused. The message says by whom and why.
    PAUSED = "paused"
    #: The worker is temporarily excluded from this host or from all hosts, because of repeated blocks or refuted
    #: outcomes, failed spot checks or an operator's decision.
    QUARANTINED = "quarantined"
    #: The host recently blocked or rate-limited this worker, which must wait before its next request.
    COOLING_OFF = "cooling_off"
    #: The worker's network is temporarily excluded from the host, because several of its workers are quarantined there.
    EGRESS_FLAGGED = "egress_flagged"
    #: The host is limited to one worker per network, and another worker in the same network has a task there.
    PREFIX_TAKEN = "prefix_taken"
    #: The task was requeued from a quarantined worker, and this worker has no accepted results yet.
    NEWCOMER = "newcomer"
    #: The worker holds as many tasks as it may. The limit grows as its results are accepted.
    CLAIM_BUDGET = "claim_budget"
    #: The worker takes no more tasks until the funding for its completed tasks is final on chain.
    FUNDING_WAITS = "funding_waits"
    #: The version of the worker or its executor is not one that the operator has approved.
    VERSION_NOT_APPROVED = "version_not_approved"
    #: The worker's owner does not accept the task's host or reward.
    DECLINED = "declined"
    #: The worker takes no tasks at present, for example because its disk is full. The message has the cause and remedy.
    WORKER_STALLED = "worker_stalled"
    #: Another worker runs from a copy of this worker's data directory. The root serves only one of them.
    DUPLICATE_IDENTITY = "duplicate_identity"

    # Server errors

    #: The root cannot reach or write to its database. Retry later.
    LEDGER_UNAVAILABLE = "ledger_unavailable"
    #: The root's IPFS node or bucket is not responding. Keep the result and retry later.
    IPFS_UNAVAILABLE = "ipfs_unavailable"
    #: The root has no space left for results. Keep the result and retry later.
    STORE_FULL = "store_full"
    #: The root has not been able to fetch the site's robots.txt yet. Retry later.
    ROBOTS_UNAVAILABLE = "robots_unavailable"
    #: The root is shutting down. Retry shortly.
    SHUTTING_DOWN = "shutting_down"
    #: An unexpected error occurred in the root. See the root's log.
    INTERNAL = "internal"


#: A worker stops when it receives one of these errors, because retrying cannot help, even at another root.
FATAL_REFUSALS: Final = frozenset({RefusalCode.KEY_REVOKED, RefusalCode.VERSION_UNSUPPORTED, RefusalCode.FORBIDDEN})


@attrs.frozen
class Refusal:
    """An expected rejection, which is returned as a value instead of being raised.

    Args:
        code: the stable error code.
        message: a human-readable explanation.
        retry_after_s: the number of seconds after which a retry may succeed, or None if there is no such time.
        details: machine-readable context.
    """

    code: RefusalCode
    message: str
    retry_after_s: float | None = None
    details: Mapping[str, Any] | None = None


#: The error codes with which the root rejects an API key.
INVALID_KEY_CODES: Final = frozenset({"unauthorized", "key_revoked"})
