"""The query plans of a crawl. One statement that reads all of a job's rows would make it take quadratic time."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import psycopg
import pytest

from harness.ledger import ALICE, CID, World, new_task
from harness.query_plans import count_rows_read
from rendezvous.apps.crawler.ledger.cookies import SaveCookies
from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader
from rendezvous.apps.crawler.ledger.robots import RobotsReader
from rendezvous.ledger.db.writer import Sql, Writer
from rendezvous.ledger.models.ops import ArchiveTasks, DoneItem, FailedItem, Follow
from rendezvous.ledger.money import journal
from swarm.content.outlinks import Fingerprint
from swarm.wire.fetching import Cookie
from swarm.wire.tasks import NO_HOST
from tests.rendezvous.apps.crawler.ledger.test_crawl import CRAWLER, SITE, Crawl

#: The tables with a row for each page, link or site.
GROWING = {
    *("tasks", "task_bodies", "dedupes", "events", "archive", "hosts", "lanes", "robots"),
    *("crawl_names", "crawl_trails", "crawl_patterns"),
}
#: All the rows of a job may have the same values in these columns.
SHARED_COLUMNS = {"job", "status", "lane", "owner"}
#: Queues, which are read from the front, and indexes of the few tasks and sites that are in a special state.
BOUNDED_INDEXES = {
    *("tasks_ready", "tasks_waiting", "tasks_expiring", "tasks_passed_over", "tasks_held"),
    *("lanes_ready", "lanes_closed"),
}


class Read(NamedTuple):
    """A step of a query plan, with the columns that it looks up."""

    table: str
    index: str
    columns: frozenset[str]
    sql: str


def find_keys(condition: str) -> frozenset[str]:
    """Return the columns that an index condition limits to a value or a closed range."""
    text = re.sub(r"[() ]|::\w+", "", condition.partition("(")[2].replace(" AND ", ","))
    return frozenset(re.findall(r"(?:^|,)(\w+)(?==|>[^,]*,\1<)", text))


def explain_sqlite(writer: Any) -> Iterator[Read]:
    """Explain the statements that a mock cursor has recorded."""
    statements = {call.args[0] for call in writer._cursor.method_calls if call.args}
    for sql in statements:
        tables = {alias: table for table, alias in re.findall(r"(\w+) AS (\w+)", sql)}
        for *_, step in writer._cursor.execute(f"EXPLAIN QUERY PLAN {sql}", (None,) * sql.count("?")).fetchall():
            if match := re.match(r"(?:SCAN|SEARCH) (\w+)(?:.* INDEX (\w+))?", step):
                columns = find_keys("" if "AUTOMATIC" in step else step)  # an automatic index is built by a scan
                yield Read(tables.get(match[1], match[1]), match[2] or "", columns, sql)


def explain_postgres(writer: Writer) -> Iterator[Read]:
    """Explain the connection's prepared statements, whose generic plans are cached."""
    prepared = Sql("SELECT name, cardinality(parameter_types), statement FROM pg_prepared_statements")
    for name, count, sql in writer.rows(prepared):
        arguments = f"({', '.join(['NULL'] * count)})" if count else ""
        ((plan,),) = writer.rows(Sql(f"EXPLAIN (FORMAT JSON) EXECUTE {name}{arguments}"))
        nodes = [entry["Plan"] for entry in plan if "Plan" in entry]
        for node in nodes:
            nodes += node.get("Plans", ())
            if "Relation Name" in node and "Scan" in node["Node Type"]:
                columns = find_keys(node.get("Index Cond", ""))
                yield Read(node["Relation Name"], node.get("Index Name", ""), columns, sql)


def disable_autovacuum(url: str) -> None:
    """Keep statistics from appearing at a random time. They would show tables so small that a scan is cheapest."""
    with psycopg.connect(url) as connection:
        for (table,) in connection.execute("SELECT tablename FROM pg_tables WHERE schemaname = current_schema()"):
            connection.execute(f'ALTER TABLE "{table}" SET (autovacuum_enabled = off)')


def run_crawl(world: World, **rules: Any) -> str:
    """Crawl a site with cookies, a trap, duplicates, skipped links and failures, and read its status."""
    crawl = Crawl(world, **rules)
    reader, number = world.reader, 0
    while granted := world.poll(ALICE, want=8, facts=CRAWLER, partial=True).granted:
        RobotsReader(reader).held_hosts(ALICE)
        RobotsReader(reader).robots([SITE], since=0)
        CrawlReader(reader).pages_before(
            job=rules.get("since", crawl.job), urls=[grant.task.urls[0] for grant in granted]
        )
        CrawlReader(reader).read_bodies(grant.task.id for grant in granted)
        CrawlReader(reader).find_holders(rules.get("since", crawl.job), ["text 1"])
        done, failed = [], []
        for grant in granted:
            lease, url, number = {"task": grant.task.id, "fence": grant.fence}, grant.task.urls[0], number + 1
            if number % 9 == 0:
                failed.append(FailedItem(**lease, reason="timeout" if number % 2 else "http_4xx"))
                continue
            cookie = Cookie(name="visit", value=str(number), domain="shop.example", path="/", max_age_s=60)
            world.apply(SaveCookies(**lease, worker=ALICE, cookies=(cookie,)))
            links = (
                f"{SITE}/day/{number}",
                f"{SITE}/day/{-number}",
                f"{SITE}/{number}.png",
                f"https://{number}.example/",
            )
            follow = Follow(
                **lease,
                worker=ALICE,
                links=links,
                originals=(f"{links[0]}?utm_source=a",),
                names=(url, f"text {number // 2}"),
                text="empty",
                rows="row" if number == 20 else "",
                fingerprint=Fingerprint(outline="outline"),
                problems={f"{SITE}/%{number}": "invalid"},
            )
            done.append(DoneItem(**lease, cid=CID, size_bytes=10, follow=follow))
        world.poll(ALICE, done=tuple(done), failed=tuple(failed), facts=CRAWLER)
        world.advance(10)
        reader.job(crawl.job)
        reader.completions(crawl.job, 0, newest=world.events[-1].id, limit=10)
    return crawl.job


