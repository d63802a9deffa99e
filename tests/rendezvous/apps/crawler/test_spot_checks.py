"""Tests of the checks of pages, by default and in jobs with ``acceptance: spot-check``."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import orjson
import pytest

from harness.api import ApiHarness, Worker, running_api
from rendezvous.apps.crawler.refetches import cross_check
from rendezvous.apps.crawler.services import CrawlerServices
from rendezvous.apps.crawler.spot_checks import MAX_CHECK_S, rows_of
from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.policy.spot_checks import MAX_FAILED_CHECKS, MAX_FETCHES, PROVEN_AFTER, REFETCH_UNTIL
from rendezvous.ledger.readers.workers import CheckedTask
from rendezvous.store.manifests import load_manifest
from swarm import __version__
from swarm.apps.crawler.extract.versions import VERSIONS
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.cid import raw_cid
from swarm.protocol.receipts import check_receipt
from swarm.wire import Hello, NewTask, Receipt, Requires
from tests.rendezvous.api.dispatch.test_session import open_session
from tests.rendezvous.api.requester.test_receipts import prove

HTML = {"content-type": "text/html"}
TEA = b"<h1>Tea</h1><p class=price>3.50</p>"
#: Version 1 of ``scrape`` reads only "EUR".
DIVIDED = b"<p class=price>EUR<!-- --> 3.50</p>"
SPEC = {"extract": {"title": "h1::text", "price": ".price number:"}}
RIGHT = {"title": "Tea", "price": 3.5}
WRONG = {"title": "Tea", "price": 2.5}
SCRAPER = Hello(version=__version__, kinds={"scrape": "1", "crawl-page": "1"}, slots=8)


async def submit(
    api: ApiHarness, number: int = 1, *, kind: str = "scrape", spec: Any = SPEC, **fields: Any
) -> list[str]:
    """Submit tasks, each for a different host."""
    carol = await api.requester("carol")
    tasks = [NewTask(kind=kind, urls=(f"http://h{item}.example/",), spec=spec) for item in range(number)]
    response = (await carol.post("/v1/tasks", {"tasks": tasks, "acceptance": "spot-check", **fields})).data
    return [item["id"] for item in response["tasks"]]


async def scraper(api: ApiHarness, name: str) -> Worker:
    worker = await api.worker(name)
    await worker.poll(hello=SCRAPER)
    return worker


async def take(api: ApiHarness, worker: Worker, number: int = 1) -> list[dict[str, Any]]:
    grants: list[dict[str, Any]] = (await worker.poll(want=number))["grants"]
    assert len(grants) == number
    return grants


async def result(
    api: ApiHarness,
    worker: Worker,
    grant: dict[str, Any],
    rows: Sequence[dict[str, Any]] | bytes | None,
    page: bytes = TEA,
    *,
    taken_over: tuple[str, ...] = (),
    **manifest: Any,
) -> dict[str, Any]:
    """Store a page and its rows, and build the completion."""
    refs = {}
    lines = rows if rows is None or isinstance(rows, bytes) else b"".join(orjson.dumps(row) + b"\n" for row in rows)
    for name, data in (("body", page), ("records", lines)):
        if data is not None:
            await api.server.store.put_many([(raw_cid(data), data)])
            refs[name] = ContentRef(cid=raw_cid(data), size_bytes=len(data))
    url = grant["task"]["urls"][0]
    count = len(lines.splitlines()) if lines else 0
    outcome = UrlOutcome(
        url=url, final_url=url, status=200, headers=HTML, record_count=count, taken_over=taken_over, **refs
    )
    return worker.done(grant, outcomes=(outcome,), kind="scrape", **manifest)


async def report(
    api: ApiHarness, worker: Worker, grant: dict[str, Any], rows: Any, page: bytes = TEA
) -> dict[str, Any]:
    """Report rows for a page and return the outcome."""
    (response,) = (await worker.poll(done=[await result(api, worker, grant, rows, page)]))["outcomes"]
    return response


async def test_fabricated_row_is_rejected_and_task_is_reassigned(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        (task,) = await submit(api)
        mallory, bob = await scraper(api, "mallory"), await scraper(api, "bob")
        (grant,) = await take(api, mallory)

        rejected = await report(api, mallory, grant, [WRONG])
        assert rejected["error"]["code"] == "result_refuted"
        assert "price is 2.5 but the page has 3.5" in rejected["error"]["message"]
        assert "grants" not in await mallory.poll(want=1)
        why = (await api.operator.get(f"/v1/tasks/{task}/why")).data
        assert {item["worker"]: item.get("refusal", {}).get("code") for item in why["workers"]} == {
            mallory.address: "passed_over",
            bob.address: None,
        }

        (grant,) = await take(api, bob)
        api.server.apps.get(CrawlerServices).checks._chance = lambda: 1.0
        assert (await report(api, bob, grant, [RIGHT]))["status"] == "completed"
        events = (await api.operator.get(f"/v1/tasks/{task}/events")).data["items"]
        assert [(item["move"], item["reason"]) for item in events if "reason" in item] == [("released", "refuted")]


@pytest.mark.parametrize("rows", [b"Tea, 3.50\n", b"[1]\n", b"\xff\n"])
async def test_unparsable_rows_fail_check(tmp_path: Path, rows: bytes) -> None:
    async with running_api(tmp_path) as api:
        await submit(api)
        mallory = await scraper(api, "mallory")
        (grant,) = await take(api, mallory)
        rejected = await report(api, mallory, grant, rows)
        assert rejected["error"]["code"] == "result_refuted"
        assert "are not JSON objects, one per line" in rejected["error"]["message"]


async def test_checks_beyond_time_budget_are_deferred(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, 3)
        alice = await scraper(api, "alice")
        results = [await result(api, alice, grant, [RIGHT]) for grant in await take(api, alice, 3)]
        api.server.apps.get(CrawlerServices).checks._clock = itertools.count(
            step=MAX_CHECK_S / 2
        ).__next__  # simulates slow checks
        outcomes = (await alice.poll(done=results))["outcomes"]
        assert [item.get("status") for item in outcomes] == ["completed", "completed", None]
        assert outcomes[-1]["error"]["code"] == "rate_limited"
        (again,) = (await alice.poll(done=results[-1:]))["outcomes"]
        assert again["status"] == "completed"


async def test_invented_rows_are_rejected_by_default(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        (task,) = await submit(api, acceptance=None)
        mallory, alice = await scraper(api, "mallory"), await scraper(api, "alice")
        assert (await report(api, mallory, *await take(api, mallory), [WRONG]))["error"]["code"] == "result_refuted"
        assert await fetch(api, alice) == "completed"  # without a second fetch
        assert await read_rows(api, task) == [RIGHT]
        assert await list_gaps(api, task) == []


async def list_gaps(api: ApiHarness, task: str) -> list[tuple[str, int]]:
    job = (await api.operator.get(f"/v1/tasks/{task}")).data["job"]
    findings = (await api.operator.get(f"/v1/jobs/{job}/report")).data["findings"]
    return [(finding["code"], finding["count"]) for finding in findings if finding["severity"] == "gap"]


async def test_trusted_worker_is_not_checked_by_default(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, acceptance=None)
        trent = await add_trusted(api, "trent")
        assert (await report(api, trent, *await take(api, trent), [WRONG]))["status"] == "completed"


@pytest.mark.slow
async def test_another_reading_of_the_page_is_corrected_by_default(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        first, second = await submit(api, 2, acceptance=None)
        alice = await scraper(api, "alice")
        misread = [{"title": "Tea", "price": 4.5}]
        assert (await report(api, alice, *await take(api, alice), misread, TEA + b"<s>4.50</s>"))[
            "status"
        ] == "completed"
        outcomes = [await report(api, alice, *await take(api, alice), []) for _ in range(2)]
        assert [outcome.get("status") for outcome in outcomes] == [None, "completed"]
        assert [await read_rows(api, first), await read_rows(api, second)] == [[RIGHT], [RIGHT]]
        assert await list_gaps(api, first) == []
        assert "refuted" not in (await api.operator.get("/v1/workers")).data["items"][0]


@pytest.mark.slow
async def test_failed_sample_casts_doubt_on_the_unchecked_pages(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        tasks = await submit(api, PROVEN_AFTER + 4, acceptance=None)
        mallory, alice = await scraper(api, "mallory"), await scraper(api, "alice")
        api.server.apps.get(CrawlerServices).checks._chance = lambda: 0.99
        for _ in range(PROVEN_AFTER + 1):
            await fetch(api, mallory)
        assert (await report(api, mallory, *await take(api, mallory), [WRONG]))["status"] == "completed"

        api.server.apps.get(CrawlerServices).checks._chance = iter([0.99, 0.0, 0.0, 0.0]).__next__
        done = [await result(api, mallory, grant, [WRONG]) for grant in await take(api, mallory, 2)]
        outcomes = (await mallory.poll(done=done))["outcomes"]
        assert [outcome["error"]["code"] for outcome in outcomes] == ["result_refuted"] * 2
        assert [await fetch(api, alice), await fetch(api, alice)] == ["completed"] * 2
        assert await list_gaps(api, tasks[0]) == [("unchecked_rows", PROVEN_AFTER + 2)]


async def test_failed_sample_casts_doubt_on_the_pages_before_a_restart(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        tasks = await submit(api, 2, acceptance=None)
        mallory, alice = await scraper(api, "mallory"), await scraper(api, "alice")
        await fetch(api, mallory)
        api.server.apps.get(CrawlerServices).checks._records.clear()  # only the root's memory has these
        assert (await report(api, mallory, *await take(api, mallory), [WRONG]))["error"]["code"] == "result_refuted"
        assert await fetch(api, alice) == "completed"
        assert await list_gaps(api, tasks[0]) == [("unchecked_rows", 1)]


async def test_restarted_worker_is_checked_like_a_new_one(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, PROVEN_AFTER + 2, acceptance=None)
        mallory = await scraper(api, "mallory")
        api.server.apps.get(CrawlerServices).checks._chance = lambda: 0.99
        for _ in range(PROVEN_AFTER + 1):
            await fetch(api, mallory)
        mallory.boot = "edited-parser"
        assert (await report(api, mallory, *await take(api, mallory), [WRONG]))["error"]["code"] == "result_refuted"


async def test_first_result_is_checked_in_assign_mode(tmp_path: Path) -> None:
    async with running_api(tmp_path, mode="assign") as api:
        mallory = await api.worker("mallory")
        async with open_session(api, mallory) as session:
            await session.poll(hello=SCRAPER)
            await submit(api)
            (grant,) = (await session.receive())["grants"]
            assert (await report(api, mallory, grant, [WRONG]))["error"]["code"] == "result_refuted"


@pytest.mark.slow
async def test_repeated_failures_quarantine_worker_on_all_hosts(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, MAX_FAILED_CHECKS + 2)
        mallory, bob = await scraper(api, "mallory"), await scraper(api, "bob")
        grants = await take(api, mallory, MAX_FAILED_CHECKS + 1)
        for grant in grants[:MAX_FAILED_CHECKS]:
            assert (await report(api, mallory, grant, [WRONG]))["error"]["code"] == "result_refuted"

        late = await report(api, mallory, grants[-1], [RIGHT])
        assert late["error"]["code"] == "lease_expired"
        (other,) = await submit(api, acceptance=None, tasks=[NewTask(kind="scrape", urls=("http://new.example/",))])
        assert "grants" not in await mallory.poll(want=8)
        rejected = await mallory.post(f"/v1/tasks/{other}/claim", {})
        assert rejected.code == "quarantined"
        assert f"{MAX_FAILED_CHECKS} of its results failed spot checks" in rejected.body["error"]["message"]
        (rule,) = (await api.operator.get("/v1/rules")).data["items"]
        assert (rule["kind"], rule["host"], rule["worker"]) == (
            "quarantine",
            "*",
            f"{mallory.address}:{mallory.instance}",
        )

        workers = (await api.operator.get("/v1/workers")).data["items"]
        assert {item["address"]: item.get("refuted", 0) for item in workers} == {mallory.address: 3, bob.address: 0}
        assert len((await bob.poll(want=8))["grants"]) == MAX_FAILED_CHECKS + 3
        lifted = await api.operator.post("/v1/admin/unquarantine", {"worker": mallory.address, "host": "*"})
        assert lifted.status == 200, lifted.body
        assert (await api.operator.get("/v1/rules")).data["items"] == []


async def test_parsing_differences_are_rejected_without_quarantine(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, MAX_FAILED_CHECKS + 1)
        alice = await scraper(api, "alice")
        page = TEA + b"<s class=old>4.50</s>"
        for _ in range(MAX_FAILED_CHECKS):
            (grant,) = await take(api, alice)
            rejected = await report(api, alice, grant, [{"title": "Tea", "price": 4.5}], page)
            assert rejected["error"]["code"] == "result_refuted"
        (grant,) = await take(api, alice)
        assert (await report(api, alice, grant, [RIGHT], page))["status"] == "completed"
        (view,) = (await api.operator.get("/v1/workers")).data["items"]
        assert "refuted" not in view


async def report_as(api: ApiHarness, worker: Worker, version: str, row: dict[str, Any]) -> dict[str, Any]:
    (grant,) = await take(api, worker)
    done = await result(api, worker, grant, [row], DIVIDED, versions={"scrape": version})
    return (await worker.poll(done=[done]))["outcomes"][0]


async def test_an_older_executor_is_not_penalised_for_its_reading(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, 2 * MAX_FAILED_CHECKS + 1, spec={"extract": {"price": ".price::text"}})
        alice = await scraper(api, "alice")
        for _ in range(MAX_FAILED_CHECKS):
            assert (await report_as(api, alice, "1", {"price": "EUR"}))["status"] == "completed"
        (view,) = (await api.operator.get("/v1/workers")).data["items"]
        assert view["found_right"] == MAX_FAILED_CHECKS

        for _ in range(MAX_FAILED_CHECKS):
            assert (await report_as(api, alice, "1", {"price": "USD 77"}))["error"]["code"] == "result_refuted"
        assert (await api.operator.get("/v1/rules")).data["items"] == []


async def read_rows(api: ApiHarness, task: str) -> list[dict[str, Any]]:
    """Return the rows that the requester gets for a task."""
    job = (await api.operator.get(f"/v1/tasks/{task}")).data["job"]
    views = (await api.operator.get(f"/v1/jobs/{job}/results")).data["items"]
    (cid,) = (view["result"] for view in views if view["task"] == task)
    (outcome,) = (await load_manifest(api.server.store, cid)).outcomes
    rows = rows_of(await api.server.store.read(outcome.records.cid, 10_000)) if outcome.records else []
    assert outcome.record_count == len(rows)
    return rows


@pytest.mark.parametrize(
    ("spec", "reported", "expected"),
    [
        (SPEC, [{"title": "3.50", "price": "Tea"}], [RIGHT]),
        (SPEC, [], [RIGHT]),
        ({"each": "auto:table", "extract": {"cost": "auto:Price"}}, [{"cost": "invented"}], []),
    ],
)
async def test_a_claim_of_another_version_does_not_deliver_wrong_rows(
    tmp_path: Path, spec: Any, reported: list[Any], expected: list[Any]
) -> None:
    async with running_api(tmp_path) as api:
        (task,) = await submit(api, spec=spec)
        for worker in [await scraper(api, "alice"), await scraper(api, "mallory")]:  # the last fetch is delivered
            (grant,) = await take(api, worker)
            done = await result(api, worker, grant, reported, versions={"scrape": "1"})
            if (await worker.poll(done=[done]))["outcomes"][0]["status"] == "completed":
                break
        assert await read_rows(api, task) == expected


async def test_another_version_is_checked_outside_the_sample(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        (task,) = await submit(api, spec={"extract": {"price": ".price::text"}})
        api.server.apps.get(CrawlerServices).checks._chance = lambda: 1.0
        assert (await report_as(api, await scraper(api, "alice"), "1", {"price": "EUR"}))["status"] == "completed"
        assert await read_rows(api, task) == [{"price": "EUR 3.50"}]
        assert not any((await passed_checks(api)).values())


async def test_invented_values_of_another_version_are_not_held_for_payment(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, spec={"extract": {"price": ".price::text"}})
        mallory, alice = await scraper(api, "mallory"), await scraper(api, "alice")
        assert (await report_as(api, mallory, "1", {"price": "USD 77"}))["error"]["code"] == "result_refuted"
        assert (await report_as(api, alice, "1", {"price": "EUR"}))["status"] == "pending"  # it is the first fetch


@pytest.mark.slow
async def test_a_claim_of_reuse_needs_the_baselines_rows(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        mallory, outcomes = await scraper(api, "mallory"), []
        for rows in (RIGHT, RIGHT, WRONG):
            await submit(api, kind="crawl-page", crawl={"start": ["http://h0.example/"], "since": "last"})
            (grant,) = await take(api, mallory)
            done = await result(api, mallory, grant, [rows], taken_over=(raw_cid(TEA),) if outcomes else ())
            outcomes += (await mallory.poll(done=[done]))["outcomes"]
        assert [outcome.get("error", {}).get("code") for outcome in outcomes] == [None, None, "result_refuted"]


async def test_a_claim_of_reuse_does_not_avoid_the_check(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api)
        mallory = await scraper(api, "mallory")
        (grant,) = await take(api, mallory)
        done = await result(api, mallory, grant, [WRONG], taken_over=(raw_cid(TEA),))
        assert (await mallory.poll(done=[done]))["outcomes"][0]["error"]["code"] == "result_refuted"


@pytest.mark.parametrize(("version", "pinned"), [(VERSIONS["scrape"], False), ("1", True)])
async def test_a_current_or_unapproved_version_must_read_as_the_root(
    tmp_path: Path, version: str, pinned: bool
) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, spec={"extract": {"price": ".price::text"}})
        if pinned:
            pin = {"name": "scrape", "version": VERSIONS["scrape"], "why": "upgrade"}
            assert (await api.operator.post("/v1/admin/approve-version", pin)).status == 200
        mallory = await api.worker("mallory")
        await mallory.poll(hello=msgspec.structs.replace(SCRAPER, kinds=dict(VERSIONS)))
        assert (await report_as(api, mallory, version, {"price": "EUR"}))["error"]["code"] == "result_refuted"


async def test_omitted_rows_fail_check(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, 2, kind="crawl-page")
        alice = await scraper(api, "alice")
        full, empty = await take(api, alice, 2)
        assert (await report(api, alice, full, None))["error"]["code"] == "result_refuted"
        assert (await report(api, alice, empty, None, page=b"<p>About us</p>"))["status"] == "completed"


async def test_html_sitemap_needs_no_rows(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, kind="crawl-page", spec={**SPEC, "is_sitemap": True})
        alice = await scraper(api, "alice")
        (grant,) = await take(api, alice)
        assert (await report(api, alice, grant, None))["status"] == "completed"


@pytest.mark.slow
async def test_proven_worker_is_checked_less_often(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, REFETCH_UNTIL + 1)
        alice = await scraper(api, "alice")
        api.server.apps.get(CrawlerServices).checks._chance = lambda: 0.95
        for _ in range(REFETCH_UNTIL):
            (grant,) = await take(api, alice)
            assert (await report(api, alice, grant, [RIGHT]))["status"] == "completed"
        (grant,) = await take(api, alice)
        assert (await report(api, alice, grant, [WRONG]))["status"] == "completed"
        metrics = (await api.operator.get("/metrics")).body
        assert f'swarm_spot_checks_total{{found="right"}} {REFETCH_UNTIL}' in str(metrics)


async def test_uncheckable_result_is_accepted(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, kind="noop", spec={})
        alice = await api.worker("alice")
        (grant,) = (await alice.poll(want=1))["grants"]
        (response,) = (await alice.poll(done=[alice.done(grant)]))["outcomes"]
        assert response["status"] == "completed"


async def test_new_workers_result_waits_for_second_fetch(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        (task,) = await submit(api)
        alice, bob = await scraper(api, "alice"), await scraper(api, "bob")
        (grant,) = await take(api, alice)
        assert (await report(api, alice, grant, [RIGHT]))["status"] == "pending"
        assert "grants" not in await alice.poll(want=1)
        (grant,) = await take(api, bob)
        cheaper = b"<h1>Tea</h1><p class=price>2.50</p>"  # the site changed it meanwhile
        outcome = await report(api, bob, grant, [WRONG], cheaper)
        assert outcome["status"] == "completed"

        actual = (await api.operator.get(f"/v1/tasks/{task}")).data
        assert (actual["status"], actual["assignee"]) == ("completed", bob.address)
        assert await passed_checks(api) == {alice.address: 1, bob.address: 1}


async def test_result_confirmed_by_second_worker_has_valid_receipt(tmp_path: Path) -> None:
    async with running_api(tmp_path, receipts="all") as api:
        (task,) = await submit(api)
        alice, bob = await scraper(api, "alice"), await scraper(api, "bob")
        for worker in (alice, bob):
            (grant,) = await take(api, worker)
            await worker.poll(done=[prove(api, worker, grant, await result(api, worker, grant, [RIGHT]))])
        receipt = msgspec.convert((await bob.get(f"/v1/tasks/{task}/receipt")).data, Receipt)
        assert receipt.completion.worker == bob.address
        assert check_receipt(receipt) is None


async def test_result_does_not_wait_for_quarantined_worker(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await submit(api, MAX_FAILED_CHECKS)
        mallory, alice = await scraper(api, "mallory"), await scraper(api, "alice")
        for grant in await take(api, mallory, MAX_FAILED_CHECKS):
            await report(api, mallory, grant, [WRONG])
        (grant,) = await take(api, alice)
        assert (await report(api, alice, grant, [RIGHT]))["status"] == "completed"


@pytest.mark.slow
async def test_third_worker_breaks_tie(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        (task,) = await submit(api)
        alice, mallory, bob = [await scraper(api, name) for name in ("alice", "mallory", "bob")]
        (grant,) = await take(api, alice)
        assert (await report(api, alice, grant, [RIGHT]))["status"] == "pending"
        (grant,) = await take(api, mallory)
        gold = b"<h1>Gold</h1><p class=price>1</p>"
        assert (await report(api, mallory, grant, [{"title": "Gold", "price": 1}], gold))["status"] == "pending"
        (grant,) = await take(api, bob)
        await report(api, bob, grant, [RIGHT])
        actual = (await api.operator.get(f"/v1/tasks/{task}")).data
        assert (actual["status"], actual["assignee"]) == ("completed", bob.address)
        assert await passed_checks(api) == {alice.address: 1, mallory.address: 0, bob.address: 1}


async def fetch(api: ApiHarness, worker: Worker, *, is_blocked: bool = False) -> str:
    """Claim a page and report it, or a portal's page. Return the task's status, or the error code."""
    rows, page = ([{"title": "Blocked", "price": None}], b"<h1>Blocked</h1>") if is_blocked else ([RIGHT], TEA)
    outcome = await report(api, worker, *await take(api, worker), rows, page)
    return str(outcome.get("status") or outcome["error"]["code"])


async def add_trusted(api: ApiHarness, name: str) -> Worker:
    await api.trusted_worker(name)
    return await scraper(api, name)


@pytest.mark.slow
async def test_trusted_worker_is_preferred_for_the_dispute_of_others(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        (task,) = await submit(api)
        trent = await add_trusted(api, "trent")
        alice, portal, bob = [await scraper(api, name) for name in ("alice", "portal", "bob")]
        assert [await fetch(api, alice), await fetch(api, portal, is_blocked=True)] == ["pending"] * 2
        assert "grants" not in await bob.poll(want=1)
        assert "a trusted worker is preferred" in str((await api.operator.get(f"/v1/tasks/{task}/why")).data)
        assert await fetch(api, trent) == "completed"
        assert await api.server.ledger.read(lambda reader: reader.list_suspects()) == {portal.address}


@pytest.mark.slow
@pytest.mark.parametrize("is_trusted", [False, True])
async def test_undecided_disagreement_is_a_gap(tmp_path: Path, database: str, is_trusted: bool) -> None:
    async with running_api(tmp_path, ledger=database, host_rate=0) as api:
        (task,) = await submit(api)
        alice = await scraper(api, "alice")
        portal = await (add_trusted if is_trusted else scraper)(api, "portal")
        outcomes = []
        for worker in [alice, portal] * (MAX_FETCHES // 2):
            outcomes.append(await fetch(api, worker, is_blocked=worker is portal))
            assert "grants" not in await worker.poll(want=1)
        assert outcomes == [*["pending"] * (MAX_FETCHES - 1), "result_refuted"]

        view = (await api.operator.get(f"/v1/tasks/{task}")).data
        assert (view["status"], view["reason"], view.get("result")) == ("failed", "disputed", None)
        assert "saw different pages, and no further fetch decided" in view["detail"]
        assert ("disputed", 1) in await list_gaps(api, task)
        assert await api.server.ledger.read(lambda reader: reader.list_suspects()) == set()


@pytest.mark.slow
async def test_restart_of_the_second_worker_does_not_end_a_check(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        (task,) = await submit(api)
        portal, alice, bob = [await scraper(api, name) for name in ("portal", "alice", "bob")]
        assert await fetch(api, portal, is_blocked=True) == "pending"
        await take(api, alice)
        alice.boot = "restarted"
        await alice.poll(hello=SCRAPER)
        assert "grants" not in await portal.poll(want=1)
        assert [await fetch(api, alice), await fetch(api, bob)] == ["pending", "completed"]
        assert await read_rows(api, task) == [RIGHT]


@pytest.mark.slow
async def test_restart_of_the_root_does_not_end_a_check(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        (task,) = await submit(api)
        portal, _, _ = [await scraper(api, name) for name in ("portal", "alice", "bob")]
        assert await fetch(api, portal, is_blocked=True) == "pending"
    async with running_api(tmp_path, ledger=database) as api:
        portal = await scraper(api, "portal")
        assert await fetch(api, portal, is_blocked=True) == "rate_limited"
        alice, bob = await scraper(api, "alice"), await scraper(api, "bob")
        assert await fetch(api, portal, is_blocked=True) == "pending"
        assert [await fetch(api, alice), await fetch(api, bob)] == ["pending", "completed"]
        assert await read_rows(api, task) == [RIGHT]


@pytest.mark.slow
async def test_restricted_page_is_fetched_again_only_by_a_trusted_worker(tmp_path: Path) -> None:
    async with running_api(tmp_path / "keys") as api:
        addresses = [(await api.worker(name)).address for name in ("trent", "alice")]
    async with running_api(tmp_path / "root", trusted_worker=tuple(addresses)) as api:
        await submit(api, trusted_only=True)
        trent, alice, mallory = [await scraper(api, name) for name in ("trent", "alice", "mallory")]
        assert (await report(api, trent, *await take(api, trent), [RIGHT]))["status"] == "pending"
        assert "grants" not in await mallory.poll(want=1)
        assert (await report(api, alice, *await take(api, alice), [RIGHT]))["status"] == "completed"


async def passed_checks(api: ApiHarness) -> dict[str, int]:
    workers = (await api.operator.get("/v1/workers")).data["items"]
    return {item["address"]: item.get("found_right", 0) for item in workers}


async def test_page_without_values_is_fetched_again(tmp_path: Path) -> None:
    """A worker that skips the browser, or that gets a portal, stores a genuine page without the fields."""
    async with running_api(tmp_path) as api:
        (task,) = await submit(api)
        portal, alice, bob = [await scraper(api, name) for name in ("portal", "alice", "bob")]
        await report(api, portal, *await take(api, portal), [{"title": None, "price": None}], b"<p>Sign in</p>")
        assert [await fetch(api, alice), await fetch(api, bob)] == ["pending", "completed"]
        assert await read_rows(api, task) == [RIGHT]


@pytest.mark.parametrize("is_paid", [True, False])
def test_result_paid_by_voucher_is_not_fetched_again(is_paid: bool) -> None:
    """The root accepted this result before a restore, so a second fetch would be paid twice."""
    item = DoneItem(task="", fence=1, cid=raw_cid(TEA), size_bytes=0, accepted=is_paid)
    task = CheckedTask(kind="scrape", urls=(), spec=SPEC, requires=Requires(), on_channels=True)
    actual = cross_check(item, task, [RIGHT], worker="alice", others={"bob"})
    assert (actual.waits is None) is is_paid
