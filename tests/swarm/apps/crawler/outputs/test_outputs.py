"""Output backends, and resuming an interrupted export."""

from __future__ import annotations

import hashlib
import io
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

from harness.patience import TEST_TIMEOUT_S
from harness.services.postgres import Postgres
from swarm.apps.crawler.outputs.formats import write_rows
from swarm.apps.crawler.outputs.warc import surt_key
from swarm.client import Client
from swarm.content.manifest import Manifest, ResponseHead, UrlOutcome, encode_manifest
from swarm.outputs import save
from tests.command import Swarm
from tests.fake_api import KEY, WORKER, FakeApi

PROGRAM = (sys.executable, "-c", "from swarm.cli.swarm import main; main()")
#: More than two pages of the API's result list.
MANY = 450


@pytest.fixture(autouse=True)
def workdir(url: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """An empty working directory."""
    workdir = tmp_path / "there"
    workdir.mkdir()
    monkeypatch.chdir(workdir)
    return workdir


def finish(swarm: Swarm, api: FakeApi, *records: dict[str, Any]) -> None:
    """Create a finished job with one page per record."""
    before = len(api.tasks)
    swarm("submit", *(f"http://site/{number}" for number in range(len(records))), "-e", "title=h1::text")
    for task, record in zip([*api.tasks][before:], records, strict=True):
        api.finish(task, record)


def in_sqlite(query: str) -> list[tuple[Any, ...]]:
    with sqlite3.connect("pages.sqlite") as connection:
        rows = connection.execute(query).fetchall()
    connection.close()
    return rows


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Any]:
    """Yield a client for a mock S3 on loopback with the bucket ``tea``, and configure the environment for it."""
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")  # never query the instance metadata service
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


# Resuming


def test_existing_file_survives_unreachable_site(swarm: Swarm, api: FakeApi) -> None:
    Path("pages.csv").write_text("title\nSencha\n")
    api.on_submit = lambda _: [api.fail(task, "connect") for task in api.tasks]

    result = swarm("crawl", "https://tea.example/", "-e", "title=h1::text", "-o", "pages.csv")

    assert result.code == 1
    assert "pages.csv was left unchanged" in result.err
    assert Path("pages.csv").read_text() == "title\nSencha\n"
    assert swarm("crawl", "https://tea.example/", "-o", "new.csv").code == 1
    assert Path("new.csv").read_text() == "_url\n"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["pages.jsonl", "pages.csv", "pages.parquet", "pages.sqlite"])
def test_killed_export_resumes_without_duplicates(swarm: Swarm, api: FakeApi, name: str) -> None:
    finish(swarm, api, *({"title": f"page {number}"} for number in range(MANY)))
    request_count, hanging, release = [0], threading.Event(), threading.Event()
    lock = threading.Lock()

    def hang(_: str) -> None:
        with lock:
            request_count[0] += 1
            is_late = request_count[0] > 450  # past the manifests and records of the first 200 tasks
        if is_late:
            hanging.set()
            release.wait()

    api.on_content = hang
    command = subprocess.Popen([*PROGRAM, "results", "-o", name], stderr=subprocess.DEVNULL)
    assert hanging.wait(TEST_TIMEOUT_S)
    command.send_signal(signal.SIGKILL)
    command.wait()
    release.set()
    refetched: list[str] = []
    api.on_content = refetched.append

    result = swarm("results", "-o", name)

    assert result.code == 0
    assert f"{MANY} rows in {name}" in result.err
    titles = [f"page {number}" for number in range(MANY)]
    found = in_sqlite("SELECT title FROM pages ORDER BY _task") if name.endswith("sqlite") else _titles(name)
    assert [title for (title,) in found] == titles
    read = {api.tasks[task]["result"] for task in [*api.tasks][:200]}
    assert read.isdisjoint(refetched)
    assert os.listdir() == [name]


def _titles(name: str) -> list[tuple[Any, ...]]:
    kind = {"jsonl": "read_json_auto", "csv": "read_csv_auto", "parquet": "read_parquet"}[name.rpartition(".")[2]]
    with duckdb.connect() as connection:
        return connection.execute(f"SELECT title FROM {kind}('{name}')").fetchall()  # noqa: S608


