"""Per-host rate limits and host queues.

Tasks with the same host and requirements share a host queue (a row of ``lanes``). While a host accepts no requests,
its queues are closed: they have an ``opens_at`` time, and claims ignore them until then. The host's token bucket is
authoritative, and ``opens_at`` is updated whenever the bucket changes. Tasks without URLs are queued under
``NO_HOST``, whose bucket is always unlimited, in the queues of their job (``job_queues``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import attrs

from rendezvous.ledger.db.writer import Sql, open_writer
from rendezvous.ledger.models.rows import TaskRow, encode_requirements
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.policy.programs import LocalPrograms
from rendezvous.ledger.policy.rate_limit import (
    HOST_BURST,
    Bucket,
    new_bucket,
    opens_at,
    take_tokens,
    tokens_now,
    update_in_flight,
)
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.context import TransactionContext
from rendezvous.ledger.state.job_queues import JobQueues
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE, RETRY_AFTER_S, Tokens
from swarm.model import Status
from swarm.wire.tasks import NO_HOST

if TYPE_CHECKING:
    from rendezvous.ledger.db.engine import LedgerEngine

#: Counts changes to the set of hosts with a crawl delay.
DELAYED: Final = "delayed"

_HOSTS: Final = """
    SELECT demands.key, lanes.n, hosts.n, hosts.host, tokens, refilled_at, rate_per_s, burst, held_until, held_why,
        paused, unfinished, share, share_until
    FROM json_each(:names) AS j JOIN hosts ON hosts.host = j.value
    LEFT JOIN {} LEFT JOIN demands ON demands.n = lanes.demand
"""
#: Returns one row per shared host queue. With a plain join, PostgreSQL may read the shared queues of all hosts.
HOSTS: Final = Sql(
    _HOSTS.format("lanes ON lanes.host = hosts.n AND lanes.job = 0"),
    postgres=_HOSTS.format("LATERAL (SELECT * FROM lanes WHERE host = hosts.n AND job = 0 OFFSET 0) AS lanes ON TRUE"),
)
HOST: Final = Sql("""
    SELECT n, host, tokens, refilled_at, rate_per_s, burst, held_until, held_why, paused, unfinished, share, share_until
    FROM hosts WHERE n = :n
""")
INSERT_HOST: Final = Sql("""
    INSERT INTO hosts (n, host, tokens, refilled_at, rate_per_s, burst)
    VALUES (:n, :host, :tokens, :refilled_at, :rate_per_s, :burst)
""")
UPDATE_HOST: Final = Sql("""
    UPDATE hosts SET tokens = :tokens, refilled_at = :refilled_at, rate_per_s = :rate_per_s, burst = :burst,
        held_until = :held_until, held_why = :held_why, paused = :paused, unfinished = :unfinished,
        share = :share, share_until = :share_until
    WHERE hosts.n = :n
""")
DELAYED_HOSTS: Final = Sql("""
    SELECT n, host, tokens, refilled_at, rate_per_s, burst, held_until, held_why, paused, unfinished, share, share_until
    FROM json_each(:numbers) AS j JOIN hosts ON hosts.n = j.value WHERE unfinished IS NOT NULL
""")
UNFINISHED_OF_HOST: Final = Sql("""
    SELECT count(*) FROM lanes JOIN tasks ON tasks.lane = lanes.n AND tasks.status = 'active' WHERE lanes.host = :host
""")

REQUIREMENTS: Final = Sql("SELECT demands.key, n FROM json_each(:keys) AS j JOIN demands ON demands.key = j.value")
INSERT_REQUIREMENTS: Final = Sql("INSERT INTO demands (n, key) VALUES (:n, :key)")
_QUEUES_OF_JOB: Final = Sql("""
    SELECT demands.key, lanes.n FROM lanes JOIN demands ON demands.n = lanes.demand WHERE host = :host AND job = :job
""")
INSERT_QUEUE: Final = Sql("""
    INSERT INTO lanes (n, demand, host, job, turn_s, opens_at) VALUES (:n, :demand, :host, :job, :turn_s, :opens_at)
""")
CLOSE_QUEUES: Final = Sql("""
    UPDATE lanes SET opens_at = :opens_at
    WHERE lanes.host = :host AND lanes.job + 0 = 0 AND coalesce(lanes.opens_at, :opens_at) IS NOT NULL
