"""A ledger that goes back without ``swarm-root restore``, with real processes, Hardhat and PostgreSQL."""

from __future__ import annotations

import contextlib
import json
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from functools import partial

import pytest

from harness.payments import REWARD, Paid, paying_on
from harness.preloaded import run
from harness.scene import AWAIT_NOBODY, Root, Scene, Worker, noop, until
from harness.services.hardhat import Hardhat
from harness.services.postgres import postgres_cluster, running_standby
from tests.acceptance.test_away import swarm_root

pytestmark = pytest.mark.slow

TASKS = 10
LOCAL = ("--p2p", "off")


@pytest.fixture
def paid(hardhat: Hardhat, scene: Scene) -> Iterator[Paid]:
    with paying_on(hardhat, scene.directory) as set_up:
        yield set_up


def list_alerts(root: Root) -> set[str]:
    reply = root.api.call("GET", "/v1/alerts")
    return {alert["code"] for alert in reply.ok()["items"]} if reply.status == 200 else {"unavailable"}


def confirm_after_alert(root: Root, code: str, *ledger: str) -> None:
    """Wait for an alert, and confirm access. Until then, the operator's key may be unable to list the alerts."""
    confirm = partial(run, "swarm-root", "recovery", "confirm", "--yes", "--data", str(root.data), *ledger)

    def is_listed() -> bool:
        alerts = list_alerts(root)
        if "unavailable" in alerts:
            confirm()
        return code in alerts

    until(is_listed, f"the alert {code}", guard=[root.process])
    confirm().check_returncode()


def copy_directory(root: Root) -> Callable[[], None]:
    """Copy a root's data directory while it is stopped, and return a function that puts the copy back."""
    copy = root.data.with_name("copy")
    root.process.stop()
    shutil.copytree(root.data, copy)
    root.start()

    def put_back() -> None:
        root.kill()
        shutil.rmtree(root.data)
        shutil.copytree(copy, root.data)
        root.start()

    return put_back


def check_paid_job_balances(
    scene: Scene,
    paid: Paid,
    settle: str,
    *,
    take_copy: Callable[[Root], Callable[[], None]] = copy_directory,
    ledger: tuple[str, ...] = (),
) -> None:
    """Have alice do a paid job, take the ledger back to before that, and start bob before alice returns.

    Args:
        take_copy: Copies the root's ledger, and returns a function that makes the root use the copy.
        ledger: The options that select the ledger.
    """
    root = scene.root(*paid.options, *ledger, waits=AWAIT_NOBODY)
    location = ("--data", str(root.data), *ledger)
    tasks = [noop(more={"reward_wei": str(REWARD)}) for _ in range(TASKS)]
    job = root.api.submit(tasks, settle=settle, budget_wei=str(TASKS * REWARD))["job"]

    def wait_for_all(mark: str) -> None:
        until(lambda: all(task.get(mark) for task in root.api.tasks_of(job)), f"{mark} tasks", guard=[root.process])

    def pay_out() -> None:
        assert root.api.wait_done(job)["counts"] == {"completed": TASKS}
        wait_for_all("on_chain")
        if settle == "channel":
            swarm_root("channel", "pay", "--all", "--yes", *location, *paid.options[:6])
        wait_for_all("paid")

    link = root.join_link  # a later invite would be lost
    # Otherwise, it would be left to chance whether the copy has the key.
    until(lambda: root.process.events("sender_claimed"), "the claim on the key", guard=[root.process])
    go_back = take_copy(root)
    alice = scene.worker(root, *LOCAL, name="alice", link=link)
    pay_out()
    alice.process.stop()
    go_back()
    confirm_after_alert(root, "recovery_waits", *ledger)
    bob = scene.worker(root, *LOCAL, name="bob")
    until(lambda: root.process.events("grace_period_ended"), "the end of the grace period", guard=[root.process])

    refused = run("swarm-root", "wallet", "resume", *location, *paid.options[:6])
    assert (refused.returncode, "swarm-root recovery" in refused.stderr) == (2, True)
    assert not any("wallet resume" in alert["hint"] for alert in root.process.events("alert_began"))
    assert root.api.job(job)["counts"] == {"pending": TASKS}

    alice.start()
    confirm_after_alert(root, "ledger_went_back", *ledger)
    pay_out()
    assert [paid.ether(worker.address or "") for worker in (alice, bob)] == [TASKS * REWARD, 0]
    assert bob.process.events("task_completed") == []
    until(lambda: list_alerts(root) == {"ledger_went_back"}, "the other alerts to end", guard=[root.process])
    assert root.api.call("GET", f"/v1/jobs/{job}/cost").ok()["cost_wei"] == str(TASKS * REWARD)
    report = json.loads(swarm_root("recovery", "--json", *location))
    assert (report["recovered"], report["cost_wei"]) == ({"count": TASKS, "wei": str(TASKS * REWARD)}, "0")
    assert len(root.process.events("recovery_began")) <= 1


