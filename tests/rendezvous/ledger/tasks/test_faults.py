"""The routing of calls around the workers that fail them."""

import pytest

from harness.ledger import ALICE, BOB, CAROL, CID, DAVE, World, check_consistency, new_task
from rendezvous.apps.functions.ledger.calls import CallReader
from rendezvous.apps.functions.ledger.code_senders import AllowCode
from rendezvous.ledger.models.admin_ops import LiftQuarantine, Quarantine
from rendezvous.ledger.models.ops import Rearm, Replay
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.faults import MAX_FAILURES, MAX_PROBE_INTERVAL_S, MAX_UNPROVEN_WAIT_S
from rendezvous.ledger.policy.leases import REARM_S
from rendezvous.ledger.policy.quarantine import QUARANTINE_S
from rendezvous.ledger.state.job_queues import DAY_S, USAGE_DAYS
from swarm.content.call_reports import INPUT_TOO_LARGE, WORKER_FAULT
from swarm.content.calls import COMMAND_FUNCTION
from swarm.content.manifest import ContentRef
from swarm.wire.tasks import NO_HOST

KINDS = frozenset({"fn.one", "fn.two", "fn.local", "fn.code"})
FACTS = WorkerFacts(kinds=KINDS)
ERROR = "OSError: no such file"
DROP_IN = {"spec": {"confirms_errors": True}}


class CallWorld(World):
    def poll(self, worker, **fields):
        return super().poll(worker, **{"facts": FACTS, **fields})

    def call(self, count=1, *, owner="owner", kind="fn.one", **fields):
        return self.submit(*(new_task(kind=kind, urls=(), host=NO_HOST, **fields) for _ in range(count)), owner=owner)

    def raise_error(self, worker, *, retryable=False, detail=ERROR):
        return self.fail(worker, *self.claim(worker), "executor_error", detail=detail, retryable=retryable)

    def lack_room(self, worker):
        return self.fail(worker, *self.claim(worker), INPUT_TOO_LARGE, detail="--max-disk is 5", retryable=True)

    def list_retries(self, task):
        return self.reader.list_retries(self.task(task).job, now=self.now)

    def succeed(self, worker):
        (lease,) = self.claim(worker)
        assert self.complete(worker, lease, call_record=ContentRef(CID, 1)) == "completed"
        return lease.task

    def wait(self, seconds, *online):
        self.advance(seconds)
        for worker in online:
            self.poll(worker, partial=True)

    def list_blamed(self):
        return [(entry.worker, entry.host, entry.why) for entry in self.reader.quarantines(now=self.now)]


@pytest.fixture
def world(database):
    world = CallWorld(database)
    world.wait(0, ALICE, BOB)
    yield world
    check_consistency(world)
    world.close()


def get_alice_blamed(world, **fields):
    """Let Alice fail calls until Bob completes one of them."""
    tasks = world.call(MAX_FAILURES + 1, **fields)
    assert [world.raise_error(ALICE) for _ in tasks] == ["failed"] * MAX_FAILURES + ["pending"]
    assert not world.list_blamed()
    assert world.succeed(BOB) == tasks[-1]
    return tasks[-1]


def test_retry_waits_for_a_busy_worker_without_blocking_other_calls(world):
    first, second = world.call(2)
    world.raise_error(ALICE, retryable=True)
    world.wait(7200, BOB)
    assert [lease.task for lease in world.claim(ALICE, want=2)] == [second]
    assert world.succeed(BOB) == first


@pytest.mark.parametrize("facts", [None, WorkerFacts(kinds=KINDS, is_stalled=True)], ids=["offline", "stalled"])
def test_retry_returns_to_its_worker_if_no_other_can_take_it(world, facts):
    (task,) = world.call()
    world.raise_error(ALICE, retryable=True)
    world.wait(60)
    if facts is not None:
        world.poll(BOB, facts=facts)
    assert world.succeed(ALICE) == task


def test_lost_lease_does_not_return_a_call_to_the_worker_that_failed_it(world):
    world.call()
    world.raise_error(ALICE, retryable=True)
    world.wait(10)
    world.claim(CAROL)
    world.wait(3600, BOB)
    assert not world.claim(ALICE)


