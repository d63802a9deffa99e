"""Detection of a ledger that went back unannounced."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from harness.ledger import ALICE, BOB, FAST, World, check_consistency, new_task
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.backup import back_up, restore
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.db.migrate import copy_sqlite
from rendezvous.ledger.models.ops import Probe
from rendezvous.ledger.money.ops import RESTORED, ChannelSeen, ClaimSender, SeeChannels
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.money.recovery.events import ImportEvents
from rendezvous.ledger.money.recovery.report import KEY_SHARED
from rendezvous.ledger.policy.recovery import MAX_GRACE_S
from rendezvous.ledger.recovery import AdvanceRecovery, Cause
from rendezvous.ledger.rollback import CheckMark, CheckNonce, CheckVoucher
from rendezvous.ledger.suspension import ConfirmAccess
from rendezvous.ledger.timeline import SEGMENT_S, Mark

PAYER = "0x" + "1" * 40


class Root(World):
    """A paying root whose ledger can be copied and put back."""

    def open(self) -> None:
        super().open()
        self.core = LedgerCore(self.engine, hooks=LEDGER_HOOKS, settings=self.settings, checks_nonce=True)

    def restart(self) -> None:
        self.close()
        self.open()

    def copy(self, name: str = "copy") -> Path:
        back_up(self.engine, self.path.with_name(name))
        return self.path.with_name(name)

    def put_back(self, copy: Path) -> None:
        self.close()
        copy_sqlite(copy, self.path)
        self.open()

    def advance_to_mark(self, tasks: int = 1) -> Mark:
        self.submit(*(new_task() for _ in range(tasks)))
        assert self.core.mark is not None
        return self.core.mark

    def claim_key(self) -> None:
        terms = {"chain_id": 1, "contract": PAYER, "anchor_number": 0, "anchor_hash": "", "balance_wei": 0}
        self.apply(ClaimSender(address=PAYER, holder="root", nonce=0, **terms))

    def finish_recovery(self, *, next_nonce: int, pending_nonce: int = 0) -> None:
        read_to = MoneyReader(self.reader).recovery_state().read_to
        nonces = {"next_nonce": next_nonce, "pending_nonce": pending_nonce}
        self.apply(ImportEvents(payer=PAYER, events=(), known_up_to=0, after=read_to, read_to=1, **nonces))
        self.poll(BOB)
        self.now += MAX_GRACE_S
        self.apply(AdvanceRecovery())

    def list_recoveries(self) -> list[str]:
        return [why for (why,) in self.rows("SELECT why FROM acts WHERE act = 'restored' ORDER BY n")]


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Root]:
    world = Root(tmp_path / "ledger.sqlite", attrs.evolve(FAST, payer=PAYER))
    world.advance_to_mark()
    yield world
    world.close()


@pytest.mark.parametrize("restarts_after_copy", [False, True])
@pytest.mark.parametrize("later_tasks", [0, 1, 20])
def test_lost_mark_starts_one_recovery_however_far_the_ledger_has_advanced(
    root: Root, restarts_after_copy: bool, later_tasks: int
) -> None:
    copy, copied_at = root.copy(), root.now
    if restarts_after_copy:
        root.restart()
    root.now += 10.0
    lost = root.advance_to_mark()
    (lease,) = root.claim(ALICE)
    root.put_back(copy)
    for _ in range(later_tasks):
        root.now += SEGMENT_S
        root.advance_to_mark()

    for _ in range(2):
        root.apply(CheckMark(mark=lost))
    assert root.list_recoveries() == ["found a mark that the ledger does not know"]
    assert MoneyReader(root.reader).recovery_state().backup_at == copied_at
    assert root.claim(BOB) == []
    root.now += MAX_GRACE_S
    assert root.claim(BOB) == []  # Bob may have been revoked
    root.apply(ConfirmAccess(who="operator"))
    assert root.claim(BOB)[0].fence > lease.fence
    check_consistency(root)


def test_marks_of_an_intact_ledger_start_no_recovery_despite_restarts_and_clock_changes(root: Root) -> None:
    marks = []
    for step_s in (0.0, SEGMENT_S, -86_400.0, 1.0):
        root.now += step_s
        marks.append(root.advance_to_mark())
        root.restart()
        marks += [root.advance_to_mark(), root.advance_to_mark()]
    root.apply_group(*(CheckMark(mark=mark) for mark in marks))
    assert root.list_recoveries() == []


def test_mark_from_before_a_restore_or_from_another_ledger_starts_no_recovery(root: Root, tmp_path: Path) -> None:
    backup = root.copy()
    lost = root.advance_to_mark()
    root.close()
    restore(root.engine, backup, now=root.now)
    root.open()
    other = Root(tmp_path / "other.sqlite")
    foreign = other.advance_to_mark()._replace(era=2 * int(root.now))
    other.close()

    root.apply_group(CheckMark(mark=lost), CheckMark(mark=foreign))
    assert root.list_recoveries() == [""]


def test_copy_that_is_put_back_twice_is_noticed_twice(root: Root) -> None:
    copy = root.copy()
    first = root.advance_to_mark()
    root.put_back(copy)
    root.apply(CheckMark(mark=first))
    second = root.advance_to_mark()
    root.put_back(copy)

    root.apply(CheckMark(mark=second))
    assert root.advance_to_mark().era > second.era
    root.apply_group(CheckMark(mark=first), CheckMark(mark=second))
    assert len(root.list_recoveries()) == 1


def test_running_root_notices_by_itself_and_reuses_no_event_id(root: Root) -> None:
    copy = root.copy()
    root.advance_to_mark(tasks=5)
    copy_sqlite(copy, root.path)

    root.advance_to_mark()
    assert len(root.list_recoveries()) == 1
    ids = [event.id for event in root.events]
    assert ids == sorted(set(ids))


def test_root_notices_the_loss_of_an_event_that_another_root_announced(root: Root) -> None:
    root.core.announced_event = root.events[-1].id
    root.apply(Probe())
    assert root.list_recoveries() == []
    root.core.announced_event += 1
    root.apply_group(Probe())
    root.apply_group(Probe())
    assert len(root.list_recoveries()) == 1


def test_only_paid_tasks_wait_for_the_nonce_after_a_new_connection(root: Root) -> None:
    root.claim_key()
    paid = root.submit_one(reward_wei=1)
    root.restart()
    assert paid not in [lease.task for lease in root.claim(ALICE, want=2)]
    assert root.reader.counts()["active"] == 1

    root.apply(CheckNonce(payer=PAYER, nonce=0))
    assert [lease.task for lease in root.claim(ALICE)] == [paid]
    assert root.list_recoveries() == []


def test_unknown_nonce_keeps_signing_stopped_until_a_mark_shows_that_it_was_the_roots_own(root: Root) -> None:
    root.claim_key()
    copy = root.copy()
    lost = root.advance_to_mark()
    root.put_back(copy)

    root.apply_group(CheckNonce(payer=PAYER, nonce=1), CheckNonce(payer=PAYER, nonce=2))
    assert MoneyReader(root.reader).sender(PAYER).stopped == RESTORED
    root.finish_recovery(next_nonce=2)
    assert MoneyReader(root.reader).sender(PAYER).stopped == KEY_SHARED

    root.apply_group(CheckMark(mark=lost), CheckNonce(payer=PAYER, nonce=2), AdvanceRecovery())
    assert (MoneyReader(root.reader).sender(PAYER).stopped, MoneyReader(root.reader).recovery_state().cause) == (
        None,
        Cause.MARK,
    )
    assert root.list_recoveries() == ["found a nonce that the ledger does not know"]


@pytest.mark.parametrize(("nonce", "cause", "stopped"), [(3, Cause.MARK, None), (4, Cause.NONCE, KEY_SHARED)])
def test_only_transactions_that_were_pending_during_a_rollback_count_as_lost(
    root: Root, nonce: int, cause: Cause, stopped: str | None
) -> None:
    root.claim_key()
    copy = root.copy()
    lost = root.advance_to_mark()
    root.put_back(copy)
    root.apply(CheckMark(mark=lost))
    root.finish_recovery(next_nonce=1, pending_nonce=3)

    root.apply(CheckNonce(payer=PAYER, nonce=nonce))
    assert MoneyReader(root.reader).sender(PAYER).stopped == RESTORED
    root.finish_recovery(next_nonce=nonce)

    assert (MoneyReader(root.reader).recovery_state().cause, MoneyReader(root.reader).sender(PAYER).stopped) == (
        cause,
        stopped,
    )


def test_voucher_starts_another_recovery_only_if_it_was_signed_after_the_last(root: Root) -> None:
    def present(amount_wei: int) -> int:
        root.apply(CheckVoucher(payer=PAYER, payee=ALICE.address, cumulative_wei=amount_wei))
        return len(root.list_recoveries())

    root.claim_key()
    assert [present(0), present(1), present(2)] == [0, 1, 1]
    seen = ChannelSeen(payee=ALICE.address, locked_wei=5, settled_wei=0, exit_at=None)
    root.apply(SeeChannels(payer=PAYER, number=1, seen=(seen,)))
    root.finish_recovery(next_nonce=0)
    assert [present(3), present(5), present(6)] == [1, 1, 2]
