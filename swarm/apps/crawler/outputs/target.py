"""Parsing and early validation of output targets: files, databases and S3 objects."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

import attrs

from swarm.apps.crawler.outputs.formats import FORMATS
from swarm.errors import ConfigurationError
from swarm.system.files.outfile import check_outfile
from swarm.system.process.extras import install_hint

#: Formats that store whole pages instead of rows.
ARCHIVE_FORMATS: Final = ("warc", "wacz", "car")
#: Formats that are updated in place, keeping unrelated rows.
DATABASES: Final = ("sqlite", "postgresql")
#: One Markdown file, and a folder of them. They are selected by the output's name, not by ``--format``.
MARKDOWN_FILE: Final = "markdown"
MARKDOWN_FOLDER: Final = "markdown folder"
MARKDOWN_FORMATS: Final = (MARKDOWN_FILE, MARKDOWN_FOLDER)
#: The choices of ``--format``.
FORMAT_NAMES: Final = (*(name for name in FORMATS if name != MARKDOWN_FILE), "sqlite", *ARCHIVE_FORMATS)
#: The default table name.
TABLE: Final = "pages"
#: File extensions that differ from their format's name.
EXTENSIONS: Final = {".warc.gz": "warc", ".sqlite3": "sqlite", ".ndjson": "jsonl"}
UNSUPPORTED_EXTENSIONS: Final = (".xlsx", ".xls", ".ods")
_SQLITE_MAGIC: Final = b"SQLite format 3\0"
#: Optional dependencies, as format → (module, extra).
LIBRARIES: Final = {
    "parquet": ("duckdb", "parquet"),
    "postgresql": ("psycopg", "postgres"),
    "s3": ("boto3", "s3"),
    "warc": ("warcio", "warc"),
    "wacz": ("warcio", "warc"),
}


@attrs.frozen(kw_only=True)
class Target:
    """A destination for rows or pages.

    Args:
        location: A file name or URL, which may contain a password.
        name: The same without the password, for messages.
        format: The file format or database type.
        table: The table name, for a database.
    """

    location: str = attrs.field(repr=False)
    name: str
    format: str
    table: str = TABLE

    @property
    def is_stream(self) -> bool:
        """True for a pipe or device, which is written directly and cannot be resumed."""
        try:
            return self.format in FORMATS and not stat.S_ISREG(os.stat(self.location).st_mode)
        except OSError:
            return False

    @property
    def has_content(self) -> bool:
        """True for an existing file that is not empty."""
        return self.format not in DATABASES and Path(self.location).is_file() and os.path.getsize(self.location) > 0

    @property
    def item_noun(self) -> str:
        """The noun for the target's items in messages."""
        return "page" if self.format in (*ARCHIVE_FORMATS, *MARKDOWN_FORMATS) else "row"

    @property
    def is_object(self) -> bool:
        """True for an S3 object."""
        return self.location.startswith("s3://")