def test_blamed_worker_gets_one_probe_at_a_time_at_no_cost_to_the_call(world):
    job = world.task(get_alice_blamed(world, spec={"function": "lab.Fit"})).job
    why = f"fails calls of lab.Fit() that other workers complete: {ERROR}"
    assert world.list_blamed() == [(ALICE, "fn.one/owner", why)]
    assert [entry.worker for entry in world.reader.job_faults(job, kind=None, now=world.now)] == [ALICE]
    assert not world.reader.has_hosts()
    first, _, _ = world.call(3, max_attempts=1)
    result = world.poll(ALICE, want=3)
    assert (result.granted, result.at_limit) == ((), True)
    assert [ERROR in fault.message for fault in result.faults] == [True]

    world.wait(MAX_PROBE_INTERVAL_S, BOB)
    (probe,) = world.claim(ALICE, want=3)
    assert world.fail(ALICE, probe, "executor_error", retryable=False) == "pending"
    assert not world.claim(ALICE)
    assert (world.succeed(BOB), world.task(first).attempts) == (first, 1)

    world.call(2)
    world.wait(MAX_PROBE_INTERVAL_S, BOB)
    world.succeed(ALICE)
    assert (len(world.claim(ALICE, want=3)), world.list_blamed()) == (3, [])


def test_blame_affects_only_one_function_of_one_requester(world):
    get_alice_blamed(world, owner="mallory")
    others = [*world.call(2), *world.call(2, owner="mallory", kind="fn.two")]
    world.call(2, owner="mallory")
    assert {lease.task for lease in world.claim(ALICE, want=6)} == {*others}
    assert not world.reader.job_faults(world.task(others[0]).job, kind=None, now=world.now)


def test_blamed_worker_that_is_left_alone_fails_no_calls_until_its_quarantine_ends(world):
    get_alice_blamed(world)
    world.call(2)
    world.wait(MAX_PROBE_INTERVAL_S)
    assert (world.raise_error(ALICE), world.claim(ALICE)) == ("pending", [])
    world.wait(QUARANTINE_S)
    assert [world.raise_error(ALICE), world.raise_error(ALICE)] == ["failed", "failed"]


def test_operator_can_lift_the_quarantine(world):
    get_alice_blamed(world)
    assert world.apply(LiftQuarantine(worker=ALICE, host="fn.one/owner", who="operator", why="repaired")) is None
    world.call(2)
    assert len(world.claim(ALICE, want=2)) == 2


def test_call_with_one_attempt_is_not_repeated_to_test_a_suspicion(world):
    tasks = world.call(MAX_FAILURES + 2, max_attempts=1)
    assert {world.raise_error(ALICE) for _ in tasks[:-1]} == {"failed"}
    assert not world.claim(ALICE)


def test_local_worker_is_never_suspected(world):
    tasks = world.call(3 * MAX_FAILURES, kind="fn.local")
    assert {world.raise_error(ALICE) for _ in tasks} == {"failed"}
    assert world.value("SELECT count(*) FROM records") == 0


def test_failed_probes_are_shown_as_failed(world):
    get_alice_blamed(world)
    (task,) = world.call()
    world.wait(MAX_PROBE_INTERVAL_S, BOB)
    assert world.raise_error(ALICE) == "pending"
    job = world.reader.job(world.task(task).job)
    attempts = CallReader(world.reader).job_attempts(job, now=world.now).recent
    assert [(attempt.outcome, attempt.reason) for attempt in attempts if attempt.task == task] == [
        ("failed", "executor_error")
    ]


def fail_calls_on_alice(world, *, for_s, retryable=False):
    """Let Alice fail every call that she gets, while Bob is online but takes none."""
    for _ in range(int(for_s / 10)):
        while leases := world.claim(ALICE):
            world.fail(ALICE, *leases, "executor_error", detail=ERROR, retryable=retryable)
        world.wait(10, BOB)


