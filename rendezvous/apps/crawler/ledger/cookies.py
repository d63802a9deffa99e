"""Per-job cookie jars.

Cookies are protected in the same way as ``request_options``: they are encrypted, leave the ledger only in grants, and
are deleted when the job finishes. Tasks of a job with different request options have separate jars, because they may
use different logins.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

import attrs
import msgspec
import structlog

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value, WorkerRef
from rendezvous.ledger.models.rows import TaskRow, task_body
from rendezvous.ledger.state.request_options import COOKIE_WRITES, decrypt, encrypt, request_of
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.assignee import check_lease, not_found
from swarm.apps.crawler.web.cookie_rules import identify, list_shared_domains, to_stored_host
from swarm.model import Refusal, TaskId
from swarm.wire import MAX_COOKIES, REQUEST_DIGEST_KEY, Cookie, Login, TaskBody
from swarm.wire.fetching import CookiesSaved, LoginEvidence

log = structlog.get_logger()

#: The limit per job. Cookies for further domains last only as long as their task.
MAX_DOMAINS: Final = 10_000
#: For the cookies that one host receives. By default, nginx and Apache reject a Cookie header above 8 KiB.
MAX_BYTES: Final = 7 * 1024
#: This many cookies are kept whatever their size, besides those of a login.
MIN_COOKIES: Final = 8
#: The row that holds the login state. No domain has this name.
_LOGIN_ROW: Final = "#login"
_NUMBER: Final = re.compile(r"[0-9a-f]{8,}|[0-9]+", re.IGNORECASE)

_Key = tuple[str, str, str]

_CLEAR: Final = Sql("DELETE FROM job_cookies WHERE job = :job AND digest = :digest")
_BODY: Final = Sql("SELECT body FROM task_bodies WHERE seq = :seq")
_LOAD: Final = Sql("""
    SELECT domain, cookies, saved_at FROM json_each(:domains) AS j
    CROSS JOIN job_cookies WHERE job = :job AND digest = :digest AND domain = j.value
""")
_HAS_CAPACITY: Final = Sql("""
    SELECT 1 WHERE EXISTS (SELECT 1 FROM job_cookies WHERE job = :job AND digest = :digest AND domain = :domain)
    OR (SELECT count(*) FROM job_cookies WHERE job = :job) < :limit
""")
_SAVE: Final = Sql("""
    INSERT INTO job_cookies (job, digest, domain, cookies, saved_at)
    VALUES (:job, :digest, :domain, :cookies, :saved_at)
    ON CONFLICT (job, digest, domain) DO UPDATE SET cookies = excluded.cookies, saved_at = excluded.saved_at
""")


class LoginState(Value, frozen=True, kw_only=True):
    """The outcome of a job's latest login. ``number`` counts the successful ones."""

    number: int = 0
    changed_at: float = 0.0
    is_pending: bool = False
    error: str | None = None
    is_retryable: bool = False
    #: The URL of the task that first needed a session. Every login is tested on it.
    page_url: str | None = None
    evidence: LoginEvidence | None = None
    #: False if the site may have refused the password.
    is_repeatable: bool = True
    #: The keys of the cookies that the login set. They are never evicted.
    cookies: frozenset[_Key] = frozenset()
    #: The User-Agent of the root that logged in.
    agent: str | None = None


class SaveCookies(Operation[CookiesSaved | Refusal], frozen=True, kw_only=True):
    """The cookies that a site set or deleted during a task."""

    worker: WorkerRef
    task: TaskId
    fence: int
    cookies: tuple[Cookie, ...]


def prefetch_cookies(tx: Transaction, grants: Iterable[tuple[TaskRow, str]]) -> None:
    """Read the cookies for these tasks and their bodies with one query per jar."""
    wanted: dict[tuple[int, str], set[str]] = {}
    for row, body in grants if tx.counter(COOKIE_WRITES) else ():
        digest = _get_digest(task_body(row, body, signed=False))
        wanted.setdefault((row.job, digest), set()).update(_list_domains(_get_host(row)))
    for (job, digest), domains in wanted.items():
        _read_rows(tx, job, digest, sorted(domains))


