"""The dashboard's rows of a crawl with detail pages."""

from harness.api import running_api
from rendezvous.dashboard.stored_rows import read_rows
from tests.rendezvous.dashboard.test_stored_rows import complete_task


async def test_every_page_of_rows_is_joined_and_unique(tmp_path):
    async with running_api(tmp_path) as stage:
        alice, worker = await stage.requester("alice"), await stage.worker("bob")
        detail = "http://detail.example/"
        join = {"detail_fields": ["sku"], "unique": ["name"]}

        async def add(url, meta, *rows, **job):
            response = await alice.post("/v1/tasks", {"tasks": [{"kind": "noop", "urls": [url], "meta": meta}], **job})
            await complete_task(stage, worker, *rows)
            return response.data["job"]

        first, second = ({"name": name, "_detail_url": detail} for name in "ab")
        job = await add("http://one.example/", {"_join": join}, first)
        await add(detail, {"_join": {"role": "detail"}}, {"sku": 1}, job=job)
        await add("http://two.example/", {"_join": join}, first, second, job=job)
        page = await read_rows(stage.server.ledger, stage.server.store, job, at=None, limit=1)
        rest = await read_rows(stage.server.ledger, stage.server.store, job, at=page.next, limit=5)

    assert [(row["name"], row["sku"]) for row in (*page.rows, *rest.rows)] == [("a", 1), ("b", 1)]
