"""The Scrapy baseline, installed in a separate environment."""

from __future__ import annotations

import os
import re
import resource
import subprocess
import sys
from pathlib import Path

from tests.tied import tied

PINNED = ("scrapy==2.19.0", "py-spy==0.4.4")
RUN_S = 600.0


def run_spider(tools: Path, spider: Path, *arguments: str, output: Path) -> tuple[float, float]:
    """Run a spider and return its crawl time without start-up and its CPU time, in seconds."""
    output.unlink(missing_ok=True)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    command = [tools / "python", spider, *arguments, output]
    process = subprocess.run(tied(command), capture_output=True, text=True, check=True, timeout=RUN_S)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    elapsed = re.search(r"'elapsed_time_seconds': ([0-9.]+)", process.stderr)
    assert elapsed, process.stderr
    return float(elapsed[1]), after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def install() -> Path:
    """Install the pinned Scrapy and py-spy if necessary, and return their ``bin`` directory."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    environment = cache / "task-swarm" / "scrapy"
    stamp, wanted = environment / ".task-swarm", " ".join(PINNED)
    if not stamp.exists() or stamp.read_text() != wanted:
        print("installing Scrapy (a minute, once) …", file=sys.stderr)
        subprocess.run([sys.executable, "-m", "venv", "--clear", environment], check=True)
        pip = [environment / "bin" / "python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, *PINNED], check=True)
        stamp.write_text(wanted)
    return environment / "bin"
