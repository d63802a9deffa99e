"""Commands that were interrupted under an earlier release resume, and write each row once."""

from __future__ import annotations

import csv
import io
import json
import re
import sqlite3
import subprocess
import zipfile
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import duckdb
import psycopg
import pytest
from psycopg.rows import dict_row
from warcio.archiveiterator import ArchiveIterator

import swarm
from harness.scene import Root, Scene, until
from harness.services.postgres import find_binary
from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.client import Client
from tests.upgrade import store_commands as recorded
from tests.upgrade.recordings import extract_recording
from tests.upgrade.store_commands import PAGES, SITE, Command
from tests.upgrade.store_crawls import ROOT_OPTIONS, WORKER_OPTIONS

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("recorded-commands")]

FORMATS = range(1, 9)
RELEASES = [pytest.param(data_format, id=f"format_{data_format}") for data_format in FORMATS]
#: The list page and the number of each item, in the site's order.
ITEMS = [(SITE + page, item) for page, items in PAGES.items() for item in items]


def list_marks(data_format: int, command: Command, output: str) -> list[pytest.MarkDecorator]:
    """CI resumes each command from its first and its latest format. The formats between them wait for a release."""
    marks = [pytest.mark.postgres] if output == recorded.POSTGRESQL else []
    if command.since < data_format < FORMATS[-1]:
        marks.append(pytest.mark.exhaustive)
    return marks


#: pytest reorders tests that share a module-scoped parameter. Each case is unique, so that it groups them only by
#: format and starts each root once.
INTERRUPTED = [
    pytest.param(
        data_format,
        (data_format, command, output),
        marks=list_marks(data_format, command, output),
        id=f"format_{data_format}-{command.name}-{output}",
    )
    for data_format in FORMATS
    for command in recorded.COMMANDS
    for output in command.outputs
    if command.since <= data_format
]


@pytest.fixture(scope="module")
def shop() -> Iterator[recorded.Shop]:
    def bind() -> recorded.Shop | None:
        try:
            return recorded.Shop()
        except OSError:  # a parallel test has the port
            return None

    with until(bind, f"{SITE} to be free") as server:
        yield server


@pytest.fixture(scope="module")
def root(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, shop: recorded.Shop
) -> Iterator[Root]:
    """Today's root and worker, on the data of the release whose format is the parameter."""
    directory = tmp_path_factory.mktemp("release")
    extract_recording(f"format_{request.param}.commands.tar.xz", directory)
    with Scene(directory) as scene:
        started = scene.root(*ROOT_OPTIONS)
        scene.worker(started, *WORKER_OPTIONS, name="bob")
        yield started


