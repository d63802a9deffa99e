"""Templates to HTML, and the files that the pages load. Whatever a user or a site wrote stays text.

Jinja is imported when the first page is rendered: a root that nobody looks at does without.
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

from rendezvous.ledger.readers.hosts import COUNTED
from swarm.durations import age
from swarm.eth.amounts import show_wei

if TYPE_CHECKING:
    from jinja2 import Environment

_HERE: Final = Path(__file__).parent


def render(template: str, values: Mapping[str, Any]) -> str:
    """A page as HTML."""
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
    environment.filters |= {**filters, "json": json_text, "sentence": sentence}
    return environment


def number(value: float) -> str:
    """A number with its thousands apart: ``12 345``; a space that doesn't break means the same everywhere."""
    return f"{value:,}".replace(",", "\u202f")


def counted(value: int) -> str:
    """The same of a count that the ledger stopped at ``COUNTED``."""
    return number(value) + ("+" if value >= COUNTED else "")


def sentence(clause: str) -> str:
    """What commands say behind ``error:``, as pages have it."""
    return clause[:1].upper() + clause[1:]


def json_text(value: object) -> str:
    """A value that a page had, as JSON."""
    return orjson.dumps(value).decode()


def iso(at: float) -> str:
    """A moment (Unix seconds) for machines, and for the script that shows it in the reader's zone."""
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="seconds")


def clock(at: float) -> str:
    """A moment for readers whose browser runs no script."""
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%d %H:%M UTC")


@attrs.frozen
class StaticFile:
    """A file that pages load."""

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
    """One of them by its name."""
    return _static().get(name)


@functools.cache
def static_digest() -> str:
    """What changes with any of them: it stands in their addresses, so that browsers may keep them for good."""
    digest = hashlib.sha256()
    for name, file in _static().items():
        digest.update(name.encode() + file.body)
    return digest.hexdigest()[:16]