@pytest.mark.parametrize(
    ("fields", "retryable", "failed"), [({}, False, MAX_FAILURES), ({"max_attempts": 2}, True, 0), (DROP_IN, False, 0)]
)
def test_calls_wait_for_a_busy_worker_however_long(world, fields, retryable, failed):
    tasks = world.call(20, **fields)
    fail_calls_on_alice(world, for_s=400, retryable=retryable)
    assert world.list_retries(tasks[0]) == {"one": (ALICE, ERROR)}
    complete_calls(world, BOB)
    assert sum(world.task(task).status != "completed" for task in tasks) == failed


def test_harmless_function_does_not_hide_the_failures_of_other_sent_code(world):
    world.apply(AllowCode(owner="owner", who="operator"))
    for _ in range(MAX_FAILURES):
        world.call(kind="fn.code", spec={"function": "lab.align"})
        world.raise_error(ALICE)
        world.call(kind="fn.code", spec={"function": "lab.count"})
        world.succeed(ALICE)
    world.call(kind="fn.code", spec={"function": "lab.align"})
    assert world.raise_error(ALICE) == "pending"
    world.succeed(BOB)
    assert [scope for _, scope, _ in world.list_blamed()] == ["fn.code:lab.align/owner"]


def test_false_suspicion_raises_the_limit_only_in_its_job(world):
    world.call(3 * MAX_FAILURES + 1)
    for _ in range(MAX_FAILURES):
        world.raise_error(ALICE)
    world.succeed(ALICE)
    assert {world.raise_error(ALICE) for _ in range(2 * MAX_FAILURES)} == {"failed"}
    world.call()
    world.succeed(ALICE)
    get_alice_blamed(world)


def test_exception_of_a_drop_in_is_shown_until_another_worker_confirms_it(world):
    world.wait(0, CAROL)
    (task,) = world.call(**DROP_IN)
    assert (world.raise_error(ALICE), world.claim(ALICE)) == ("pending", [])
    assert world.list_retries(task) == {"one": (ALICE, ERROR)}
    (lease,) = world.claim(BOB)
    assert world.list_retries(task) == {"one": (ALICE, ERROR)}
    assert world.fail(BOB, lease, "executor_error", detail=ERROR, retryable=False) == "failed"
    assert not world.list_retries(task)


def test_different_exception_confirms_nothing(world):
    world.wait(0, CAROL, DAVE)
    world.call(**DROP_IN)
    assert [world.raise_error(ALICE), world.raise_error(BOB, detail="KeyError")] == ["pending", "pending"]
    assert world.raise_error(CAROL) == "failed"


def test_exception_is_final_on_a_worker_that_has_completed_the_function_in_this_job(world):
    world.call(2, **DROP_IN)
    world.succeed(ALICE)
    assert world.raise_error(ALICE) == "failed"
    world.call(**DROP_IN)
    assert world.raise_error(ALICE) == "pending"


@pytest.mark.parametrize("retryable", [False, True], ids=["exception", "ImportError"])
def test_drop_in_with_one_suitable_worker_runs_each_call_once(world, retryable):
    for _ in world.call(MAX_FAILURES, **DROP_IN):
        world.raise_error(ALICE)
    complete_calls(world, BOB)
    assert world.list_blamed()  # only for that job
    world.poll(BOB, facts=WorkerFacts(kinds=frozenset({"fn.two"})))
    assert {world.raise_error(ALICE, retryable=retryable) for _ in world.call(12, **DROP_IN)} == {"failed"}


@pytest.mark.parametrize(("fields", "for_s", "attempts"), [(DROP_IN, 900, 0), ({}, MAX_PROBE_INTERVAL_S - 1, 1)])
def test_worker_without_room_gets_no_more_of_those_calls(world, fields, for_s, attempts):
    first, _, _ = world.call(3, **fields)
    world.lack_room(ALICE)
    world.wait(for_s, BOB)
    assert (world.claim(ALICE), world.task(first).attempts) == ([], attempts)
    assert world.succeed(BOB) == first
    assert ["--max-disk is 5" in why for _, _, why in world.list_blamed()] == [True]
    assert not world.claim(ALICE)


