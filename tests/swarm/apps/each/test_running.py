"""Commands that run in a process of their own, as on a worker without a sandbox."""

import json
import os
import subprocess
import sys

import msgspec
import pytest

from swarm.apps.each.formats import Command, Outcome

PROGRAM = """
import sys
from swarm.apps.each.running import CommandFailed, run_command
try:
    sys.stdout.buffer.write(run_command("", sys.stdin.buffer.read(), [])[0])
except CommandFailed:
    pass
"""


def run(script, directory, **fields):
    """Run a command as 0.8.0 has stored it, and return its outcome if it succeeds."""
    fields |= {"number": 1, "argument": b"", "slot": "a" * 32, "version": "1", "variables": {}, "roots": (b".",)}
    for name in ("checkpoint", "code"):
        (directory / name).mkdir(exist_ok=True)
    data = subprocess.check_output(
        [sys.executable, "-c", PROGRAM],
        input=msgspec.msgpack.encode(Command(script=script, **fields)),
        env=os.environ | {"SWARM_CHECKPOINT": str(directory / "checkpoint"), "HOME": str(directory)},
        cwd=directory / "code",
    )
    return data and msgspec.msgpack.decode(data, type=Outcome)


@pytest.mark.parametrize(("saving", "expected"), [(b":", b"2\n"), (b"touch $SWARM_CHECKPOINT/step", b"1\n2\n")])
def test_earlier_output_and_gaps_are_kept_only_with_a_state(tmp_path, saving, expected):
    assert not run(b"test -e rates; echo 1 | tee -a log; " + saving + b"; kill $$", tmp_path, has_checkpoint=True)

    outcome = run(b"echo 2 | tee -a log", tmp_path, has_checkpoint=True)

    assert (outcome.output, [(entry.path, entry.content) for entry in outcome.entries]) == (
        expected,
        [(b"log", expected)],
    )
    assert (("path", b"rates") in outcome.trace.misses) == (saving != b":")


def test_a_checkpoint_of_0_8_0_is_resumed_with_its_shell(tmp_path):
    directory = tmp_path / "checkpoint/swarm-command/swarm-level"
    (directory / "in").mkdir(parents=True)
    (directory / "in/unit").symlink_to(os.devnull)
    (directory.parent / "swarm-command").write_text("early\n")
    (tmp_path / "checkpoint/state/step").mkdir(parents=True)
    status = (directory / "in/unit").lstat()
    stamps = {str(directory / "in/unit"): (status.st_mode, status.st_size, status.st_mtime_ns)}
    (tmp_path / "checkpoint/inputs.json").write_text(json.dumps(stamps))

    outcome = run(b"echo $0 > out; cat in/unit out", tmp_path, has_checkpoint=True)

    assert (outcome.output, [entry.path for entry in outcome.entries]) == (b"early\nsh\n", [b"out"])
