"""Runs of swarm, wget or a shell command against a site."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import shlex
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs
from w3lib.encoding import html_to_unicode
from warcio.archiveiterator import ArchiveIterator

from .scoring import Crawl
from .site import RunningSite, Site, open_site
from .system import Command, open_process, wait_until

#: Time for an interrupted crawler to write its rows and summary.
SHUTDOWN_TIMEOUT_S = 60


@attrs.frozen(kw_only=True)
class Limits:
    """The limits at which a crawler is interrupted, as if by Ctrl-C."""

    timeout_s: float
    max_requests: int


def run_swarm(site: Site, output: Path, limits: Limits, executable: Path, options: list[str]) -> Crawl:
    """Crawl a fresh copy of a site with its selector."""
    with open_site(site, output) as running:
        arguments = [site.url, "-e", f"t={site.selector}", *options]
        crawl, rows = crawl_rows(running, output, limits, executable, arguments)
    return attrs.evolve(crawl, values=[row["t"] or "" for row in rows])


def crawl_rows(
    running: RunningSite, output: Path, limits: Limits, executable: Path, arguments: list[str]
) -> tuple[Crawl, list[dict[str, Any]]]:
    """Run `swarm crawl` against a running site, and save its rows and summary in the output directory."""
    output.mkdir(parents=True, exist_ok=True)
    rows = output / "rows.jsonl"
    rows.unlink(missing_ok=True)
    command: list[str | Path] = [executable, "crawl", *arguments, "-o", rows]
    command += ["--allow-private", "on", "--rate", "0"]
    if running.cookie:
        command += ["--cookie", running.cookie]
    with _open_environment() as env:
        crawl = _run_crawler(command, env, running, output, limits)
        if not rows.exists():  # An interrupted crawl writes no file, but its rows are stored.
            with (
                rows.open("w") as file,
                open_process([executable, "results"], env=env, stdout=file, stderr=subprocess.DEVNULL) as process,
            ):
                wait_until(lambda: process.poll() is not None, SHUTDOWN_TIMEOUT_S)
    return crawl, list(map(json.loads, rows.read_bytes().splitlines()))


def parse_suggested_options(summary: str) -> list[str]:
    match = re.search(r"^\s*Suggested options: (.+)$", summary, re.MULTILINE)
    return shlex.split(match[1]) if match else []


def run_wget(site: Site, output: Path, limits: Limits) -> Crawl:
    """Crawl a site with wget. Each HTML response in which the selector matches counts as a row."""
    with open_site(site, output) as running, _open_environment() as env:
        # A WARC file keeps every response, whereas a mirror cannot hold both /a and /a/b.
        archive = Path(env["HOME"], "pages.warc")
        command = ["wget", "--no-verbose", "--recursive", "--level=inf", "--no-directories", "--delete-after"]
        command += [f"--warc-file={archive.with_suffix('')}", "--no-warc-compression", site.url]
        if running.cookie:
            command += [f"--header=Cookie: {running.cookie}"]
        crawl = _run_crawler(command, env, running, output, limits)
        return attrs.evolve(crawl, values=list(_extract_values(site, archive)))


def run_shell(site: Site, output: Path, command: str) -> int:
    with open_site(site, output) as running, _open_environment() as env:
        env.update(SITE_URL=site.url, SITE_SELECTOR=site.selector, SITE_COOKIE=running.cookie)
        env.update(SITE_LOG=str(running.log))
        return subprocess.call(["bash", "-c", command], env=env)


def _run_crawler(command: Command, env: dict[str, str], running: RunningSite, output: Path, limits: Limits) -> Crawl:
    summary = output / "summary.txt"
    started, earlier_requests = time.monotonic(), running.count_requests()
    max_requests = earlier_requests + limits.max_requests
    with (
        summary.open("w") as log,
        open_process(command, env=env, cwd=env["HOME"], stdout=log, stderr=log) as process,
    ):
        wait_until(lambda: process.poll() is not None or running.count_requests() >= max_requests, limits.timeout_s)
        duration_s = time.monotonic() - started
        exit_code = process.poll()
        if exit_code is None:
            process.send_signal(signal.SIGINT)
            wait_until(lambda: process.poll() is not None, SHUTDOWN_TIMEOUT_S)
    return Crawl(
        requests=running.count_requests() - earlier_requests,
        failed_urls=running.count_failed_urls(),
        duration_s=duration_s,
        exit_code=exit_code,
        logged_out=running.is_logged_out(),
        summary=summary.read_text(errors="replace"),
    )


@contextlib.contextmanager
def _open_environment() -> Iterator[dict[str, str]]:
    """Provide an environment without the user's settings or previous crawls."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SWARM_", "XDG_"))}
    with tempfile.TemporaryDirectory() as home:
        yield env | {"HOME": home}


def _extract_values(site: Site, archive: Path) -> Iterator[str]:
    records = archive.read_bytes()
    # The last record is either wget's own log or, after an interruption, possibly truncated.
    with io.BytesIO(records.rpartition(b"WARC/1.0\r\n")[0]) as stream:
        for record in ArchiveIterator(stream):
            if record.rec_type != "response" or not record.http_headers:
                continue
            content_type = record.http_headers.get_header("Content-Type", "")
            if record.http_headers.get_statuscode() == "200" and "html" in content_type:
                _, html = html_to_unicode(content_type, record.content_stream().read())
                if value := site.extract_value(html).strip():
                    yield value
