"""Downloads that continue where an earlier attempt or run has stopped. Both the hub and its agents use them."""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import urllib.error
import urllib.request
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any, BinaryIO

from swarm.system.downloads.cache import UNWRITABLE_ERRNOS
from swarm.system.process.portable import lock_file

Opener = Callable[[urllib.request.Request], Any]


def locate_part(path: Path) -> Path:
    return path.with_suffix(".part")


def resume_download(open_url: Opener, url: str, sha256: str, path: Path) -> Path:
    """Download what a file lacks, and return its path. The file appears there once it is complete and verified.

    Raises:
        OSError: The download has failed. Another attempt continues it.
        ValueError: The server's file has another hash.
    """
    with contextlib.suppress(FileNotFoundError):
        os.utime(path)
        return path
    part = locate_part(path)
    try:
        with open(os.open(part, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
            with contextlib.suppress(OSError):  # without locks, all writers put the same bytes at the same offsets
                lock_file(file, waits=True)
            while not path.exists():
                offset = file.seek(0, os.SEEK_END)
                _copy_rest(open_url, url, file)
                file.seek(0)
                if hashlib.file_digest(file, "sha256").hexdigest() == sha256:
                    part.rename(path)
                    break
                file.truncate(0)
                if not offset:  # otherwise, the earlier part may have been damaged
                    raise ValueError("it has another hash than expected")
    except OSError as exc:
        if exc.errno in UNWRITABLE_ERRNOS:
            part.unlink(missing_ok=True)  # it would keep the disk full
        raise
    return path


def _copy_rest(open_url: Opener, url: str, file: BinaryIO) -> None:
    headers = {"Range": f"bytes={file.tell()}-"} if file.tell() else {}
    try:
        response = open_url(urllib.request.Request(url, headers=headers))  # noqa: S310 -- an index may be a directory
    except urllib.error.HTTPError as exc:
        exc.close()
        if exc.code == HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE:
            return
        raise
    with response:
        if response.status != HTTPStatus.PARTIAL_CONTENT:
            file.seek(0)
        shutil.copyfileobj(response, file)
        if getattr(response, "length", None):
            raise ConnectionError("the download was cut off")