""")
OPEN_QUEUES: Final = Sql("UPDATE lanes SET opens_at = NULL WHERE opens_at <= :now")
SET_QUEUE: Final = Sql("UPDATE tasks SET lane = :lane, passed_until = :passed_until WHERE seq = :seq")

#: The burst of a host that its robots.txt slowed down. No other host has such a small one.
SLOWED_BURST: Final = 1.0
#: ``opens_at`` was computed from the old rate. Reopening is safe, because a claim also checks the bucket.
REOPEN_QUEUES: Final = Sql("""
    UPDATE lanes SET opens_at = NULL WHERE job = 0 AND host IN (
        SELECT n FROM hosts WHERE held_until IS NULL AND paused IS NULL AND host <> :everywhere AND unfinished IS NULL
        AND burst <> :slowed AND (rate_per_s <> :rate_per_s OR burst <> :burst))
""")
UPDATE_DEFAULT_RATES: Final = Sql("""
    UPDATE hosts SET rate_per_s = :rate_per_s, burst = :burst,
        tokens = CASE WHEN tokens < :burst THEN tokens ELSE :burst END
    WHERE host <> :everywhere AND host <> '' AND unfinished IS NULL AND burst <> :slowed
    AND (rate_per_s <> :rate_per_s OR burst <> :burst)
""")


def apply_default_rate_limit(engine: LedgerEngine, settings: LedgerSettings) -> None:
    """Apply the default rate limit to all known hosts, except those with a crawl delay.

    Raises:
        LedgerUnavailable: the database can't be written.
    """
    limit = {"rate_per_s": settings.host_rate_per_s, "burst": settings.host_burst}
    writer = open_writer(engine)
    try:
        writer.begin()
        for statement in (REOPEN_QUEUES, UPDATE_DEFAULT_RATES):
            writer.run(statement, **limit, everywhere=EVERYWHERE, slowed=SLOWED_BURST)
        writer.commit(None)
    finally:
        writer.close()


def bucket_of(columns: Sequence[Any]) -> Bucket:
    """Build a bucket from the ``hosts`` columns, ``tokens`` through ``share_until``."""
    tokens, refilled_at, rate_per_s, burst, held_until, held_why, paused, unfinished, share, share_until = columns
    return Bucket(
        tokens=tokens,
        refilled_at=refilled_at,
        rate_per_s=rate_per_s,
        burst=burst,
        held_until=held_until,
        held_why=held_why,
        paused=bool(paused),
        unfinished=unfinished,
        share=share or 1.0,
        share_until=share_until or 0.0,
    )


class HostState:
    """A host's token bucket, and the number of tokens taken in this transaction."""

    __slots__ = ("bucket", "host", "left", "n", "taken")

    def __init__(self, n: int, host: str, bucket: Bucket, *, now: float) -> None:
        self.n = n
        self.host = host
        self.bucket = bucket
        self.taken = 0
        #: The number of grants still available.
        self.left = 0.0
        self.refresh(now=now)

    def refresh(self, *, now: float) -> None:
        """Recompute the number of available grants."""
        self.left = 0.0 if opens_at(self.bucket, now=now) is not None else tokens_now(self.bucket, now=now)

    def apply_program_rates(self, programs: LocalPrograms, *, now: float) -> None:
        """Set the rate limit of a local swarm. It is saved with the tokens that are then taken."""
        old = self.bucket
        if old.unfinished is not None or old.burst == SLOWED_BURST:
            # After a restart, the stored rate stands in for the crawl delay until robots.txt is read again.
            rate_per_s = programs.find_rate(self.n, programs.delay_rates.get(self.n, old.rate_per_s))
            burst = old.burst
        else:
            rate_per_s = programs.find_rate(self.n)
            burst = max(HOST_BURST, rate_per_s)
        if old.rate_per_s == rate_per_s:
            return
        tokens = min(tokens_now(old, now=now), burst)
        self.bucket = attrs.evolve(old, rate_per_s=rate_per_s, burst=burst, tokens=tokens, refilled_at=now)
        self.left = tokens_now(self.bucket, now=now) - self.taken

    def take(self) -> None:
        """Take a token for one grant."""
        self.taken += 1
        self.left -= 1.0


