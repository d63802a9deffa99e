"""Data stored in formats 2 to 8 opens whole, and its paused crawls resume."""

from __future__ import annotations

import csv
import hashlib
import json
import os
import re
import sqlite3
import time
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from eth_hash.auto import keccak

from harness.preloaded import run
from harness.scene import AWAIT_NOBODY, Root, Scene, until
from rendezvous.ledger.backup import restore
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.money.ops import IntentKind, TxState
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.reader import LedgerReader
from tests.upgrade import store_crawls as recorded
from tests.upgrade.recordings import extract_recording
from tests.upgrade.snapshot import Snapshot, check, skip_downtime, without_new_fields

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
#: The recording of a ledger and the start of a test take less than this together.
MAX_UPTIME_S = 600
#: The formats that were recorded with ``--exports``.
WITH_EXPORTS = ("format_4", "format_5", "format_6", "format_7", "format_8")
#: The formats that were recorded with ``--rpc``.
WITH_PAYMENTS = ("format_3", *WITH_EXPORTS)
PAUSED_CRAWLS = {"format_2": recorded.PAUSED_CRAWL, **dict.fromkeys(WITH_PAYMENTS, recorded.LOGIN_CRAWL)}


@pytest.fixture(params=PAUSED_CRAWLS)
def release(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def shop(release: str) -> Iterator[recorded.Shop]:
    def bind() -> recorded.Shop | None:
        try:
            return recorded.Shop(expire=PAUSED_CRAWLS[release] is recorded.LOGIN_CRAWL)
        except OSError:  # a parallel test has the port
            return None

    with until(bind, f"{recorded.SITE} to be free") as server:
        yield server


def _unpack(name: str, directory: Path) -> Path:
    extract_recording(name, directory)
    return directory


def _restore(dump: Path, database: str) -> None:
    engine = open_engine(database)
    restore(engine, dump)
    with engine.begin() as connection:  # the recorded yearly schedule has become due since, and would add a job
        connection.exec_driver_sql("UPDATE schedules SET wake_at = wake_at + 1e9")
        connection.exec_driver_sql("UPDATE job_cookies SET saved_at = saved_at + 1e9")  # they expire after a year
    engine.dispose()


def _start_root(scene: Scene, home: Path, *options: str) -> Root:
    (home / recorded.ROOT_DATA).rename(scene.directory / "root-data")
    root = scene.root(*recorded.ROOT_OPTIONS, *options, waits=AWAIT_NOBODY)  # the recorded workers never return
    if home.name == "postgresql":  # its ledger was restored
        run("swarm-root", "recovery", "confirm", "--yes", "--data", str(root.data), *options).check_returncode()
    return root


def _check_responses(root: Root, home: Path) -> None:
    responses = json.loads((home / "responses.json").read_text())
    unfinished = {job["id"] for job in responses["/v1/jobs"]["items"] if not job["done"]}
    for path, expected in responses.items():
        response = without_new_fields(root.api.call("GET", path).ok(), expected)
        if path == "/v1/tasks":
            # The root extends the deadlines of unfinished jobs by its downtime. Most ledgers are from the future.
            for task, before in zip(response["items"], expected["items"], strict=True):
                age_s = time.time() - before["created_at"]
                if before["job"] in unfinished and age_s > 0:
                    extension_s = task.pop("expires_at") - before.pop("expires_at")
                    assert age_s - MAX_UPTIME_S < extension_s <= age_s
        assert response == expected, path


def _check_resume(scene: Scene, home: Path, shop: recorded.Shop, release: str, *options: str) -> None:
    output = home / "tea.csv"
    [resume_file] = home.glob("state/swarm/crawls/*")
    [spool] = home.glob("state/swarm/outputs/*")
    # The spool's name depends on the output's path. Name it as the release would have in this directory.
    key = [resume_file.read_text().strip(), os.path.realpath(output), "csv"]
    spool = spool.rename(spool.with_name(hashlib.sha256(repr(key).encode()).hexdigest()[:32]))
    spool.touch()

    env = {**recorded.home_environment(home), "SWARM_PROFILE": str(scene.directory / "profile.json")}
    result = run("swarm", *PAUSED_CRAWLS[release], *options, "-o", str(output), env=env)

    assert result.returncode == 0, result.stderr
    titles = [row["title"] for row in csv.DictReader(output.read_text().splitlines())]
    assert sorted(titles) == [*recorded.BEFORE_PAUSE, *recorded.AFTER_PAUSE]
    requests = [path for path in shop.requests if path != "/robots.txt"]
    expected = {"/more", *(f"/tea/{name}" for name in recorded.AFTER_PAUSE)}
    if release not in ("format_2", "format_3"):  # later jobs verify each new login on the start page
        expected.add("/")
    assert set(requests) - {"/login"} == expected
    # The stored session opens the first page. If it then expires, the stored password renews it.
    assert (requests[0], requests.count("/more"), shop.logins) == ("/more", 1, 1 if shop.expire else 0)
    assert not resume_file.exists()
    assert not spool.exists()


def _read_json_lines(scene: Scene, *arguments: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in scene.swarm(*arguments).splitlines()]


def _check_rendered_and_paid_jobs(root: Root, home: Path, *options: str) -> None:
    jobs = {job["name"]: job["id"] for job in _read_json_lines(root.scene, "ls", "--json")}
    _check_rendered_job(root.scene, jobs["rendered"])
    _check_paid_jobs(root, home, jobs, *options)


def _check_rendered_job(scene: Scene, job: str) -> None:
    """Check that a rendered job keeps its rows, its DOM and its response."""
    archive = scene.directory / "app.warc"

    assert [row["title"] for row in _read_json_lines(scene, "results", job)] == ["Rooibos"]
    assert [row["name"] for row in _read_json_lines(scene, "parse", job, "-e", "name=h1::text")] == ["Rooibos"]
    scene.swarm("results", job, "-o", str(archive))
    response, _, dom = archive.read_text().partition("WARC-Type: conversion")
    assert recorded.APP in response
    assert "<h1>Rooibos</h1>" in dom


def _check_paid_jobs(root: Root, home: Path, jobs: Mapping[str, str], *options: str) -> None:
    """Check that paid jobs keep their payments, receipts and vouchers."""
    scene = root.scene
    worker_data, receipts = home / "data/task-swarm/worker", scene.directory / "receipts.jsonl"
    worker = json.loads((worker_data / "eth.key").read_text())["address"]
    payer = json.loads((root.data / "contract.json").read_text())["payer"]
    for name, titles, is_paid in (
        ("paid-by-task", recorded.BEFORE_PAUSE, True),
        ("paid-by-channel", recorded.AFTER_PAUSE, False),
    ):
        job = jobs[name]
        rows = _read_json_lines(scene, "results", job)
        assert tuple(sorted(row["title"] for row in rows)) == titles
        for row in rows:
            task = root.api.task(row["_task"])
            payment = (task["assignee"], int(task["reward_wei"]), "on_chain" in task, "paid" in task)
            assert payment == (worker, recorded.REWARD_WEI, True, is_paid)
        scene.swarm("receipt", "--job", job, "-o", str(receipts))
        assert re.search(rf"{worker}.* 0\.003 ?eth", scene.swarm("verify", str(receipts), "--signer", payer))

    earned = str(len(recorded.AFTER_PAUSE) * recorded.REWARD_WEI)
    [channel] = json.loads(run("swarm-root", "channel", "list", "--json", "--data", str(root.data), *options).stdout)
    assert (channel["worker"], channel["earned_wei"], channel["locked_wei"], channel["redeemed_wei"]) == (
        worker,
        earned,
        earned,
        "0",
    )
    [voucher] = json.loads(run("swarm-worker", "redeem", "--show", "--data", str(worker_data)).stdout)
    assert (voucher["requester"], voucher["worker"], voucher["cumulative_wei"]) == (payer, worker, earned)


def _check_unmined_transaction(home: Path, ledger: str) -> None:
    """Check that a transaction that is not mined keeps its nonce, its signature and its items."""
    [pending] = json.loads((home / "unmined.json").read_text())
    payer = json.loads((home / recorded.ROOT_DATA / "contract.json").read_text())["payer"]
    engine = open_engine(ledger)
    migrate(engine)

    backlog = MoneyReader(LedgerReader(engine, hooks=())).backlog(payer, now=0)

    engine.dispose()
    assert backlog is not None
    [transaction] = [one for one in backlog.transactions if one.state in (TxState.SIGNED, TxState.SENT)]
    assert transaction.nonce == int(pending["nonce"], 16) == backlog.sender.next_nonce - 1
    assert f"0x{transaction.data.hex()}" == pending["input"]
    assert [f"0x{keccak(attempt.raw).hex()}" for attempt in transaction.attempts] == [pending["hash"]]
    assert [(item.kind, item.amount_wei) for item in transaction.intents] == [(IntentKind.CREATE, recorded.REWARD_WEI)]


def _check_job_archive(root: Root, home: Path) -> None:
    """Check that a job archive keeps its rows, its pages and its signature."""
    scene = root.scene
    archive = str(home / "job.car")
    signer = root.join_link.rpartition(".")[2]

    assert [row["title"] for row in _read_json_lines(scene, "results", archive)] == list(recorded.BEFORE_PAUSE)
    names = [row["name"] for row in _read_json_lines(scene, "parse", archive, "-e", "name=h1::text")]
    assert names == list(recorded.BEFORE_PAUSE)
    worker = json.loads((home / "data/task-swarm/worker/eth.key").read_text())["address"]
    assert worker in scene.swarm("verify", archive, "--signer", signer)


def test_tasks_in_every_state_survive_on_sqlite(release: str, tmp_path: Path) -> None:
    ledger = str(_unpack(f"{release}.tar.xz", tmp_path) / "ledger.sqlite")
    engine = open_engine(ledger)
    migrate(engine)
    engine.dispose()
    check(Snapshot.read(HERE / f"{release}.snapshot.jsonl.gz"), ledger)


def test_tasks_in_every_state_survive_on_postgresql(release: str, postgres_database: str) -> None:
    _restore(HERE / f"{release}.pgdump", postgres_database)
    check(Snapshot.read(HERE / f"{release}.pgdump.snapshot.jsonl.gz"), postgres_database)


def test_crawls_schedules_payments_and_archives_survive_on_sqlite(release: str, scene: Scene) -> None:
    home = _unpack(f"{release}.crawls.tar.xz", scene.directory) / "sqlite"
    skip_downtime(str(home / recorded.ROOT_DATA / "ledger.sqlite"))
    root = _start_root(scene, home)

    _check_responses(root, home)
    if release in WITH_PAYMENTS:
        _check_rendered_and_paid_jobs(root, home)
    if release in WITH_EXPORTS:
        _check_job_archive(root, home)


@pytest.mark.parametrize("release", WITH_EXPORTS)
def test_a_transaction_that_is_not_mined_survives_on_sqlite(release: str, tmp_path: Path) -> None:
    home = _unpack(f"{release}.crawls.tar.xz", tmp_path) / "sqlite"
    _check_unmined_transaction(home, str(home / recorded.ROOT_DATA / "ledger.sqlite"))


def test_local_jobs_have_sizes_and_can_be_deleted(tmp_path: Path) -> None:
    home = _unpack("format_2.crawls.tar.xz", tmp_path) / "sqlite"
    env = {**recorded.home_environment(home), "SWARM_PROFILE": str(tmp_path / "profile.json")}
    jobs = [json.loads(line) for line in run("swarm", "ls", "--json", env=env).stdout.splitlines()]
    assert all(job["size_bytes"] for job in jobs if job["counts"].get("completed"))
    run("swarm", "schedule", "remove", "tea", env=env).check_returncode()
    assert "pass --yes; nothing was deleted" in run("swarm", "rm", jobs[-1]["id"], env=env).stderr

    result = run("swarm", "rm", "--yes", *(job["id"] for job in jobs), env=env)

    assert (result.returncode, result.stdout.split()[0]) == (1, "deleted"), result.stderr
    assert "has not finished" in result.stderr
    with closing(sqlite3.connect(home / recorded.ROOT_DATA / "ledger.sqlite")) as ledger:
        assert ledger.execute("PRAGMA auto_vacuum").fetchone() == (1,)
        assert not ledger.execute("SELECT * FROM deleted_jobs").fetchall()


@pytest.mark.xdist_group("recorded-shop")
def test_the_same_command_resumes_a_paused_local_crawl(release: str, scene: Scene, shop: recorded.Shop) -> None:
    home = _unpack(f"{release}.crawls.tar.xz", scene.directory) / "sqlite"
    _check_resume(scene, home, shop, release, *recorded.LOCAL_OPTIONS)


@pytest.mark.xdist_group("recorded-shop")
def test_crawls_and_payments_survive_and_a_crawl_resumes_on_postgresql(
    release: str, scene: Scene, shop: recorded.Shop, postgres_database: str
) -> None:
    home = _unpack(f"{release}.crawls.tar.xz", scene.directory) / "postgresql"
    _restore(home / "ledger.pgdump", postgres_database)
    if release in WITH_EXPORTS:
        _check_unmined_transaction(home, postgres_database)
    skip_downtime(postgres_database)
    root = _start_root(scene, home, "--ledger", postgres_database)

    _check_responses(root, home)
    if release in WITH_PAYMENTS:
        _check_rendered_and_paid_jobs(root, home, "--ledger", postgres_database)
    scene.worker(root, "--allow-private", "on", "--p2p", "off", name="alice", link=root.url)
    _check_resume(scene, home, shop, release)


@pytest.mark.xdist_group("recorded-shop")
@pytest.mark.parametrize("release", WITH_EXPORTS)
@pytest.mark.usefixtures("shop")
def test_a_repeated_crawl_updates_a_markdown_folder(
    release: str, scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = _unpack(f"{release}.crawls.tar.xz", scene.directory) / "sqlite"
    folder = home / "docs"
    before = {file.name: file.read_text() for file in folder.glob("tea/*")}
    assert before.keys() == {f"{name}.md" for name in recorded.BEFORE_PAUSE}
    monkeypatch.setitem(recorded.LINKS, "/", ["/tea/assam", "/tea/ceylon", "/tea/matcha"])
    env = {**recorded.home_environment(scene.directory), "SWARM_PROFILE": str(scene.directory / "profile.json")}

    result = run("swarm", *recorded.MARKDOWN_CRAWL, *recorded.LOCAL_OPTIONS, "-o", f"{folder}/", env=env)

    assert result.returncode == 0, result.stderr
    assert {file.name: file.read_text() for file in folder.glob("tea/*")} == {
        "assam.md": before["assam.md"],
        "ceylon.md": before["ceylon.md"],
        "matcha.md": before["assam.md"].replace("assam", "matcha"),
    }
