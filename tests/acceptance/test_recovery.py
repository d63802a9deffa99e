"""Restoring a root from a backup that predates its work and payments, with real Hardhat and Kubo."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from typing import Any

import attrs
import pytest

from harness.payments import BLOCK_MS, REWARD, Paid, paying_on
from harness.preloaded import run
from harness.scene import AWAIT_NOBODY, AWAIT_WORKERS, Root, Scene, Worker, noop, until
from harness.services.hardhat import Hardhat
from harness.services.kubo import running_kubo
from harness.sites import Site, open_site, reply
from harness.vouchers import wait_for_vouchers
from rendezvous.chain.escrow import TaskState
from rendezvous.ledger.policy.recovery import RecoveryWaits
from tests.acceptance.test_away import swarm_root

PAGES = 20
LOCAL = ("--p2p", "off", "--allow-private", "on")
HTML = {"Content-Type": "text/html"}


def build_page(number: int) -> bytes:
    """Build a page that links to two more, so that a crawl finds most pages after its backup."""
    links = "".join(f'<a href="/tea/{n % PAGES}">more</a>' for n in (2 * number + 1, 2 * number + 2))
    script = f"<script>document.body.insertAdjacentHTML('beforeend', '<b>{number} g</b>')</script>"
    return reply(f"<body><h1>Tea {number}</h1>{links}{script}".encode(), headers=HTML)


@attrs.define
class Swarm:
    """A root that stores its results in Kubo, and the site that it crawls."""

    scene: Scene
    site: Site
    options: tuple[str, ...]
    root: Root

    def start_job(self, command: str, *options: str) -> str:
        """Submit a job, and take a backup before it starts."""
        swarm_root("pause", "--why", "backup", "--data", self.root.data)
        urls = [f"{self.site.url}/tea/{n}" for n in range(PAGES if command == "submit" else 1)]
        client = self.scene.start(command, ["swarm", command, *urls, "-e", "title=h1::text", *options])
        (job,) = until(lambda: self.root.api.call("GET", "/v1/jobs").ok()["items"], "the job")
        client.kill()
        swarm_root("backup", self.scene.directory / "backup", "--data", self.root.data)
        swarm_root("resume", "--data", self.root.data)
        return job["id"]

    def restore(self, waits: RecoveryWaits = AWAIT_WORKERS) -> None:
        self.root.kill()
        swarm_root("restore", self.scene.directory / "backup", "--data", self.scene.directory / "second-data")
        swarm_root("recovery", "confirm", "--yes", "--data", self.scene.directory / "second-data")
        self.root = self.scene.root(*self.options, name="second", port=self.root.port, waits=waits)
        swarm_root("resume", "--data", self.root.data)

    def command(self, *arguments: str) -> str:
        return swarm_root(*arguments, "--data", self.root.data)

    def read_report(self) -> Any:
        return json.loads(self.command("recovery", "--json"))

    def list_alerts(self) -> set[str]:
        return {alert["code"] for alert in self.root.api.call("GET", "/v1/alerts").ok()["items"]}

    def wait(self, condition: Any, what: str) -> None:
        until(condition, what, guard=[self.root.process])

    def wait_until_paid(self, job: str) -> None:
        self.wait(lambda: all(task.get("paid") for task in self.root.api.tasks_of(job)), "every task to be paid")

    def finish(self, job: str) -> list[dict[str, str]]:
        """Wait for a job, check that it has the title of every page, and return its rows."""
        assert self.root.api.wait_done(job)["counts"] == {"completed": PAGES}
        rows = [json.loads(line) for line in self.scene.swarm("results", job).splitlines()]
        assert sorted(row["title"] for row in rows) == sorted(f"Tea {n}" for n in range(PAGES))
        return rows

    def check_no_refetches(self) -> None:
        """A worker that is slow to report is asked to check the other's page, once for each start of the root."""
        assert sum(path.startswith("/tea/") for path in self.site.paths) <= PAGES + 2


