"""Request options, which are sent with each grant and deleted when the job finishes."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
import pytest
import uuid_utils

from harness.ledger import ALICE, World, check_consistency, new_task
from rendezvous.apps.crawler.ledger.proxies import HoldsProxy
from rendezvous.apps.crawler.quality.field_guard import CATCH_UP_TIMEOUT_S, POLL_S
from rendezvous.ledger.models.ops import LeaseRef, Submit
from rendezvous.ledger.state.request_options import SECRET_RETENTION_S
from swarm.wire import REQUEST_DIGEST_KEY, RequestOptions, TaskBody

PROXY = "http://proxy.example"
OPTIONS = RequestOptions(proxy=PROXY, headers={"Authorization": "s3cret"})


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


def submit(world: World, job: str, *, digest: str = "aa", job_named: bool = False) -> str:
    task = new_task(spec={REQUEST_DIGEST_KEY: digest})
    request = (digest, msgspec.json.encode(OPTIONS).decode())
    world.apply(
        Submit(
            owner="owner",
            job=job,
            job_named=job_named,
            name=None,
            tasks=(task,),
            request=request,
            trust_all_workers=True,
        )
    )
    return task.id


def held(world: World) -> list[LeaseRef]:
    """Return Alice's leases, which are resent when a full poll omits them."""
    return [LeaseRef(grant.task.id, grant.fence) for grant in world.poll(ALICE).granted]


def granted(world: World) -> TaskBody:
    (grant,) = world.poll(ALICE, want=1, partial=True).granted
    return grant.task


def test_grants_carry_options_until_the_job_finishes(world: World) -> None:
    job = str(uuid_utils.uuid7())
    submit(world, job)
    submit(world, job, job_named=True)
    assert "s3cret" not in world.value("SELECT options FROM job_requests")
    assert granted(world).request == OPTIONS
    (lease,) = held(world)
    world.complete(ALICE, lease)
    world.sweep()
    assert granted(world).request == OPTIONS

    (lease,) = held(world)
    world.fail(ALICE, lease, "bad_spec")
    world.advance(SECRET_RETENTION_S)
    assert world.value("SELECT count(*) FROM job_requests") == 0
    world.replay(lease.task)
    replayed = granted(world)
    assert replayed.request is None
    assert REQUEST_DIGEST_KEY in replayed.spec  # tells the worker that the options are missing


def test_recheck_that_follows_the_last_task_gets_the_options(world: World) -> None:
    job = str(uuid_utils.uuid7())
    submit(world, job)
    world.advance(SECRET_RETENTION_S)
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)
    world.advance(POLL_S + CATCH_UP_TIMEOUT_S)

    world.submit(new_task(spec={REQUEST_DIGEST_KEY: "aa"}), job=job, job_named=True)
    assert granted(world).request == OPTIONS


def test_options_are_scoped_to_their_job(world: World) -> None:
    submit(world, str(uuid_utils.uuid7()))
    foreign = new_task(spec={REQUEST_DIGEST_KEY: "aa"})
    world.submit(foreign)
    requests = {grant.task.id: grant.task.request for grant in world.poll(ALICE, want=2).granted}

    assert requests.pop(foreign.id) is None
    assert list(requests.values()) == [OPTIONS]
    assert "s3cret" not in str(world.task(foreign.id))


def test_worker_can_use_only_the_proxy_of_a_task_that_it_holds(world: World) -> None:
    submit(world, str(uuid_utils.uuid7()))
    assert not world.apply(HoldsProxy(worker=ALICE, proxy=PROXY))
    granted(world)
    assert world.apply(HoldsProxy(worker=ALICE, proxy=PROXY))
    assert not world.apply(HoldsProxy(worker=ALICE, proxy="http://other.example"))
