"""The login session of a job.

A worker requests a session when its grant has none, or when a page shows that its session has expired. The ledger lets
one request log in and makes the others wait, so the site sees one login however many tasks and roots there are.
"""

from __future__ import annotations

from typing import Final

import attrs
from msgspec.structs import replace

from rendezvous.apps.crawler.ledger.cookies import Jar, LoginState, open_jar
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value, WorkerRef
from rendezvous.ledger.policy.rate_limit import opens_at
from rendezvous.ledger.state.request_options import request_of
from rendezvous.ledger.state.transaction import Transaction
from swarm.apps.crawler.web.cookie_rules import identify
from swarm.content.login import LOGIN_REQUIRED, SESSION_LOST
from swarm.model import Refusal, RefusalCode, TaskId
from swarm.wire import REQUEST_DIGEST_KEY, Cookie, LoginSession, RequestOptions
from swarm.wire.fetching import LoginEvidence

#: A root that has been silent for this long during a login is presumed dead. It exceeds the time for one request.
PENDING_S: Final = 70.0
#: The time between attempts while the site is unreachable.
RETRY_S: Final = 20.0
#: The time between logins if they do not seem to help.
COOLDOWN_S: Final = 600.0
#: After this many pages stayed hidden despite a new login, the account is assumed to lack access to some pages.
MAX_HIDDEN_PAGES: Final = 3
IN_PROGRESS: Final = Refusal(RefusalCode.RATE_LIMITED, "the root is logging in", retry_after_s=0.25)

_MARK_UNVERIFIED: Final = Sql("UPDATE jobs SET has_unverified_login = 1 WHERE n = :job")
_OUTCOMES: Final = Sql("""
    SELECT EXISTS (SELECT 1 FROM job_counts WHERE job = :job AND status = 'completed' AND tasks > 0), (
        SELECT count(*) FROM (
            SELECT 1 FROM tasks WHERE job = :job AND status = 'failed' AND reason IN (:closed, :lost)
            LIMIT :limit) AS hidden)
""")


class LoginOrder(Value, frozen=True, kw_only=True):
    """The permission to log in. Its holder must call ``FinishLogin``."""

    job: int
    digest: str
    #: The host of the task that needs the session.
    host: str
    options: RequestOptions
    #: The page on which to test the session.
    page_url: str = ""


class RequestSession(Operation[LoginSession | LoginOrder | Refusal], frozen=True, kw_only=True):
    """A lease holder's request for a session that is newer than ``expired``."""

    worker: WorkerRef
    task: TaskId
    fence: int
    expired: int


class PaceLogin(Operation[float], frozen=True, kw_only=True):
    """A login's claim to send one request to a host. The result is the time to wait first, at least ``delay_s``."""

    job: int
    digest: str
    host: str
    delay_s: float


class FinishLogin(Operation[None], frozen=True, kw_only=True):
    """The outcome of a login: the cookies, or an error."""

    job: int
    digest: str
    host: str
    cookies: tuple[Cookie, ...] = ()
    error: str | None = None
    is_retryable: bool = False
    #: False if there is no evidence that the site accepted the login.
    is_verified: bool = True
    evidence: LoginEvidence | None = None
    is_repeatable: bool = True
    #: The User-Agent that logged in.
    agent: str | None = None


def request_session(tx: Transaction, op: RequestSession) -> LoginSession | LoginOrder | Refusal:
    from rendezvous.apps.crawler.ledger.frontier.pages import read_origins

    jar = open_jar(tx, op.worker, op.task, op.fence)
    if isinstance(jar, Refusal):
        return jar
    options = request_of(tx, jar.job, {REQUEST_DIGEST_KEY: jar.digest})
    if options is None or options.login is None:
        return Refusal(RefusalCode.WRONG_STATUS, f"task {op.task} has no login")
    state = jar.load_login()
    age_s = tx.now - state.changed_at
    if state.is_pending and age_s < PENDING_S:
        return IN_PROGRESS
    if state.error is not None and (age_s < RETRY_S or not state.is_retryable):
        return LoginSession(error=state.error, retry_after_s=RETRY_S - age_s if state.is_retryable else None)
    if state.number > op.expired or (state.number and not _may_repeat(tx, jar.job, state)):
        return LoginSession(number=state.number, cookies=jar.load(), evidence=state.evidence, agent=state.agent)
    page_url = state.page_url or read_origins(tx.db, [op.task])[op.task].body["urls"][0]
    jar.save_login(replace(state, changed_at=tx.now, is_pending=True, error=None, page_url=page_url))
    return LoginOrder(job=jar.job, digest=jar.digest, host=jar.host, options=options, page_url=page_url)


def pace_login(tx: Transaction, op: PaceLogin) -> float:
    host = tx.hosts.named(op.host)
    # The tasks that wait for the session may be in flight, and must not block it.
    allowed_at = opens_at(attrs.evolve(host.bucket, paused=False, unfinished=None), now=tx.now) or tx.now
    tx.hosts.charge(host.n, 1)
    wait_s, jar = max(op.delay_s, allowed_at - tx.now), Jar(tx, op.job, op.digest)
    if (state := jar.load_login()).is_pending:
        jar.save_login(replace(state, changed_at=tx.now + wait_s))
    return wait_s


def _may_repeat(tx: Transaction, job: int, state: LoginState) -> bool:
    """Check whether another login is safe. If the last one has not opened any pages, it might lock the account."""
    if not state.is_repeatable:
        return False
    if tx.now - state.changed_at >= COOLDOWN_S:
        return True
    ((has_results, hidden),) = tx.db.rows(
        _OUTCOMES, job=job, closed=LOGIN_REQUIRED, lost=SESSION_LOST, limit=MAX_HIDDEN_PAGES
    )
    return bool(has_results) and hidden < MAX_HIDDEN_PAGES


def finish_login(tx: Transaction, op: FinishLogin) -> None:
    jar = Jar(tx, op.job, op.digest, op.host)
    state = replace(jar.load_login(), changed_at=tx.now, is_pending=False, error=op.error, is_retryable=op.is_retryable)
    if op.error is None:
        jar.clear()
        state = replace(
            state,
            evidence=op.evidence,
            agent=op.agent,
            is_repeatable=op.is_repeatable,
            cookies=frozenset(map(identify, op.cookies)),
        )
        jar.merge(op.cookies, protected=state.cookies)
        if state.number or jar.load():
            state = replace(state, number=state.number + 1)
        else:  # public pages would silently be scraped as an anonymous visitor
            error = f"the login set no cookie for {op.host}; use a login page on that host, or pass --cookie"
            state = replace(state, error=error)
    jar.save_login(state)
    if not op.is_verified and state.error is None:
        tx.db.run(_MARK_UNVERIFIED, job=op.job)
