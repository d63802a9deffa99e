"""What ``-o`` names: a file, a database or an object in a bucket; refused before anybody waits for rows."""

from __future__ import annotations

import os
import stat
from importlib.util import find_spec
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

import attrs

from swarm.errors import ConfigurationError
from swarm.extras import install_hint
from swarm.outputs.formats import FORMATS
from swarm.outputs.outfile import check_outfile

__all__ = ["DATABASES", "PAGES", "SHAPES", "TABLE", "Target", "read_target"]

#: Formats of whole pages, not of rows.
PAGES: Final = ("warc", "wacz")
#: What rows go into as they come; what was there stays.
DATABASES: Final = ("sqlite", "postgresql")
#: What ``--format`` takes.
SHAPES: Final = (*FORMATS, "sqlite", *PAGES)
#: The table of a database, unless one is named.
TABLE: Final = "pages"
#: How files are called that have a format of ours, beside the format's own name.
ENDINGS: Final = {".warc.gz": "warc", ".sqlite3": "sqlite", ".ndjson": "jsonl"}
#: What files are called that no format of ours is.
NOT_WRITTEN: Final = (".xlsx", ".xls", ".ods")
#: What isn't there in each installation: the library, and the extra that brings it.
LIBRARIES: Final = {
    "parquet": ("duckdb", "parquet"),
    "postgresql": ("psycopg", "postgres"),
    "s3": ("boto3", "s3"),
    "warc": ("warcio", "warc"),
    "wacz": ("warcio", "warc"),
}


@attrs.frozen(kw_only=True)
class Target:
    """Where rows or pages go.

    Args:
        place: a file's name, or a URL; it may hold a password.
        name: the same for people, without one.
        shape: the format, or the kind of database.
        table: of a database.
    """

    place: str = attrs.field(repr=False)
    name: str
    shape: str
    table: str = TABLE

    @property
    def is_stream(self) -> bool:
        """Whether it is a pipe or a device, which takes rows as they come, once."""
        try:
            return self.shape in FORMATS and not stat.S_ISREG(os.stat(self.place).st_mode)
        except OSError:
            return False

    @property
    def is_there(self) -> bool:
        """Whether it is a file that holds something already."""
        return self.shape not in DATABASES and Path(self.place).is_file() and os.path.getsize(self.place) > 0

    @property
    def holds(self) -> str:
        """What it has many of."""
        return "page" if self.shape in PAGES else "row"

    @property
    def is_object(self) -> bool:
        """Whether it is in a bucket."""
        return self.place.startswith("s3://")


def read_target(output: str, shape: str | None = None, *, table: str = TABLE) -> Target:
    """What an output names.

    Args:
        output: a file, ``postgresql://…`` or ``s3://BUCKET/KEY``.
        shape: the format; None: by the name.
        table: of a database.

    Raises:
        ConfigurationError, OSError: it can't be written, or its name promises another format.
    """
    scheme = output.partition("://")[0] if "://" in output else ""
    if scheme in ("postgresql", "postgres"):
        if shape is not None:
            raise ConfigurationError(f"rows of a database have no format: leave --format {shape} out")
        _check_library("postgresql")
        return Target(place=output, name=_without_password(output), shape="postgresql", table=table)
    ending = os.path.splitext(output)[1].lower()
    if ending in NOT_WRITTEN:
        name = os.path.splitext(output)[0]
        raise ConfigurationError(
            f"{output}: {ending} files aren't written",
            hint=f"-f excel -o {name}.csv is a table that Excel opens, -o {name}.csv one for other programs",
        )
    shape = shape or _shape_of(output)
    _check_library(shape)
    if scheme == "s3":
        _check_library(scheme)
        parts = urlsplit(output)
        if not parts.netloc or "@" in parts.netloc or parts.path in ("", "/") or output.endswith("/"):
            raise ConfigurationError(
                "that isn't the place of an object: write s3://BUCKET/KEY",
                hint="the keys of your account are taken from AWS_ACCESS_KEY_ID and its kin, or ~/.aws",
            )
        if shape == "sqlite":
            raise ConfigurationError(f"{output}: a database can't be written in a bucket", hint="name a .parquet")
    elif scheme and not os.path.exists(f"{scheme}:"):
        raise ConfigurationError(
            f"nothing is written to {scheme}://", hint="name a file, postgresql://HOST/DATABASE or s3://BUCKET/KEY"
        )
    else:
        check_outfile(output)
    return Target(place=output, name=output, shape=shape, table=table)


def _check_library(shape: str) -> None:
    library, extra = LIBRARIES.get(shape, ("", ""))
    if library and find_spec(library) is None:
        raise ConfigurationError(
            f"{shape} needs {library}, which isn't installed",
            hint=install_hint("psycopg[binary]" if extra == "postgres" else library),
        )


def _shape_of(output: str) -> str:
    """The format that a name promises."""
    lowered = output.lower()
    endings = ENDINGS | {f".{shape}": shape for shape in SHAPES}
    return next((shape for ending, shape in endings.items() if lowered.endswith(ending)), "jsonl")


def _without_password(url: str) -> str:
    """A database's URL as it may be shown."""
    parts = urlsplit(url)
    user, has_user, host = parts.netloc.rpartition("@")
    return f"{parts.scheme}://{unquote(user.partition(':')[0])}{has_user}{host}{parts.path}"