def attach_secrets(tx: Transaction, row: TaskRow, task: TaskBody) -> TaskBody:
    """Add the job's request options, the cookies for the task's host and their User-Agent to a granted task."""
    request = request_of(tx, row.job, task.spec)
    agent = _choose_agent(tx, task)
    if request is not None and request.is_exchange:
        # The requester keeps the cookies, but a worker uses the given User-Agent only with a jar.
        task = msgspec.structs.replace(task, cookies=(), login_agent=agent)
    if request is not None and (request.is_exchange or not request.cookie_jar):
        return msgspec.structs.replace(task, request=request)
    if task.is_isolated and (request is None or request.login is None):
        return msgspec.structs.replace(task, request=request)
    jar = Jar(tx, row.job, _get_digest(task), _get_host(row))
    if request is not None and request.login is not None:  # the password never leaves the root
        state = jar.load_login()
        request = msgspec.structs.replace(request, login=Login(request.login.url, session=state.number))
        task = msgspec.structs.replace(task, login_evidence=state.evidence)
        agent = state.agent
    cookies = jar.load() if tx.counter(COOKIE_WRITES) else ()
    return msgspec.structs.replace(task, request=request, cookies=cookies, login_agent=agent)


def _choose_agent(tx: Transaction, task: TaskBody) -> str | None:
    """Return the User-Agent for all of a job's workers. Some sites end a session if its User-Agent changes."""
    if not task.urls:
        return None
    program = tx.settings.programs.find_owner(task.job)
    return tx.settings.agent if program is None else program.agent


def save_cookies(tx: Transaction, op: SaveCookies) -> CookiesSaved | Refusal:
    """Merge a lease holder's cookies into the jar, ignoring those for hosts unrelated to its task."""
    jar = open_jar(tx, op.worker, op.task, op.fence)
    if isinstance(jar, Refusal):
        return jar
    request = request_of(tx, jar.job, {REQUEST_DIGEST_KEY: jar.digest}) if jar.digest else None
    if request is not None and request.is_exchange:  # the requester keeps those cookies
        return CookiesSaved(dropped=0)
    related = [cookie for cookie in op.cookies if _is_related(cookie.domain.lstrip("."), jar.host)]
    return CookiesSaved(dropped=jar.merge(related, protected=jar.load_login().cookies))


def _is_related(domain: str, host: str) -> bool:
    return domain in _list_domains(host) or host in list_shared_domains(domain)


def open_jar(tx: Transaction, holder: WorkerRef, task: TaskId, fence: int) -> Jar | Refusal:
    """Return the jar of a task, provided that this worker holds its lease."""
    row = tx.tasks_by_id([task]).get(task)
    if row is None:
        return not_found(task)
    (worker,) = tx.workers([holder])
    if (refusal := check_lease(row, worker.n, fence, now=tx.now)) is not None:
        return refusal
    digest = _get_digest(task_body(row, tx.db.rows(_BODY, seq=row.seq)[0][0], signed=False))
    return Jar(tx, row.job, digest, _get_host(row))


@attrs.frozen
class Jar:
    """The cookies and the login state for one set of a job's request options. ``host`` selects the cookies to load."""

    tx: Transaction
    job: int
    digest: str
    host: str = ""

    def load(self) -> tuple[Cookie, ...]:
        return _load(self.tx, self.job, self.digest, _list_domains(self.host))

    def merge(self, cookies: Collection[Cookie], *, protected: Collection[_Key]) -> int:
        """Save cookies, and return the number of evicted ones that later pages may need."""
        changed = dict.fromkeys(map(_get_domain, cookies))
        own_domains = _list_domains(self.host)
        # A host receives the cookies of all its domains in one header, so they share the limit.
        groups = [own_domains, *([domain] for domain in changed if domain not in own_domains)]
        return sum(self._merge_group(group, cookies, protected) for group in groups if changed.keys() & group)

    def _merge_group(self, domains: list[str], cookies: Collection[Cookie], protected: Collection[_Key]) -> int:
        changes = [cookie for cookie in cookies if _get_domain(cookie) in domains]
        saved = _load(self.tx, self.job, self.digest, domains)
        merged = {identify(cookie): cookie for cookie in (*saved, *changes)}
        kept = [cookie for cookie in merged.values() if cookie.max_age_s > 0]
        evicted = _evict(kept, protected)
        for domain in dict.fromkeys(map(_get_domain, (*changes, *evicted))):
            remaining = [cookie for cookie in kept if _get_domain(cookie) == domain]
            if self.tx.db.rows(_HAS_CAPACITY, job=self.job, digest=self.digest, domain=domain, limit=MAX_DOMAINS):
                self._save(domain, remaining)
            else:
                log.warning("cookie_jar_full", domain=domain, limit=MAX_DOMAINS)
        return _count_lost(evicted, kept)

    def clear(self) -> None:
        self.tx.db.run(_CLEAR, job=self.job, digest=self.digest)
        self.tx.cookie_jars.clear()

    def load_login(self) -> LoginState:
        rows = _read_rows(self.tx, self.job, self.digest, [_LOGIN_ROW])
        return msgspec.json.decode(decrypt(self.tx, rows[0][0]), type=LoginState) if rows else LoginState()

    def save_login(self, state: LoginState) -> None:
        self._save(_LOGIN_ROW, state)

    def _save(self, domain: str, value: object) -> None:
        tx, secret = self.tx, encrypt(self.tx, msgspec.json.encode(value).decode())
        key = {"job": self.job, "digest": self.digest, "domain": domain}
        tx.db.write(_SAVE, [{**key, "cookies": secret, "saved_at": tx.now}])
        tx.cookie_jars[self.job, self.digest, domain] = (secret, tx.now)
        tx.next(COOKIE_WRITES)


