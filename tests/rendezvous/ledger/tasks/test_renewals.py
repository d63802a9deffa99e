"""The leases of calls whose workers cannot reach the root."""

import pytest
from msgspec.structs import replace

from harness.ledger import ALICE, BOB, CID, new_task
from rendezvous.ledger.models.admin_ops import RevokeLeases
from rendezvous.ledger.models.ops import LeaseRef, Rearm
from rendezvous.ledger.policy.leases import MAX_ABSENCES, MAX_CALL_LEASE_S, MAX_CHECKPOINT_HOLD_S
from rendezvous.ledger.policy.retry import FORGIVEN_LOSSES, longest_call_hold_s
from rendezvous.ledger.settings import LedgerSettings
from swarm.content.manifest import ContentRef
from swarm.model import RefusalCode, Status
from swarm.wire import Requires
from swarm.wire.tasks import MAX_CALL_RUN_S
from tests.rendezvous.ledger.tasks.test_calls import FACTS, NO_URLS, world

__all__ = ["world"]

DAY_S = 86_400.0
CALL = {"kind": "fn.one", "max_run_s": MAX_CALL_RUN_S, **NO_URLS}


def start_call(world, **changes):
    world.submit_one(**{**CALL, **changes})
    (lease,) = world.claim(ALICE, facts=FACTS)
    return lease


def lose_lease(world, lease):
    world.advance(MAX_CALL_LEASE_S)
    assert world.task(lease.task).status == "pending"


def renew(world, lease, worker=ALICE):
    """Return the lease's new duration, or None if the renewal is refused."""
    result = world.poll(worker, facts=FACTS, held=(lease,), renew=(lease,))
    return result.renewed[0].lease_s if result.renewed else None


def complete(world, worker, lease):
    return world.complete(worker, lease, call_record=ContentRef(CID, 10))


def test_lease_grows_with_the_run_time_up_to_a_limit(world):
    lease = start_call(world)
    durations = []
    for wait_s in (20, 40, 90, 250, 600, 1800, 3000):
        world.advance(wait_s)
        durations.append(renew(world, lease))
    assert durations == [60, 120, 300, 800, 2000, 3600, 3600]
    assert "lease_expired" not in world.transitions(lease.task)


def test_time_for_which_the_root_was_down_does_not_count(world):
    lease = start_call(world)
    world.now += 1000.0
    world.apply(Rearm())
    world.advance(1999.0)
    assert world.task(lease.task).status == "active"
    world.advance(1.0)
    assert world.task(lease.task).status == "pending"


@pytest.mark.parametrize("is_swept", [False, True])
def test_worker_keeps_a_call_whose_lease_has_expired(world, is_swept):
    lease = start_call(world)
    world.now += 100.0
    if is_swept:
        lose_lease(world, lease)
    assert renew(world, lease) >= 200.0
    assert not world.claim(BOB, facts=FACTS)
    assert complete(world, ALICE, lease) is Status.COMPLETED
    assert world.task(lease.task).attempts == 1


def test_late_result_counts(world):
    lease = start_call(world, max_run_s=10.0)
    world.advance(DAY_S)
    assert world.reader.completable_leases(ALICE, [lease]) == {lease}
    assert complete(world, ALICE, lease) is Status.COMPLETED
    assert world.transitions(lease.task) == ["submitted", "granted", "lease_expired", "renewed", "completed"]


def test_late_failure_counts(world):
    lease = start_call(world)
    lose_lease(world, lease)
    assert world.fail(ALICE, lease, "executor_error", retryable=False) is Status.FAILED


def test_only_the_last_assignee_can_resume_a_lease(world):
    lease = start_call(world)
    lose_lease(world, lease)
    for worker, claimed in [(BOB, lease), (ALICE, LeaseRef(lease.task, lease.fence + 1))]:
        assert renew(world, claimed, worker) is None
        assert complete(world, worker, claimed).code is RefusalCode.INVALID_ASSIGNEE
    assert world.task(lease.task).status == "pending"


