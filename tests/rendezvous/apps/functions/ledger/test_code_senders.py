"""The operator's permission to send code, and the workers that get such calls."""

import pytest
from msgspec.structs import replace

from harness.ledger import (
    ALICE,
    BOB,
    CID,
    OTHER_CID,
    UNDO_AFTER_0050,
    World,
    check_consistency,
    facts,
    new_task,
)
from rendezvous.apps.functions.ledger.calls import CallReader
from rendezvous.apps.functions.ledger.code_senders import AllowCode, DenyCode
from rendezvous.ledger.admin import BATCH
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.models.admin_ops import PutKey, Revoke
from rendezvous.ledger.models.ops import FailedItem, Submit, SubmitResult
from swarm.content.calls import CODE_KIND
from swarm.content.manifest import ContentRef
from swarm.model import RefusalCode, Role, Status
from swarm.wire.tasks import NO_HOST
from tests.rendezvous.ledger.jobs.test_deletion import delete, purge

ANY_SENDER = facts(kinds=frozenset({CODE_KIND, "fn.words.count"}))
ALLOW = AllowCode(owner="owner", who="operator")
DENY = DenyCode(owner="owner", who="operator", why="finished")


@pytest.fixture
def world(database):
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


def accept_from(*names):
    return facts(kinds=ANY_SENDER.kinds, labels=frozenset(f"code-from:{name}" for name in names))


def new_call(**changes):
    return new_task(**{"kind": CODE_KIND, "urls": (), "host": NO_HOST, "spec": {"function": "words.count"}, **changes})


def submit(world, *tasks, owner="owner"):
    return world.apply(Submit(owner=owner, job=f"job-of-{owner}", job_named=False, name=None, tasks=tasks))


def test_only_allowed_requesters_can_submit_code(world):
    refusal = submit(world, new_task(), new_call(), owner="Ann Lee")
    assert refusal.code is RefusalCode.FORBIDDEN
    assert refusal.message.endswith("swarm-root code allow 'Ann Lee'")
    assert world.value("SELECT count(*) FROM tasks") == 0

    world.apply(ALLOW)
    assert isinstance(submit(world, new_call()), SubmitResult)
    assert submit(world, new_call(), owner="operator").code is RefusalCode.FORBIDDEN
    assert submit(world, new_task(kind=CODE_KIND)).message == "a task of kind fn.code cannot have URLs"


def test_changes_are_logged_once(world):
    world.apply(ALLOW)
    world.apply(ALLOW)
    assert world.reader.list_code_senders() == ["owner"]
    assert world.apply(DENY) is True
    assert world.apply(DENY) is False
    assert world.reader.list_code_senders() == []
    assert world.rows("SELECT act, subject, why FROM acts ORDER BY n") == [
        ("allowed code", "owner", ""),
        ("denied code", "owner", "finished"),
    ]


def test_revocation_ends_the_permission_and_a_new_key_does_not_restore_it(world):
    world.apply_group(ALLOW, PutKey(digest=b"1", role=Role.REQUESTER, owner="owner"))
    world.apply(Revoke(owner="owner", who="operator", why="left"))
    assert world.apply(ALLOW).code is RefusalCode.KEY_REVOKED
    world.apply(PutKey(digest=b"2", role=Role.REQUESTER, owner="owner"))
    assert submit(world, new_call()).code is RefusalCode.FORBIDDEN


def test_calls_go_only_to_workers_that_accept_their_sender(world):
    world.apply(ALLOW)
    world.submit(new_call(), new_call())
    assert world.claim(ALICE) == []
    assert world.claim(ALICE, facts=accept_from("other")) == []
    for worker, accepting in ((ALICE, accept_from("other", "owner")), (BOB, ANY_SENDER)):
        (grant,) = world.poll(worker, want=1, facts=accepting, partial=True).granted
        assert grant.task.code_sender == "owner"


def test_other_calls_have_no_sender(world):
    world.apply(ALLOW)
    world.submit(new_call(kind="fn.words.count", spec={"code_sender": "owner"}, meta={"code_sender": "owner"}))
    (grant,) = world.poll(ALICE, want=1, facts=accept_from("other")).granted
    assert grant.task.code_sender is None


def test_denied_calls_are_not_granted_or_retried_until_allowed_again(world):
    world.apply(ALLOW)
    (task,) = world.submit(new_call())
    world.apply(DENY)
    assert world.claim(ALICE, facts=ANY_SENDER) == []
    assert (world.task(task).status, world.task(task).reason) == ("failed", "code_denied")
    for retried_by in ("owner", None):
        assert world.replay(task, owner=retried_by)[0].code is RefusalCode.FORBIDDEN

    world.apply(ALLOW)
    assert world.replay(task) == [Status.PENDING]
    assert [lease.task for lease in world.claim(ALICE, facts=ANY_SENDER)] == [task]


