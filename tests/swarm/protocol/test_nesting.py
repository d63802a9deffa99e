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
import ast, importlib, sys
import eth_account
from swarm.errors import MalformedInput
from swarm.wire import decode
for name, (module, shape, head, tail) in ast.literal_eval(sys.argv[1]).items():
    body = head + b"[" * 2_000_000 + b"]" * 2_000_000 + tail
    try:
        decode(body, getattr(importlib.import_module(module), shape))
    except MalformedInput as exc:
        print(name if "while deserializing" in str(exc) else exc, flush=True)
"""


@pytest.mark.slow
def test_nesting_that_overruns_the_stack_is_refused() -> None:
    result = subprocess.run([sys.executable, "-c", PROGRAM, repr(SHAPES)], capture_output=True, text=True, check=False)

    assert result.stdout.splitlines() == list(SHAPES), result.stderr[-500:]
    assert result.returncode == 0, result.stderr[-500:]
