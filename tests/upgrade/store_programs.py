"""Recorder of what the programs in ``programs`` print and write when 0.7.0 runs them.

After changing a program, run ``python -m tests.upgrade.store_programs``. The programs use only what the user docs of
0.7.0 show. Each line that they print has the form ``LABEL: VALUE``.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

from harness.package_index import Index
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Scene
from harness.tied import tied
from tests.upgrade.releases import allow_code, extract_release
from tests.upgrade.store_crawls import ROOT_OPTIONS

PROGRAMS: Final = Path(__file__).with_name("programs")
RECORDING: Final = PROGRAMS / "recorded.json"
#: Each program and its route. With ``embedded``, the program starts the swarm's only worker.
RUNS: Final = ("orders-local", "orders-installed", "invoices-local", "invoices-sent", "totals-local", "shop-embedded")
#: The notice of a bundle, with its size and digest, and a worker's address.
_VARYING: Final = re.compile(r"^Sending code .*\n(  .*\n)*|^\[0x.*?\] ", re.MULTILINE)


def observe(run: str, directory: Path, source: Path = PROJECT) -> dict[str, Any]:
    """Run a program with the release in ``source``, and return its output by label, its errors and its files."""
    name, route = run.split("-")
    for part in ("project", "work", "tmp"):
        (directory / part).mkdir()
    program = shutil.copy(PROGRAMS / f"{name}.py", directory / "project")
    work = directory / "work"
    environment = {
        **Index(directory / "index").environment,
        "HOME": str(directory / "home"),
        "TMPDIR": str(directory / "tmp"),
    }
    with Scene(directory, cold_start=source != PROJECT, source=source) as scene:
        if route != "local":
            root = scene.root(*ROOT_OPTIONS)
        if route in ("installed", "sent"):
            options = ["--tasks", program] if route == "installed" else ["--accept-code"]
            scene.worker(root, "--p2p", "off", "--processes", "1", *options, name="alice", env=environment)
        if route == "sent":
            allow_code(root)
        if route != "local":
            environment |= {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "JOIN_LINK": root.join_link}
        environment |= {"PATH": os.environ["PATH"], "PYTHONPATH": str(source), "SWARM_PROCESSES": "1"}
        command = tied([sys.executable, "-u", "-X", "utf8", program])
        done = subprocess.run(
            command, cwd=work, env=environment, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False
        )
    lines = [line.split(": ", 1) for line in done.stdout.splitlines()]
    assert len(dict(lines)) == len(lines), done.stdout
    return {
        **dict(lines),
        "exit code": done.returncode,
        "stderr": _VARYING.sub("", done.stderr).splitlines(),
        "files": {str(path.relative_to(work)): path.read_text() for path in sorted(work.rglob("*")) if path.is_file()},
    }


def main() -> None:
    recorded = {}
    with tempfile.TemporaryDirectory() as scratch:
        source = extract_release("0.7.0", Path(scratch, "release"))
        for run in RUNS:
            with tempfile.TemporaryDirectory() as directory:
                recorded[run] = observe(run, Path(directory), source)
    RECORDING.write_text(json.dumps(recorded, indent=2) + "\n")


if __name__ == "__main__":
    main()