def test_call_fails_with_the_reason_if_no_worker_has_room(world):
    world.wait(0, CAROL, DAVE)
    (task,) = world.call(**DROP_IN)
    assert {world.lack_room(worker) for worker in (ALICE, BOB, CAROL)} == {"pending"}
    assert world.task(task).attempts == 0
    while world.lack_room(DAVE) != "failed":
        world.wait(5)
    assert (world.task(task).reason, world.task(task).detail) == (INPUT_TOO_LARGE, "--max-disk is 5")


def test_lack_of_room_neither_confirms_nor_replaces_an_exception(world):
    (task,) = world.call(**DROP_IN)
    assert [world.raise_error(ALICE), world.lack_room(BOB), world.claim(BOB)] == ["pending", "pending", []]
    assert (world.raise_error(ALICE), world.task(task).detail) == ("failed", ERROR)


@pytest.mark.parametrize("is_job", [False, True])
def test_retry_moves_only_a_call_whose_worker_is_offline(world, is_job):
    tasks = world.call(2, max_attempts=1, max_run_s=3600.0)
    leases = {worker: tuple(world.claim(worker)) for worker in (ALICE, BOB)}
    for _ in range(28):
        world.advance(10)
        for worker, held in leases.items():
            world.poll(worker, held=held, renew=held)
    world.wait(40, BOB)
    selection = {"job": world.task(tasks[0]).job} if is_job else {"tasks": tuple(tasks)}
    world.apply(Replay(owner="mallory", who="mallory", **selection))
    assert [world.task(task).status for task in tasks] == ["active", "active"]
    world.apply(Replay(owner="owner", who="owner", **selection))
    assert [world.task(task).status for task in tasks] == ["pending", "active"]
    assert world.succeed(CAROL) == tasks[0]


def keep_running(world, worker, *, for_s):
    held = tuple(world.claim(worker))
    assert held
    for _ in range(int(for_s / 10)):
        world.now += 10
        world.poll(worker, held=held, renew=held)


@pytest.mark.parametrize("is_restart", [False, True], ids=["stall", "restart"])
def test_retry_lets_workers_reconnect_after_an_outage(world, database, is_restart):
    (task,) = world.call(max_run_s=3600.0)
    keep_running(world, ALICE, for_s=400)
    root = CallWorld(database) if is_restart else world
    root.now = world.now + 40
    if not is_restart:
        root.apply(Rearm())
    statuses = []
    for _ in range(2):
        root.apply(Replay(owner="owner", who="owner", job=root.task(task).job))
        statuses.append(root.task(task).status)
        root.now += REARM_S
    if is_restart:
        root.close()
    assert statuses == ["active", "pending"]


def test_worker_that_may_have_the_same_defect_confirms_nothing_while_a_proven_one_is_online(world):
    world.call(2, **DROP_IN)
    world.succeed(BOB)
    world.raise_error(ALICE)
    world.wait(7200, BOB)
    result = world.poll(CAROL, want=1)
    assert (result.granted, result.at_limit) == ((), True)
    world.wait(60)
    assert world.raise_error(CAROL) == "failed"


@pytest.mark.parametrize("fields", [{}, DROP_IN], ids=["pool", "drop-in"])
@pytest.mark.parametrize("bob", ["unproven", "proven", "runs the function"])
def test_wait_ends_only_for_an_unproven_worker_that_runs_other_functions(world, fields, bob):
    world.call(12, max_run_s=3600.0, **fields)
    if bob == "proven":
        world.succeed(BOB)
    for _ in range(MAX_FAILURES + 1):
        world.raise_error(ALICE)
    if bob != "runs the function":
        world.call(kind="fn.two", priority=9, max_run_s=3600.0)
    keep_running(world, BOB, for_s=MAX_UNPROVEN_WAIT_S + 10)
    fail_calls_on_alice(world, for_s=10)
    assert (world.value("SELECT count(*) FROM tasks WHERE status = 'pending'") == 0) == (bob == "unproven")


def test_command_is_reported_at_once_and_waits_only_so_long_for_the_commands_of_other_jobs(world):
    world.apply(AllowCode(owner="owner", who="operator"))
    command = {"kind": "fn.code", "spec": {"function": COMMAND_FUNCTION}, "max_run_s": 3600.0}
    world.call(2, **command)
    world.succeed(BOB)
    held = tuple(world.claim(BOB))
    (task,) = world.call(**command)
    world.raise_error(ALICE, retryable=True)
    world.wait(2)
    assert world.list_retries(task) == {COMMAND_FUNCTION: (ALICE, ERROR)}
    assert not world.claim(ALICE)
    for _ in range(int(MAX_UNPROVEN_WAIT_S / 10)):
        world.now += 10
        world.poll(BOB, held=held, renew=held)
    assert [lease.task for lease in world.claim(ALICE)] == [task]