def test_rows_are_in_submission_order(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", *(f"http://site/{number}" for number in range(3)), "-e", "title=h1::text")
    left = [*api.tasks]

    def finish_last(_: str) -> None:
        if left:
            api.finish(left[-1], {"title": str(len(left))})
            left.pop()

    api.on_job_request = finish_last
    assert swarm("results", "-o", "pages.jsonl").code == 0

    rows = [json.loads(line) for line in Path("pages.jsonl").read_text().splitlines()]
    assert [row["title"] for row in rows] == ["1", "2", "3"]


@pytest.mark.parametrize("name", ["pages.jsonl", "pages.sqlite"])
@pytest.mark.parametrize("options", [(), ("--failed",)])
def test_task_retried_during_export_has_one_row(
    swarm: Swarm, api: FakeApi, name: str, options: tuple[str, ...]
) -> None:
    finish(swarm, api, *({"title": str(number)} for number in range(MANY)))
    retried, last = [*api.tasks][7], [*api.tasks][-1]
    api.fail(retried, "http_5xx")
    api.tasks[retried] |= {"result": None}
    api.tasks[last] |= {"status": "pending"}
    is_read = threading.Event()

    def advance(_: str) -> None:
        if is_read.is_set():  # simulate swarm retry
            api.finish(retried, {"title": "at last"})
            api.finish(last, {"title": "last"})

    api.on_content, api.on_job_request = lambda _: is_read.set(), advance
    result = swarm("results", "-o", name, *options)

    assert (result.code, f"{MANY} rows in {name}" in result.err) == (0, True), result.err


def test_save_exports_job(swarm: Swarm, api: FakeApi) -> None:
    finish(swarm, api, {"title": "one"}, {"title": "two"})

    with Client("http://root", KEY, transport=api.transport()) as client:
        assert save(client, next(iter(api.jobs)), "pages.csv") == 2

    assert _titles("pages.csv") == [("one",), ("two",)]


# ── databases ─────────────────────────────────────────────────────────────────────────────────────────────────────


def test_table_is_written_while_job_runs(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1", "http://site/2", "-e", "title=h1::text")
    one, two = api.tasks
    api.finish(one, {"title": "one"})
    seen: list[Any] = []

    def advance(_: str) -> None:
        if not seen and Path("pages.sqlite").exists():
            try:
                seen.extend(in_sqlite("SELECT title FROM pages"))
            except sqlite3.OperationalError:  # no such column yet
                return
            if seen:
                api.finish(two, {"title": "two"})

    api.on_job_request = advance
    assert swarm("results", "-o", "pages.sqlite").code == 0

    assert seen == [("one",)]
    assert in_sqlite("SELECT title FROM pages ORDER BY _url") == [("one",), ("two",)]


def test_later_job_replaces_only_its_own_pages(swarm: Swarm, api: FakeApi) -> None:
    finish(swarm, api, {"title": "one"}, {"title": "two"})
    swarm("results", "-o", "pages.sqlite")
    finish(swarm, api, {"title": "one, again", "price": 7})

    assert "1 row in pages.sqlite" in swarm("results", "-o", "pages.sqlite").err

    rows = in_sqlite("SELECT _url, title, price FROM pages ORDER BY _url")
    assert rows == [("http://site/0", "one, again", 7), ("http://site/1", "two", None)]


@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_a_page_without_rows_deletes_its_old_rows_and_a_failed_page_does_not(
    swarm: Swarm, api: FakeApi, postgres_database: str, database: str
) -> None:
    output = "pages.sqlite" if database == "sqlite" else postgres_database
    finish(swarm, api, {"title": "one"}, {"title": "two"})
    swarm("results", "-o", output)
    swarm("submit", "http://site/0", "http://site/1", "--each", "li", "-e", "title=::text")
    *_, emptied, failed = api.tasks
    api.finish(emptied, record_count=0)
    api.fail(failed, "http_5xx")

    assert swarm("results", "-o", output).code == 4

    with sqlite3.connect(output) if database == "sqlite" else psycopg.connect(output) as connection:
        assert connection.execute("SELECT title FROM pages").fetchall() == [("two",)]
    connection.close()


@pytest.mark.parametrize("name", ["pages.csv", "pages.json", "pages.parquet", "pages.sqlite"])
def test_a_run_without_values_replaces_an_output_only_when_accepted(swarm: Swarm, api: FakeApi, name: str) -> None:
    finish(swarm, api, *[{"title": "Sencha"}] * 5)
    swarm("results", "-o", name)
    good = Path(name).read_bytes()
    finish(swarm, api, *[{"title": None}] * 5)

    for _ in range(2):  # the second command resumes from the spool
        result = swarm("results", "-o", name)
        assert (result.code, Path(name).read_bytes()) == (6, good)
        assert f"--accept -o {name}" in result.err

    assert "5 rows" in swarm("results", "--accept", "-o", name).err
    assert Path(name).read_bytes() != good


@pytest.mark.parametrize("name", ["pages.csv", "pages.json", "pages.parquet"])
def test_an_empty_run_may_replace_an_empty_file(swarm: Swarm, api: FakeApi, name: str) -> None:
    swarm("submit", "http://site/0", "--each", "li", "-e", "title=::text")
    api.finish(next(iter(api.tasks)), record_count=0)

    assert [swarm("results", "-o", name).code for _ in range(2)] == [4, 4]


@pytest.mark.slow
def test_a_run_without_values_keeps_the_object_in_a_bucket(swarm: Swarm, api: FakeApi, bucket: Any) -> None:
    finish(swarm, api, {"title": "Sencha"})
    swarm("results", "-o", "s3://tea/pages.csv")
    finish(swarm, api, {"title": None})

    assert swarm("results", "-o", "s3://tea/pages.csv").code == 6
    assert b"Sencha" in bucket.get_object(Bucket="tea", Key="pages.csv")["Body"].read()
    assert swarm("results", "-o", "s3://tea/new.csv").code == 0


def test_no_ids_is_rejected_for_database(swarm: Swarm, api: FakeApi) -> None:
    finish(swarm, api, {"title": "Sencha"}, {"title": "Bancha"})
    for command in (("results",), ("parse", "-e", "title=h1::text")):
        result = swarm(*command, "-o", "pages.sqlite", "--no-ids")
        assert (result.code, "table needs the IDs" in result.err) == (2, True)
    assert not Path("pages.sqlite").exists()


def test_parse_without_matches_names_job(swarm: Swarm, api: FakeApi) -> None:
    finish(swarm, api, {"title": "Sencha"})
    (job,) = api.jobs
    assert f"no selector matched in job {job};" in swarm("parse", "-e", "title=h9::text").err


def test_table_name_is_quoted(swarm: Swarm, api: FakeApi) -> None:
    finish(swarm, api, {"title": "one"})

    swarm("results", "-o", "pages.sqlite", "--table", 'my "tea"')

    assert in_sqlite('SELECT title FROM "my ""tea"""') == [("one",)]


def test_sqlite_keeps_types_and_case_distinct_columns(swarm: Swarm, api: FakeApi) -> None:
    finish(swarm, api, {"a": 1, "Title": "x", "title": "y"}, {"a": "n/a"}, {"a": [1, {"b": None}]}, {"a": 2**64 - 1})

    assert swarm("results", "-o", "pages.sqlite").code == 0

    assert in_sqlite("SELECT a FROM pages ORDER BY _url") == [(1,), ("n/a",), ('[1,{"b":null}]',), (str(2**64 - 1),)]
    (first, *_) = in_sqlite("SELECT * FROM pages ORDER BY _url")
    assert {"x", "y"} <= {*first}


def test_non_database_file_is_untouched(swarm: Swarm, api: FakeApi) -> None:
    finish(swarm, api, {"title": "one"})
    Path("pages.sqlite").write_text("a diary, and a long one: more than a hundred characters " * 3)

    result = swarm("results", "-o", "pages.sqlite")

    assert result.code == 1
    assert result.err.splitlines()[0] == "error: cannot write pages.sqlite: file is not a database"
    assert Path("pages.sqlite").read_text().startswith("a diary")


def test_postgresql_export_is_idempotent_and_escapes_text(
    swarm: Swarm, api: FakeApi, postgres_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PGPASSWORD", "tea-and-cake")
    long = "a" * 64
    finish(swarm, api, {"title": "one\0", "price": 12, "a\"b'; DROP TABLE pages": [1]}, {"price": "n/a", long: "x"})

    for _ in range(2):
        result = swarm("results", "-o", postgres_database)
        assert result.code == 0, result.err
        assert "2 rows in postgresql://root@127.0.0.1" in result.err

    with psycopg.connect(postgres_database) as connection:
        found = connection.execute('SELECT title, price, "a""b\'; DROP TABLE pages" FROM pages ORDER BY _url')
        assert found.fetchall() == [("one�", "12", "[1]"), (None, "n/a", None)]
        assert connection.execute("SELECT count(DISTINCT _task) FROM pages WHERE _cid LIKE 'b%'").fetchone() == (2,)


def test_existing_typed_column_is_used_and_mismatch_reported(
    swarm: Swarm, api: FakeApi, postgres_database: str
) -> None:
    with psycopg.connect(postgres_database) as connection:
        connection.execute("CREATE TABLE shop (_url text, price numeric)")
    finish(swarm, api, {"price": "12.50"})
    assert swarm("results", "-o", postgres_database, "--table", "public.shop").code == 0
    finish(swarm, api, {"price": "13"}, {"price": "sold out"})

    result = swarm("results", "-o", postgres_database, "--table", "shop")

    assert result.code == 1
    assert 'invalid input syntax for type numeric: "sold out"' in result.err
    assert "column price" in result.err
    with psycopg.connect(postgres_database) as connection:
        assert [float(price) for (price,) in connection.execute("SELECT price FROM shop")] == [12.5]


def test_postgresql_export_works_behind_pgbouncer_in_transaction_mode(
    swarm: Swarm, api: FakeApi, postgres: Postgres, postgres_database: str
) -> None:
    count = 3 * MANY  # psycopg would prepare a statement once it has run for five batches
    finish(swarm, api, *({"title": f"page {number}"} for number in range(count)))

    with postgres.pooled(postgres_database) as url:
        for table in ("first", "second"):
            result = swarm("results", "-o", url, "--table", table)
            assert result.code == 0, result.err

    query = "SELECT count(DISTINCT title) FROM first JOIN second USING (title)"
    assert postgres.execute(query, postgres_database.rpartition("/")[2]) == [(count,)]


def test_postgresql_table_needs_no_ownership(
    swarm: Swarm, api: FakeApi, postgres: Postgres, postgres_database: str
) -> None:
    role = postgres_database.rpartition("/")[2]
    with psycopg.connect(postgres_database) as connection:
        connection.execute("CREATE TABLE pages (_url text, _task text, _cid text, _run text, title text)")
        connection.execute(f"CREATE ROLE {role} LOGIN; GRANT SELECT, INSERT, DELETE ON pages TO {role}".encode())
    as_guest = postgres_database.replace("root@", f"{role}@")
    finish(swarm, api, {"title": "one"})
    assert swarm("results", "-o", as_guest).code == 0

    finish(swarm, api, {"title": "two", "price": "2"})
    result = swarm("results", "-o", as_guest)

    assert result.code == 1
    assert 'ask the owner to run: ALTER TABLE "pages" ADD COLUMN IF NOT EXISTS "price" text' in result.err
    assert postgres.execute("SELECT title FROM pages", role) == [("one",)]


def test_postgresql_renames_fields_that_are_system_columns(swarm: Swarm, api: FakeApi, postgres_database: str) -> None:
    for value in ("1", "2"):
        finish(swarm, api, {"xmin": value})
        assert swarm("results", "-o", postgres_database).code == 0

    with psycopg.connect(postgres_database) as connection:
        ((row,),) = connection.execute("SELECT to_json(pages) FROM pages")
    assert [value for name, value in row.items() if name.startswith("xmin_")] == ["2"]


def test_dropped_connection_loses_no_rows(
    swarm: Swarm, api: FakeApi, postgres: Postgres, postgres_database: str
) -> None:
    finish(swarm, api, *({"title": f"page {number}"} for number in range(MANY)))
    request_count = itertools.count(1)
    ended: list[Any] = []

    def drop(_: str) -> None:
        if next(request_count) == MANY:  # halfway through the manifests and records
            name = postgres_database.rpartition("/")[2]
            condition = f"datname = '{name}' AND application_name = 'task-swarm'"
            ended.extend(postgres.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {condition}"))  # noqa: S608

    api.on_content = drop
    result = swarm("results", "-o", postgres_database)

    assert result.code == 0, result.err
    assert ended == [(True,)]
    with psycopg.connect(postgres_database) as connection:
        assert connection.execute("SELECT count(*), count(DISTINCT title) FROM pages").fetchone() == (MANY, MANY)


@pytest.mark.parametrize(
    "database", ["postgresql://alice:s3cret@127.0.0.1:1/shop", "postgresql://alice:s3cret@127.0.0.1:port/shop"]
)
def test_errors_hide_database_password(swarm: Swarm, api: FakeApi, database: str) -> None:
    finish(swarm, api, {"title": "one"})

    result = swarm("results", "-o", database)

    assert result.code in (1, 2)
    assert "postgresql://alice@127.0.0.1" in result.err
    assert "s3cret" not in result.err


# ── Parquet ───────────────────────────────────────────────────────────────────────────────────────────────────────


def test_parquet_types_are_lossless(swarm: Swarm, api: FakeApi) -> None:
    first = {"n": 1, "x": 1, "mixed": 7, "big": 2**64 - 1, "long": 2**60, "on": True, "day": "2020-01-01", 'a"b': "c"}
    finish(swarm, api, first, {"n": 2, "x": 0.5, "mixed": "7a", "big": 1, "long": 0, "tags": ["a", None], "none": None})

    assert swarm("results", "-o", "pages.parquet").code == 0

    with duckdb.connect() as connection:
        found = connection.read_parquet("pages.parquet")
        rows = [dict(zip(found.columns, row, strict=True)) for row in found.fetchall()]
    fields = {name: value for name, value in rows[0].items() if not name.startswith("_")}
    assert fields == {**first, "x": 1.0, "mixed": "7", "big": str(2**64 - 1), "tags": None, "none": None}
    assert (rows[1]["x"], rows[1]["mixed"], rows[1]["big"], rows[1]["tags"]) == (0.5, "7a", "1", '["a",null]')


@pytest.mark.slow
def test_parquet_accepts_large_rows(swarm: Swarm) -> None:
    text = "tea " * 5_000_000

    assert write_rows([{"text": text}, {"text": "cake"}], "parquet", "pages.parquet") == 2

    with duckdb.connect() as connection:
        lengths = connection.read_parquet("pages.parquet").project("length(text)").fetchall()
    assert lengths == [(len(text),), (4,)]


def test_binary_format_is_not_printed(swarm: Swarm) -> None:
    assert "-o pages.parquet" in swarm("results", "-f", "sqlite").err.replace("sqlite", "parquet")


@pytest.mark.parametrize("place", ["mysql://root@127.0.0.1/shop", "ftp://127.0.0.1/a.csv"])
def test_unsupported_scheme_is_rejected_early(swarm: Swarm, api: FakeApi, place: str) -> None:
    result = swarm("results", "-o", place)

    assert result.code == 2
    assert "postgresql://HOST/DATABASE or s3://BUCKET/KEY" in result.err
    assert api.requests == []


# ── buckets ───────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow
@pytest.mark.parametrize("name", ["pages.csv", "pages.jsonl"])
def test_s3_object_matches_file(swarm: Swarm, api: FakeApi, bucket: Any, name: str) -> None:
    finish(swarm, api, {"title": "one"}, {"title": "zwei €"})
    swarm("results", "-o", name)

    result = swarm("results", "-o", f"s3://tea/shop/{name}")

    assert result.code == 0, result.err
    assert f"2 rows in s3://tea/shop/{name}" in result.err
    assert bucket.get_object(Bucket="tea", Key=f"shop/{name}")["Body"].read() == Path(name).read_bytes()


@pytest.mark.slow
def test_archive_in_a_bucket_matches_file(swarm: Swarm, api: FakeApi, bucket: Any) -> None:
    finish(swarm, api, {"title": "one"})
    swarm("results", "-o", "job.car")

    assert swarm("results", "-o", "s3://tea/job.car").code == 0
    assert bucket.get_object(Bucket="tea", Key="job.car")["Body"].read() == Path("job.car").read_bytes()


@pytest.mark.slow
def test_missing_bucket_or_credentials_fail_early(
    swarm: Swarm, api: FakeApi, bucket: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    swarm("submit", "http://site/1")

    result = swarm("results", "-o", "s3://coffee/pages.csv")
    assert result.code == 2
    assert "bucket coffee does not exist" in result.err

    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    result = swarm("results", "-o", "s3://tea/pages.csv")
    assert result.code == 2
    assert "set AWS_ACCESS_KEY_ID" in result.err


@pytest.mark.slow
def test_s3_endpoint_without_scheme_is_reported(swarm: Swarm, bucket: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL", os.environ["AWS_ENDPOINT_URL"].removeprefix("http://"))
    swarm("submit", "http://site/1")

    result = swarm("results", "-o", "s3://tea/pages.csv")

    assert result.code == 2
    assert "set AWS_ENDPOINT_URL to a URL" in result.err


@pytest.mark.slow
def test_other_s3_providers_get_no_optional_checksum(swarm: Swarm, api: FakeApi, bucket: Any) -> None:
    finish(swarm, api, {"title": "one"})
    assert swarm("results", "-o", "s3://tea/pages.csv").code == 0

    assert "ChecksumCRC32" not in bucket.head_object(Bucket="tea", Key="pages.csv", ChecksumMode="ENABLED")


def test_invalid_s3_url_is_rejected_without_echo(swarm: Swarm) -> None:
    result = swarm("results", "-o", "s3://alice:s3cret@tea/pages.csv")

    assert result.code == 2
    assert "expected s3://BUCKET/KEY" in result.err
    assert "s3cret" not in result.err


# ── web archives ──────────────────────────────────────────────────────────────────────────────────────────────────

PAGE = "<title>Tea &amp; cake</title><h1>é</h1>".encode("latin-1")


def finish_a_redirect(api: FakeApi, task: str) -> None:
    """Finish a task with a gzip-encoded page behind a redirect."""
    moved = "HTTP/1.1 301 Moved Permanently\r\nLocation: /Tea/\r\nContent-Length: 9"
    head = "HTTP/1.1 200 Très bien\r\nContent-Type: text/html; charset=latin-1\r\nContent-Encoding: gzip\r\nX-Tea: é"
    outcome = UrlOutcome(
        url="http://site/old",
        final_url="http://site/Tea/",
        status=200,
        headers={"content-type": "text/html; charset=latin-1"},
        body=api.store(PAGE),
        answers=(ResponseHead(url="http://site/old", head=moved), ResponseHead(url="http://site/Tea/", head=head)),
    )
    manifest = encode_manifest(Manifest(task=task, worker=WORKER, kind="fetch", outcomes=(outcome,)))
    api.tasks[task] |= {"status": "completed", "result": api.store(manifest).cid, "finished_at": 1_766_000_000.0}


@pytest.mark.parametrize("name", ["site.warc.gz", "site.warc", "site.wacz"])
def test_web_archive_contains_pages_and_redirects(swarm: Swarm, api: FakeApi, name: str) -> None:
    swarm("submit", "http://site/old", "http://site/picture")
    moved, picture = api.tasks
    finish_a_redirect(api, moved)
    api.finish(picture, body=b"\0\1")  # older results have no stored response head

    result = swarm("results", "-o", name)

    assert result.code == 0, result.err
    assert f"2 pages in {name}" in result.err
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
            entry = json.loads(line.split(" ", 2)[2])
            with open(name, "rb") as archive:
                archive.seek(int(entry["offset"]))
                record = next(iter(ArchiveIterator(archive)))
                assert record.rec_headers.get_header("WARC-Target-URI") == entry["url"]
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


def test_web_archive_records_posts_refreshes_and_non_ascii_locations(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/form?a=1")
    (task,) = api.tasks
    html = "HTTP/1.1 200 OK\r\nContent-Type: text/html"
    moved = "HTTP/1.1 303 See Other\r\nLocation: /voilà".encode().decode("latin-1")
    answers = (
        ResponseHead(url="http://site/form?a=1", head=moved, method="POST"),
        ResponseHead(url="http://site/voil%C3%A0", head=html),
        ResponseHead(url="http://site/end", head=html),
    )
    outcome = UrlOutcome(url=answers[0].url, status=200, body=api.store(PAGE), answers=answers)
    manifest = encode_manifest(Manifest(task=task, worker=WORKER, kind="fetch", outcomes=(outcome,)))
    api.tasks[task] |= {"status": "completed", "result": api.store(manifest).cid}

    assert "1 page in site.wacz" in swarm("results", "-o", "site.wacz").err

    with zipfile.ZipFile("site.wacz") as package:
        archive = package.read("archive/data.warc.gz")
        index = [json.loads(line.split(b" ", 2)[2]) for line in package.read("indexes/index.cdx").splitlines()]
    _, redirect, request, refresh, _ = ArchiveIterator(io.BytesIO(archive), check_digests="raise")
    assert redirect.http_headers.get_header("location") == "/voil%C3%A0"
    assert (request.http_headers.protocol, request.http_headers.statusline) == ("POST", "/form?a=1 HTTP/1.1")
    assert refresh.http_headers.get_header("refresh") == "0; url=http://site/end"
    assert [entry.get("method") for entry in index] == [None, "POST", None]
    for entry in index:
        (record,) = ArchiveIterator(io.BytesIO(archive[int(entry["offset"]) :][: int(entry["length"])]))
        assert (record.rec_type, record.rec_headers.get_header("WARC-Target-URI")) == ("response", entry["url"])


def test_wacz_describes_its_files_and_numbers_the_pages_of_one_task(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1")
    (task,) = api.tasks
    outcomes = tuple(
        UrlOutcome(url=url, status=200, headers={"content-type": "text/html"}, body=api.store(PAGE))
        for url in ("http://site/1", "http://site/2")
    )
    manifest = encode_manifest(Manifest(task=task, worker=WORKER, kind="fetch", outcomes=outcomes))
    api.tasks[task] |= {"status": "completed", "result": api.store(manifest).cid}

    assert "2 pages in site.wacz" in swarm("results", "-o", "site.wacz").err

    with zipfile.ZipFile("site.wacz") as package:
        files = {name: package.read(name) for name in package.namelist()}
    assert [json.loads(line)["id"] for line in files["pages/pages.jsonl"].splitlines()] == ["pages", "1", "2"]
    resources = json.loads(files["datapackage.json"])["resources"]
    assert [resource["name"] for resource in resources] == ["data.warc.gz", "index.cdx", "pages.jsonl"]
    for resource in resources:
        content = files[resource["path"]]
        assert (resource["hash"], resource["bytes"]) == (f"sha256:{hashlib.sha256(content).hexdigest()}", len(content))


@pytest.mark.parametrize(("query", "key"), [("B=1&a=2", "a=2&b=1"), ("a1=2&a-b=3&a=1", "a=1&a-b=3&a1=2")])
def test_web_archive_index_sorts_queries_like_cdxj_indexer(query: str, key: str) -> None:
    assert surt_key(f"http://site/?{query}") == f"site)/?{key}"


def test_unreadable_page_is_reported_and_rest_archived(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1", "http://site/2")
    for task in api.tasks:
        api.finish(task, body=task.encode())
    (lost,) = [cid for cid, block in api.blocks.items() if block == next(iter(api.tasks)).encode()]
    del api.blocks[lost]

    result = swarm("results", "-o", "site.warc.gz")

    assert result.code == 1
    assert "1 page in site.warc.gz" in result.err
    assert "(http://site/1)" in result.err


def test_parse_rejects_web_archive_output(swarm: Swarm, api: FakeApi) -> None:
    finish(swarm, api, {"title": "one"})

    assert "use swarm results to write it" in swarm("parse", "-e", "title=h1::text", "-o", "site.warc.gz").err
