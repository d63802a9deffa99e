"""How fast may a host be asked, and where does a task stand in line? Hosts with their buckets, and lanes.

Tasks that the same workers may take now stand in one lane: (demand, host). A lane is closed while its host may not be
asked: it carries ``opens_at`` and isn't seen by claims until that time. The host's bucket is the truth; ``opens_at``
follows it whenever the bucket changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import attrs
from sqlalchemy.engine import Engine

from rendezvous.ledger.db.writer import Sql, open_writer
from rendezvous.ledger.models.rows import TaskRow, demand_key
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.context import TransactionContext
from rendezvous.ledger.state.shared_rate_limit import AWAY_S, EVERYWHERE, Tokens
from rendezvous.policy.eligibility import Demand
from rendezvous.policy.rate_limit import Bucket, begun_and_finished, new_bucket, opens_at, refilled, tokens_now
from swarm.model import Status
from swarm.queue.rate_limit import Ask

__all__ = ["EVERYWHERE", "HostState", "Hosts", "bucket_of", "repace"]

#: The counter of changes to which hosts ask for a delay.
DELAYED: Final = "delayed"

#: With each of their lanes.
HOSTS: Final = Sql("""
    SELECT demands.key, lanes.n, hosts.n, hosts.host, tokens, refilled_at, rate_per_s, burst, held_until, held_why,
        paused, unfinished, share, share_until
    FROM json_each(:names) AS j JOIN hosts ON hosts.host = j.value
    LEFT JOIN lanes ON lanes.host = hosts.n LEFT JOIN demands ON demands.n = lanes.demand
""")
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
DELAYED_HOSTS: Final = Sql("SELECT n FROM hosts WHERE unfinished IS NOT NULL")
UNFINISHED_OF_HOST: Final = Sql("""
    SELECT count(*) FROM lanes JOIN tasks ON tasks.lane = lanes.n AND tasks.status = 'active' WHERE lanes.host = :host
""")

DEMANDS: Final = Sql("SELECT demands.key, n FROM json_each(:keys) AS j JOIN demands ON demands.key = j.value")
INSERT_DEMAND: Final = Sql("INSERT INTO demands (n, key) VALUES (:n, :key)")
INSERT_LANE: Final = Sql("INSERT INTO lanes (n, demand, host, opens_at) VALUES (:n, :demand, :host, :opens_at)")
CLOSE_LANES: Final = Sql("UPDATE lanes SET opens_at = :opens_at WHERE lanes.host = :host")
OPEN_LANES: Final = Sql("UPDATE lanes SET opens_at = NULL WHERE opens_at <= :now")
PLACE: Final = Sql("UPDATE tasks SET lane = :lane, passed_until = :passed_until WHERE seq = :seq")

#: The burst of a host that its own robots.txt slowed down: no other has so small a one.
SLOWED_BURST: Final = 1.0
#: When a lane opens was reckoned at the old pace; an open one asks its host's bucket.
REOPEN_LANES: Final = Sql("""
    UPDATE lanes SET opens_at = NULL WHERE host IN (
        SELECT n FROM hosts WHERE held_until IS NULL AND paused IS NULL AND host <> :everywhere AND unfinished IS NULL
        AND burst <> :slowed AND (rate_per_s <> :rate_per_s OR burst <> :burst))
""")
REPACE_HOSTS: Final = Sql("""
    UPDATE hosts SET rate_per_s = :rate_per_s, burst = :burst,
        tokens = CASE WHEN tokens < :burst THEN tokens ELSE :burst END
    WHERE host <> :everywhere AND unfinished IS NULL AND burst <> :slowed
    AND (rate_per_s <> :rate_per_s OR burst <> :burst)