@pytest.mark.parametrize(("reason", "retryable"), [(WORKER_FAULT, False), ("too_large", True)])
def test_call_without_room_tries_each_worker_although_it_has_one_attempt(world, reason, retryable):
    world.call(max_attempts=1)
    assert world.fail(ALICE, *world.claim(ALICE), reason, retryable=retryable) == "pending"
    assert not world.claim(ALICE)
    assert world.fail(BOB, *world.claim(BOB), reason, retryable=retryable) == "failed"


@pytest.mark.parametrize("fails_again", [False, True])
def test_operators_quarantine_outlasts_the_retries_of_its_workers_calls(world, fails_again):
    world.call(2)
    world.raise_error(ALICE, retryable=True)
    world.apply(Quarantine(worker=ALICE, host="fn.one/owner", for_s=9000.0, who="olga", why="is broken"))
    if fails_again:
        world.raise_error(ALICE)
    world.wait(10)
    complete_calls(world, BOB)
    assert [(entry.who, entry.left_s) for entry in world.reader.quarantines(now=world.now)] == [("olga", 8990.0)]


def test_old_scopes_and_core_time_are_deleted(world):
    world.call(**DROP_IN)
    world.raise_error(ALICE)
    world.succeed(BOB)
    kept = []
    for seconds in (60, (USAGE_DAYS - 2) * DAY_S, 2 * DAY_S):
        world.wait(seconds)
        scopes = world.rows("SELECT 1 FROM hosts WHERE host > 'f'")
        kept.append([bool(scopes), bool(world.rows("SELECT 1 FROM core_usage"))])
    assert kept == [[True, True], [False, True], [False, False]]


def fail_everywhere(world, workers):
    """Let these workers fail enough calls to be blamed, and leave the retries ready."""
    world.call(60, max_attempts=5)
    world.wait(0, *workers)
    for _ in range(3 * MAX_FAILURES):
        for worker in workers:
            world.raise_error(worker, retryable=True)
        world.wait(0.05)
    world.wait(10, *workers)


def complete_calls(world, *workers):
    for worker in workers:
        while leases := world.claim(worker):
            world.complete(worker, *leases, call_record=ContentRef(CID, 1))


@pytest.mark.slow
@pytest.mark.parametrize("first", [ALICE, DAVE], ids=["one that failed", "one that did not"])
def test_shared_outage_blames_nobody_whichever_worker_returns_first(world, first):
    fail_everywhere(world, (ALICE, BOB, CAROL))
    for _ in range(30):
        world.succeed(first)
        world.wait(0.05)
        assert not world.list_blamed()


@pytest.mark.slow
def test_worker_that_still_fails_after_a_shared_outage_is_blamed(world):
    fail_everywhere(world, (ALICE, BOB, CAROL))
    complete_calls(world, ALICE, DAVE)
    world.call()
    world.wait(MAX_PROBE_INTERVAL_S, ALICE)
    world.raise_error(BOB)
    world.succeed(ALICE)
    assert [worker for worker, _, _ in world.list_blamed()] == [BOB]


@pytest.mark.slow
def test_call_that_began_during_a_shared_outage_blames_nobody(world):
    fail_everywhere(world, (ALICE, BOB, CAROL))
    world.call(MAX_FAILURES)
    slow = world.claim(BOB, want=MAX_FAILURES)
    assert len(slow) == MAX_FAILURES
    world.wait(1)
    complete_calls(world, ALICE, DAVE)
    world.wait(1)
    for lease in slow:
        world.fail(BOB, lease, "executor_error", detail=ERROR, retryable=True)
    world.wait(20, DAVE)
    assert {world.succeed(DAVE) for _ in slow} == {lease.task for lease in slow}
    assert not world.list_blamed()
