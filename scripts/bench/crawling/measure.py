"""The measurement of one crawler command."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import NamedTuple

from harness.cpu_time import read_cpu_time, walk_process_tree
from scripts.bench.crawling.workloads import Site

MEMORY_INTERVAL_S = 0.5


class Run(NamedTuple):
    seconds: float
    cpu_ms_per_page: float
    memory_mb: float
    disk_mb: float
    connections: float
    max_in_flight: float


def read_pss_mb(pid: int) -> float:
    """Return the PSS of a process and its descendants."""
    total_kib = 0
    for member in walk_process_tree(pid):
        with contextlib.suppress(OSError, IndexError):  # the process has ended
            total_kib += int(Path(f"/proc/{member}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0])
    return total_kib * 1024 / 1e6


def sample_memory(pid: int, finished: threading.Event) -> float:
    """Return the highest memory use of a process and its descendants until ``finished`` is set."""
    peak_mb = 0.0
    while not finished.wait(MEMORY_INTERVAL_S):
        peak_mb = max(peak_mb, read_pss_mb(pid))
    return peak_mb


def measure(command: list[str | Path], site: Site, home: Path) -> Run:
    """Run a crawler in ``home``, and check that it exported every page."""
    home.mkdir(parents=True)
    (home / "urls.txt").write_text("\n".join(site.urls))
    environment = {"HOME": str(home), "PATH": os.environ["PATH"]}
    if site.ca_file and "--site-ca-file" not in command:
        environment["SSL_CERT_FILE"] = str(site.ca_file)
    started_at, cpu_before = time.monotonic(), read_cpu_time().reaped_s
    finished = threading.Event()
    with (
        ThreadPoolExecutor() as pool,
        subprocess.Popen(command, cwd=home, env=environment, stdout=DEVNULL, stderr=PIPE, text=True) as process,
    ):
        peak_mb = pool.submit(sample_memory, process.pid, finished)
        try:
            _, stderr = process.communicate()
        finally:
            finished.set()
    seconds, cpu_s = time.monotonic() - started_at, read_cpu_time().reaped_s - cpu_before
    output = home / "rows.jsonl"
    rows = map(json.loads, output.read_bytes().splitlines() if output.exists() else ())
    pages = len({row.get("url") or row["_url"] for row in rows if row["title"]})
    if pages != site.pages:
        sys.exit(f"error: {home.name} exported {pages} of {site.pages} pages\n{stderr[-2000:]}")
    disk_mb = sum(path.stat().st_blocks for path in home.rglob("*")) * 512 / 1e6
    counters = site.take_counters()
    connections, max_in_flight = counters.get("connections", 0), counters["max_in_flight"]
    return Run(seconds, cpu_s / pages * 1e3, peak_mb.result(), disk_mb, connections, max_in_flight)
