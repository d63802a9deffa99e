"""The states that the dashboard shows for payments, jobs and workers. These tests need no browser."""

import html
import re
import uuid
from urllib.parse import quote

import pytest

from harness.api import running_api
from harness.chain.pay_world import REWARD
from harness.sites import open_site, reply
from rendezvous.api.payments_off import update_owed_alert, watch_owed_rewards
from rendezvous.ledger.models.admin_ops import FailByHand
from swarm.eth.amounts import format_eth
from tests.rendezvous.api.test_public_status import complete_task
from tests.rendezvous.chain.test_reconciler import fake_reconciler, run_one, submit_one
from tests.rendezvous.dashboard.test_input import post
from tests.rendezvous.dashboard.test_login import log_in


async def read_text(browser, path):
    """Return a page's text. Live pages are cached by URL, so each request gets its own."""
    async with browser.get(path, params={"request": uuid.uuid4().hex}) as response:
        assert response.status == 200
        return " ".join(html.unescape(re.sub("<[^>]+>", " ", await response.text())).split())


async def submit(caller, name):
    tasks = [{"kind": "noop", "urls": [f"http://tea.example/{quote(name)}"]}]
    return (await caller.post("/v1/tasks", {"tasks": tasks, "name": name})).data


async def test_cancelled_job_is_neither_finished_nor_paused(tmp_path):
    async with running_api(tmp_path) as api, await log_in(api, api.operator.key) as browser:
        job = (await submit(api.operator, "teas"))["job"]
        await api.operator.post(f"/v1/jobs/{job}/pause")
        assert (await api.operator.get("/v1/status")).data["paused"]
        await api.operator.post(f"/v1/jobs/{job}/cancel")

        for path in ("/", "/jobs", f"/jobs/{job}", "/search?q=tea"):
            text = await read_text(browser, path)
            assert re.search("teas (job )?cancelled", text)
            assert not re.search("paused|Paused|Resume", text)
        assert not (await api.operator.get("/v1/status")).data.get("paused")


async def test_audit_log_has_an_operators_cancellations_and_retries(tmp_path):
    async with running_api(tmp_path) as api, await log_in(api, api.operator.key) as browser:
        alice = await api.requester("alice")
        await alice.post(f"/v1/jobs/{(await submit(alice, 'own'))['job']}/cancel")
        submitted = await submit(alice, "teas")
        job, task = submitted["job"], submitted["tasks"][0]["id"]
        await api.server.ledger.call(FailByHand(tasks=(task,), who="bob", reason="http_4xx"))
        await post(browser, "/failed/http_4xx")
        assert "1 task requeued" in await read_text(browser, "/failed")
        for _ in range(2):
            await api.operator.post(f"/v1/jobs/{job}/cancel")
        entries = (await api.operator.get("/v1/admin/acts")).data["items"]

    assert [(one["act"], one["subject"]) for one in entries if one["who"] != "bob"] == [
        ("cancelled", f"job {job}"),
        ("retried", f"task {task}"),
    ]


async def test_workers_done_is_the_roots_count(tmp_path):
    async with running_api(tmp_path) as api, await log_in(api, api.operator.key) as browser:
        worker = await api.worker("alice")
        for _ in range(3):
            await complete_task(api, worker)
        await worker.poll(stats={"tasks_done": 0})  # as after a restart

        assert " ready 3 0" in await read_text(browser, "/")
        async with browser.get("/workers") as response:
            assert 'data-name="Done">3<' in await response.text()


async def test_search_ignores_the_case_of_any_letter(tmp_path, database):
    async with running_api(tmp_path, ledger=database) as api:
        for name in ("Café shop", "Cafe shop", "Чай"):
            await submit(api.operator, name)

        for text, name in (("CAFÉ", "Café shop"), ("cafe\u0301 S", "Café shop"), ("CAFE", "Cafe shop"), ("чАЙ", "Чай")):
            matches = (await api.operator.get(f"/v1/search?q={quote(text)}")).data["matches"]
            assert [match["name"] for match in matches] == [name]


@pytest.mark.slow
async def test_preview_drops_a_page_without_a_required_field(tmp_path):
    form = {"name-0": "title", "selector-0": "h1::text", "name-1": "price", "selector-1": "b::text", "require": "price"}
    async with running_api(tmp_path, allow_private=True) as api, await log_in(api, api.operator.key) as browser:
        with open_site({"/": reply(b"<h1>Oolong</h1>", headers={"Content-Type": "text/html"})}) as site:
            response = await post(browser, "/start", url=site.url, do="preview", **form)

        assert "No rows found" in await response.text()


@pytest.mark.slow
async def test_owed_rewards_stay_visible_when_payments_are_off(tmp_path):
    async with fake_reconciler(tmp_path) as (chain, ledger, reconciler):
        await reconciler.sweep()
        await submit_one(ledger)
        await run_one(ledger)
        for _ in range(6):
            await reconciler.sweep()
            chain.mine()
        for _ in range(2):
            await submit_one(ledger)
            await run_one(ledger)
    paid, owed = format_eth(REWARD), format_eth(2 * REWARD)

    async with (
        running_api(tmp_path, ledger=str(tmp_path / "l.sqlite")) as api,
        await log_in(api, api.operator.key) as browser,
    ):
        await update_owed_alert(api.server)
        overview, money = await read_text(browser, "/"), await read_text(browser, "/money")
        status = (await api.operator.get("/v1/status")).data

    for text in (overview, money):
        assert f"Workers are owed {owed}, but payments are off" in text
    assert " Money " in overview
    assert f"Balance – unknown Paid to workers {paid} in final blocks Pending {owed}" in money
    assert status["pending_wei"] == str(2 * REWARD)


async def test_swarm_that_never_paid_has_no_money_page(tmp_path):
    async with running_api(tmp_path) as api, await log_in(api, api.operator.key) as browser:
        await watch_owed_rewards(api.server)

        assert "No problems" in await read_text(browser, "/")
        assert "Money" not in await read_text(browser, "/")
