"""The ledger's copy of per-task escrow, for writes that follow the chain instead of leading it."""

from __future__ import annotations

from typing import Final, NamedTuple

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.money.fundings import task_key
from rendezvous.ledger.money.ops import IntentKind, IntentState
from rendezvous.ledger.state.transaction import Transaction
from swarm.eth.vouchers import chain_task_id
from swarm.model import Address, Cid, TaskId

_INTENT: Final = Sql("SELECT kind, state, payee, output FROM intents WHERE slot = :slot AND key = :key")
_PUT_INTENT: Final = Sql("""
    INSERT INTO intents (n, slot, key, kind, sender, task, generation, amount_wei, payee, output, state, tries, delays,
                         created_at, done_at)
    VALUES (:n, :slot, :key, :kind, :sender, :task, :generation, :amount_wei, :payee, :output, :state, 0, 0,
            :created_at, :done_at)
    ON CONFLICT (slot, key) DO UPDATE SET kind = excluded.kind, payee = excluded.payee, output = excluded.output,
        state = excluded.state, done_at = excluded.done_at, nonce = NULL, not_before = NULL
""")
#: The funding gets a new number, so that a running import notices it (``ImportEvents.known_up_to``).
_NAME: Final = Sql("""
    UPDATE intents SET key = :key, task = :task, generation = :generation,
        n = CASE WHEN slot = 'create' THEN :n ELSE n END
    WHERE slot IN ('create', 'settle') AND key = :hash
""")


class Funding(NamedTuple):
    """A funding generation of a task."""

    task: TaskId
    generation: int

    @property
    def key(self) -> str:
        return task_key(self.task, self.generation)

    @property
    def hash(self) -> str:
        """The contract's ID of the funding, which is its key while the task is unknown."""
        return "0x" + chain_task_id(self.task, self.generation).hex()


class StoredIntent(NamedTuple):
    """The columns of an intent that evidence can contradict."""

    kind: str
    state: str
    payee: Address | None
    output: Cid | None

    @property
    def is_live(self) -> bool:
        """True unless it was cancelled or set aside."""
        return self.state not in (IntentState.VOID, IntentState.PARKED)

    @property
    def is_unsigned_refund(self) -> bool:
        return self.kind == IntentKind.FAIL and self.state not in (IntentState.SIGNED, IntentState.DONE)


class EscrowBook:
    """The intents that fund and settle one payer's tasks.

    Attributes:
        known: Fundings by hash, including all that this object has written or named.
    """

    def __init__(self, tx: Transaction, payer: Address) -> None:
        self._tx: Final = tx
        self._payer: Final = payer
        self.known: Final[dict[str, Funding]] = {}

    def find(self, slot: str, funding: Funding | str) -> StoredIntent | None:
        """Return the intent that creates or settles a funding, whether or not it has been named."""
        for key in (funding,) if isinstance(funding, str) else (funding.key, funding.hash):
            for row in self._tx.db.rows(_INTENT, slot=slot, key=key):
                return StoredIntent(*row)
        return None

    def name(self, funding: Funding) -> None:
        """Attach a funding's intents to its task, if they were known only by hash."""
        self.known[funding.hash] = funding
        self._tx.db.run(_NAME, key=funding.key, hash=funding.hash, n=self._tx.next("intent"), **funding._asdict())

    def fund(self, funding: Funding, amount_wei: str) -> None:
        """Queue a funding, unless it exists."""
        self.name(funding)
        existing = self.find("create", funding)
        if existing is None or not existing.is_live:
            self.put(IntentKind.CREATE, funding, amount_wei, IntentState.QUEUED)

    def put(
        self,
        kind: IntentKind,
        funding: Funding | str,
        amount_wei: str,
        state: IntentState,
        *,
        payee: Address | None = None,
        output: Cid | None = None,
    ) -> None:
        """Write an intent, replacing any other in its slot."""
        tx = self._tx
        key, task, generation = (funding, None, None) if isinstance(funding, str) else (funding.key, *funding)
        tx.db.run(
            _PUT_INTENT,
            n=tx.next("intent"),
            slot=kind.slot,
            key=key,
            kind=kind.value,
            sender=self._payer,
            task=task,
            generation=generation,
            amount_wei=amount_wei,
            payee=payee,
            output=output,
            state=state.value,
            created_at=tx.now,
            done_at=tx.now if state is IntentState.DONE else None,
        )