def test_call_that_has_moved_is_lost_even_if_it_is_pending_again(world):
    lease = start_call(world)
    lose_lease(world, lease)
    (bobs,) = world.claim(BOB, facts=FACTS)
    assert renew(world, lease) is None
    lose_lease(world, bobs)
    assert complete(world, ALICE, lease).code is RefusalCode.INVALID_ASSIGNEE
    assert complete(world, BOB, bobs) is Status.COMPLETED


@pytest.mark.parametrize("ending", ["cancelled", "revoked", "released", "expired"])
def test_lease_that_was_ended_is_not_resumed(world, ending):
    lease = start_call(world, max_run_s=60.0, expires_in_s=DAY_S)
    if ending == "cancelled":
        lose_lease(world, lease)
        world.cancel(lease.task)
    elif ending == "revoked":
        world.apply(RevokeLeases(tasks=(lease.task,), who="olga"))
    elif ending == "released":
        world.release(ALICE, lease)
    else:
        world.now += DAY_S
    assert renew(world, lease) is None
    assert complete(world, ALICE, lease).code in (RefusalCode.LEASE_EXPIRED, RefusalCode.WRONG_STATUS)


@pytest.mark.parametrize("is_trusted", [True, False])
def test_call_for_trusted_workers_returns_only_to_a_worker_that_is_still_trusted(world, is_trusted):
    world.close()
    world.settings = LedgerSettings(trusted_workers=frozenset({ALICE.address}))
    world.open()
    lease = start_call(world, requires=Requires(trusted=True))
    lose_lease(world, lease)
    if not is_trusted:
        world.close()
        world.settings = LedgerSettings()
        world.open()
    assert bool(renew(world, lease)) == is_trusted


def test_lease_is_not_resumed_after_the_longest_hold(world):
    lease = start_call(world, max_run_s=10.0)
    world.advance(longest_call_hold_s(10.0))
    assert renew(world, lease) is None


def test_worker_that_is_granted_its_own_call_keeps_the_fence(world):
    lease = start_call(world)
    lose_lease(world, lease)
    assert world.claim(ALICE, facts=FACTS) == [lease]
    lose_lease(world, lease)
    (after_restart,) = world.claim(ALICE, facts=FACTS, boot="another-boot", partial=False)
    assert after_restart.fence > lease.fence


@pytest.mark.parametrize("lists_leases", [True, False])
def test_restarted_call_gets_its_whole_timeout(world, lists_leases):
    first = start_call(world, max_run_s=2 * DAY_S, expires_in_s=2 * DAY_S)
    world.advance(DAY_S)
    (lease,) = world.claim(ALICE, facts=FACTS, partial=not lists_leases)
    assert (lease.fence > first.fence) == lists_leases
    world.advance(2 * DAY_S)
    assert renew(world, lease)
    world.advance(longest_call_hold_s(2 * DAY_S) - 2 * DAY_S)
    assert renew(world, lease) is None


def test_resumed_lease_costs_no_attempt(world):
    lease = start_call(world)
    for boot in range(FORGIVEN_LOSSES):
        lose_lease(world, lease)
        (lease,) = world.claim(ALICE, facts=FACTS, boot=f"boot-{boot}")
    lose_lease(world, lease)
    assert world.task(lease.task).attempts == 1
    assert renew(world, lease)
    assert (world.task(lease.task).attempts, world.task(lease.task).reason) == (0, None)


def test_full_job_takes_a_late_result_but_no_further_running_call(world):
    world.submit(new_task(**CALL), new_task(**{**CALL, "kind": "fn.two"}), max_running=1)
    (lease,) = world.claim(ALICE, facts=FACTS)
    lose_lease(world, lease)
    (other,) = [task for (task,) in world.rows("SELECT id FROM tasks") if task != lease.task]
    assert world.poll(BOB, facts=FACTS, offers=(other,)).granted
    assert renew(world, lease) is None
    assert complete(world, ALICE, lease) is Status.COMPLETED


