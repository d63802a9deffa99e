"""``-o``: databases, Parquet and what a kill leaves, as somebody sees it who gives the same command again."""

from __future__ import annotations

import itertools
import json
import os
import signal
import sqlite3
import subprocess
import sys
import threading
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import duckdb
import psycopg
import pytest
from moto.server import ThreadedMotoServer
from warcio.archiveiterator import ArchiveIterator
from warcio.cli import main as warcio

from swarm.cli.results import write_rows
from swarm.client import Client
from swarm.content.manifest import Manifest, ResponseHead, UrlOutcome, encode_manifest
from swarm.outputs import save
from tests.command import Swarm
from tests.fake_api import KEY, WORKER, FakeApi
from tests.patience import TEST_TIMEOUT_S
from tests.postgres import Postgres

PROGRAM = (sys.executable, "-c", "from swarm.cli.swarm import main; main()")
#: What is listed at a time, and some.
MANY = 450


@pytest.fixture(autouse=True)
def there(url: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """Where the files are: an empty directory at first."""
    there = tmp_path / "there"
    there.mkdir()
    monkeypatch.chdir(there)
    return there


def finish(swarm: Swarm, door: FakeApi, *records: dict[str, Any]) -> None:
    """A job with a page for each record."""
    before = len(door.tasks)
    swarm("submit", *(f"http://site/{number}" for number in range(len(records))), "-e", "title=h1::text")
    for task, record in zip([*door.tasks][before:], records, strict=True):
        door.finish(task, record)


def in_sqlite(query: str) -> list[tuple[Any, ...]]:
    with sqlite3.connect("pages.sqlite") as connection:
        rows = connection.execute(query).fetchall()
    connection.close()
    return rows


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Any]:
    """The client of an S3 on loopback with the bucket ``tea``, which the environment names."""
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")  # no test asks a cloud for keys
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "none"))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "none"))
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://{}:{}".format(*server.get_host_and_port()))
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "alice")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s3cret")
    client = boto3.client("s3", region_name="us-east-1")
    client.create_bucket(Bucket="tea")
    try:
        yield client
    finally:
        client.close()
        server.stop()


# ── what was begun ────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_table_outlives_a_crawl_of_a_site_that_is_away(swarm: Swarm, door: FakeApi) -> None:
    Path("pages.csv").write_text("title\nSencha\n")
    door.on_submit = lambda _: [door.fail(task, "connect") for task in door.tasks]

    said = swarm("crawl", "https://tea.example/", "-e", "title=h1::text", "-o", "pages.csv")

    assert said.code == 1
    assert "pages.csv stays as it was" in said.err
    assert Path("pages.csv").read_text() == "title\nSencha\n"
    assert swarm("crawl", "https://tea.example/", "-o", "new.csv").code == 1
    assert Path("new.csv").read_text() == "_url\n"


@pytest.mark.parametrize("name", ["pages.jsonl", "pages.csv", "pages.parquet", "pages.sqlite"])
def test_after_a_kill_the_same_command_goes_on_and_has_each_row_once(swarm: Swarm, door: FakeApi, name: str) -> None:
    finish(swarm, door, *({"title": f"page {number}"} for number in range(MANY)))
    asked, silent, over = [0], threading.Event(), threading.Event()
    lock = threading.Lock()

    def fall_silent(_: str) -> None:
        with lock:
            asked[0] += 1
            is_late = asked[0] > 450  # manifests and records of the first 200 have come, and of some more
        if is_late:
            silent.set()
            over.wait()

    door.on_content = fall_silent
    command = subprocess.Popen([*PROGRAM, "results", "-o", name], stderr=subprocess.DEVNULL)
    assert silent.wait(TEST_TIMEOUT_S)
    command.send_signal(signal.SIGKILL)
    command.wait()
    over.set()
    asked_again: list[str] = []
    door.on_content = asked_again.append

    said = swarm("results", "-o", name)

    assert said.code == 0
    assert f"{MANY} rows in {name}" in said.err
    titles = [f"page {number}" for number in range(MANY)]
    found = in_sqlite("SELECT title FROM pages ORDER BY _task") if name.endswith("sqlite") else _titles(name)
    assert [title for (title,) in found] == titles
    read = {door.tasks[task]["result"] for task in [*door.tasks][:200]}
    assert read.isdisjoint(asked_again)
    assert os.listdir() == [name]


