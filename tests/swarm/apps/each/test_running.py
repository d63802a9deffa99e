"""The files with which a command that has a checkpoint starts again."""

import msgspec
import pytest

from swarm.apps.each.running import Command, CommandFailed, run_command


def run(script, checkpoint, monkeypatch):
    monkeypatch.setenv("SWARM_CHECKPOINT", str(checkpoint))
    fields = {"number": 1, "argument": b"", "slot": "a" * 32, "version": "1", "variables": {}, "roots": (b".",)}
    return run_command("", msgspec.msgpack.encode(Command(script=script, has_checkpoint=True, **fields)), [])


@pytest.mark.parametrize(("saving", "expected"), [(b":", b"2\n"), (b"touch $SWARM_CHECKPOINT/step", b"1\n2\n")])
def test_earlier_output_is_kept_only_with_a_state(tmp_path, monkeypatch, saving, expected):
    with pytest.raises(CommandFailed):
        run(b"echo 1 | tee -a log; " + saving + b"; kill $$", tmp_path, monkeypatch)

    outcome = run(b"echo 2 | tee -a log", tmp_path, monkeypatch)

    assert outcome == (expected, b"", [(b"log", expected, False)])
