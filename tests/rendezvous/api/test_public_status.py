"""The public status, which needs no key."""

import asyncio

import pytest
from sqlalchemy import text

from harness.api import running_api
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.reading import ReadingDatabase


async def complete_task(api, worker):
    await api.submit(api.operator)
    (grant,) = (await worker.poll(want=1))["grants"]
    await worker.poll(done=[worker.done(grant)])


def fill_year(database, workers, *, today):
    numbers = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < :count) "
    add_workers = """
        INSERT INTO workers (n, address, instance, boots, credit_name)
        SELECT n, '0x' || n, 'one', '[]', 'lab ' || n FROM numbers
    """
    add_credits = "INSERT INTO credits SELECT workers.n, :today + 1 - numbers.n, 2, 1.5 FROM workers, numbers"
    engine = open_engine(database)
    with engine.begin() as connection:
        connection.execute(text(numbers + add_workers), {"count": workers})
        connection.execute(text(numbers + add_credits), {"count": 365, "today": today})
    engine.dispose()


async def read_page(api):
    async with api.http.get(f"{api.url}/status") as response:
        assert response.status == 200
        return await response.text()


async def test_the_status_is_private_by_default(tmp_path):
    async with running_api(tmp_path) as api:
        assert [(await api.anyone.get(path)).status for path in ("/status", "/status.json")] == [404, 404]


@pytest.mark.parametrize("admission", ["open", "allowlist"])
async def test_only_an_open_swarm_invites_visitors(tmp_path, admission):
    allow = ("0x" + "a" * 40,) if admission == "allowlist" else ()
    async with running_api(tmp_path, public_status=True, admission=admission, allow=allow) as api:
        assert ("href='./join#" in await read_page(api)) == (admission == "open")


async def test_the_status_names_only_those_who_ask_for_it(tmp_path):
    async with running_api(tmp_path, public_status=True, name="secret-host") as api:
        alice, bob = await api.worker("alice"), await api.worker("bob")
        for worker in (alice, alice, bob):
            await complete_task(api, worker)
        assert (await alice.post("/v1/credit", {"name": "<b>Ada</b>"})).data["tasks"] == 2
        for name in ("two\nlines", "Buy\u200bPills", " "):
            assert (await bob.post("/v1/credit", {"name": name})).status == 400
        listed = (await (await api.requester("carol")).get("/v1/workers")).data["items"]
        assert sorted((one["credit"]["tasks"], one["credit"].get("name")) for one in listed) == [(1, None), (2, None)]

        status = (await api.anyone.get("/status.json")).data
        page = await read_page(api)

    assert (status["accepted_tasks"], status["workers_online"], status["days"][-1]["tasks"]) == (3, 2, 3)
    assert [(one["name"], one["tasks"]) for one in status["contributors"]] == [("<b>Ada</b>", 2), (None, 1)]
    assert "&lt;b&gt;Ada&lt;/b&gt;" in page
    for private in (alice.address[2:], alice.instance, "secret-host", "127.0.0.1", "h0.example"):
        assert private.lower() not in f"{page}{status}".lower()


@pytest.mark.parametrize("workers", [200, pytest.param(10_000, marks=pytest.mark.exhaustive)])
async def test_a_flood_adds_no_query(tmp_path, database, workers, monkeypatch):
    async with running_api(tmp_path, public_status=True, ledger=database) as api:
        fill_year(database, workers, today=int(api.server.wall() // 86_400))
        queries = []
        read_rows = ReadingDatabase.rows

        def record(self, sql, **values):
            queries.append(sql)
            return read_rows(self, sql, **values)

        monkeypatch.setattr(ReadingDatabase, "rows", record)

        pages = await asyncio.gather(*(read_page(api) for _ in range(100)))
        status = (await api.anyone.get("/status.json")).data

    assert len(set(pages)) == 1
    assert sum("credits" in sql for sql in queries) == 2
    assert status["accepted_tasks"] == sum(one["tasks"] for one in status["contributors"]) == 2 * 365 * workers
    assert {day["tasks"] for day in status["days"]} == {2 * workers}
    assert len(status["contributors"]) == 101
