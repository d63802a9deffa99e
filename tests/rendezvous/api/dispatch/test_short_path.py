"""A call takes two commits: one accepts and grants it, and the other stores its result."""

import pytest

from harness.api import running_api
from rendezvous.ledger.policy.leases import FIRST_LEASE_S, MIN_LEASE_S
from rendezvous.store.cleanup import CLOCK_MARGIN_S
from rendezvous.store.received import MAX_INLINE_RECORD_BYTES
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.bundle import encode_bundles
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.frames import CompressedBlock, compress
from tests.rendezvous.api.dispatch.test_call_checks import HELLO, KIND, ONE, submit
from tests.rendezvous.api.dispatch.test_session import open_session
from tests.rendezvous.store.test_cleanup import delete, wait_for


async def upload(session, record):
    block = CompressedBlock(raw_cid(record), len(record), compress(record))
    await session.socket.send_bytes(next(encode_bundles([block])))


def build_report(worker, grant, record):
    outcome = UrlOutcome(url="", records=ContentRef(raw_cid(record), len(record)), record_count=1)
    return worker.done(grant, kind=KIND, outcomes=(outcome,))


async def start_call(api, session):
    """Submit a call while a worker is idle, and return its job and the grant that the worker is sent."""
    await session.poll(want=1, hello=HELLO)
    job = await submit(api, acceptance="trust")
    (grant,) = (await session.receive())["grants"]
    return job, grant


async def run_call(api, session, record):
    job, grant = await start_call(api, session)
    await upload(session, record)
    (outcome,) = (await session.poll(done=[build_report(session.worker, grant, record)]))["outcomes"]
    assert outcome["status"] == "completed"
    return job


async def is_in_store(api, record):
    return not await api.server.store.list_unstored([(raw_cid(record), len(record))])


async def test_call_takes_two_commits_and_no_write_to_the_store(tmp_path, database):
    commits = []
    async with running_api(tmp_path, ledger=database) as api:
        api.server.ledger.subscribe(lambda events: commits.append([event.to.value for event in events]))
        async with open_session(api, await api.worker("alice")) as session:
            await run_call(api, session, ONE)
        assert [commit for commit in commits if commit] == [["pending", "active"], ["completed"]]
        assert not await is_in_store(api, ONE)

    async with running_api(tmp_path, ledger=database) as api:
        assert (await api.operator.get(f"/v1/content/{raw_cid(ONE)}")).body == ONE


@pytest.mark.parametrize("excess", [0, 1])
async def test_only_a_larger_record_is_written_to_the_store(tmp_path, excess):
    record = b'{"result":"%b"}\n' % (b"x" * (MAX_INLINE_RECORD_BYTES + excess - len(b'{"result":""}\n')))
    async with running_api(tmp_path) as api, open_session(api, await api.worker("alice")) as session:
        job = await run_call(api, session, record)

        assert await is_in_store(api, record) == bool(excess)
        assert await api.server.store.get(raw_cid(record)) == record
        completions = await api.operator.get(f"/v1/jobs/{job}/completions", Prefer="blocks")
        assert raw_cid(record) in completions.data["blocks"]


async def test_equal_records_last_until_their_last_job_is_deleted(tmp_path, database, monkeypatch):
    monkeypatch.setattr("rendezvous.store.cleanup.CLUSTER_CLOCK_MARGIN_S", CLOCK_MARGIN_S)  # there is only one clock
    async with running_api(tmp_path, ledger=database) as api, open_session(api, await api.worker("alice")) as session:
        first, second = await run_call(api, session, ONE), await run_call(api, session, ONE)

        for job, expected in ((first, ONE), (second, None)):
            await delete(api, job)
            await wait_for(lambda job=job: not api.server.ledger.reader.list_deleted_jobs())
            assert await api.server.store.get(raw_cid(ONE)) == expected


async def test_record_of_an_earlier_session_must_be_uploaded_again(tmp_path):
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as session:
            _, grant = await start_call(api, session)
            await upload(session, ONE)

        async with open_session(api, alice) as session:
            (refused,) = (await session.poll(done=[build_report(alice, grant, ONE)]))["outcomes"]
            await upload(session, ONE)
            (accepted,) = (await session.poll(done=[build_report(alice, grant, ONE)]))["outcomes"]

        assert (refused["error"]["code"], accepted["status"]) == ("result_unreadable", "completed")
        assert await api.server.store.get(raw_cid(ONE)) == ONE


async def test_lost_push_is_repeated_by_the_next_poll(tmp_path):
    async with running_api(tmp_path) as api, open_session(api, await api.worker("alice")) as session:
        _, grant = await start_call(api, session)

        (repeated,) = (await session.poll(want=1))["grants"]

        assert (repeated["task"]["id"], repeated["fence"]) == (grant["task"]["id"], grant["fence"])


async def test_call_is_not_pushed_to_a_worker_that_wants_none(tmp_path):
    async with running_api(tmp_path) as api, open_session(api, await api.worker("alice")) as session:
        await session.poll(want=0, hello=HELLO)

        job = await submit(api, acceptance="trust")

        assert (await api.operator.get(f"/v1/jobs/{job}")).data["counts"] == {"pending": 1}


async def test_record_that_the_ledger_does_not_keep_is_written_to_the_store(tmp_path):
    record = b'{"title":"not the record of a call"}\n'
    async with running_api(tmp_path) as api, open_session(api, await api.worker("alice")) as session:
        await api.submit(api.operator)
        (grant,) = (await session.poll(want=1, hello=HELLO))["grants"]
        await upload(session, record)

        (outcome,) = (await session.poll(done=[build_report(session.worker, grant, record)]))["outcomes"]

        assert outcome["status"] == "completed"
        assert await api.server.store.get(raw_cid(record)) == record


async def test_pushed_lease_is_short_until_the_worker_renews_it(tmp_path):
    async with running_api(tmp_path) as api, open_session(api, await api.worker("alice")) as session:
        _, grant = await start_call(api, session)

        held = {"task": grant["task"]["id"], "fence": grant["fence"], "renew": True}
        (renewed,) = (await session.poll(held=[held]))["renewed"]

        assert (grant["lease_s"], renewed["lease_s"]) == pytest.approx((MIN_LEASE_S, FIRST_LEASE_S), abs=0.01)