class Hosts:
    """A per-transaction cache of hosts and host queues.

    Args:
        tx: the owning transaction.
        tokens: the tokens from the shared rate limiter, if there is one.

    Attributes:
        jobs: the jobs that have their own queues.
        started: the number of grants started in this transaction, by host number.
        finished: the number of grants finished in it.
    """

    def __init__(self, tx: TransactionContext, tokens: Tokens | None = None) -> None:
        self._tokens: Final = tokens
        self.jobs: Final = JobQueues(tx, self._find_no_host)
        self.started: Final[Counter[int]] = Counter()
        self.finished: Final[Counter[int]] = Counter()
        self._tx: Final = tx
        self._hosts: Final[dict[int, HostState]] = {}
        self._number_of: Final[dict[str, int]] = {}
        #: Queue numbers by requirements key and host number, and the names of the hosts whose queues are loaded.
        self._queues: Final[dict[tuple[str, int], int]] = {}
        self._loaded: Final[set[str]] = set()
        #: The same for the queues that a job has to itself, by job number.
        self._job_queues: Final[dict[int, dict[tuple[str, int], int]]] = {}

    # ── hosts ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def are_rationed(self) -> bool:
        """True if hosts have only the tokens that the shared rate limiter has issued for this group's grants."""
        return self._tokens is not None and self._tokens.asked

    def host(self, number: int) -> HostState:
        state = self._hosts.get(number)
        return state or self.cache_row(self._tx.db.rows(HOST, n=number)[0])

    def cache_row(self, columns: Sequence[Any]) -> HostState:
        """Cache a host's row. An existing entry takes precedence, since it may have been modified."""
        state = self._hosts.get(columns[0])
        if state is None:
            state = self._cache(columns[0], columns[1], bucket_of(columns[2:]))
        return state

    def _cache(self, number: int, host: str, bucket: Bucket) -> HostState:
        state = self._hosts[number] = HostState(number, host, bucket, now=self._tx.now)
        if self._tokens is not None and not bucket.unlimited:
            state.left = min(state.left, self._tokens.limit(host))
        self._number_of[host] = number
        return state

    def named(self, name: str) -> HostState:
        """Return a host by name, creating it with a full bucket if necessary."""
        return self.host(self.numbers([name])[name])

    def _find_no_host(self) -> int:
        return self._number_of.get(NO_HOST) or self.named(NO_HOST).n

    def numbers(self, names: Iterable[str]) -> dict[str, int]:
        """Return the numbers of these hosts, creating unknown ones with a full bucket."""
        wanted = dict.fromkeys(names)
        self.prefetch(wanted)()
        self._add([name for name in wanted if name not in self._number_of])
        return {name: self._number_of[name] for name in wanted}

    def prefetch(self, names: Iterable[str]) -> Callable[[], None]:
        """Send the query for these hosts and their queues, and return a function that caches the result.

        The query shares a round trip with the next one.
        """
        missing = [name for name in dict.fromkeys(names) if name not in self._loaded]
        if not missing:
            return lambda: None
        fetch_rows = self._tx.db.send_query(HOSTS, names=missing)
        self._loaded.update(missing)

        def cache_rows() -> None:
            for key, queue, *host in fetch_rows():
                self._queues[key, self.cache_row(host).n] = queue

        return cache_rows

    def _add(self, names: Sequence[str]) -> None:
        tx = self._tx
        default = new_bucket(rate_per_s=tx.settings.host_rate_per_s, burst=tx.settings.host_burst, now=tx.now)
        rows: list[dict[str, Any]] = []
        for name in names:
            bucket = attrs.evolve(default, rate_per_s=0.0) if name == NO_HOST else default
            number = self._number_of[name] = tx.next("host")
            self._hosts[number] = HostState(number, name, bucket, now=tx.now)
            limit = {"tokens": bucket.tokens, "rate_per_s": bucket.rate_per_s, "burst": bucket.burst}
            rows.append({"n": number, "host": name, "refilled_at": tx.now, **limit})
        tx.db.write(INSERT_HOST, rows)

    def write(self, buckets: Mapping[int, Bucket]) -> None:
        """Save buckets by host number, and open or close the hosts' queues accordingly."""
        tx = self._tx
        rows = [
            attrs.asdict(bucket, recurse=False)
            | {
                "n": number,
                "paused": 1 if bucket.paused else None,
                "share": bucket.share if bucket.share_until else None,
                "share_until": bucket.share_until or None,
            }
            for number, bucket in buckets.items()
        ]
        tx.db.write(UPDATE_HOST, rows)
        opening = [{"opens_at": opens_at(bucket, now=tx.now), "host": number} for number, bucket in buckets.items()]
        tx.db.write(CLOSE_QUEUES, opening)
        for number, bucket in buckets.items():
            self._cache(number, self.host(number).host, bucket)

    def hold(self, host: str, *, for_s: float, why: str) -> None:
        """Close a host's queues temporarily."""
        state = self.named(host)
        until = self._tx.now + for_s if for_s > 0 else None
        self.write({state.n: attrs.evolve(state.bucket, held_until=until, held_why=why)})

    def charge(self, number: int, requests: int) -> None:
        """Take tokens for requests that had no grant, from a host's bucket and from the swarm's.

        A host with a crawl delay runs one task at a time, and its worker spaces that task's requests.
        """
        self.write(
            {
                state.n: take_tokens(state.bucket, taken=requests, now=self._tx.now)
                for state in (self.host(number), self.swarm())
                if state is not None and not state.bucket.unlimited and state.bucket.unfinished is None
            }
        )

    def pause(self, host: str, *, paused: bool) -> None:
        """Close a host's queues indefinitely, or reopen them."""
        state = self.named(host)
        self.write({state.n: attrs.evolve(state.bucket, paused=paused)})

    def throttle(self, number: int, *, share: float, for_s: float) -> None:
        """Reduce a host's rate temporarily, so that other workers don't absorb a quarantined worker's share."""
        bucket = self.host(number).bucket
        if share >= 1.0 or bucket.unlimited:
            return
        current_share = bucket.share if self._tx.now < bucket.share_until else 1.0
        until = max(bucket.share_until, self._tx.now + for_s)
        self.write({number: attrs.evolve(bucket, share=current_share * share, share_until=until)})

    def set_rate_limit(self, host: str, *, rate_per_s: float, burst: float, one_at_a_time: bool = False) -> None:
        """Change a host's rate limit. Existing tokens are retained, up to the new burst size."""
        tx, state = self._tx, self.named(host)
        if (programs := tx.settings.programs).are_separated:
            programs.delay_rates[state.n] = rate_per_s
            rate_per_s = programs.find_rate(state.n, rate_per_s)
        old, fresh = state.bucket, new_bucket(rate_per_s=rate_per_s, burst=burst, now=tx.now)
        unfinished = None
        if one_at_a_time and not fresh.unlimited:
            tx.write()
            unfinished = tx.db.rows(UNFINISHED_OF_HOST, host=state.n)[0][0]
            self.started[state.n] = self.finished[state.n] = 0  # already included in that count
        if unfinished is not None or old.unfinished is not None:
            tx.next(DELAYED)
        bucket = attrs.evolve(
            old,
            rate_per_s=fresh.rate_per_s,
            burst=fresh.burst,
            tokens=fresh.tokens if old.unlimited else min(tokens_now(old, now=tx.now), fresh.burst),
            refilled_at=max(old.refilled_at, tx.now),
            unfinished=unfinished,
        )
        self.write({state.n: bucket})

    def swarm(self) -> HostState | None:
        """Return the swarm-wide bucket, or None if the swarm has no rate limit."""
        settings, now = self._tx.settings, self._tx.now
        if settings.swarm_rate_per_s <= 0:
            return None
        limit = new_bucket(rate_per_s=settings.swarm_rate_per_s, burst=settings.swarm_burst, now=now)
        state = self.named(EVERYWHERE)
        if (state.bucket.rate_per_s, state.bucket.burst) != (limit.rate_per_s, limit.burst):
            tokens = limit.tokens if state.bucket.unlimited else min(state.bucket.tokens, limit.burst)
            state.bucket = attrs.evolve(state.bucket, rate_per_s=limit.rate_per_s, burst=limit.burst, tokens=tokens)
            state.refresh(now=now)
        return state

    def spend_tokens(self) -> None:
        """Deduct this transaction's grants from the buckets, and close the queues of hosts that run out.

        Raises:
            TokensWanted: tokens must first be taken from the shared rate limiter.
        """
        taken = [state for state in self._hosts.values() if state.taken and not state.bucket.unlimited]
        if self._tokens is not None and not self._tokens.asked:
            self._tokens.want(taken)
        self.write({state.n: take_tokens(state.bucket, taken=state.taken, now=self._tx.now) for state in taken})
        if self._tokens is not None:
            self._sync_with_shared(self._tokens)

    def _sync_with_shared(self, tokens: Tokens) -> None:
        """Copy the shared buckets' levels to the local ones, so that explanations and wake-up times reflect them."""
        for host, reply in tokens.given.items():
            if reply is None:
                self.hold(host, for_s=RETRY_AFTER_S, why=f"the shared rate limiter at {tokens.where} is not responding")
                continue
            state = self.named(host)
            remaining = min(tokens_now(state.bucket, now=self._tx.now), reply.left)
            self.write({state.n: attrs.evolve(take_tokens(state.bucket, taken=0, now=self._tx.now), tokens=remaining)})

    def finish(self) -> None:
        """Enforce crawl delays: close hosts with an active grant, and start the delay after a finished one."""
        changed = {
            number for number in (*self.started, *self.finished) if self.started[number] or self.finished[number]
        }
        if not changed or not self._tx.counter(DELAYED):
            return
        delayed = map(self.cache_row, self._tx.db.rows(DELAYED_HOSTS, numbers=sorted(changed)))
        self.write(
            {
                host.n: update_in_flight(
                    host.bucket, started=self.started[host.n], finished=self.finished[host.n], now=self._tx.now
                )
                for host in delayed
            }
        )

    # ── host queues ───────────────────────────────────────────────────────────────────────────────────────────────

    def open_due(self) -> None:
        """Open the queues whose hosts accept requests again."""
        self._tx.db.write(OPEN_QUEUES, [{"now": self._tx.now}])

    def queues(self, wanted: Iterable[tuple[str, int]], *, job: int = 0) -> Mapping[tuple[str, int], int]:
        """Return queue numbers for at least these (requirements key, host number) pairs, creating missing queues.

        These are the shared queues, or those of the job with the given number.
        """
        tx, pairs = self._tx, dict.fromkeys(wanted)
        self.prefetch(self.host(host).host for _, host in pairs)()
        queues = self._load_job_queues(job) if job else self._queues
        missing = [pair for pair in pairs if pair not in queues]
        if missing:
            numbers = self._requirement_numbers({key for key, _ in missing})
            rows = []
            for key, host in missing:
                queues[key, host] = number = tx.next("lane")
                rows.append((number, numbers[key], host, job, *self._place_new_queue(host, job)))
            tx.db.write_rows(INSERT_QUEUE, rows)
        return queues

    def _place_new_queue(self, host: int, job: int) -> tuple[float, float | None]:
        """Return the ``turn_s`` and ``opens_at`` of a new queue."""
        if not job:
            return 0.0, opens_at(self.host(host).bucket, now=self._tx.now)
        state = self.jobs.get(job)
        return state.turn_s, state.opens_at

    def _load_job_queues(self, job: int) -> dict[tuple[str, int], int]:
        if job not in self._job_queues:
            host = self._find_no_host()
            rows = self._tx.db.rows(_QUEUES_OF_JOB, host=host, job=job)
            self._job_queues[job] = {(key, host): queue for key, queue in rows}
        return self._job_queues[job]

    def _requirement_numbers(self, keys: set[str]) -> dict[str, int]:
        tx = self._tx
        existing = dict(map(tuple, tx.db.rows(REQUIREMENTS, keys=sorted(keys))))
        new: list[dict[str, Any]] = [{"n": tx.next("demand"), "key": key} for key in sorted(keys - existing.keys())]
        tx.db.write(INSERT_REQUIREMENTS, new)
        return existing | {row["key"]: row["n"] for row in new}

    def place(self, row: TaskRow, **changes: Any) -> None:
        """Change a task's requirements and move it to the matching queue.

        The change is written with the task's next transition. Use ``place_now`` if none follows.
        """
        requirements: Requirements = attrs.evolve(row.requirements, **changes)
        if requirements == row.requirements:
            return
        key = encode_requirements(requirements)
        queue = self.queues([(key, row.host)], job=row.queue_job)[key, row.host]
        ready = int(row.status is Status.PENDING)
        self._tx.adjust_queue(row.lane, tasks=-1, ready=-ready)
        self._tx.adjust_queue(queue, tasks=1, ready=ready)
        row.lane, row.demand_key = queue, key

    def place_now(self, row: TaskRow, **changes: Any) -> None:
        """Move a task like ``place``, and write the change immediately."""
        self.place(row, **changes)
        self._tx.db.write(SET_QUEUE, [{"lane": row.lane, "passed_until": row.passed_until, "seq": row.seq}])
