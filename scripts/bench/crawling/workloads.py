"""The workloads, and the server that each one runs against."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator
from ipaddress import ip_address
from itertools import cycle, islice
from pathlib import Path

import attrs

from scripts.bench.crawling.server import MANUAL
from scripts.dev.in_venv import ROOT


@attrs.frozen(kw_only=True)
class Workload:
    """A job that every crawler runs.

    Attributes:
        listed: The length of the URL list, or 0 to follow links from the start page.
        files: A glob for the manual's pages to list.
        peer_concurrency: The other crawlers' concurrency. The swarm always uses its default.
        is_rate_limited: The swarm keeps its default rate limit. The other crawlers never have one.
    """

    title: str
    hosts: int = 1
    listed: int = 0
    files: str = "*.html"
    delay_s: float = 0.0
    peer_concurrency: int = 16
    is_rate_limited: bool = False


WORKLOADS = {
    "manual": Workload(title="a crawl of the PostgreSQL 15 manual"),
    "slow": Workload(title="600 URLs of one site, 200 ms per response", listed=600, delay_s=0.2),
    "broad": Workload(
        title="500 hosts with 4 URLs each, 200 ms per response",
        hosts=500,
        listed=2000,
        delay_s=0.2,
        peer_concurrency=100,
        is_rate_limited=True,
    ),
}


@attrs.frozen(kw_only=True)
class Site:
    """A running server, and the URLs to give to a crawler."""

    workload: Workload
    urls: list[str]
    pages: int
    ca_file: Path | None
    process: subprocess.Popen[str]

    def take_counters(self) -> dict[str, int]:
        """Return the server's counters since the last call."""
        print(file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())


@contextlib.contextmanager
def serve(workload: Workload, scheme: str, directory: Path) -> Iterator[Site]:
    names = sorted(path.name for path in MANUAL.glob(workload.files))
    if not names:
        sys.exit(f"error: {MANUAL} is missing\n       install Debian's postgresql-doc-15")
    hosts = [str(ip_address("127.1.0.1") + number) for number in range(workload.hosts)]
    ca_file = create_certificate(hosts, directory) if scheme == "https" else None
    command = [sys.executable, "-m", "scripts.bench.crawling.server", str(workload.delay_s), *filter(None, [ca_file])]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT) as process:
        port = int(process.stdout.readline())
        paths = [f"{number}/{name}" for number, name in enumerate(islice(cycle(names), workload.listed))]
        urls = [f"{scheme}://{host}:{port}/{path}" for host, path in zip(cycle(hosts), paths or ["index.html"])]
        yield Site(workload=workload, urls=urls, pages=workload.listed or len(names), ca_file=ca_file, process=process)


def create_certificate(hosts: list[str], directory: Path) -> Path:
    """Write a self-signed certificate for all hosts, with its key."""
    path = directory / "site.pem"
    names = ",".join(f"IP:{host}" for host in hosts)
    command = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command += ["-subj", "/CN=site", "-addext", f"subjectAltName={names}", "-keyout", "-"]
    path.write_bytes(subprocess.run(command, check=True, capture_output=True).stdout)
    return path