@pytest.fixture
def paid(hardhat: Hardhat, scene: Scene) -> Iterator[Paid]:
    with paying_on(hardhat, scene.directory) as set_up:
        yield set_up


@pytest.fixture
def swarm(scene: Scene, paid: Paid, needs_kubo: None) -> Iterator[Swarm]:
    pages = {f"/tea/{n}": build_page(n) for n in range(PAGES)}
    with running_kubo(scene.directory / "kubo") as kubo, open_site(pages) as site:
        options = (*paid.options, "--allow-private", "on", "--ipfs", kubo.multiaddr)
        yield Swarm(scene, site, options, scene.root(*options))


def budget(settle: str) -> tuple[str, ...]:
    return "--reward", "0.001eth", "--budget", "0.02eth", "--settle", settle


def pay_out(swarm: Swarm, paid: Paid, job: str, *workers: Worker) -> list[int]:
    """Pay all channels, and return the number of rewards that each worker then has."""
    swarm.wait(lambda: all(task.get("on_chain") for task in swarm.root.api.tasks_of(job)), "the collateral")
    swarm.command("channel", "pay", "--all", "--yes", *paid.options[:6])
    swarm.wait_until_paid(job)
    return [paid.ether(worker.address) / REWARD for worker in workers]


def test_vouchers_of_a_late_worker_are_not_paid_twice(swarm: Swarm, paid: Paid) -> None:
    alice = swarm.scene.worker(swarm.root, *LOCAL, "--keep-results", "off", name="alice")
    job = swarm.start_job("crawl", *budget("channel"))
    wait_for_vouchers(swarm.root, alice, PAGES * REWARD)
    alice.process.stop()
    swarm.restore(AWAIT_NOBODY)
    swarm.wait(lambda: "recovery_waits" in swarm.list_alerts(), "the start of the recovery")
    bob = swarm.scene.worker(swarm.root, *LOCAL, name="bob")
    swarm.wait(lambda: swarm.root.process.events("grace_period_ended"), "the end of the grace period")

    unpaid = swarm.root.api.submit([noop()])["job"]
    assert swarm.root.api.wait_done(unpaid)["counts"] == {"completed": 1}
    assert swarm.root.api.job(job)["counts"] == {"pending": 1}
    swarm.wait(lambda: swarm.list_alerts() == {"recovery_waits", "sender_stopped"}, "both alerts")
    swarm.wait(lambda: swarm.read_report()["is_chain_read"], "the contract's events")
    report = swarm.command("recovery")
    assert f"{alice.address} may hold vouchers for 0.02eth" in report
    assert "Resuming now can cost up to 0.02eth" in report
    assert f"\n  swarm-root recovery resume --data {swarm.root.data}\n" in report

    alice.start()
    swarm.finish(job)
    assert pay_out(swarm, paid, job, alice, bob) == [PAGES, 0]
    (channel,) = json.loads(swarm.command("channel", "list", "--json", *paid.options[4:6]))
    assert (channel["tasks"], channel["earned_wei"]) == (PAGES, str(PAGES * REWARD))
    assert swarm.read_report()["recovered"] == {"count": PAGES, "wei": str(PAGES * REWARD)}
    swarm.wait(lambda: not swarm.list_alerts(), "the alerts to end")