""")


def repace(engine: Engine, settings: LedgerSettings) -> None:
    """Give known hosts the pace of these settings, but for those that a crawl-delay slowed down.

    Raises:
        LedgerUnavailable: the database can't be written.
    """
    pace = {"rate_per_s": settings.host_rate_per_s, "burst": settings.host_burst}
    writer = open_writer(engine)
    try:
        writer.begin()
        for statement in (REOPEN_LANES, REPACE_HOSTS):
            writer.run(statement, **pace, everywhere=EVERYWHERE, slowed=SLOWED_BURST)
        writer.commit(None)
    finally:
        writer.close()


def bucket_of(columns: Sequence[Any]) -> Bucket:
    """The bucket of a host's columns, from ``tokens`` to ``share_until``."""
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
    """One host's bucket in this transaction, and how many grants it has given in it."""

    __slots__ = ("bucket", "host", "left", "n", "taken")

    def __init__(self, n: int, host: str, bucket: Bucket, *, now: float) -> None:
        self.n = n
        self.host = host
        self.bucket = bucket
        self.taken = 0
        #: How many more grants it gives now.
        self.left = 0.0
        self.look(now=now)

    def look(self, *, now: float) -> None:
        """See how many grants it gives now."""
        self.left = 0.0 if opens_at(self.bucket, now=now) is not None else tokens_now(self.bucket, now=now)

    def take(self) -> None:
        """Give one grant."""
        self.taken += 1
        self.left -= 1.0


