"""The scenarios in which added hosts fetch files. A run whose calls open none is the reference for times."""

from __future__ import annotations

import random
import time
from pathlib import Path

from harness.caller import Caller
from harness.lab_hosts.caller import add_host, create_caller
from harness.lab_hosts.lab import Lab
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until


def check_large_tree(lab: Lab, directory: Path) -> dict[str, float]:
    """A tree has 200 directories of 1,000 files, and 50 GB, mostly sparse. Calls open 200 files of 1 MB."""
    caller = _add_hosts(lab, directory, ["h1"])
    reference_s, _ = _run(caller, "h1", "", 200)
    _write_files(caller, "tree/{}/used", 200, 1_000_000)
    for parent in (caller.directory / "tree").iterdir():
        for number in range(999):
            with (parent / str(number)).open("wb") as file:
                file.truncate(250_000)
    before_bytes = lab.sent_bytes()
    first_s, _ = _run(caller, "h1", "tree/{}/used", 200)
    figures = {"MB sent": (lab.sent_bytes() - before_bytes) / 1e6, "s of delay": first_s - reference_s}
    _run(caller, "h1", "tree/{}/used", 200)
    figures["MB sent in a second run"] = (lab.sent_bytes() - before_bytes) / 1e6 - figures["MB sent"]
    assert figures["MB sent"] <= 250, figures
    assert figures["s of delay"] < 5, figures
    assert figures["MB sent in a second run"] < 10, figures
    return figures


def check_quarters(lab: Lab, directory: Path) -> dict[str, float]:
    """Four hosts each read a quarter of a directory. Then all read one file, over an uplink of 100 Mbit/s."""
    names = ["h1", "h2", "h3", "h4"]
    caller = _add_hosts(lab, directory, names)
    _write_files(caller, "parts/{}", 200, 1_000_000)
    before_bytes = lab.sent_bytes()
    _run(caller, ",".join(names), "parts/{}", 200, pause_s=0.4)
    figures = {"copies of the directory": (lab.sent_bytes() - before_bytes) / 200e6}
    _write_files(caller, "large.bin", 1, 250_000_000)
    lab.limit_uplink(12_500_000)
    before_bytes = lab.sent_bytes()
    lines = caller.read_screen("--on", ",".join(names), "--no-local", "large.py")
    figures["copies of the file"] = (lab.sent_bytes() - before_bytes) / 250e6
    assert caller.run_plain("large.py")[0] in lines, lines
    assert not any("ran no calls" in line for line in lines), lines
    assert figures["copies of the directory"] <= 1.3, figures
    assert figures["copies of the file"] < 2, figures
    return figures


def check_small_files(lab: Lab, directory: Path) -> dict[str, float]:
    """At a round trip of 50 ms, each of 1,000 calls opens a file of 10 kB. Then 10,000 calls do."""
    caller = _add_hosts(lab, directory, ["h1"])
    lab.set_round_trip(0.05)
    figures = {}
    for count in (1000, 10_000):
        _write_files(caller, "small/{:05}.bin", count, 10_000)
        _, reference_s = _run(caller, "h1", "", count)
        _, total_s = _run(caller, "h1", "small/{:05}.bin", count)
        figures[f"s added to {count:,} calls"] = total_s - reference_s
    assert figures["s added to 1,000 calls"] < 5, figures
    return figures


def _add_hosts(lab: Lab, directory: Path, names: list[str]) -> Caller:
    caller = create_caller(directory, lab.variables)
    for name in names:
        lab.add_host(name, has_python=True, has_bubblewrap=True, cores=1)
        add_host(caller, name)
    return caller


def _write_files(caller: Caller, pattern: str, count: int, size_bytes: int) -> None:
    generator = random.Random(pattern)
    for number in range(count):
        path = caller.directory / pattern.format(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(generator.randbytes(size_bytes))


def _run(caller: Caller, on: str, pattern: str, count: int, pause_s: float = 0) -> tuple[float, float]:
    """Check a run's value, and return the times of its first result and of its end."""
    expected, _ = caller.run_plain("checksums.py", pattern, str(count), "0")
    started_at = time.monotonic()
    with caller.watch("--on", on, "--no-local", "checksums.py", pattern, str(count), str(pause_s)) as terminal:
        until(lambda: "first result" in terminal.output, "the first result")
        first_s = time.monotonic() - started_at
        assert terminal.process.wait(TEST_TIMEOUT_S) == 0
        total_s = time.monotonic() - started_at
        terminal.wait()
        assert expected in terminal.lines
        assert "ran no calls" not in terminal.output
    return first_s, total_s
