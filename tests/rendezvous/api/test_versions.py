"""A root admits workers and clients from the last release that changed the protocol, up to its own."""

import tomllib

import pytest

from harness.api import HELLO, running_api
from harness.checkout import PROJECT
from rendezvous.api.versions import update_refusal_alert
from rendezvous.fleet.registry import EVICT_AFTER_S
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import SaveWorkerStatus, SeenWorker
from swarm import __version__
from swarm.protocol.versions import API_AGENT, PROTOCOL_RELEASE
from tests.rendezvous.api.dispatch.test_session import open_session

#: Neither can be decoded as today's hello.
OLD = {"version": "0.7.0", "kinds": {"noop": "1"}, "name": "attic", "has_optional_urls": True}
NEW = {"version": "99.0.0", "kinds": ["noop"]}


def describe_old(program, version, api):
    remedy = f"see {api.server.publisher.root_urls()[0]}/join"
    if program == "client":
        remedy = "run git pull and ./scripts/setup in its checkout"
    return f"this {program} runs {version}, which is too old for a root of {__version__}; to upgrade it, {remedy}"


def describe_new(program, version="99.0.0"):
    return f"the root runs {__version__}, which is too old for a {program} of {version}; ask its operator to upgrade it"


async def list_workers(api):
    workers = (await api.operator.get("/v1/workers")).data["items"]
    return [(worker["status"], worker.get("version"), worker.get("stall", {}).get("code")) for worker in workers]


def list_alerts(api):
    update_refusal_alert(api.server)
    return [(alert.code, alert.message) for alert in api.server.alerts.active]


def test_the_package_has_the_version_that_its_programs_report():
    assert tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]["version"] == __version__


@pytest.mark.parametrize("hello", [OLD, NEW], ids=["old", "new"])
async def test_worker_is_refused_before_its_message_is_decoded(tmp_path, hello):
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        enrolment, _, _ = api.enrolment("bob", await api.challenge())
        errors = [
            (await api.anyone.post("/v1/enrolments", {**enrolment, "hello": hello})).body["error"],
            (await alice.post("/v1/turns", alice.build_poll(hello=hello))).body["error"],
        ]
        async with open_session(api, alice) as session:
            errors.append((await session.poll(hello=hello))["error"])

        message = describe_old("worker", "0.7.0", api) if hello is OLD else describe_new("worker")
        details = {"root": __version__, "worker": hello["version"]}
        assert errors == 3 * [{"code": "version_unsupported", "message": message, "details": details}]


async def test_agent_decides_for_every_route_that_needs_a_key(tmp_path):
    major, minor, _ = __version__.split(".")
    next_release = f"{major}.{int(minor) + 1}.0"
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")

        async def submit(agent):
            reply = await carol.post("/v1/tasks", {"tasks": [{"kind": "noop"}]}, User_Agent=agent)
            return reply.body.get("error", {}).get("message")

        for agent in (API_AGENT, f"task-swarm/{PROTOCOL_RELEASE}", f"task-swarm/{major}.{minor}.99rc1"):
            assert await submit(agent) is None
        for agent in ("curl/7.88.1", "python-httpx/0.28.1", "task-swarm-tools/0.1", ""):
            assert await submit(agent) is None
        assert await submit("task-swarm") == describe_old("client", f"a version before {PROTOCOL_RELEASE}", api)
        assert await submit("task-swarm/0.7.9") == describe_old("client", "0.7.9", api)
        assert await submit(f"task-swarm/{next_release}") == describe_new("client", next_release)
        assert len((await carol.get("/v1/tasks")).data["items"]) == 7

        for path in ("/settings", "/join", "/healthz"):
            assert (await api.anyone.get(path, User_Agent="task-swarm")).status == 200


async def test_program_that_claims_tasks_by_id_need_not_know_the_protocol(tmp_path):
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (task,) = await api.submit(api.operator)

        hello = {"version": "0.1.0", "kinds": {"noop": "1"}}
        assert (await alice.post(f"/v1/tasks/{task}/claim", {"hello": hello})).data["task"]["id"] == task
        assert list_alerts(api) == []


async def test_operator_sees_a_refused_worker_until_it_returns(tmp_path):
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        assert (await alice.get("/v1/session", User_Agent="task-swarm/0.7.5")).code == "version_unsupported"
        api.server.fleet.take_unsaved()
        api.server.fleet.all()[0].touched -= 2 * EVICT_AFTER_S
        api.server.fleet.evict_silent()

        assert await list_workers(api) == [("offline", "0.7.5", "version_unsupported")]
        assert list_alerts(api) == [
            ("workers_refused", f"the root has refused the version of 1 worker: {alice.address} (0.7.5)")
        ]

        await alice.poll()
        assert await list_workers(api) == [("ready", __version__, None)]
        assert list_alerts(api) == []


async def test_command_or_copy_of_another_version_does_not_affect_a_worker(tmp_path):
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        assert (await alice.get("/v1/earnings", User_Agent="task-swarm/99.0.0")).code == "version_unsupported"
        assert list_alerts(api) == []

        await alice.poll(hello=HELLO)
        assert (await alice.get("/v1/session", User_Agent="task-swarm/99.0.0")).code == "version_unsupported"
        assert await list_workers(api) == [("ready", __version__, None)]


@pytest.mark.parametrize("silent_s", [1.0, 100.0], ids=["live at another root", "offline"])
async def test_poll_that_an_old_worker_repeats_after_the_upgrade_gets_no_task(tmp_path, silent_s):
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await api.submit(api.operator)
        hello = '{"version": "0.7.0", "kinds": {"noop": "1"}, "name": "attic", "has_optional_urls": true}'
        ref = WorkerRef(alice.address, alice.instance)
        seen = SeenWorker(worker=ref, payout=alice.address, peer_id=None, boot="", hello=hello, stats="", at=1.0)
        await api.server.ledger.call(SaveWorkerStatus(seen=(seen,)))
        api.server.fleet.merge_remote([seen], now=seen.at + silent_s)

        reply = await alice.post("/v1/turns", {"boot": alice.boot, "n": 7, "free": 8, "want": 1})

        assert reply.code == "version_unsupported"
        assert await list_workers(api) == [("offline", "0.7.0", "version_unsupported")]
        assert list_alerts(api) == [("workers_refused", "the root has refused the version of 1 worker: attic (0.7.0)")]

        async with open_session(api, alice) as session:
            assert len((await session.poll(want=1))["grants"]) == 1  # its hello now has today's version