def test_long_call_gets_its_timeout_however_long_it_was_queued(world):
    world.submit_one(**CALL, expires_in_s=DAY_S)
    world.advance(DAY_S - 1)
    (lease,) = world.claim(ALICE, facts=FACTS)
    world.advance(MAX_CALL_RUN_S)
    assert renew(world, lease) == MAX_CALL_LEASE_S
    assert complete(world, ALICE, lease) is Status.COMPLETED


@pytest.mark.parametrize("fields", [{}, NO_URLS], ids=["page", "plugin"])
def test_other_tasks_are_not_resumed(world, fields):
    world.submit_one(**fields)
    (lease,) = world.claim(ALICE)
    world.advance(50.0)
    assert renew(world, lease) == 60.0
    lose_lease(world, lease)
    assert renew(world, lease) is None
    assert world.complete(ALICE, lease).code is RefusalCode.LEASE_EXPIRED


AWAY_S = DAY_S / 2
CHECKPOINT = {"spec": {"away_s": AWAY_S}, "max_run_s": 600.0}


def test_call_with_a_checkpoint_waits_for_its_worker_after_a_renewal(world):
    lease = start_call(world, **CHECKPOINT)
    assert world.task(lease.task).lease_s == 60
    assert renew(world, lease) == 60
    world.apply(Rearm())
    world.advance(AWAY_S + 59)
    assert not world.claim(BOB, facts=FACTS)
    world.advance(1)
    assert world.claim(BOB, facts=FACTS)
    assert complete(world, ALICE, lease).code is RefusalCode.INVALID_ASSIGNEE


def test_absences_use_neither_attempts_nor_the_timeout(world):
    lease = start_call(world, max_attempts=1, expires_in_s=DAY_S, **CHECKPOINT)
    for boot in range(20):
        assert world.poll(ALICE, facts=FACTS, boot=f"boot-{boot}", held=(lease,), renew=(lease,)).renewed
        world.advance(AWAY_S)
    assert complete(world, ALICE, lease) is Status.COMPLETED
    assert set(world.transitions(lease.task)) == {"submitted", "granted", "renewed", "completed"}


def test_call_with_a_checkpoint_cannot_be_held_for_ever(world):
    lease = start_call(world, **CHECKPOINT)
    renewals = 0
    while renew(world, lease):
        renewals += 1
        world.advance(AWAY_S)
    assert MAX_ABSENCES <= renewals < MAX_CHECKPOINT_HOLD_S / AWAY_S


@pytest.mark.parametrize(("beyond_s", "lease_s"), [(DAY_S, 60), (-10, 0)], ids=["new hold", "end of the hold"])
def test_outage_around_the_longest_hold_gives_a_valid_lease(world, beyond_s, lease_s):
    lease = start_call(world, **CHECKPOINT, expires_in_s=MAX_CHECKPOINT_HOLD_S)
    renew(world, lease)
    world.now += longest_call_hold_s(600.0) + MAX_ABSENCES * AWAY_S + beyond_s
    world.apply(Rearm())
    world.now += 20
    assert renew(world, lease) == lease_s


def test_worker_that_restarts_without_its_checkpoint_loses_the_call(world):
    lease = start_call(world, **CHECKPOINT)
    renew(world, lease)
    world.poll(ALICE, facts=FACTS, boot="another-boot", partial=False)
    assert world.task(lease.task).status == "pending"


def test_retry_moves_the_call_of_a_worker_that_is_away(world):
    lease = start_call(world, **CHECKPOINT)
    world.apply(Rearm())
    renew(world, lease)
    world.advance(600)
    assert world.replay(lease.task) == [Status.PENDING]
    assert world.claim(BOB, facts=FACTS)
    assert renew(world, lease) is None


@pytest.mark.parametrize("fields", [{"spec": {"away_s": "long"}}, {"kind": "plugin", "max_run_s": 600.0}])
def test_only_a_valid_call_waits_for_its_worker(world, fields):
    world.submit_one(**{**CALL, **CHECKPOINT, **fields})
    facts = replace(FACTS, kinds=FACTS.kinds | {"plugin"})
    (lease,) = world.claim(ALICE, facts=facts)
    renew(world, lease)
    assert world.task(lease.task).lease_s == 60
