"""A job with ``acceptance: spot-check``: rows that aren't on the page that was stored with them don't count."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import orjson
import pytest

from rendezvous.api.dispatch.spot_checks import cross_check
from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.readers.workers import CheckedTask
from rendezvous.page_parser import MAX_QUEUE_WAIT_S
from rendezvous.policy.spot_checks import MAX_FAILED_CHECKS, PROVEN_AFTER
from swarm.content.cid import raw_cid
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.protocol.receipts import check_receipt
from swarm.wire import Hello, NewTask, Receipt, Requires
from tests.rendezvous.api.test_receipts import prove
from tests.rendezvous.api.test_session import talk
from tests.rendezvous.api_harness import ApiHarness, Worker, running_api

HTML = {"content-type": "text/html"}
TEA = b"<h1>Tea</h1><p class=price>3.50</p>"
SPEC = {"extract": {"title": "h1::text", "price": ".price number:"}}
RIGHT = {"title": "Tea", "price": 3.5}
INVENTED = {"title": "Tea", "price": 2.5}
SCRAPER = Hello(version="0.1.0", kinds={"scrape": "1", "crawl-page": "1"}, slots=8)


async def submit(
    stage: ApiHarness, number: int = 1, *, kind: str = "scrape", spec: Any = SPEC, **said: Any
) -> list[str]:
    """Submit pages of sites of their own."""
    carol = await stage.requester("carol")
    tasks = [NewTask(kind=kind, urls=(f"http://h{one}.example/",), spec=spec) for one in range(number)]
    answer = (await carol.post("/v1/tasks", {"tasks": tasks, "acceptance": "spot-check", **said})).data
    return [one["id"] for one in answer["tasks"]]


async def scraper(stage: ApiHarness, name: str) -> Worker:
    worker = await stage.worker(name)
    await worker.poll(hello=SCRAPER)
    return worker


async def take(stage: ApiHarness, worker: Worker, number: int = 1) -> list[dict[str, Any]]:
    grants: list[dict[str, Any]] = (await worker.poll(want=number))["grants"]
    assert len(grants) == number
    return grants


async def result(
    stage: ApiHarness,
    worker: Worker,
    grant: dict[str, Any],
    rows: Sequence[dict[str, Any]] | bytes | None,
    page: bytes = TEA,
) -> dict[str, Any]:
    """These rows of a page, as a worker reports them."""
    refs = {}
    lines = rows if rows is None or isinstance(rows, bytes) else b"".join(orjson.dumps(row) + b"\n" for row in rows)
    for name, data in (("body", page), ("records", lines)):
        if data is not None:
            await stage.server.store.put_many([(raw_cid(data), data)])
            refs[name] = ContentRef(cid=raw_cid(data), size_bytes=len(data))
    url = grant["task"]["urls"][0]
    count = len(lines.splitlines()) if lines else 0
    outcome = UrlOutcome(url=url, final_url=url, status=200, headers=HTML, record_count=count, **refs)
    return worker.done(grant, outcomes=(outcome,), kind="scrape")


async def end(stage: ApiHarness, worker: Worker, grant: dict[str, Any], rows: Any, page: bytes = TEA) -> dict[str, Any]:
    """Report these rows of a page; what is answered."""
    (answer,) = (await worker.poll(done=[await result(stage, worker, grant, rows, page)]))["outcomes"]
    return answer


async def test_an_invented_row_doesnt_count_and_another_worker_runs_the_task(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        (task,) = await submit(stage)
        mallory, bob = await scraper(stage, "mallory"), await scraper(stage, "bob")
        (grant,) = await take(stage, mallory)

        refused = await end(stage, mallory, grant, [INVENTED])
        assert refused["error"]["code"] == "result_refuted"
        assert "price is 2.5 where its page says 3.5" in refused["error"]["message"]
        assert "grants" not in await mallory.poll(want=1)
        why = (await stage.operator.get(f"/v1/tasks/{task}/why")).data
        assert {one["worker"]: one.get("refusal", {}).get("code") for one in why["workers"]} == {
            mallory.address: "passed_over",
            bob.address: None,
        }

        (grant,) = await take(stage, bob)
        stage.server.checks._chance = lambda: 1.0
        assert (await end(stage, bob, grant, [RIGHT]))["status"] == "completed"
        events = (await stage.operator.get(f"/v1/tasks/{task}/events")).data["items"]
        assert [(one["move"], one["reason"]) for one in events if "reason" in one] == [("released", "refuted")]


@pytest.mark.parametrize("rows", [b"Tea, 3.50\n", b"[1]\n", b"\xff\n"])
async def test_rows_that_nobody_can_read_are_refuted(tmp_path: Path, rows: bytes) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage)
        mallory = await scraper(stage, "mallory")
        (grant,) = await take(stage, mallory)
        refused = await end(stage, mallory, grant, rows)
        assert refused["error"]["code"] == "result_refuted"
        assert "aren't JSON objects, one a line" in refused["error"]["message"]


async def test_a_turn_waits_only_so_long_for_looks_and_the_rest_is_reported_again(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage, 3)
        alice = await scraper(stage, "alice")
        results = [await result(stage, alice, grant, [RIGHT]) for grant in await take(stage, alice, 3)]
        stage.server.checks._clock = itertools.count(step=MAX_QUEUE_WAIT_S / 2).__next__  # each look takes so long
        outcomes = (await alice.poll(done=results))["outcomes"]
        assert [one.get("status") for one in outcomes] == ["completed", "completed", None]
        assert outcomes[-1]["error"]["code"] == "rate_limited"
        (again,) = (await alice.poll(done=results[-1:]))["outcomes"]
        assert again["status"] == "completed"


async def test_workers_are_trusted_unless_the_job_says_otherwise(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage, acceptance=None)
        mallory = await scraper(stage, "mallory")
        (grant,) = await take(stage, mallory)
        assert (await end(stage, mallory, grant, [INVENTED]))["status"] == "completed"


async def test_the_first_result_of_the_first_such_job_is_looked_at_though_its_task_was_pushed(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as stage:
        mallory = await stage.worker("mallory")
        async with talk(stage, mallory) as session:
            await session.take(hello=SCRAPER)
            await submit(stage)
            (grant,) = (await session.hear())["grants"]
            assert (await end(stage, mallory, grant, [INVENTED]))["error"]["code"] == "result_refuted"


async def test_who_invents_again_and_again_gets_no_more_work_anywhere(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage, MAX_FAILED_CHECKS + 2)
        mallory, bob = await scraper(stage, "mallory"), await scraper(stage, "bob")
        grants = await take(stage, mallory, MAX_FAILED_CHECKS + 1)
        for grant in grants[:MAX_FAILED_CHECKS]:
            assert (await end(stage, mallory, grant, [INVENTED]))["error"]["code"] == "result_refuted"

        late = await end(stage, mallory, grants[-1], [RIGHT])
        assert late["error"]["code"] == "lease_expired"
        (other,) = await submit(stage, acceptance=None, tasks=[NewTask(kind="scrape", urls=("http://new.example/",))])
        assert "grants" not in await mallory.poll(want=8)
        refused = await mallory.post(f"/v1/tasks/{other}/claim", {})
        assert refused.code == "quarantined"
        assert f"{MAX_FAILED_CHECKS} of its results weren't what their pages say" in refused.body["error"]["message"]
        (rule,) = (await stage.operator.get("/v1/rules")).data["items"]
        assert (rule["kind"], rule["host"], rule["worker"]) == (
            "quarantine",
            "*",
            f"{mallory.address}:{mallory.instance}",
        )

        workers = (await stage.operator.get("/v1/workers")).data["items"]
        assert {one["address"]: one.get("refuted", 0) for one in workers} == {mallory.address: 3, bob.address: 0}
        assert len((await bob.poll(want=8))["grants"]) == MAX_FAILED_CHECKS + 3
        lifted = await stage.operator.post("/v1/admin/unquarantine", {"worker": mallory.address, "host": "*"})
        assert lifted.status == 200, lifted.body
        assert (await stage.operator.get("/v1/rules")).data["items"] == []


async def test_who_reads_pages_by_another_parser_isnt_paid_for_that_page_but_goes_on(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage, MAX_FAILED_CHECKS + 1)
        alice = await scraper(stage, "alice")
        page = TEA + b"<s class=old>4.50</s>"
        for _ in range(MAX_FAILED_CHECKS):
            (grant,) = await take(stage, alice)
            refused = await end(stage, alice, grant, [{"title": "Tea", "price": 4.5}], page)
            assert refused["error"]["code"] == "result_refuted"
        (grant,) = await take(stage, alice)
        assert (await end(stage, alice, grant, [RIGHT], page))["status"] == "completed"
        (shown,) = (await stage.operator.get("/v1/workers")).data["items"]
        assert "refuted" not in shown


async def test_a_page_that_gives_rows_cant_be_said_to_have_none(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage, 2, kind="crawl-page")
        alice = await scraper(stage, "alice")
        full, empty = await take(stage, alice, 2)
        assert (await end(stage, alice, full, None))["error"]["code"] == "result_refuted"
        assert (await end(stage, alice, empty, None, page=b"<p>About us</p>"))["status"] == "completed"


async def test_a_sitemap_that_is_a_page_like_others_has_no_rows(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage, kind="crawl-page", spec={**SPEC, "is_sitemap": True})
        alice = await scraper(stage, "alice")
        (grant,) = await take(stage, alice)
        assert (await end(stage, alice, grant, None))["status"] == "completed"


async def test_of_a_proven_worker_few_results_are_looked_at(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage, PROVEN_AFTER + 2)
        alice = await scraper(stage, "alice")
        stage.server.checks._chance = lambda: 0.95
        for _ in range(PROVEN_AFTER + 1):
            (grant,) = await take(stage, alice)
            assert (await end(stage, alice, grant, [RIGHT]))["status"] == "completed"
        (grant,) = await take(stage, alice)
        assert (await end(stage, alice, grant, [INVENTED]))["status"] == "completed"
        metrics = (await stage.operator.get("/metrics")).body
        assert f'swarm_spot_checks_total{{found="right"}} {PROVEN_AFTER + 1}' in str(metrics)


async def test_what_cant_be_told_counts_as_it_does_without_a_look(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage, kind="noop", spec={})
        alice = await stage.worker("alice")
        (grant,) = (await alice.poll(want=1))["grants"]
        (answer,) = (await alice.poll(done=[alice.done(grant)]))["outcomes"]
        assert answer["status"] == "completed"


async def test_a_new_workers_page_is_fetched_by_a_second_one_before_a_result_counts(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        (task,) = await submit(stage)
        alice, bob = await scraper(stage, "alice"), await scraper(stage, "bob")
        (grant,) = await take(stage, alice)
        assert (await end(stage, alice, grant, [RIGHT]))["status"] == "pending"
        assert "grants" not in await alice.poll(want=1)
        (grant,) = await take(stage, bob)
        cheaper = b"<h1>Tea</h1><p class=price>2.50</p>"  # the site changed it meanwhile
        assert (await end(stage, bob, grant, [INVENTED], cheaper))[
            "status"
        ] == "pending"  # by this result it isn't done

        seen = (await stage.operator.get(f"/v1/tasks/{task}")).data
        assert (seen["status"], seen["assignee"]) == ("completed", alice.address)
        assert await found_right(stage) == {alice.address: 1, bob.address: 1}


async def test_who_is_paid_once_a_second_worker_has_seen_the_page_has_a_good_receipt(tmp_path: Path) -> None:
    async with running_api(tmp_path, receipts="all") as stage:
        (task,) = await submit(stage)
        alice, bob = await scraper(stage, "alice"), await scraper(stage, "bob")
        for worker in (alice, bob):
            (grant,) = await take(stage, worker)
            await worker.poll(done=[prove(stage, worker, grant, await result(stage, worker, grant, [RIGHT]))])
        receipt = msgspec.convert((await alice.get(f"/v1/tasks/{task}/receipt")).data, Receipt)
        assert receipt.completion.worker == alice.address
        assert check_receipt(receipt) is None


async def test_no_page_waits_for_a_worker_that_gets_no_more_work(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await submit(stage, MAX_FAILED_CHECKS)
        mallory, alice = await scraper(stage, "mallory"), await scraper(stage, "alice")
        for grant in await take(stage, mallory, MAX_FAILED_CHECKS):
            await end(stage, mallory, grant, [INVENTED])
        (grant,) = await take(stage, alice)
        assert (await end(stage, alice, grant, [RIGHT]))["status"] == "completed"


async def test_where_two_saw_different_pages_a_third_worker_decides(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        (task,) = await submit(stage)
        alice, mallory, bob = [await scraper(stage, name) for name in ("alice", "mallory", "bob")]
        (grant,) = await take(stage, alice)
        assert (await end(stage, alice, grant, [RIGHT]))["status"] == "pending"
        (grant,) = await take(stage, mallory)
        gold = b"<h1>Gold</h1><p class=price>1</p>"
        assert (await end(stage, mallory, grant, [{"title": "Gold", "price": 1}], gold))["status"] == "pending"
        (grant,) = await take(stage, bob)
        await end(stage, bob, grant, [RIGHT])
        seen = (await stage.operator.get(f"/v1/tasks/{task}")).data
        assert (seen["status"], seen["assignee"]) == ("completed", alice.address)
        assert await found_right(stage) == {alice.address: 1, mallory.address: 0, bob.address: 1}


async def found_right(stage: ApiHarness) -> dict[str, int]:
    workers = (await stage.operator.get("/v1/workers")).data["items"]
    return {one["address"]: one.get("found_right", 0) for one in workers}


@pytest.mark.parametrize("is_paid", [True, False])
def test_a_page_that_a_voucher_has_paid_for_is_not_given_to_a_second_worker(is_paid: bool) -> None:
    """The root took it before it was restored from a backup; a second worker would be paid for it as well."""
    item = DoneItem(task="", fence=1, cid=raw_cid(TEA), size_bytes=0, accepted=is_paid)
    task = CheckedTask(kind="scrape", urls=(), spec=SPEC, requires=Requires(), on_channels=True)
    seen = cross_check(item, task, [RIGHT], worker="alice", others={"bob"}, is_first=True)
    assert (seen.waits is None) is is_paid
