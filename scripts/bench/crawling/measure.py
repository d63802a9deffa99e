"""The measurement of one crawler command."""

from __future__ import annotations

import json
import os
import resource
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

from scripts.bench.crawling.workloads import Site


class Run(NamedTuple):
    seconds: float
    cpu_ms_per_page: float
    disk_mb: float
    connections: float
    max_in_flight: float


def children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(command: list[str | Path], site: Site, home: Path) -> Run:
    """Run a crawler in ``home``, and check that it exported every page."""
    home.mkdir(parents=True)
    (home / "urls.txt").write_text("\n".join(site.urls))
    environment = {"HOME": str(home), "PATH": os.environ["PATH"]}
    if site.ca_file and "--site-ca-file" not in command:
        environment["SSL_CERT_FILE"] = str(site.ca_file)
    started_at, cpu_before = time.monotonic(), children_cpu_s()
    result = subprocess.run(command, cwd=home, env=environment, capture_output=True, text=True, check=False)
    seconds, cpu_s = time.monotonic() - started_at, children_cpu_s() - cpu_before
    output = home / "rows.jsonl"
    rows = map(json.loads, output.read_bytes().splitlines() if output.exists() else ())
    pages = len({row.get("url") or row["_url"] for row in rows if row["title"]})
    if pages != site.pages:
        sys.exit(f"error: {home.name} exported {pages} of {site.pages} pages\n{result.stderr[-2000:]}")
    disk_mb = sum(path.stat().st_blocks for path in home.rglob("*")) * 512 / 1e6
    counters = site.take_counters()
    return Run(seconds, cpu_s / pages * 1e3, disk_mb, counters.get("connections", 0), counters["max_in_flight"])
