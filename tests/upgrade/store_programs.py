"""Recorder of what the programs in ``programs`` print and write when a release runs them.

After changing a program or adding a release, run ``python -m tests.upgrade.store_programs``. Each line that a program
prints has the form ``LABEL: VALUE``.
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
from tests.upgrade.releases import COMMITS, extract_release

PROGRAMS: Final = Path(__file__).with_name("programs")
RECORDING: Final = PROGRAMS / "recorded.json"
#: For each program and route, the releases that can run it.
RUNS: Final = {
    "orders-local": ("0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"),
    "orders-installed": ("0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"),
    "invoices-local": ("0.3.0", "0.4.0", "0.5.0", "0.6.0"),
    "invoices-sent": ("0.3.0", "0.4.0", "0.5.0", "0.6.0"),
}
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
            root = scene.root("--p2p", "off")
            options = ["--tasks", program] if route == "installed" else ["--accept-code"]
            scene.worker(root, "--p2p", "off", "--processes", "1", *options, name="alice", env=environment)
            environment |= {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}
        if route == "sent":
            consent = scene.start("allow", ["swarm-root", "code", "allow", "operator", "--data", str(root.data)])
            assert consent.wait(TEST_TIMEOUT_S) == 0, scene.tails()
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
    recorded: dict[str, dict[str, Any]] = {run: {} for run in RUNS}
    for release in COMMITS:
        with tempfile.TemporaryDirectory() as scratch:
            source = extract_release(release, Path(scratch, release))
            for run in (run for run in RUNS if release in RUNS[run]):
                with tempfile.TemporaryDirectory() as directory:
                    recorded[run][release] = observe(run, Path(directory), source)
    RECORDING.write_text(json.dumps(recorded, indent=2) + "\n")


if __name__ == "__main__":
    main()