def test_escrow_is_offered_again_only_at_a_stated_cost_and_unknown_escrow_is_released(swarm: Swarm, paid: Paid) -> None:
    alice = swarm.scene.worker(swarm.root, *LOCAL, name="alice")
    job = swarm.start_job("submit", *budget("task"))
    for_nobody = {"reward_wei": str(5 * REWARD), "requires": {"labels": ["nobody"]}}
    lost = [task["id"] for task in swarm.root.api.submit([noop(more=for_nobody) for _ in range(10)])["tasks"]]
    swarm.wait_until_paid(job)
    swarm.wait(lambda: all(paid.state(task) is TaskState.OPEN for task in lost), "the later fundings")
    alice.kill()
    swarm.restore(AWAIT_NOBODY)
    bob = swarm.scene.worker(swarm.root, *LOCAL, name="bob")

    swarm.wait_until_paid(job)
    swarm.wait(lambda: swarm.read_report()["is_chain_read"], "the contract's events")
    refused = run("swarm-root", "recovery", "resume", "--max-cost", "0.019eth", "--data", str(swarm.root.data))
    assert (refused.returncode, "resuming can cost 0.02eth" in refused.stderr) == (2, True)
    assert "0.05eth in escrow for 10 tasks" in swarm.command("recovery", "resume", "--max-cost", "0.02eth")
    swarm.finish(job)
    swarm.wait_until_paid(job)
    assert [paid.ether(worker.address) for worker in (alice, bob)] == [PAGES * REWARD] * 2

    assert paid.ether(paid.chain.contract) == 50 * REWARD
    swarm.command("recovery", "release")
    swarm.wait(lambda: all(paid.state(task) is TaskState.FAILED for task in lost), "the refunds")
    assert "available  0.05eth in the contract" in swarm.command("wallet", "show", *paid.options[:6])
    assert swarm.read_report()["unknown_escrow"] == {}


def test_restored_root_names_the_missing_payment_option(swarm: Swarm, paid: Paid) -> None:
    swarm.start_job("submit", *budget("channel"))
    swarm.options = swarm.options[len(paid.options) :]
    swarm.restore()
    swarm.wait(lambda: "recovery_waits" in swarm.list_alerts(), "the alert")
    assert "paid work waits until it is started with --rpc" in " ".join(swarm.scene.swarm("status").split())
    report = swarm.command("recovery")
    assert "make sure that the root is running with --rpc" in report
    assert max(len(line) for line in report.splitlines() if "--data" not in line) < 80


@pytest.mark.browser
def test_rendered_pages_without_a_voucher_are_paid_to_the_worker_that_fetched_them(swarm: Swarm, paid: Paid) -> None:
    rendering = (*LOCAL, "--render", "on", "--render-tabs", "1")
    bob = swarm.scene.worker(swarm.root, *rendering, "--max-unpaid", "8", name="bob")
    paid.ask("evm_setIntervalMining", 0)  # so that his collateral never becomes final
    job = swarm.start_job("submit", *budget("channel"), "--render", "always", "-e", "weight=b::text")
    swarm.wait(lambda: bob.process.events("work_unpaid"), "bob to stop at --max-unpaid")
    swarm.wait(lambda: "active" not in swarm.root.api.job(job)["counts"], "bob's last results")
    accepted = {task["id"] for task in swarm.root.api.tasks_of(job) if task["status"] == "completed"}
    swarm.restore()
    paid.ask("evm_setIntervalMining", BLOCK_MS)
    alice = swarm.scene.worker(swarm.root, *rendering, name="alice")

    assert sorted(row["weight"] for row in swarm.finish(job)) == sorted(f"{n} g" for n in range(PAGES))
    assignees = {task["id"]: task["assignee"] for task in swarm.root.api.tasks_of(job)}
    assert {assignees[task] for task in accepted} == {bob.address}
    tasks = Counter(assignees.values())
    assert pay_out(swarm, paid, job, alice, bob) == [tasks[alice.address], tasks[bob.address]]
    # A voucher that had to wait for its collateral arrives with a later poll.
    wait_for_vouchers(swarm.root, bob, tasks[bob.address] * REWARD)
    swarm.check_no_refetches()


def test_crawl_fetches_no_page_again_although_a_worker_returns_later(swarm: Swarm) -> None:
    alice, bob = swarm.scene.workers(swarm.root, *LOCAL, "--slots", "1", names=("alice", "bob"))
    job = swarm.start_job("crawl")
    swarm.finish(job)
    bob.process.stop()
    swarm.restore()
    swarm.wait(lambda: alice.process.events("statement_sent"), "alice's statement")
    bob.start()
    swarm.finish(job)
    swarm.check_no_refetches()
