"""The workloads, and the server that each one runs against."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from itertools import cycle, islice
from pathlib import Path
from typing import NamedTuple

import attrs
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from scripts.bench.crawling.generated import GeneratedSite
from scripts.bench.crawling.server import MANUAL
from scripts.dev.in_venv import ROOT


class Shape(NamedTuple):
    """The size of a generated site, and of each of its pages."""

    pages: int
    links: int = 40
    page_kb: int = 13


@attrs.frozen(kw_only=True)
class Workload:
    """A job that every crawler runs.

    Attributes:
        generated: The site to generate instead of serving the manual.
        listed: The length of the URL list, or 0 to follow links from the start page.
        files: A glob for the manual's pages to list.
        peer_concurrency: The other crawlers' concurrency. The swarm always uses its default.
        is_rate_limited: The swarm keeps its default rate limit. The other crawlers never have one.
    """

    title: str
    generated: Shape | None = None
    hosts: int = 1
    listed: int = 0
    files: str = "*.html"
    delay_s: float = 0.0
    peer_concurrency: int = 16
    is_rate_limited: bool = False
    schemes: tuple[str, ...] = ("http",)


WORKLOADS = {
    "manual": Workload(title="a crawl of the PostgreSQL 15 manual"),
    "linked": Workload(title="12,000 linked pages of 13 kB", generated=Shape(12_000)),
    "heavy": Workload(title="600 pages of 180 kB with 300 links each", generated=Shape(600, links=300, page_kb=180)),
    "slow": Workload(title="600 URLs of one site, 200 ms per response", listed=600, delay_s=0.2),
    "broad": Workload(
        title="500 hosts with 4 URLs each, 200 ms per response",
        hosts=500,
        listed=2000,
        delay_s=0.2,
        peer_concurrency=100,
        is_rate_limited=True,
        schemes=("http", "https"),
    ),
    "one": Workload(title="a crawl of a site with one page", generated=Shape(1)),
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
    ca_file = create_certificates(hosts, directory) if scheme == "https" else None
    command = [sys.executable, "-m", "scripts.bench.crawling.server", str(workload.delay_s), directory]
    command += map(str, workload.generated or ())
    pages = workload.generated.pages if workload.generated else workload.listed or len(names)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT) as process:
        port = int(process.stdout.readline())
        paths = [f"{number}/{name}" for number, name in enumerate(islice(cycle(names), workload.listed))]
        if workload.generated and workload.listed:
            paths = [path.removeprefix("/") for path in GeneratedSite(*workload.generated).paths]
        urls = [f"{scheme}://{host}:{port}/{path}" for host, path in zip(cycle(hosts), paths or ["index.html"])]
        yield Site(workload=workload, urls=urls, pages=pages, ca_file=ca_file, process=process)


def create_certificates(hosts: list[str], directory: Path) -> Path:
    """Write a certificate and key to ``HOST.pem`` for each host, and return the file of their CA."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())

    def issue(name: str, extension: x509.ExtensionType) -> bytes:
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={text}") for text in ("CA", name))
        builder = x509.CertificateBuilder(
            issuer, subject, key.public_key(), x509.random_serial_number(), now, now + timedelta(days=1)
        )
        return builder.add_extension(extension, critical=False).sign(key, SHA256()).public_bytes(Encoding.PEM)

    for host in hosts:
        names = x509.SubjectAlternativeName([x509.IPAddress(ip_address(host))])
        (directory / f"{host}.pem").write_bytes(issue(host, names) + key_pem)
    ca_file = directory / "ca.crt"
    ca_file.write_bytes(issue("CA", x509.BasicConstraints(ca=True, path_length=None)))
    return ca_file
