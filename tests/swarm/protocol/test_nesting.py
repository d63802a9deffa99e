"""Deeply nested input is rejected instead of crashing the process."""

from __future__ import annotations

import subprocess
import sys

import pytest

#: Untrusted messages that roots, workers and requesters decode.
SHAPES = {
    "a submission": (
        "swarm.wire",
        "Submission",
        b'{"tasks":[{"kind":"noop","urls":["http://h.example/"],"meta":{"a":',
        b"}}]}",
    ),
    "gossip": ("swarm.wire", "Announcement", b'{"later":', b"}"),
    "a poll response": ("swarm.protocol.poll", "PollResponse", b'{"frame":"turn","n":1,"later":', b"}"),
    "a manifest": ("swarm.content.manifest", "Manifest", b'{"meta":{"a":', b"}}"),
}
#: Runs in a subprocess, because a failure is a crash. eth_account imports py_ecc, which raises the recursion limit.
PROGRAM = """
import importlib, sys
import eth_account
from swarm.errors import MalformedInput
from swarm.wire import decode
module, shape, head, tail, depth = sys.argv[1:]
body = head.encode() + b"[" * int(depth) + b"]" * int(depth) + tail.encode()
try:
    decode(body, getattr(importlib.import_module(module), shape))
except MalformedInput as exc:
    print(exc)
"""


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
def test_nesting_that_overruns_the_stack_is_refused(shape: str) -> None:
    module, name, head, tail = SHAPES[shape]
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM, module, name, head.decode(), tail.decode(), "2000000"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr[-500:]
    assert "while deserializing" in result.stdout