class Hosts:
    """The hosts and lanes of one transaction.

    Args:
        tx: the transaction.
        tokens: of the pace that is shared with others; None where none is.

    Attributes:
        begun: grants that began in it, by the host's number.
        finished: grants that ended in it.
    """

    def __init__(self, tx: TransactionContext, tokens: Tokens | None = None) -> None:
        self._tokens: Final = tokens
        self.begun: Final[Counter[int]] = Counter()
        self.finished: Final[Counter[int]] = Counter()
        self._tx: Final = tx
        self._hosts: Final[dict[int, HostState]] = {}
        self._number_of: Final[dict[str, int]] = {}
        #: The lanes of hosts, by the demand's key and the host's number; and the names of those whose lanes were read.
        self._lanes: Final[dict[tuple[str, int], int]] = {}
        self._with_lanes: Final[set[str]] = set()

    # ── hosts ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def host(self, number: int) -> HostState:
        """A host by its number."""
        known = self._hosts.get(number)
        return known or self.keep(self._tx.db.rows(HOST, n=number)[0])

    def keep(self, columns: Sequence[Any]) -> HostState:
        """Take a host's row as it was read; one that is here already wins, since it may have been changed."""
        known = self._hosts.get(columns[0])
        if known is None:
            known = HostState(columns[0], columns[1], bucket_of(columns[2:]), now=self._tx.now)
            if self._tokens is not None and not known.bucket.unlimited:
                known.left = min(known.left, self._tokens.most(known.host))
            self._hosts[known.n] = known
            self._number_of[known.host] = known.n
        return known

    def named(self, name: str) -> HostState:
        """A host by its name; one that isn't known yet gets a full bucket."""
        return self.host(self.numbers([name])[name])

    def numbers(self, names: Iterable[str]) -> dict[str, int]:
        """The numbers of these hosts; those not known yet get a full bucket."""
        wanted = dict.fromkeys(names)
        self.ask(wanted)()
        self._add([name for name in wanted if name not in self._number_of])
        return {name: self._number_of[name] for name in wanted}

    def ask(self, names: Iterable[str]) -> Callable[[], None]:
        """Read these hosts and their lanes, in one exchange with what is asked next; the answer keeps them."""
        missing = [name for name in dict.fromkeys(names) if name not in self._with_lanes]
        if not missing:
            return lambda: None
        found = self._tx.db.ask(HOSTS, names=missing)
        self._with_lanes.update(missing)

        def keep() -> None:
            for key, lane, *host in found():
                self._lanes[key, self.keep(host).n] = lane

        return keep

    def _add(self, names: Sequence[str]) -> None:
        tx = self._tx
        bucket = new_bucket(rate_per_s=tx.settings.host_rate_per_s, burst=tx.settings.host_burst, now=tx.now)
        pace = {
            "tokens": bucket.tokens,
            "refilled_at": tx.now,
            "rate_per_s": bucket.rate_per_s,
            "burst": bucket.burst,
        }
        rows: list[dict[str, Any]] = [{"n": tx.next("host"), "host": name, **pace} for name in names]
        tx.db.write(INSERT_HOST, rows)
        for row in rows:
            self._hosts[row["n"]] = HostState(row["n"], row["host"], bucket, now=tx.now)
            self._number_of[row["host"]] = row["n"]

    def write(self, buckets: Mapping[int, Bucket]) -> None:
        """Change the buckets of hosts (their numbers); their lanes open and close with them."""
        tx = self._tx
        rows = [
            attrs.asdict(bucket)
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
        tx.db.write(CLOSE_LANES, opening)
        for number, bucket in buckets.items():
            self._hosts[number] = HostState(number, self.host(number).host, bucket, now=tx.now)

    def hold(self, host: str, *, for_s: float, why: str) -> None:
        """Close a host's lanes for a while."""
        state = self.named(host)
        until = self._tx.now + for_s if for_s > 0 else None
        self.write({state.n: attrs.evolve(state.bucket, held_until=until, held_why=why)})

    def return_tokens(self, grants: Mapping[str, int]) -> None:
        """Let hosts be asked as if so many grants of each hadn't been given."""
        now, swarm = self._tx.now, self.swarm()
        self.numbers(grants)
        given = {self.named(host): count for host, count in grants.items()}
        if swarm is not None:
            given[swarm] = sum(grants.values())
        self.write(
            {
                state.n: refilled(state.bucket, taken=-count, now=now)
                for state, count in given.items()
                if not state.bucket.unlimited
            }
        )

    def pause(self, host: str, *, paused: bool) -> None:
        """Close a host's lanes until further notice, or open them again."""
        state = self.named(host)
        self.write({state.n: attrs.evolve(state.bucket, paused=paused)})

    def ease(self, number: int, *, share: float, for_s: float) -> None:
        """Let a host be asked more slowly for a while, so that nobody takes over what another asked of it."""
        bucket = self.host(number).bucket
        if share >= 1.0 or bucket.unlimited:
            return
        left = bucket.share if self._tx.now < bucket.share_until else 1.0
        until = max(bucket.share_until, self._tx.now + for_s)
        self.write({number: attrs.evolve(bucket, share=left * share, share_until=until)})

    def set_pace(self, host: str, *, rate_per_s: float, burst: float, one_at_a_time: bool = False) -> None:
        """Give a host another pace. What it has of tokens stays, up to the new burst."""
        tx, state = self._tx, self.named(host)
        old, fresh = state.bucket, new_bucket(rate_per_s=rate_per_s, burst=burst, now=tx.now)
        unfinished = None
        if one_at_a_time and not fresh.unlimited:
            tx.write()
            unfinished = tx.db.rows(UNFINISHED_OF_HOST, host=state.n)[0][0]
            self.begun[state.n] = self.finished[state.n] = 0  # these are in that number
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
        """The bucket of the whole swarm; None where there is no such limit."""
        settings, now = self._tx.settings, self._tx.now
        if settings.swarm_rate_per_s <= 0:
            return None
        pace = new_bucket(rate_per_s=settings.swarm_rate_per_s, burst=settings.swarm_burst, now=now)
        state = self.named(EVERYWHERE)
        if (state.bucket.rate_per_s, state.bucket.burst) != (pace.rate_per_s, pace.burst):
            tokens = pace.tokens if state.bucket.unlimited else min(state.bucket.tokens, pace.burst)
            state.bucket = attrs.evolve(state.bucket, rate_per_s=pace.rate_per_s, burst=pace.burst, tokens=tokens)
            state.look(now=now)
        return state

    def pay(self) -> None:
        """Write what this transaction's grants take from the buckets; close the lanes of those that run empty.

        Raises:
            TokensWanted: the pace is shared with others, and they weren't asked yet.
        """
        taken = [state for state in self._hosts.values() if state.taken and not state.bucket.unlimited]
        if self._tokens is not None and not self._tokens.asked:
            asks = [
                Ask(host=state.host, wanted=state.taken, rate_per_s=state.bucket.rate_per_s, burst=state.bucket.burst)
                for state in taken
                if state.host != EVERYWHERE
            ]
            self._tokens.want(asks)
        self.write({state.n: refilled(state.bucket, taken=state.taken, now=self._tx.now) for state in taken})
        if self._tokens is not None:
            self._follow(self._tokens)

    def _follow(self, tokens: Tokens) -> None:
        """Have the buckets say what the shared ones said, so that ``why`` and the next look follow them."""
        for host, given in tokens.given.items():
            if given is None:
                self.hold(host, for_s=AWAY_S, why=f"the shared pace at {tokens.where} doesn't answer")
                continue
            state = self.named(host)
            left = min(tokens_now(state.bucket, now=self._tx.now), given.left)
            self.write({state.n: attrs.evolve(refilled(state.bucket, taken=0, now=self._tx.now), tokens=left)})

    def finish(self) -> None:
        """Close the hosts that ask for a delay and have a grant by now, and begin the delays of finished ones."""
        moved = {number for number in (*self.begun, *self.finished) if self.begun[number] or self.finished[number]}
        if not moved or not self._tx.counter(DELAYED):
            return
        for (number,) in self._tx.db.rows(DELAYED_HOSTS):
            if number in moved:
                begun, finished, bucket = self.begun[number], self.finished[number], self.host(number).bucket
                self.write({number: begun_and_finished(bucket, begun=begun, finished=finished, now=self._tx.now)})

    # ── lanes ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def open_due(self) -> None:
        """Open the lanes whose hosts may be asked again."""
        self._tx.db.write(OPEN_LANES, [{"now": self._tx.now}])

    def lanes(self, wanted: Iterable[tuple[str, int]]) -> Mapping[tuple[str, int], int]:
        """At least the lanes of these (demand's key, host's number); those that don't exist yet are made."""
        tx, pairs = self._tx, dict.fromkeys(wanted)
        self.ask(self.host(host).host for _, host in pairs)()
        missing = [pair for pair in pairs if pair not in self._lanes]
        if missing:
            demands = self._demands({key for key, _ in missing})
            rows = []
            for key, host in missing:
                self._lanes[key, host] = number = tx.next("lane")
                opening = opens_at(self.host(host).bucket, now=tx.now)
                rows.append({"n": number, "demand": demands[key], "host": host, "opens_at": opening})
            tx.db.write(INSERT_LANE, rows)
        return self._lanes

    def _demands(self, keys: set[str]) -> dict[str, int]:
        tx = self._tx
        known = dict(map(tuple, tx.db.rows(DEMANDS, keys=sorted(keys))))
        new = [{"n": tx.next("demand"), "key": key} for key in sorted(keys - known.keys())]
        tx.db.write(INSERT_DEMAND, new)
        return known | {row["key"]: row["n"] for row in new}

    def place(self, row: TaskRow, **changes: Any) -> None:
        """Put a task in the lane of the demand that is as its own, but for these changes.

        Who moves the task next writes it; a task that isn't moved is written by ``place_now``.
        """
        demand: Demand = attrs.evolve(row.demand, **changes)
        if demand == row.demand:
            return
        key = demand_key(demand)
        lane = self.lanes([(key, row.host)])[key, row.host]
        if row.status is Status.PENDING:
            self._tx.look_at_line(row.lane, lane)
        row.lane, row.demand_key = lane, key

    def place_now(self, row: TaskRow, **changes: Any) -> None:
        """The same for a task that stays as it is otherwise."""
        self.place(row, **changes)
        self._tx.db.write(PLACE, [{"lane": row.lane, "passed_until": row.passed_until, "seq": row.seq}])
