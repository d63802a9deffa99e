"""What a job found: as a table, while it runs, and as a file."""

from __future__ import annotations

import importlib.util
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

import structlog
from aiohttp import web

from rendezvous.api.resources import Door
from rendezvous.dashboard.jobs import no_job
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.stored_rows import Place, read_rows, write_rows
from swarm.errors import MalformedInput
from swarm.model import Refusal

log = structlog.get_logger()

A_PAGE: Final = 50
#: By a name of ``swarm.outputs.formats``: what it is called, how the file's name ends, and its media type.
FILES: Final = {
    "csv": ("CSV", "csv", "text/csv; charset=utf-8"),
    "excel": ("for Excel", "csv", "text/csv; charset=utf-16le"),
    "jsonl": ("JSON lines", "jsonl", "application/jsonl"),
    "json": ("JSON", "json", "application/json"),
    "parquet": ("Parquet", "parquet", "application/vnd.apache.parquet"),
}


def shapes() -> dict[str, str]:
    """The formats that there are here, and what they are called."""
    has_parquet = importlib.util.find_spec("duckdb") is not None
    return {shape: label for shape, (label, *_) in FILES.items() if shape != "parquet" or has_parquet}


async def rows(door: Door, request: PageRequest) -> Page | Refusal:
    """A page of the rows."""
    id_ = request.path("id")
    job = await door.ledger.read(lambda reader: reader.job(id_))
    if job is None:
        return no_job(id_)
    found = await read_rows(door.ledger, door.store, id_, at=_place(request.query("from")), limit=A_PAGE)
    onward = None if found.next is None else f"{found.next.task}.{found.next.row}"
    return Page(
        "rows.html",
        {"job": job, "columns": columns_of(found.rows), "found": found, "onward": onward, "shapes": shapes()},
    )


def columns_of(rows: Iterable[Mapping[str, Any]]) -> list[str]:
    """The columns of some rows, without those that are for programs."""
    return list(dict.fromkeys(name for row in rows for name in row if name not in ("_task", "_cid", "_meta")))


def _place(text: str) -> Place | None:
    if not text:
        return None
    match = re.fullmatch(r"([0-9a-f-]{36})\.([0-9]{1,9})", text)
    if match is None:
        raise MalformedInput(f"{text[:60]!r} is no place in this list")
    return Place(match[1], int(match[2]))


async def download(door: Door, request: PageRequest) -> web.StreamResponse | Refusal:
    """All rows by now, as a file; it is sent while it is written."""
    id_, shape = request.path("id"), request.path("shape")
    job = await door.ledger.read(lambda reader: reader.job(id_))
    if job is None or shape not in shapes():
        return no_job(id_)
    _, ending, media = FILES[shape]
    name = re.sub(r"[^\w.-]+", "-", job.name or "", flags=re.ASCII).strip("-.") or id_
    response = web.StreamResponse(
        headers={
            "Content-Type": media,
            "Content-Disposition": f'attachment; filename="{name}.{ending}"',
            "Cache-Control": "no-store",
            "X-Content-Type-Options": "nosniff",
        }
    )
    await response.prepare(request.http)
    try:
        await write_rows(door.ledger, door.store, id_, shape=shape, send=response.write)
    except ConnectionError:  # who asked has left
        return response
    except Exception as fault:  # noqa: BLE001 -- half a file must not look like a whole one
        log.warning("download_cut", job=id_, error=str(fault))
        if request.http.transport is not None:
            request.http.transport.abort()
        return response
    await response.write_eof()
    return response
