"""The public status, which needs no key."""

import asyncio
import itertools

import pytest
from sqlalchemy import text

from harness.api import running_api
from rendezvous.ledger.credit import HideName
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


async def test_pages_accept_shared_links_but_the_api_is_strict(tmp_path):
    async with running_api(tmp_path, public_status=True) as api:
        for path, suffix in itertools.product(("/status", "/join", "/docs"), ("", "/", "?fbclid=x", "/?a=%20")):
            for method in ("GET", "HEAD"):
                async with api.http.request(method, api.url + path + suffix) as response:
                    assert (response.status, response.content_type, response.url.path) == (200, "text/html", path)
        async with api.http.head(api.url) as response:
            assert response.status == 200
        assert [(await api.anyone.get(path)).status for path in ("/status.json?a=x", "/status.json/")] == [400, 404]


@pytest.mark.parametrize("is_hidden", [False, True])
async def test_both_encodings_of_an_accent_are_one_name(tmp_path, is_hidden):
    composed, decomposed = "Zo\xeb", "Zoe\u0308"
    async with running_api(tmp_path, public_status=True) as api:
        for label, name in (("alice", composed), ("bob", decomposed)):
            worker = await api.worker(label)
            await complete_task(api, worker)
            await worker.post("/v1/credit", {"name": name})
        await api.server.ledger.call(HideName(name=decomposed.upper(), is_hidden=is_hidden, who="olga"))
        (row,) = (await api.anyone.get("/status.json")).data["contributors"]

    assert (row["name"], row["workers"]) == (None if is_hidden else composed, 2)


async def test_names_may_have_joiners_but_no_direction_controls(tmp_path):
    accepted = ("\u0639\u0644\u06cc\u200c\u0631\u0636\u0627", "\U0001f469\u200d\U0001f52c lab")
    refused = ("\xe9\u202eba", "\xe9\u2067ba", "Buy\u200dPills", "\u200c")
    async with running_api(tmp_path) as api:
        worker = await api.worker("alice")
        for name in accepted:
            assert (await worker.post("/v1/credit", {"name": name})).data["name"] == name
        for name in refused:
            assert (await worker.post("/v1/credit", {"name": name})).status == 400
