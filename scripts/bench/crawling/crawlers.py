"""The command line of each crawler. The other crawlers are installed in the user's cache directory on first use.

Each program in ``peers`` takes the arguments ``follow|list CONCURRENCY``, reads ``urls.txt`` and writes ``rows.jsonl``.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from scripts.bench.crawling.workloads import Site
from scripts.bench.environments import CACHE, install_package

SPIDERS = ("scrapy", "scrapy-css", "scrapy-set")
CRAWLERS = (*SPIDERS, "swarm", "crawlee", "colly", "floor")
REQUIREMENTS = {
    "scrapy": "scrapy==2.19.0",
    "crawlee": "crawlee[parsel]==1.11.0",
    "crawlee-browser": "crawlee[parsel,playwright]==1.11.0",
}
PEERS = Path(__file__).with_name("peers")


def build_command(crawler: str, site: Site) -> list[str | Path]:
    if crawler == "swarm":
        return swarm_command(site)
    arguments = ["list" if site.workload.listed else "follow", str(site.workload.peer_concurrency)]
    if crawler.startswith("scrapy-"):
        arguments.append(crawler.removeprefix("scrapy-"))
        crawler = "scrapy"
    if crawler == "colly":
        subprocess.run(["go", "build", "-buildvcs=false", "-o", CACHE / "colly"], cwd=PEERS / "colly", check=True)
        return [CACHE / "colly", *arguments]
    return [install(crawler) if crawler in REQUIREMENTS else sys.executable, PEERS / f"run_{crawler}.py", *arguments]


def swarm_command(site: Site, *, is_local: bool = True) -> list[str | Path]:
    command = [
        Path(sys.executable).with_name("swarm"),
        *(("submit", "urls.txt") if site.workload.listed else ("crawl", *site.urls)),
        *("-e", "title=title::text", "-o", "rows.jsonl"),
    ]
    local_options = [
        *("--allow-private", "on"),
        *(() if site.workload.is_rate_limited else ("--rate", "0")),
        *(("--site-ca-file", site.ca_file) if site.ca_file else ()),
    ]
    return command + local_options if is_local else command


def install(crawler: str) -> Path:
    """Install a crawler in its own environment if necessary, and return its Python."""
    return install_package(crawler, REQUIREMENTS[crawler])