def read_target(output: str, output_format: str | None = None, *, table: str = TABLE, markdown: bool = False) -> Target:
    """Parse and validate a file name, ``postgresql://…`` or ``s3://BUCKET/KEY``.

    Unless a format is given, the extension selects it. With ``markdown``, a ``.md`` file or a folder gets Markdown.

    Raises:
        ConfigurationError, OSError: The target is not writable, or its format is not supported.
    """
    scheme = output.partition("://")[0] if "://" in output else ""
    if scheme in ("postgresql", "postgres"):
        if output_format is not None:
            raise ConfigurationError(f"--format {output_format} cannot be used with a database URL")
        _check_library("postgresql")
        return Target(location=output, name=_without_password(output), format="postgresql", table=table)
    if not scheme and (output.endswith("/") or os.path.isdir(output)) and markdown and output_format is None:
        _check_folder(output)
        return Target(location=output, name=output, format=MARKDOWN_FOLDER)
    extension = os.path.splitext(output)[1].lower()
    if extension in UNSUPPORTED_EXTENSIONS:
        name = os.path.splitext(output)[0]
        raise ConfigurationError(
            f"{output}: {extension} files are not supported",
            hint=f"use -f excel -o {name}.csv for Excel, or -o {name}.csv for other programs",
        )
    if output_format is None:
        output_format = MARKDOWN_FILE if markdown and extension == ".md" else _detect_format(output)
        if output_format != "sqlite" and _is_sqlite_file(output):
            raise ConfigurationError(
                f"{output} is a SQLite database, which {output_format} output would replace",
                hint="add -f sqlite to write a table to it, or choose another file",
            )
    _check_library(output_format)
    if scheme == "s3":
        _check_library(scheme)
        parts = urlsplit(output)
        if not parts.netloc or "@" in parts.netloc or parts.path in ("", "/") or output.endswith("/"):
            raise ConfigurationError(
                "invalid S3 URL: expected s3://BUCKET/KEY",
                hint="credentials are read from AWS_ACCESS_KEY_ID and related variables, or from ~/.aws",
            )
        if output_format == "sqlite":
            raise ConfigurationError(f"{output}: SQLite output to S3 is not supported", hint="use a .parquet file")
    elif scheme and not os.path.exists(f"{scheme}:"):
        raise ConfigurationError(
            f"unsupported output scheme {scheme}://", hint="use a file, postgresql://HOST/DATABASE or s3://BUCKET/KEY"
        )
    else:
        check_outfile(output)
    return Target(location=output, name=output, format=output_format, table=table)


def has_markdown_field(fields: object) -> bool:
    """Return whether a job has the field of ``--markdown``, or one like it: ``markdown=#content markdown:``."""
    return isinstance(fields, Mapping) and fields.get("markdown", "").split()[-1:] == ["markdown:"]


def describe_unknown_extension(target: Target) -> str | None:
    """Return a warning if a target gets JSON Lines only because its extension selects no format."""
    from swarm.system.process.settings import nearest

    extension, known = os.path.splitext(target.location)[1].lower(), _list_extensions()
    if target.format != "jsonl" or not extension or extension in known:
        return None
    similar = nearest(extension, known)
    remedy = f"did you mean {similar}?" if similar else "choose a format with -f"
    return f"{target.name} gets JSON Lines; {'Markdown requires --markdown' if extension == '.md' else remedy}"


def describe_bare_name(target: Target | None, output_format: str | None) -> str | None:
    """Return a warning for a job with ``--markdown`` whose output has neither a trailing slash nor an extension."""
    if target is None or output_format or target.format != "jsonl" or target.is_stream or target.is_object:
        return None
    if os.path.splitext(name := target.name)[1]:
        return None
    return f"{name} gets JSON Lines; for Markdown, use -o {name}/ for a folder or -o {name}.md for one file"


def _check_folder(name: str) -> None:
    """Check that a folder is writable or can be created, without changing it."""
    if os.path.isdir(name):
        check_outfile(os.path.join(name, "page.md.part"))
    elif os.path.lexists(name.rstrip("/")):
        raise ConfigurationError(f"{name} exists and is not a folder", hint="choose another name")
    else:
        check_outfile(name.rstrip("/"))


def _check_library(output_format: str) -> None:
    library, extra = LIBRARIES.get(output_format, ("", ""))
    if library and find_spec(library) is None:
        raise ConfigurationError(
            f"{output_format} output requires {library}, which is not installed",
            hint=install_hint("psycopg[binary]" if extra == "postgres" else library),
        )


def _detect_format(output: str) -> str:
    """Return the format for a file name's extension."""
    lowered = output.lower()
    return next((name for extension, name in _list_extensions().items() if lowered.endswith(extension)), "jsonl")


def _list_extensions() -> dict[str, str]:
    return EXTENSIONS | {f".{output_format}": output_format for output_format in FORMAT_NAMES}


def _is_sqlite_file(name: str) -> bool:
    with contextlib.suppress(OSError):
        if os.path.isfile(name):
            with open(name, "rb") as file:
                return file.read(len(_SQLITE_MAGIC)) == _SQLITE_MAGIC
    return False


def _without_password(url: str) -> str:
    parts = urlsplit(url)
    user, has_user, host = parts.netloc.rpartition("@")
    return f"{parts.scheme}://{unquote(user.partition(':')[0])}{has_user}{host}{parts.path}"
