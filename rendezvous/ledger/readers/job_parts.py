"""Queries for the optional parts of a job's view: its crawl, its warnings and its repairs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec
import orjson

from rendezvous.ledger.db.reading import ReadingDatabase
from swarm.wire import CrawlRules, CrawlView, FieldWarning, SelectorRepair, decode


def read_crawls(database: ReadingDatabase, jobs: Iterable[int]) -> dict[int, CrawlView]:
    """Return the crawls among these job numbers."""
    sql = """
        SELECT job, rules, left_out, asked_to FROM crawls
        WHERE job IN (SELECT value FROM json_each(:jobs))
    """
    return {
        row.job: CrawlView(
            rules=msgspec.json.decode(row.rules, type=CrawlRules),
            left_out=orjson.loads(row.left_out),
            looks_back=row.asked_to is not None,
            examples=_find_skip_examples(database, row.job, orjson.loads(row.left_out)),
        )
        for row in database.rows(sql, jobs=list(jobs))
    }


def _find_skip_examples(database: ReadingDatabase, job: int, reasons: Iterable[str]) -> dict[str, str]:
    sql = "SELECT url FROM crawl_names WHERE job = :job AND reason = :reason LIMIT 1"
    return {reason: row.url for reason in reasons for row in database.rows(sql, job=job, reason=reason)}


def read_warnings(database: ReadingDatabase, jobs: Iterable[int]) -> dict[int, tuple[FieldWarning, ...]]:
    """Return the active warnings by job number."""
    sql = """
        SELECT job, since, warning FROM field_warnings
        WHERE ended IS NULL AND job IN (SELECT value FROM json_each(:jobs)) ORDER BY since, field
    """
    by_job: dict[int, tuple[FieldWarning, ...]] = {}
    for row in database.rows(sql, jobs=list(jobs)):
        by_job[row.job] = (*by_job.get(row.job, ()), decode_warning(row))
    return by_job


def decode_warning(row: Any) -> FieldWarning:
    return msgspec.structs.replace(decode(row.warning, FieldWarning), since=row.since)


def read_repairs(
    database: ReadingDatabase, jobs: Iterable[int]
) -> dict[int, tuple[tuple[SelectorRepair, ...], int | None]]:
    """Return the repairs and the number of checked tasks of the jobs that use ``--on-drop repair``."""
    sql = "SELECT job, repairs, checked FROM job_repairs WHERE job IN (SELECT value FROM json_each(:jobs))"
    rows = database.rows(sql, jobs=list(jobs))
    return {row.job: (decode_repairs(row.repairs), row.checked) for row in rows}


def decode_repairs(text: str) -> tuple[SelectorRepair, ...]:
    return msgspec.json.decode(text, type=tuple[SelectorRepair, ...])
