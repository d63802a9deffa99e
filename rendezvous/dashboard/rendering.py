"""Template rendering, template filters and static files.

All values are HTML-escaped. Jinja is imported on first use, so a root whose dashboard is never opened does not load it.
"""

from __future__ import annotations

import functools
import hashlib
import mimetypes
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import attrs
import orjson

from rendezvous.fleet.registry import count_busy_slots
from rendezvous.ledger.readers.hosts import MAX_COUNT
from swarm.content.calls import describe_senders, list_functions, read_bundle
from swarm.content.task_names import is_call_task, measure_elapsed_s, name_task, read_error
from swarm.eth.amounts import format_eth, show_wei
from swarm.stored_text import remove_url
from swarm.system.text.counts import format_counts
from swarm.system.text.durations import age, format_run_time
from swarm.system.text.ids import shorten_address, shorten_id, shorten_version

if TYPE_CHECKING:
    from jinja2 import Environment

_HERE: Final = Path(__file__).parent


def render(template: str, values: Mapping[str, Any]) -> str:
    return _environment().get_template(template).render(values)


@functools.cache
def _environment() -> Environment:
    from jinja2 import Environment, FileSystemLoader, StrictUndefined

    environment = Environment(
        loader=FileSystemLoader(_HERE / "templates"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    filters = {"number": number, "counted": counted, "duration": age, "iso": iso, "clock": clock, "wei": show_wei}
    environment.filters |= {**filters, "eth": format_eth, "json": json_text, "sentence": sentence}
    environment.filters |= {"rate": format_rate, "without_url": remove_url}
    environment.filters |= {"short_id": shorten_id, "short_address": shorten_address, "short_version": shorten_version}
    environment.filters |= {"task_name": name_task, "run_time": format_run_time, "functions": list_functions}
    environment.tests["call"] = is_call_task
    environment.globals |= {"read_error": read_error, "measure_elapsed_s": measure_elapsed_s}
    environment.globals |= {"describe_senders": describe_senders, "read_bundle": read_bundle}
    environment.globals["format_counts"] = format_counts
    environment.globals["count_busy_slots"] = count_busy_slots
    return environment


def number(value: float) -> str:
    """Format a number as ``12 345``. A no-break space is an unambiguous separator in every locale."""
    return f"{value:,}".replace(",", "\u202f")


def counted(value: int) -> str:
    """Format a count that the ledger caps, adding ``+`` if it reached the cap."""
    return number(value) + ("+" if value >= MAX_COUNT else "")


def format_rate(per_s: float) -> str:
    """Format a rate with three significant digits, or two if it is below one."""
    if per_s >= 100:
        return number(round(per_s))
    return f"{float(f'{per_s:.{3 if per_s >= 1 else 2}g}'):f}".rstrip("0").rstrip(".")


def sentence(clause: str) -> str:
    """Capitalise the first letter of an error message."""
    return clause[:1].upper() + clause[1:]


def json_text(value: object) -> str:
    return orjson.dumps(value).decode()


def iso(at: float) -> str:
    """Format a Unix time as ISO 8601, which dashboard.js converts to local time."""
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="seconds")


def clock(at: float) -> str:
    """Format a Unix time in UTC, for browsers without JavaScript."""
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%d %H:%M UTC")


@attrs.frozen
class StaticFile:
    """The content and media type of a static file."""

    body: bytes
    media: str


@functools.cache
def _static() -> Mapping[str, StaticFile]:
    files = sorted((_HERE / "static").iterdir())
    return {
        file.name: StaticFile(file.read_bytes(), mimetypes.guess_type(file.name)[0] or "application/octet-stream")
        for file in files
        if file.is_file()
    }


def static_file(name: str) -> StaticFile | None:
    return _static().get(name)


@functools.cache
def static_digest() -> str:
    """Return a digest of all static files, for cache busting."""
    digest = hashlib.sha256()
    for name, file in _static().items():
        digest.update(name.encode() + file.body)
    return digest.hexdigest()[:16]
