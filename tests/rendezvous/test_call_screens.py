"""What the commands show about function calls, against a real root."""

import sys

import pytest
from anyio.from_thread import start_blocking_portal

from harness.api import running_api
from harness.terminal import COLUMNS, read_screen
from rendezvous.ledger.core_limits import SetCoreLimit
from swarm.client import Client
from swarm.wire import encode
from swarm.wire.workers import FUNCTION_FAILS
from tests.rendezvous.lab_job import BROKEN, BUNDLE, start_lab, start_sent_code

pytestmark = pytest.mark.slow

ROOT = (sys.executable, "-c", "from rendezvous.cli import main; main()")


@pytest.fixture
def stage(tmp_path):
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(running_api(tmp_path)) as api:
        yield api, portal.call(start_lab, api)


def show(caller, *arguments):
    """Return a command's lines on a terminal, with single spaces."""
    lines = read_screen(["swarm", *arguments], {"SWARM_URL": caller.url, "SWARM_KEY": caller.key}, forked=True)
    assert max(map(len, lines)) <= COLUMNS
    return [" ".join(line.split()) for line in lines]


def test_operator_sees_cores_and_functions(stage):
    api, _ = stage

    status = show(api.operator, "status")
    assert {"workers 1 ready, 1 busy", "cores 2 busy, 2 free"} <= set(status)
    (functions,) = [line for line in status if line.startswith("functions lab.fit")]
    assert "01234567 on 1 worker" in functions
    workers = show(api.operator, "workers")
    assert any(line.startswith("attic") and " busy " in line and line.endswith("2 of 2") for line in workers)
    assert workers[-2:] == [f"lab.fit 01234567 {BROKEN}", "lab.fit 2 attic"]
    with Client(api.url, api.operator.key) as client:
        assert (client.status()["slots"], client.status()["free_slots"]) == (512, 510)


def test_status_fits_a_quarantined_workers_id(stage):
    api, lab = stage
    address = lab.broken.address
    with Client(api.url, api.operator.key) as client:
        rule = {"kind": "quarantine", "worker": address, "host": "shop.example", "for_s": 60, "why": "blocked"}
        client._connection.call("POST", "/v1/rules", dict, body=encode(rule))

    assert f"quarantine {address[:6]}…{address[-4:]} on shop.example" in " ".join(show(api.operator, "status"))


def test_requester_sees_calls_errors_and_output(stage):
    _, lab = stage
    escaped = r"<img src=x>\u001b[2J"

    job = show(lab.carol, "show", lab.job)
    assert {f"{BROKEN} 0 1 0", "attic 0 0 2", f"error OSError: {escaped}", f"workers {BROKEN} (1)"} <= set(job)
    tasks = show(lab.carol, "ls", lab.job)
    assert tasks[1].startswith(f"{lab.tasks[0][-8:]} OSError fit(0, k=2) {BROKEN} ")
    assert tasks[2].startswith(f"{lab.tasks[1][-8:]} active fit(1, k=2) attic ")
    task = show(lab.carol, "show", lab.tasks[0])
    assert {"call fit(0, k=2)", f"caused by KeyError: {escaped}"} <= set(task)
    assert task[task.index("end of its output:") :][1:3] == ["loading", escaped]
    why = show(lab.carol, "why", lab.job[-8:])
    assert why == [f"the job's oldest unfinished task is {lab.tasks[1][-8:]}", "the task is running on attic"]
    assert show(lab.carol, "search", "SWEEP")[1:] == [f"job {lab.job[-8:]} lab sweep running"]


async def test_search_and_summary_show_only_what_the_caller_may_see(tmp_path):
    async with running_api(tmp_path) as api:
        lab = await start_lab(api)
        dave = await api.requester("dave")
        address = lab.broken.address

        async def search(caller, text):
            matches = (await caller.get(f"/v1/search?q={text}")).data.get("matches", [])
            return [(match["type"], match["name"]) for match in matches]

        for texts, match, is_carols in [
            (("sweep", lab.job, lab.job[-8:]), ("job", "lab sweep"), True),
            ((lab.tasks[1], lab.tasks[1][-8:].upper()), ("task", "fit(1, k=2)"), True),
            (("CELL", address.lower(), address[-8:], f"{address[:6]}…{address[-4:]}"), ("worker", BROKEN), False),
        ]:
            for text in texts:
                assert await search(api.operator, text) == [match]
                assert await search(lab.carol, text) == ([match] if is_carols else [])
                assert await search(dave, text) == []
        assert (await dave.get(f"/v1/jobs/{lab.job}/calls")).code == "not_found"
        assert (await lab.carol.get(f"/v1/jobs/{lab.job}/calls")).data["calls"] == 3


async def test_requester_sees_the_workers_and_who_holds_their_cores(tmp_path):
    async with running_api(tmp_path) as api:
        lab = await start_lab(api)
        why = f"/v1/tasks/{lab.tasks[3]}/why"
        assert "; carol has held 2 cores for " in (await lab.carol.get(why)).data["message"]
        assert (await lab.carol.get(why)).data["holders"][0].startswith("carol has held 2 cores for ")
        await api.server.ledger.call(SetCoreLimit(owner="carol", max_cores=2))
        assert "limit of 2 cores for carol" in (await lab.carol.get(why)).data["message"]

        workers = (await lab.carol.get("/v1/workers")).data["items"]
        assert {(one["name"], one["busy_cores"], one["payout"]) for one in workers} == {
            ("attic", 2, ""),
            (BROKEN, 0, ""),
        }
        assert not any("network" in one for one in workers)
        api.server.alerts.begin(FUNCTION_FAILS, "it fails", hint="fix it", subject=workers[0]["id"])
        assert [one.get("is_blamed") for one in (await lab.carol.get("/v1/workers")).data["items"]] == [True, None]


def test_worker_can_be_revoked_by_name(stage, tmp_path):
    api, lab = stage
    options = ("--url", api.url, "--key-file", str(tmp_path / "root" / "operator.key"), "--why", "broken")

    lines = read_screen([*ROOT, "revoke", BROKEN, *options])

    assert lines[0] == f"revoked the worker {lab.broken.address}"
    with Client(api.url, api.operator.key) as client:
        assert [worker["name"] for worker in client.workers()] == ["attic"]


def test_screens_show_who_accepts_code_and_which_code_was_sent(tmp_path):
    escaped = r"<img src=x>\u001b[2J"
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(running_api(tmp_path)) as api:
        job, task = portal.call(start_sent_code, api)

        status = show(api.operator, "status")
        assert "sent code accepted from any allowed requester by 1 worker" in status
        assert {"accepted from carol by 1 worker", f"accepted from {escaped} by 1 worker"} <= set(status)
        assert not any(line.startswith("functions") for line in status)
        workers = show(api.operator, "workers")
        assert workers[-2:] == [f"choosy {escaped}, carol", "lent any allowed requester"]
        for name, accepting in (("carol", {"choosy", "lent"}), ("dave", {"lent"})):
            views = portal.call(portal.call(api.requester, name).get, "/v1/workers").data["items"]
            labels = {view["name"]: view["labels"] for view in views if view.get("labels")}
            assert labels == {worker: [f"code-from:{name}"] for worker in accepting}
        assert f"code {BUNDLE}" in show(api.operator, "show", job)
        assert {"function lab.fit", f"code {BUNDLE}"} <= set(show(api.operator, "show", task))
