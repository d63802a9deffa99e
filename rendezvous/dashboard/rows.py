"""The table view and downloads of a job's extracted rows."""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import re
from collections.abc import Iterable, Mapping
from http import HTTPStatus
from typing import Any, Final

import structlog
from aiohttp import web

from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.stored_rows import RowCursor, find_problem, read_rows, write_rows
from rendezvous.errors import job_not_found
from swarm.errors import MalformedInput
from swarm.model import Refusal

log = structlog.get_logger()

PAGE_SIZE: Final = 50
#: The time for checking a job's results before a download. A result that is not reached can still abort the download.
CHECK_TIMEOUT_S: Final = 5.0
#: Format name in ``swarm.apps.crawler.outputs.formats`` → label, file extension and media type.
DOWNLOAD_FORMATS: Final = {
    "csv": ("CSV", "csv", "text/csv; charset=utf-8"),
    "excel": ("CSV for Excel", "csv", "text/csv; charset=utf-16le"),
    "jsonl": ("JSON Lines", "jsonl", "application/jsonl"),
    "json": ("JSON", "json", "application/json"),
    "parquet": ("Parquet", "parquet", "application/vnd.apache.parquet"),
}


def available_formats() -> dict[str, str]:
    """Return the labels of the available download formats, by name."""
    has_parquet = importlib.util.find_spec("duckdb") is not None
    return {name: label for name, (label, *_) in DOWNLOAD_FORMATS.items() if name != "parquet" or has_parquet}


async def rows(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show one page of a job's rows."""
    job_id = request.path("id")
    job = await server.ledger.read(lambda reader: reader.job(job_id))
    if job is None:
        return job_not_found(job_id)
    page = await read_rows(
        server.ledger, server.store, job_id, at=_parse_cursor(request.query("from")), limit=PAGE_SIZE
    )
    cursor = None if page.next is None else f"{page.next.task}.{page.next.row}"
    return Page(
        "rows.html",
        {"job": job, "columns": columns_of(page.rows), "page": page, "cursor": cursor, "formats": available_formats()},
    )


def columns_of(rows: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the column names of the rows, excluding internal ones."""
    return list(dict.fromkeys(name for row in rows for name in row if name not in ("_task", "_cid", "_meta")))


def _parse_cursor(text: str) -> RowCursor | None:
    if not text:
        return None
    match = re.fullmatch(r"([0-9a-f-]{36})\.([0-9]{1,9})", text)
    if match is None:
        raise MalformedInput(f"invalid cursor {text[:60]!r}")
    return RowCursor(match[1], int(match[2]))


async def download(server: ApiServer, request: PageRequest) -> web.StreamResponse | Page | Refusal:
    """Stream all rows extracted so far as a file. If a result cannot be read, ask before leaving out its rows."""
    job_id, format_name = request.path("id"), request.path("shape")
    job = await server.ledger.read(lambda reader: reader.job(job_id))
    if job is None or format_name not in available_formats():
        return job_not_found(job_id)
    is_incomplete = request.query("incomplete") == "1"
    if not is_incomplete:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CHECK_TIMEOUT_S):
                if problem := await find_problem(server.ledger, server.store, job_id):
                    values = {"job": job, "format": format_name, "problem": problem}
                    return Page("incomplete_download.html", values, status=HTTPStatus.CONFLICT)
    _, extension, media_type = DOWNLOAD_FORMATS[format_name]
    name = re.sub(r"[^\w.-]+", "-", job.name or "", flags=re.ASCII).strip("-.") or job_id
    if is_incomplete:
        name += "-incomplete"
    response = web.StreamResponse(
        headers={
            "Content-Type": media_type,
            "Content-Disposition": f'attachment; filename="{name}.{extension}"',
            "Cache-Control": "no-store",
            "X-Content-Type-Options": "nosniff",
        }
    )
    await response.prepare(request.http)
    try:
        await write_rows(
            server.ledger, server.store, job_id, shape=format_name, send=response.write, skip_unreadable=is_incomplete
        )
    except ConnectionError:  # the client disconnected
        return response
    except Exception as exc:  # noqa: BLE001 -- abort so that a truncated file does not look complete
        log.warning("download_cut", job=job_id, error=str(exc))
        if request.http.transport is not None:
            request.http.transport.abort()
        return response
    await response.write_eof()
    return response
