"""Data stored by release 0708ccd opens whole, and its paused crawls resume."""

from __future__ import annotations

import csv
import hashlib
import json
import os
import sqlite3
import tarfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from rendezvous.ledger.backup import restore
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from tests.acceptance.harness import Root, Scene, until
from tests.preloaded import run
from tests.upgrade import store_crawls as recorded
from tests.upgrade.snapshot import Snapshot, check, without_new_fields

HERE = Path(__file__).parent


@pytest.fixture
def shop() -> Iterator[recorded.Shop]:
    def bind() -> recorded.Shop | None:
        try:
            return recorded.Shop()
        except OSError:  # a parallel test has the port
            return None

    with until(bind, f"{recorded.SITE} to be free") as server:
        yield server


def _unpack(name: str, directory: Path) -> Path:
    with tarfile.open(HERE / name) as archive:
        archive.extractall(directory, filter="tar")
    return directory


def _restore(dump: Path, database: str) -> None:
    engine = open_engine(database)
    restore(engine, dump)
    engine.dispose()


def _start_root(scene: Scene, home: Path, *options: str) -> Root:
    (home / recorded.ROOT_DATA).rename(scene.directory / "root-data")
    return scene.root(*recorded.ROOT_OPTIONS, *options)


def _check_responses(root: Root, home: Path) -> None:
    for path, expected in json.loads((home / "responses.json").read_text()).items():
        assert without_new_fields(root.api.call("GET", path).ok(), expected) == expected, path


def _check_resume(scene: Scene, home: Path, shop: recorded.Shop, *options: str) -> None:
    output = home / "tea.csv"
    [resume_file] = home.glob("state/swarm/crawls/*")
    [spool] = home.glob("state/swarm/outputs/*")
    # The spool's name depends on the output's path. Name it as 0708ccd would have in this directory.
    key = [resume_file.read_text().strip(), os.path.realpath(output), "csv"]
    spool = spool.rename(spool.with_name(hashlib.sha256(repr(key).encode()).hexdigest()[:32]))
    spool.touch()

    env = {**recorded.home_environment(home), "SWARM_PROFILE": str(scene.directory / "profile.json")}
    result = run("swarm", *recorded.PAUSED_CRAWL, *options, "-o", str(output), env=env)

    assert result.returncode == 0, result.stderr
    titles = [row["title"] for row in csv.DictReader(output.read_text().splitlines())]
    assert sorted(titles) == [*recorded.BEFORE_PAUSE, *recorded.AFTER_PAUSE]
    assert sorted(set(shop.requests) - {"/robots.txt"}) == ["/more", *(f"/tea/{name}" for name in recorded.AFTER_PAUSE)]
    assert not resume_file.exists()
    assert not spool.exists()


def test_tasks_in_every_state_survive_on_sqlite(tmp_path: Path) -> None:
    ledger = str(_unpack("format_2.tar.xz", tmp_path) / "ledger.sqlite")
    engine = open_engine(ledger)
    migrate(engine)
    engine.dispose()
    check(Snapshot.read(HERE / "format_2.snapshot.jsonl.gz"), ledger)


def test_tasks_in_every_state_survive_on_postgresql(postgres_database: str) -> None:
    _restore(HERE / "format_2.pgdump", postgres_database)
    check(Snapshot.read(HERE / "format_2.pgdump.snapshot.jsonl.gz"), postgres_database)


def test_crawls_and_schedules_survive_on_sqlite(scene: Scene) -> None:
    home = _unpack("format_2.crawls.tar.xz", scene.directory) / "sqlite"
    _check_responses(_start_root(scene, home), home)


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
def test_the_same_command_resumes_a_paused_local_crawl(scene: Scene, shop: recorded.Shop) -> None:
    home = _unpack("format_2.crawls.tar.xz", scene.directory) / "sqlite"
    _check_resume(scene, home, shop, *recorded.LOCAL_OPTIONS)


@pytest.mark.xdist_group("recorded-shop")
def test_crawls_survive_and_resume_on_postgresql(scene: Scene, shop: recorded.Shop, postgres_database: str) -> None:
    home = _unpack("format_2.crawls.tar.xz", scene.directory) / "postgresql"
    _restore(home / "ledger.pgdump", postgres_database)
    root = _start_root(scene, home, "--ledger", postgres_database)
    _check_responses(root, home)
    scene.worker(root, "--allow-private", "on", "--p2p", "off", name="alice")
    _check_resume(scene, home, shop)
