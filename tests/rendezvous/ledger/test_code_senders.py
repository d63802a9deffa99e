"""The operator's permission to send code, and the workers that get such calls."""

import pytest

from rendezvous.ledger.code_senders import AllowCode, DenyCode
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.models.admin_ops import PutKey, Revoke
from rendezvous.ledger.models.ops import Submit, SubmitResult
from swarm.content.calls import CODE_KIND
from swarm.model import RefusalCode, Role, Status
from swarm.wire.tasks import NO_HOST
from tests.rendezvous.ledger_harness import ALICE, BOB, UNDO_AFTER_0050, World, check_consistency, facts, new_task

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
    migrate(engine)
    engine.dispose()

    world = World(database)
    assert world.task(task).status == "pending"
    assert submit(world, new_call()).code is RefusalCode.FORBIDDEN
    world.apply(ALLOW)
    assert isinstance(submit(world, new_call()), SubmitResult)
    world.close()
