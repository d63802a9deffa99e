"""A host's downloads from its hub, which are cached in the home directory, and the package index of its worker."""

from __future__ import annotations

import contextlib
import functools
import html
import http.server
import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
import urllib.error
import urllib.request
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import quote

from swarm.apps.programs.hosts.workspace import locate_cache
from swarm.system.downloads.cache import use_cache
from swarm.system.downloads.resumable import resume_download
from swarm.system.process.inventory import has_lost_files, record_files
from swarm.system.process.portable import lock_file

_LISTING: Final = re.compile(r"/simple/([a-z0-9-]+)/")
_WHEEL: Final = re.compile(r"/files/([0-9a-f]{64})/[^/]+")
#: The owner's proxy cannot reach the agent's port.
_OPENER: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def serve_connection(connection: socket.socket, hub_url: str, label: str) -> None:
    with connection, contextlib.suppress(OSError):  # uv closes a connection once it has read a wheel's metadata
        connection.setblocking(True)
        _Handler(connection, (label, 0), hub_url)  # type: ignore[arg-type]


def install_archive(name: str, hub_url: str) -> Path:
    """Return the directory with one of the hub's archives."""

    def unpack(directory: Path) -> Path:
        _download(f"{hub_url}/archives/{name}", directory / "archive")
        done = subprocess.run(["tar", "-xzof", "archive"], cwd=directory, capture_output=True, check=False)
        if done.returncode:
            raise OSError(os.fsdecode(done.stderr).partition("\n")[0])
        record_files(directory / "files")
        return directory / "files"

    return use_cache(locate_cache(), lambda cache: _ensure_entry(cache / name, unpack))


def _ensure_entry(path: Path, create: Callable[[Path], Path]) -> Path:
    """Return an entry of the cache. If it is missing, one of the hosts with this home creates it in a new directory."""
    with path.with_suffix(".lock").open("w") as lock:
        with contextlib.suppress(OSError):  # the file system has no locks, so each host creates it
            lock_file(lock, waits=True)
        if has_lost_files(path):
            shutil.rmtree(path)
        if not path.exists():
            with tempfile.TemporaryDirectory(dir=path.parent) as temporary:
                created = create(Path(temporary))
                if not path.exists():
                    created.rename(path)
    os.utime(path)
    return path


def _download(url: str, path: Path) -> None:
    with _OPENER.open(url) as response, path.open("wb") as file:
        shutil.copyfileobj(response, file)
        if response.length:
            raise ConnectionError("the download was cut off")


class _Handler(http.server.BaseHTTPRequestHandler):
    """A handler whose ``server`` is the hub's URL, and whose ``client_address`` has the worker's label."""

    def do_GET(self) -> None:
        try:
            if listing := _LISTING.fullmatch(self.path):
                self._send_listing(listing[1])
            elif wheel := _WHEEL.fullmatch(self.path):
                self._send_wheel(wheel[1])
            else:
                self.send_error(HTTPStatus.NOT_FOUND)
        except urllib.error.HTTPError as exc:
            self.send_error(exc.code)

    def do_HEAD(self) -> None:
        """Tell uv that ranges are not supported."""
        self._send_head("application/octet-stream", 0)

    def log_message(self, *_args: object) -> None:
        pass

    def _send_listing(self, name: str) -> None:
        with _OPENER.open(f"{self.server}/packages/{name}") as response:
            wheels: dict[str, str] = json.load(response)
        links = (
            f'<a href="/files/{sha256}/{quote(file)}#sha256={sha256}">{html.escape(file)}</a>\n'
            for sha256, file in wheels.items()
        )
        page = "".join(links).encode()
        self._send_head("text/html", len(page))
        self.wfile.write(page)

    def _send_wheel(self, sha256: str) -> None:
        url = f"{self.server}/wheels/{sha256}?label={self.client_address[0]}"
        download = functools.partial(resume_download, _OPENER.open, url, sha256)
        try:
            path = use_cache(locate_cache(), lambda cache: download(cache / f"wheel-{sha256}"))
        except OSError as exc:
            if exc.errno is not None:
                os.write(2, f"cannot save a package in {locate_cache()}: {exc.strerror}\n".encode())
            raise
        with path.open("rb") as file:
            self._send_head("application/octet-stream", path.stat().st_size)
            self.connection.sendfile(file)

    def _send_head(self, content_type: str, size_bytes: int) -> None:
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(size_bytes))
        self.end_headers()
