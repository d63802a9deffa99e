"""The caller's side of relayed output."""

import io
import json
import logging
import zlib
from contextlib import redirect_stdout

import msgspec
import pytest

from swarm.apps.programs.receiving.output import OutputRelay
from swarm.client.results import Result
from swarm.content.call_reports import encode_report
from swarm.content.manifest import RelayedOutput
from swarm.content.transcripts import Channel, LiveOutput, Piece, Transcript
from swarm.model import Status

TASK = "0" * 36


class Terminal(io.StringIO):
    def isatty(self):
        return True


class Root:
    """A client that returns the same live output each time."""

    def __init__(self, *pieces):
        self.pieces = list(pieces)

    def _take_live_output(self, job):
        return LiveOutput({TASK: self.pieces})


def fail_with(relayed):
    return Result(task=TASK, urls=(), status=Status.FAILED, report=encode_report(None, "", relayed=relayed))


def relay_output(channel, live, final):
    """Relay one call's output, and return what a terminal on standard output shows."""
    transcript = Transcript()
    transcript.add(channel, final)
    relay = OutputRelay(Root(*(Piece(channel, *piece) for piece in live)), "job")
    with redirect_stdout(Terminal()) as terminal:
        relay.poll()
        relay.finish(fail_with(RelayedOutput(zlib.compress(msgspec.msgpack.encode(transcript))))).write(0)
        relay.poll()
    return terminal.getvalue()


@pytest.mark.parametrize(
    ("live", "final", "shown"),
    [
        ([(0, b"ab"), (0, b"a"), (1, b"bc")], b"abcd", "abcd"),
        ([(0, b"a"), (2, b"c")], b"abcd", "abcd"),
        ([(0, b"\xc3")], "é".encode(), "é"),
        ([], b"\x1b[31mred\r\x1b[2J\x07\xff", "\x1b[31mred\r\\u001b[2J\\u0007\\xff"),
    ],
)
def test_a_terminal_shows_output_once(capsys, live, final, shown):
    assert relay_output(Channel.STDOUT, live, final) == shown
    assert not capsys.readouterr().err


def test_a_different_attempt_is_announced_on_a_terminal_and_replaced_in_a_file(capsys):
    assert relay_output(Channel.STDOUT, [(0, b"old ")], b"new") == "old new"
    assert "ran again" in capsys.readouterr().err
    relay_output(Channel.STDERR, [(0, b"old ")], b"new\x07")
    assert capsys.readouterr().err == "new\x07"


def test_each_handler_gets_a_record_once(monkeypatch, capsys):
    streams = [Terminal(), io.StringIO()]
    monkeypatch.setattr(logging.getLogger("relayed"), "handlers", list(map(logging.StreamHandler, streams)))
    fields = vars(logging.LogRecord("relayed", logging.INFO, "", 1, "ring\a", None, None))
    line = json.dumps(["relayed", False, {**fields, "getMessage": 1}]).encode() + b"\n"
    relay_output(Channel.LOG, [(0, line + line[:9])], 2 * line + b"[]\n")
    assert [stream.getvalue() for stream in streams] == [2 * "ring\\u0007\n", 2 * "ring\a\n"]
    assert "log records were lost" in capsys.readouterr().err


@pytest.mark.parametrize("relayed", [None, RelayedOutput(b"invalid"), RelayedOutput(problem="the store is full")])
def test_lost_output_is_reported(capsys, relayed):
    OutputRelay(Root(), "job").finish(fail_with(relayed)).write(0)
    assert "is missing or incomplete" in capsys.readouterr().err


def test_each_call_of_a_group_has_its_own_output(capsys):
    transcript = Transcript()
    for text, mark in ((b"first", b"0\n"), (b"third", b"2\n"), (b"last", b"")):
        transcript.add(Channel.STDOUT, text)
        transcript.add(Channel.LOG, mark)
    result = fail_with(RelayedOutput(zlib.compress(msgspec.msgpack.encode(transcript))))
    output = OutputRelay(Root(), "job").finish(result, 4)
    for index, expected in ((2, "third"), (1, ""), (3, "last"), (0, "first"), (0, "")):
        output.write(index)
        assert capsys.readouterr() == (expected, "")