def test_migration_allows_nobody(database):
    world = World(database)
    task = world.submit_one()
    world.close()
    engine = open_engine(database)
    with engine.begin() as old:
        for statement in (*UNDO_AFTER_0050, "UPDATE alembic_version SET version_num = '0050'"):
            old.exec_driver_sql(statement)
    migrate(engine, keeps_copy=False)
    engine.dispose()

    world = World(database)
    assert world.task(task).status == "pending"
    assert submit(world, new_call()).code is RefusalCode.FORBIDDEN
    world.apply(ALLOW)
    assert isinstance(submit(world, new_call()), SubmitResult)
    world.close()


def test_denial_fails_only_the_senders_unfinished_code(world):
    world.apply_group(ALLOW, AllowCode(owner="other", who="operator"))
    done, running = world.submit(new_call(), new_call())
    first, second = world.claim(ALICE, want=2, facts=ANY_SENDER)
    world.complete(ALICE, first, call_record=ContentRef(CID, 1))
    queued = world.submit(new_call(), new_call(not_before_s=60.0), max_running=1)
    kept = [*world.submit(new_call(kind="fn.words.count"), new_task()), *world.submit(new_call(), owner="other")]

    world.apply(DENY)
    world.advance(0)

    for task in (running, *queued):
        view = world.task(task)
        assert (view.status, view.reason) == ("failed", "code_denied")
        assert view.detail == "the operator no longer allows owner to send code"
    assert [world.task(task).status for task in (done, *kept)] == ["completed", "pending", "pending", "pending"]
    assert world.poll(ALICE, held=(second,)).lost


def test_denial_without_tasks_leaves_no_work_for_the_sweep(world):
    world.apply_group(ALLOW, DENY)
    assert world.sweep() > 0


def test_lost_grant_is_not_resent_after_a_denial(world):
    world.apply(ALLOW)
    (task,) = world.submit(new_call())
    world.claim(ALICE, facts=ANY_SENDER)
    world.apply(DENY)
    assert world.poll(ALICE, facts=ANY_SENDER).granted == ()
    assert world.task(task).reason == "code_denied"


@pytest.mark.parametrize("is_allowed_again", [False, True])
def test_revocation_fails_more_than_one_batch(world, is_allowed_again):
    key = PutKey(digest=b"1", role=Role.REQUESTER, owner="owner")
    world.apply_group(ALLOW, key)
    world.submit(*(new_call() for _ in range(BATCH + 1)))
    world.apply(Revoke(owner="owner", who="operator", why="stolen"))
    if is_allowed_again:
        world.apply_group(ALLOW, replace(key, digest=b"2"))
    world.advance(0)
    assert world.rows("SELECT reason, count(*) FROM tasks GROUP BY reason") == [("code_denied", BATCH + 1)]


@pytest.mark.parametrize(("accepted", "is_retried_here"), [("owner", False), ("other", True)])
def test_retry_waits_only_for_a_worker_that_accepts_the_sender(world, accepted, is_retried_here):
    world.apply(ALLOW)
    world.submit(new_call())
    (lease,) = world.claim(ALICE, facts=ANY_SENDER)
    failure = FailedItem(task=lease.task, fence=lease.fence, reason="executor_error", retryable=True)
    world.poll(ALICE, failed=(failure,), facts=ANY_SENDER, partial=True)
    world.advance(20)
    world.poll(BOB, facts=accept_from(accepted))
    assert world.task(lease.task).status == "pending"
    assert bool(world.claim(ALICE, facts=ANY_SENDER)) is is_retried_here


def test_job_records_its_bundles_until_it_is_deleted(world):
    def bring(cid):
        code = {"bundle": {"cid": cid, "size_bytes": 1}, "location": {"module": "words", "name": "count"}}
        return new_call(spec={"code": code})

    world.apply(ALLOW)
    tasks = world.submit(bring(OTHER_CID), bring(OTHER_CID), bring("not a CID"), new_call(), job="job")
    tasks += world.submit(bring(CID), bring(OTHER_CID), job="job")
    assert CallReader(world.reader).list_bundles("job", limit=5) == [CID, OTHER_CID]
    assert CallReader(world.reader).list_bundles("job", limit=1) == [CID]

    world.cancel(*tasks)
    assert delete(world, "job") is None
    purge(world)
    assert world.rows("SELECT * FROM job_bundles") == []
