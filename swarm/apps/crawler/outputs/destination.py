"""The local file or S3 object that an output replaces."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Mapping
from typing import IO, TYPE_CHECKING, Any

from swarm.apps.crawler.outputs.formats import FORMATS
from swarm.apps.crawler.outputs.incomplete import check_bytes, check_rows
from swarm.apps.crawler.outputs.spool import spool_directory
from swarm.system.files.outfile import open_outfile

if TYPE_CHECKING:
    from swarm.apps.crawler.outputs.s3 import Bucket
    from swarm.apps.crawler.outputs.target import Target


class Destination:
    """A local file or an S3 object. Access to a bucket is checked on construction."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._bucket: Bucket | None = None
        if target.is_object:
            from swarm.apps.crawler.outputs import s3

            self._bucket = s3.Bucket(target)

    def read_size(self) -> int | None:
        """Return the size in bytes: 0 if there is no such file, and None if the credentials do not allow reading it."""
        if self._bucket is not None:
            return self._bucket.read_size()
        return os.path.getsize(self._target.location) if self._target.has_content else 0

    def identify(self) -> str | None:
        """Return a value that changes when the content is replaced, or None if the content cannot be read."""
        size_bytes = self.read_size()
        return None if size_bytes is None else str(size_bytes)

    def open(self, encoding: str | None) -> contextlib.AbstractContextManager[IO[Any]]:
        """Open a temporary file that replaces the content if the block succeeds. It is binary without an encoding."""
        mode = "w" if encoding else "wb"
        if self._bucket is None:
            return open_outfile(self._target.location, mode, encoding=encoding or "")
        return self._bucket.open(mode, encoding or "", spool_directory(os.environ))

    def check_size(self, file: IO[Any], rows: Iterable[Mapping[str, Any]] = ()) -> None:
        """Raise ``BadRun`` if the open file has less than the existing one: fewer ``rows``, or bytes in an archive."""
        size_bytes, row_format = self.read_size(), FORMATS.get(self._target.format)
        if size_bytes is None and self._bucket is not None:
            self._bucket.may_replace = False  # the upload then fails if the object exists
        elif size_bytes and row_format and row_format.count:
            local = contextlib.nullcontext(self._target.location)
            with self._bucket.download(spool_directory(os.environ)) if self._bucket else local as path:
                check_rows(self._target, row_format.count(path), filter(row_format.writes, rows))
        elif size_bytes:
            check_bytes(self._target, size_bytes, file.seek(0, os.SEEK_END))