def enter(home: Path, root: Root, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(home)
    monkeypatch.setenv("XDG_STATE_HOME", str(home))
    monkeypatch.setenv("SWARM_PROFILE", str(root.scene.directory / "profile.json"))


def list_jobs(root: Root) -> dict[str, str]:
    return {job["id"]: job.get("name", "") for job in root.api.call("GET", "/v1/jobs").ok()["items"]}


def read_rows(output: str, database: str) -> list[dict[str, Any]]:
    """Read an output with an independent library. Tables are sorted like the site."""
    if output == recorded.POSTGRESQL:
        with psycopg.connect(database, row_factory=dict_row) as server:
            return sorted(
                server.execute("SELECT * FROM pages"), key=lambda row: (row["_url"], len(row["name"]), row["name"])
            )
    path = Path(output)
    if path.suffix == ".sqlite":
        with closing(sqlite3.connect(path)) as file:
            file.row_factory = sqlite3.Row
            return [dict(row) for row in file.execute("SELECT * FROM pages ORDER BY _url, length(name), name")]
    if path.suffix == ".parquet":
        with duckdb.connect() as connection:
            table = connection.read_parquet(output)
            return [dict(zip(table.columns, row, strict=True)) for row in table.fetchall()]
    if path.suffix == ".jsonl":
        return [json.loads(line) for line in path.read_text().splitlines()]
    if path.suffix == ".json":
        return list(json.loads(path.read_text()))
    if output == recorded.EXCEL:
        return list(csv.DictReader(path.read_text("utf-16").splitlines(), delimiter="\t"))
    return list(csv.DictReader(path.read_text().splitlines(), delimiter="\t" if path.suffix == ".tsv" else ","))


def check_rows(command: Command, rows: list[dict[str, Any]]) -> None:
    expected = [{"_url": url, "name": f"Item {item}"} for url, item in ITEMS]
    if command.name == "steps":
        for row, (_, item) in zip(expected, ITEMS, strict=True):
            row |= {"sku": f"SKU-{item}", "_detail_url": f"{SITE}/item/{item}"}
    if command.name == "schema":
        expected = [row for row in expected if row["name"] != recorded.INVALID_NAME]
    assert [{name: row[name] for name in expected[0]} for row in rows] == expected


def check_web_archive(command: Command, output: str) -> None:
    content = Path(output).read_bytes()
    if output.endswith(".wacz"):
        with zipfile.ZipFile(output) as package:
            content = b"".join(package.read(name) for name in package.namelist() if name.startswith("archive/"))
    responses = [
        (record.rec_headers["WARC-Target-URI"].removeprefix(SITE), record.content_stream().read().decode())
        for record in ArchiveIterator(io.BytesIO(content))
        if record.rec_type == "response"
    ]
    paths = list(PAGES)
    if command.name == "steps":
        paths += [f"/item/{item}" for _, item in ITEMS]
    assert sorted(responses) == sorted((path, recorded.render(path)) for path in paths)


def check_markdown(output: str) -> None:
    files = sorted(Path(output).rglob("*.md")) if output.endswith("/") else [Path(output)]
    text = "".join(file.read_text() for file in files)
    assert re.findall(r'^url: "(.*)"', text, re.MULTILINE) == [SITE + page for page in PAGES]
    assert re.findall(r"Teas of shelf (\d)", text) == [page[-1] for page in PAGES]


@pytest.mark.parametrize(("root", "case"), INTERRUPTED, indirect=["root"], scope="module")
def test_an_interrupted_command_writes_each_result_once(
    root: Root,
    case: tuple[int, Command, str],
    *,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    _, command, output = case
    home = command.locate(root.scene.directory, output)
    enter(home, root, monkeypatch)
    jobs = list_jobs(root)
    [job] = [job for job, name in jobs.items() if name == command.name]
    spool = recorded.locate_spool(home, job, output)
    for recorded_spool in home.glob("swarm/outputs/" + "?" * len(spool.name)):  # named after the output's old path
        recorded_spool.rename(spool).touch()
    database = ""
    if output == recorded.POSTGRESQL:
        database = request.getfixturevalue("postgres_database")
        subprocess.run([find_binary("psql"), "-q", "-v", "ON_ERROR_STOP=1", "-f", "table.sql", database], check=True)

    code = run(cli, command.build_arguments(output, database), program="swarm")

    summary = capsys.readouterr().err
    assert code == (4 if command.name == "schema" else 0), summary
    assert list_jobs(root) == jobs
    if ".wa" in output:
        check_web_archive(command, output)
    elif command.name == "markdown":
        check_markdown(output)
    else:
        check_rows(command, read_rows(output, database))
    assert ("Incomplete" in summary) == (command.name == "schema"), summary
    assert not spool.exists()
    assert not list(home.glob("swarm/crawls/*"))


@pytest.mark.parametrize("root", RELEASES, indirect=True)
def test_an_interrupted_submission_creates_no_second_job(
    root: Root, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    enter(root.scene.directory / "submission", root, monkeypatch)
    jobs = list_jobs(root)

    code = run(cli, recorded.build_submission(request.node.callspec.params["root"]), program="swarm")

    printed = capsys.readouterr()
    assert code == 0, printed.err
    assert list_jobs(root) == jobs
    root.api.wait_done(printed.out.strip())
    rows = map(json.loads, root.scene.swarm("results", printed.out.strip()).splitlines())
    assert [row["title"] for row in rows] == [f"Page {page[-1]}" for page in PAGES]


@pytest.mark.parametrize("root", RELEASES[1:], indirect=True)
def test_an_interrupted_python_crawl_resumes(root: Root, monkeypatch: pytest.MonkeyPatch) -> None:
    enter(root.scene.directory / "python", root, monkeypatch)
    jobs = list_jobs(root)

    with Client(root.url, root.operator_key) as client:
        options = recorded.PYTHON_CRAWL_OPTIONS
        rows = list(swarm.crawl(f"{SITE}/list/1", client=client, options=options, **recorded.PYTHON_CRAWL))

    assert list_jobs(root) == jobs
    assert Counter((row["_url"], row["name"]) for row in rows) == {(url, f"Item {item}"): 1 for url, item in ITEMS}