@pytest.mark.parametrize("settle", ["task", "channel"])
def test_paid_job_balances_after_a_copied_directory_is_put_back(scene: Scene, paid: Paid, settle: str) -> None:
    check_paid_job_balances(scene, paid, settle)


@pytest.mark.parametrize("settle", ["task", "channel"])
def test_paid_job_balances_after_a_copy_without_the_key_is_put_back(scene: Scene, paid: Paid, settle: str) -> None:
    def take_copy(root: Root) -> Callable[[], None]:
        put_back = copy_directory(root)
        with contextlib.closing(sqlite3.connect(root.data.with_name("copy") / "ledger.sqlite")) as ledger, ledger:
            ledger.execute("DELETE FROM senders")  # as if the root had not reached the chain yet
        return put_back

    check_paid_job_balances(scene, paid, settle, take_copy=take_copy)


@pytest.mark.postgres
@pytest.mark.parametrize("settle", ["task", "channel"])
def test_paid_job_balances_after_an_asynchronous_standby_is_promoted(scene: Scene, paid: Paid, settle: str) -> None:
    with postgres_cluster(durable=False) as primary:
        database = primary.new_database().rpartition("/")[2]
        with running_standby(primary) as standby:

            def stop_standby(_root: Root) -> Callable[[], None]:
                until(lambda: standby.execute("SELECT 1 FROM tasks", database), "the job to reach the standby")
                standby.stop()
                return fail_over

            def fail_over() -> None:
                primary.crash()
                standby.start()
                standby.execute("SELECT pg_promote()")

            url = f"postgresql://root@127.0.0.1:{primary.port},127.0.0.1:{standby.port}/{database}"
            check_paid_job_balances(scene, paid, settle, take_copy=stop_standby, ledger=("--ledger", url))
            primary.start()  # so that its settings can be reset


def finish_job(root: Root, tasks: int) -> str:
    job: str = root.api.submit([noop() for _ in range(tasks)])["job"]
    assert root.api.wait_done(job)["counts"] == {"completed": tasks}
    return job


def restart(worker: Worker) -> None:
    worker.start()
    until(lambda: worker.process.events("session_opened"), f"{worker.name} to connect", guard=[worker.process])


def test_vanished_job_is_reported_when_its_worker_returns_although_the_ledger_has_advanced(scene: Scene) -> None:
    root = scene.root(*LOCAL, "--host-rate", "0")
    link = root.join_link
    put_back = copy_directory(root)
    alice = scene.worker(root, *LOCAL, name="alice", link=link)
    finish_job(root, 1)
    root.kill()
    root.start()
    lost = finish_job(root, 1)
    assert list_alerts(root) == set()
    alice.process.stop()

    put_back()
    scene.worker(root, *LOCAL, name="bob")
    finish_job(root, 10)
    assert (root.api.call("GET", f"/v1/jobs/{lost}").status, list_alerts(root)) == (404, set())

    restart(alice)
    confirm_after_alert(root, "ledger_went_back")
    until(lambda: list_alerts(root) == {"ledger_went_back"}, "the alert", guard=[root.process])
    assert "its ledger went back" in " ".join(swarm_root("recovery", "--data", root.data).split())
    finish_job(root, 1)


def test_restored_root_stops_the_original_without_peers_unless_it_is_for_inspection(scene: Scene) -> None:
    original = scene.root(*LOCAL)
    job = original.api.submit([noop()])["job"]
    swarm_root("backup", scene.directory / "backup", "--data", original.data)

    swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "copy-data", "--inspect")
    copy = scene.root(name="copy")
    assert (copy.api.job(job)["counts"], copy.ready["peer_id"]) == ({"pending": 1}, None)
    assert copy.api.call("GET", "/v1/status").ok()["paused"]
    settings = json.loads(copy.api.call("GET", "/settings").raw)
    assert original.api.call("POST", "/v1/successor", settings).status == 409

    swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")
    swarm_root("recovery", "confirm", "--yes", "--data", scene.directory / "second-data")
    scene.root(*LOCAL, name="second")
    until(lambda: original.process.code == 2, "the original to exit")