def _read_rows(tx: Transaction, job: int, digest: str, domains: list[str]) -> list[tuple[str, float]]:
    if missing := [domain for domain in domains if (job, digest, domain) not in tx.cookie_jars]:
        stored = {domain: row for domain, *row in tx.db.rows(_LOAD, job=job, digest=digest, domains=missing)}
        tx.cookie_jars.update({(job, digest, domain): stored.get(domain) for domain in missing})
    return [row for domain in domains if (row := tx.cookie_jars[job, digest, domain])]


def _load(tx: Transaction, job: int, digest: str, domains: list[str]) -> tuple[Cookie, ...]:
    from cryptography.fernet import InvalidToken

    try:
        aged = [
            msgspec.structs.replace(cookie, max_age_s=cookie.max_age_s - max(tx.now - saved_at, 0.0))
            for cookies, saved_at in _read_rows(tx, job, digest, domains)
            for cookie in msgspec.json.decode(decrypt(tx, cookies), type=list[Cookie])
        ]
    except InvalidToken:  # the ledger was copied to a root with another key
        log.warning("cookies_unreadable", domain=domains[0])
        return ()
    return tuple(cookie for cookie in aged if cookie.max_age_s > 0)


def _evict(cookies: list[Cookie], protected: Collection[_Key]) -> list[Cookie]:
    """Remove and return cookies from the middle: the oldest hold the session, and the newest the current state."""
    candidates = [cookie for cookie in cookies if identify(cookie) not in protected]
    size_bytes = sum(map(_measure, cookies))
    evicted = []
    while candidates and (len(cookies) > MAX_COOKIES or (len(candidates) > MIN_COOKIES and size_bytes > MAX_BYTES)):
        evicted.append(cookie := candidates.pop(len(candidates) // 2))
        cookies.remove(cookie)
        size_bytes -= _measure(cookie)
    return evicted


def _count_lost(evicted: Iterable[Cookie], kept: Iterable[Cookie]) -> int:
    """Count evicted cookies, except those of a long series such as ``viewed_17``, which overflows a browser too."""
    series = Counter(_NUMBER.sub("0", cookie.name) for cookie in kept)
    return sum(series[_NUMBER.sub("0", cookie.name)] < MIN_COOKIES for cookie in evicted)


def _get_domain(cookie: Cookie) -> str:
    return cookie.domain.lstrip(".")


def _measure(cookie: Cookie) -> int:
    return len(f"{cookie.name}={cookie.value}; {cookie.domain}{cookie.path}")


def _get_digest(task: TaskBody) -> str:
    return str(task.spec.get(REQUEST_DIGEST_KEY, ""))


def _get_host(row: TaskRow) -> str:
    """Return the task's host without ``www.`` and the port. Cookies are not specific to a port."""
    return re.sub(r"^www\.(?=.+\.)|:[0-9]+$", "", row.host_name)


def _list_domains(host: str) -> list[str]:
    """List the domains whose cookies a task may need: its host, with and without ``www.``, and the parent domains."""
    return list(dict.fromkeys([f"www.{host}", host, to_stored_host(host), *list_shared_domains(host)]))