def _titles(name: str) -> list[tuple[Any, ...]]:
    kind = {"jsonl": "read_json_auto", "csv": "read_csv_auto", "parquet": "read_parquet"}[name.rpartition(".")[2]]
    with duckdb.connect() as connection:
        return connection.execute(f"SELECT title FROM {kind}('{name}')").fetchall()  # noqa: S608


def test_rows_stand_in_the_order_of_the_list_whenever_their_pages_were_done(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", *(f"http://site/{number}" for number in range(3)), "-e", "title=h1::text")
    left = [*door.tasks]

    def end_the_last(_: str) -> None:
        if left:
            door.finish(left[-1], {"title": str(len(left))})
            left.pop()

    door.on_job_request = end_the_last
    assert swarm("results", "-o", "pages.jsonl").code == 0

    rows = [json.loads(line) for line in Path("pages.jsonl").read_text().splitlines()]
    assert [row["title"] for row in rows] == ["1", "2", "3"]


@pytest.mark.parametrize("name", ["pages.jsonl", "pages.sqlite"])
@pytest.mark.parametrize("options", [(), ("--failed",)])
def test_a_task_that_is_tried_again_meanwhile_has_its_row(
    swarm: Swarm, door: FakeApi, name: str, options: tuple[str, ...]
) -> None:
    finish(swarm, door, *({"title": str(number)} for number in range(MANY)))
    retried, last = [*door.tasks][7], [*door.tasks][-1]
    door.fail(retried, "http_5xx")
    door.tasks[retried] |= {"result": None}
    door.tasks[last] |= {"status": "pending"}
    is_read = threading.Event()

    def look(_: str) -> None:
        if is_read.is_set():  # somebody has said swarm retry
            door.finish(retried, {"title": "at last"})
            door.finish(last, {"title": "last"})

    door.on_content, door.on_job_request = lambda _: is_read.set(), look
    said = swarm("results", "-o", name, *options)

    assert (said.code, f"{MANY} rows in {name}" in said.err) == (0, True), said.err


def test_a_program_saves_a_job_as_the_command_does(swarm: Swarm, door: FakeApi) -> None:
    finish(swarm, door, {"title": "one"}, {"title": "two"})

    with Client("http://door", KEY, transport=door.transport()) as client:
        assert save(client, next(iter(door.jobs)), "pages.csv") == 2

    assert _titles("pages.csv") == [("one",), ("two",)]


# ── databases ─────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_table_has_the_rows_while_the_job_runs(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1", "http://site/2", "-e", "title=h1::text")
    one, two = door.tasks
    door.finish(one, {"title": "one"})
    seen: list[Any] = []

    def look(_: str) -> None:
        if not seen and Path("pages.sqlite").exists():
            try:
                seen.extend(in_sqlite("SELECT title FROM pages"))
            except sqlite3.OperationalError:  # no such column yet
                return
            if seen:
                door.finish(two, {"title": "two"})

    door.on_job_request = look
    assert swarm("results", "-o", "pages.sqlite").code == 0

    assert seen == [("one",)]
    assert in_sqlite("SELECT title FROM pages ORDER BY _url") == [("one",), ("two",)]


def test_a_later_job_renews_its_pages_and_leaves_the_others(swarm: Swarm, door: FakeApi) -> None:
    finish(swarm, door, {"title": "one"}, {"title": "two"})
    swarm("results", "-o", "pages.sqlite")
    finish(swarm, door, {"title": "one, again", "price": 7})

    assert "1 row in pages.sqlite" in swarm("results", "-o", "pages.sqlite").err

    rows = in_sqlite("SELECT _url, title, price FROM pages ORDER BY _url")
    assert rows == [("http://site/0", "one, again", 7), ("http://site/1", "two", None)]


@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_a_page_without_rows_deletes_its_old_rows_and_a_failed_page_does_not(
    swarm: Swarm, door: FakeApi, postgres_database: str, database: str
) -> None:
    output = "pages.sqlite" if database == "sqlite" else postgres_database
    finish(swarm, door, {"title": "one"}, {"title": "two"})
    swarm("results", "-o", output)
    swarm("submit", "http://site/0", "http://site/1", "--each", "li", "-e", "title=::text")
    *_, emptied, failed = door.tasks
    door.finish(emptied, record_count=0)
    door.fail(failed, "http_5xx")

    assert swarm("results", "-o", output).code == 0

    with sqlite3.connect(output) if database == "sqlite" else psycopg.connect(output) as connection:
        assert connection.execute("SELECT title FROM pages").fetchall() == [("two",)]
    connection.close()


@pytest.mark.parametrize("name", ["pages.csv", "pages.json", "pages.parquet", "pages.sqlite"])
def test_a_run_without_values_replaces_an_output_only_when_accepted(swarm: Swarm, door: FakeApi, name: str) -> None:
    finish(swarm, door, *[{"title": "Sencha"}] * 5)
    swarm("results", "-o", name)
    good = Path(name).read_bytes()
    finish(swarm, door, *[{"title": None}] * 5)

    for _ in range(2):  # the second command resumes from the spool
        result = swarm("results", "-o", name)
        assert (result.code, Path(name).read_bytes()) == (6, good)
        assert f"--accept -o {name}" in result.err

    assert "5 rows" in swarm("results", "--accept", "-o", name).err
    assert Path(name).read_bytes() != good


@pytest.mark.parametrize("name", ["pages.csv", "pages.json", "pages.parquet"])
def test_an_empty_run_may_replace_an_empty_file(swarm: Swarm, door: FakeApi, name: str) -> None:
    swarm("submit", "http://site/0", "--each", "li", "-e", "title=::text")
    door.finish(next(iter(door.tasks)), record_count=0)

    assert [swarm("results", "-o", name).code for _ in range(2)] == [0, 0]


def test_a_run_without_values_keeps_the_object_in_a_bucket(swarm: Swarm, door: FakeApi, bucket: Any) -> None:
    finish(swarm, door, {"title": "Sencha"})
    swarm("results", "-o", "s3://tea/pages.csv")
    finish(swarm, door, {"title": None})

    assert swarm("results", "-o", "s3://tea/pages.csv").code == 6
    assert b"Sencha" in bucket.get_object(Bucket="tea", Key="pages.csv")["Body"].read()
    assert swarm("results", "-o", "s3://tea/new.csv").code == 0


def test_a_table_keeps_the_ids_by_which_it_has_each_row_once(swarm: Swarm, door: FakeApi) -> None:
    finish(swarm, door, {"title": "Sencha"}, {"title": "Bancha"})
    for command in (("results",), ("parse", "-e", "title=h1::text")):
        said = swarm(*command, "-o", "pages.sqlite", "--no-ids")
        assert (said.code, "a table needs them" in said.err) == (2, True)
    assert not Path("pages.sqlite").exists()


def test_a_parse_that_finds_nothing_says_in_which_job(swarm: Swarm, door: FakeApi) -> None:
    finish(swarm, door, {"title": "Sencha"})
    (job,) = door.jobs
    assert f"nothing of that is on the pages of the job {job};" in swarm("parse", "-e", "title=h9::text").err


def test_other_fields_go_into_a_table_of_their_own(swarm: Swarm, door: FakeApi) -> None:
    finish(swarm, door, {"title": "one"})

    swarm("results", "-o", "pages.sqlite", "--table", 'my "tea"')

    assert in_sqlite('SELECT title FROM "my ""tea"""') == [("one",)]


def test_values_keep_their_types_in_sqlite_and_names_that_differ_by_case_both_have_a_column(
    swarm: Swarm, door: FakeApi
) -> None:
    finish(swarm, door, {"a": 1, "Title": "x", "title": "y"}, {"a": "n/a"}, {"a": [1, {"b": None}]}, {"a": 2**64 - 1})

    assert swarm("results", "-o", "pages.sqlite").code == 0

    assert in_sqlite("SELECT a FROM pages ORDER BY _url") == [(1,), ("n/a",), ('[1,{"b":null}]',), (str(2**64 - 1),)]
    (first, *_) = in_sqlite("SELECT * FROM pages ORDER BY _url")
    assert {"x", "y"} <= {*first}


def test_a_file_that_is_no_database_is_left_as_it_is(swarm: Swarm, door: FakeApi) -> None:
    finish(swarm, door, {"title": "one"})
    Path("pages.sqlite").write_text("a diary, and a long one: more than a hundred characters " * 3)

    said = swarm("results", "-o", "pages.sqlite")

    assert said.code == 1
    assert said.err.splitlines()[0] == "error: pages.sqlite can't be written: file is not a database"
    assert Path("pages.sqlite").read_text().startswith("a diary")


def test_postgresql_gets_each_page_once_and_every_text(
    swarm: Swarm, door: FakeApi, postgres_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PGPASSWORD", "tea-and-cake")
    long = "a" * 64
    finish(swarm, door, {"title": "one\0", "price": 12, "a\"b'; DROP TABLE pages": [1]}, {"price": "n/a", long: "x"})

    for _ in range(2):
        said = swarm("results", "-o", postgres_database)
        assert said.code == 0, said.err
        assert "2 rows in postgresql://root@127.0.0.1" in said.err

    with psycopg.connect(postgres_database) as connection:
        found = connection.execute('SELECT title, price, "a""b\'; DROP TABLE pages" FROM pages ORDER BY _url')
        assert found.fetchall() == [("one�", "12", "[1]"), (None, "n/a", None)]
        assert connection.execute("SELECT count(DISTINCT _task) FROM pages WHERE _cid LIKE 'b%'").fetchone() == (2,)


def test_a_column_of_ones_own_type_is_filled_and_what_does_not_fit_is_told(
    swarm: Swarm, door: FakeApi, postgres_database: str
) -> None:
    with psycopg.connect(postgres_database) as connection:
        connection.execute("CREATE TABLE shop (_url text, price numeric)")
    finish(swarm, door, {"price": "12.50"})
    assert swarm("results", "-o", postgres_database, "--table", "public.shop").code == 0
    finish(swarm, door, {"price": "13"}, {"price": "sold out"})

    said = swarm("results", "-o", postgres_database, "--table", "shop")

    assert said.code == 1
    assert 'invalid input syntax for type numeric: "sold out"' in said.err
    assert "column price" in said.err
    with psycopg.connect(postgres_database) as connection:
        assert [float(price) for (price,) in connection.execute("SELECT price FROM shop")] == [12.5]


def test_a_database_that_drops_its_connections_loses_no_row(
    swarm: Swarm, door: FakeApi, postgres: Postgres, postgres_database: str
) -> None:
    finish(swarm, door, *({"title": f"page {number}"} for number in range(MANY)))
    asked = itertools.count(1)
    ended: list[Any] = []

    def drop(_: str) -> None:
        if next(asked) == MANY:  # of as many manifests and as many records
            name = postgres_database.rpartition("/")[2]
            ours = f"datname = '{name}' AND application_name = 'task-swarm'"
            ended.extend(postgres.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {ours}"))  # noqa: S608

    door.on_content = drop
    said = swarm("results", "-o", postgres_database)

    assert said.code == 0, said.err
    assert ended == [(True,)]
    with psycopg.connect(postgres_database) as connection:
        assert connection.execute("SELECT count(*), count(DISTINCT title) FROM pages").fetchone() == (MANY, MANY)


@pytest.mark.parametrize(
    "database", ["postgresql://alice:s3cret@127.0.0.1:1/shop", "postgresql://alice:s3cret@127.0.0.1:port/shop"]
)
def test_a_password_is_in_no_error(swarm: Swarm, door: FakeApi, database: str) -> None:
    finish(swarm, door, {"title": "one"})

    said = swarm("results", "-o", database)

    assert said.code in (1, 2)
    assert "postgresql://alice@127.0.0.1" in said.err
    assert "s3cret" not in said.err


# ── Parquet ───────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_parquet_column_has_one_type_that_loses_nothing(swarm: Swarm, door: FakeApi) -> None:
    first = {"n": 1, "x": 1, "mixed": 7, "big": 2**64 - 1, "long": 2**60, "on": True, "day": "2020-01-01", 'a"b': "c"}
    finish(
        swarm, door, first, {"n": 2, "x": 0.5, "mixed": "7a", "big": 1, "long": 0, "tags": ["a", None], "none": None}
    )

    assert swarm("results", "-o", "pages.parquet").code == 0

    with duckdb.connect() as connection:
        found = connection.read_parquet("pages.parquet")
        rows = [dict(zip(found.columns, row, strict=True)) for row in found.fetchall()]
    kept = {name: value for name, value in rows[0].items() if not name.startswith("_")}
    assert kept == {**first, "x": 1.0, "mixed": "7", "big": str(2**64 - 1), "tags": None, "none": None}
    assert (rows[1]["x"], rows[1]["mixed"], rows[1]["big"], rows[1]["tags"]) == (0.5, "7a", "1", '["a",null]')


def test_a_row_of_many_megabytes_fits_parquet(swarm: Swarm) -> None:
    text = "tea " * 5_000_000

    assert write_rows([{"text": text}, {"text": "cake"}], "parquet", "pages.parquet") == 2

    with duckdb.connect() as connection:
        lengths = connection.read_parquet("pages.parquet").project("length(text)").fetchall()
    assert lengths == [(len(text),), (4,)]


def test_what_has_no_text_is_not_printed(swarm: Swarm) -> None:
    assert "-o pages.parquet" in swarm("results", "-f", "sqlite").err.replace("sqlite", "parquet")


@pytest.mark.parametrize("place", ["mysql://root@127.0.0.1/shop", "ftp://127.0.0.1/a.csv"])
def test_a_place_that_nothing_is_written_to_is_refused_at_once(swarm: Swarm, door: FakeApi, place: str) -> None:
    said = swarm("results", "-o", place)

    assert said.code == 2
    assert "postgresql://HOST/DATABASE or s3://BUCKET/KEY" in said.err
    assert door.requests == []


# ── buckets ───────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("name", ["pages.csv", "pages.jsonl"])
def test_an_object_in_a_bucket_has_what_a_file_has(swarm: Swarm, door: FakeApi, bucket: Any, name: str) -> None:
    finish(swarm, door, {"title": "one"}, {"title": "zwei €"})
    swarm("results", "-o", name)

    said = swarm("results", "-o", f"s3://tea/shop/{name}")

    assert said.code == 0, said.err
    assert f"2 rows in s3://tea/shop/{name}" in said.err
    assert bucket.get_object(Bucket="tea", Key=f"shop/{name}")["Body"].read() == Path(name).read_bytes()


def test_nobody_waits_for_a_bucket_that_is_not_there_or_without_keys(
    swarm: Swarm, door: FakeApi, bucket: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    swarm("submit", "http://site/1")

    said = swarm("results", "-o", "s3://coffee/pages.csv")
    assert said.code == 2
    assert "there is no bucket coffee" in said.err

    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    said = swarm("results", "-o", "s3://tea/pages.csv")
    assert said.code == 2
    assert "set AWS_ACCESS_KEY_ID" in said.err


def test_a_place_in_no_bucket_is_refused_and_not_repeated(swarm: Swarm) -> None:
    said = swarm("results", "-o", "s3://alice:s3cret@tea/pages.csv")

    assert said.code == 2
    assert "write s3://BUCKET/KEY" in said.err
    assert "s3cret" not in said.err


# ── web archives ──────────────────────────────────────────────────────────────────────────────────────────────────

PAGE = "<title>Tea &amp; cake</title><h1>é</h1>".encode("latin-1")


def finish_a_redirect(door: FakeApi, task: str) -> None:
    """A page that came packed, from elsewhere than it was asked at."""
    moved = "HTTP/1.1 301 Moved Permanently\r\nLocation: /Tea/\r\nContent-Length: 9"
    head = "HTTP/1.1 200 Très bien\r\nContent-Type: text/html; charset=latin-1\r\nContent-Encoding: gzip\r\nX-Tea: é"
    outcome = UrlOutcome(
        url="http://site/old",
        final_url="http://site/Tea/",
        status=200,
        headers={"content-type": "text/html; charset=latin-1"},
        body=door.store(PAGE),
        answers=(ResponseHead(url="http://site/old", head=moved), ResponseHead(url="http://site/Tea/", head=head)),
    )
    manifest = encode_manifest(Manifest(task=task, worker=WORKER, kind="fetch", outcomes=(outcome,)))
    door.tasks[task] |= {"status": "completed", "result": door.store(manifest).cid, "finished_at": 1_766_000_000.0}


@pytest.mark.parametrize("name", ["site.warc.gz", "site.warc", "site.wacz"])
def test_a_web_archive_has_pages_and_the_redirects_to_them(swarm: Swarm, door: FakeApi, name: str) -> None:
    swarm("submit", "http://site/old", "http://site/picture")
    moved, picture = door.tasks
    finish_a_redirect(door, moved)
    door.finish(picture, body=b"\0\1")  # as results were stored that have no head of their own

    said = swarm("results", "-o", name)

    assert said.code == 0, said.err
    assert f"2 pages in {name}" in said.err
    if name == "site.wacz":
        with zipfile.ZipFile(name) as package:
            package.extract("archive/data.warc.gz")
            index = package.read("indexes/index.cdx").decode().splitlines()
            pages = [json.loads(line) for line in package.read("pages/pages.jsonl").splitlines()]
        name = "archive/data.warc.gz"
        assert [page.get("title") for page in pages] == ["All pages", "Tea & cake", ""]
        assert [line.split()[0] for line in index] == ["site)/old", "site)/picture", "site)/tea"]
        assert [line.split()[1][:4] for line in index] == ["2025", "2024", "2025"]
        for line in index:
            told = json.loads(line.split(" ", 2)[2])
            with open(name, "rb") as archive:
                archive.seek(int(told["offset"]))
                record = next(iter(ArchiveIterator(archive)))
                assert record.rec_headers.get_header("WARC-Target-URI") == told["url"]
    with pytest.raises(SystemExit) as checked:
        warcio(["check", name])
    assert checked.value.code == 0
    with open(name, "rb") as archive:
        _, first, second, third = [
            (record.rec_headers.get_header("WARC-Target-URI"), record.http_headers, record.content_stream().read())
            for record in ArchiveIterator(archive)
        ]
    assert (first[0], first[1].get_statuscode(), first[1].get_header("location")) == ("http://site/old", "301", "/Tea/")
    assert (second[0], second[2]) == ("http://site/Tea/", PAGE)
    assert second[1].get_header("x-archive-orig-content-encoding") == "gzip"
    assert second[1].get_header("content-encoding") is None
    assert (third[0], third[1].get_statuscode(), third[2]) == ("http://site/picture", "200", b"\0\1")


def test_a_page_that_can_not_be_had_is_told_and_the_others_are_in_the_archive(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1", "http://site/2")
    for task in door.tasks:
        door.finish(task, body=task.encode())
    (lost,) = [cid for cid, block in door.blocks.items() if block == next(iter(door.tasks)).encode()]
    del door.blocks[lost]

    said = swarm("results", "-o", "site.warc.gz")

    assert said.code == 1
    assert "1 page in site.warc.gz" in said.err
    assert "(http://site/1)" in said.err


def test_fields_have_no_place_in_a_web_archive(swarm: Swarm, door: FakeApi) -> None:
    finish(swarm, door, {"title": "one"})

    assert "swarm results writes it" in swarm("parse", "-e", "title=h1::text", "-o", "site.warc.gz").err