@pytest.mark.slow
def test_no_statement_of_a_crawl_scans_a_table_that_grows(database: str) -> None:
    with closing(World(database)) as world:
        writer: Any = world.core._connection
        writer.connect()
        if writer.has_server:
            disable_autovacuum(database)
        writer._cursor = Mock(wraps=writer._cursor)
        queries = world.reader._database._run = Mock(wraps=world.reader._database._run)
        run_crawl(world, max_pages=60, since=run_crawl(world, max_pages=60))
        for statement, values in {
            call.args[0]: call.args[1] for call in queries.call_args_list if [] not in call.args[1].values()
        }.items():
            writer.rows(statement, **values)
        reads = set(explain_postgres(writer) if writer.has_server else explain_sqlite(writer))

    assert GROWING - {read.table for read in reads} == set()
    scans = {read for read in reads if read.table in GROWING and read.columns <= SHARED_COLUMNS}
    scans = {read for read in scans if "FROM events ORDER BY id DESC LIMIT 1" not in read.sql}  # reads one row
    assert {read for read in scans if read.index not in BOUNDED_INDEXES} == set()
    # The size of a jar is limited. It is scanned when it grows and when the job ends, but not for each grant.
    assert {"domain" in read.columns for read in reads if read.table == "job_cookies" and "j.value" in read.sql} == {
        True
    }


def test_no_statement_for_calls_reads_the_other_jobs(database: str) -> None:
    with closing(World(database)) as world:
        writer: Any = world.core._connection
        writer.connect()
        if writer.has_server:
            disable_autovacuum(database)
        writer._cursor = Mock(wraps=writer._cursor)
        for number in range(12):
            world.submit(*(new_task(urls=(), host=NO_HOST) for _ in range(3)), owner=f"{number % 2}", max_running=2)
            for lease in world.claim(ALICE, want=2):
                world.complete(ALICE, lease)
        reads = set(explain_postgres(writer) if writer.has_server else explain_sqlite(writer))

    tables = {"jobs", "job_counts", "lanes", "requesters", "tasks"}
    assert tables <= {read.table for read in reads}
    scans = {read for read in reads if read.table in tables and read.columns <= {"host", "status"}}
    assert {read for read in scans if read.index not in BOUNDED_INDEXES} == set()


def test_a_page_of_an_archived_job_does_not_read_the_whole_job(postgres_database: str) -> None:
    with closing(World(postgres_database)) as world, psycopg.connect(postgres_database) as connection:
        world.submit(new_task(), job=(job := new_task().id))
        world.fail(ALICE, *world.claim(ALICE), reason="http_4xx")
        world.cancel(*world.submit(new_task(), job=job))
        records, _ = world.reader.records_before(world.now + 1, now=world.now + 10**8, after=0)
        world.apply(ArchiveTasks(tasks=tuple(records), ended_before=world.now + 1, records=tuple(records.values())))
        copies = "SELECT n, n, job, status, record FROM archive, generate_series(3, 3000) n"
        assert connection.execute(f"INSERT INTO archive {copies}").rowcount == 2998
        connection.execute("ANALYZE archive")
        connection.commit()
        queries = world.reader._database._run = Mock(wraps=world.reader._database._run)
        assert len(world.reader.finished_tasks(job, None, 10).items) == 10

        for statement, values in (call.args for call in queries.call_args_list):
            ((plan,),) = connection.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {statement.postgres}", values)
            assert count_rows_read(plan[0]["Plan"]) < 100, statement.postgres


def test_lists_are_the_outer_loop_of_payment_joins(tmp_path: Path) -> None:
    """Cover the lookups that the crawl above does not need."""
    with closing(World(tmp_path / "ledger.sqlite")) as world:
        writer: Any = world.core._connection
        writer.connect()
        for name, value in vars(journal).items():
            if isinstance(value, Sql) and "FROM json_each(?) AS j" in value.sqlite and "UNION" not in value.sqlite:
                plan = writer._cursor.execute(f"EXPLAIN QUERY PLAN {value.sqlite}", (None,) * len(value.names))
                assert plan.fetchall()[0][-1].startswith("SCAN j "), name
