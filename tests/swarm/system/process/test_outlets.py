"""Tests for output that nobody reads."""

import os
import pty
import subprocess
import sys
import termios

import pytest

from harness.patience import TEST_TIMEOUT_S
from swarm.system.process.outlets import MAX_PENDING_BYTES

pytestmark = pytest.mark.slow

PROGRAM = """
import subprocess, sys
from swarm.system.process.fast_import import configure_process
from swarm.system.process.outlets import guard_output

configure_process()
with guard_output():
    exec(sys.argv[1])
"""
NOISE = f"print('x' * {3 * MAX_PENDING_BYTES}, flush=True)"
CHILD = f"subprocess.run([sys.executable, '-c', {NOISE!r}], check=True)"
PRINT_EVERYWHERE = f"{NOISE}; sys.stderr.write('y' * 99999); {CHILD}"


def start(statements, output):
    return subprocess.Popen([sys.executable, "-c", PROGRAM, statements], stdout=output, stderr=output)


@pytest.mark.parametrize("fault", ["closed pipe", "unread pipe", "paused terminal", "full disk"])
def test_program_and_its_child_continue(fault):
    read_end, write_end = pty.openpty() if fault == "paused terminal" else os.pipe()
    with open(read_end, "rb") as reader, open(write_end, "wb") as writer, open("/dev/full", "wb") as full:
        if fault == "closed pipe":
            reader.close()
        elif fault == "paused terminal":
            termios.tcflow(writer, termios.TCOOFF)
        with start(PRINT_EVERYWHERE, full if fault == "full disk" else writer) as process:
            try:
                assert process.wait(TEST_TIMEOUT_S) == 0
            finally:
                process.kill()


def test_reader_gets_all_of_the_output():
    with start(f"print('start'); {CHILD}", subprocess.PIPE) as process:
        output, _ = process.communicate(timeout=TEST_TIMEOUT_S)

    assert output == b"start\n" + b"x" * 3 * MAX_PENDING_BYTES + b"\n"


def test_dropped_output_is_counted():
    with start(f"sys.stdout.write('x' * {MAX_PENDING_BYTES + 500_000}); print('lost')", subprocess.PIPE) as process:
        output, _ = process.communicate(timeout=TEST_TIMEOUT_S)

    assert output.lstrip(b"x") == b"\n[5 bytes of output were dropped]\n"


@pytest.mark.parametrize("error", ["BrokenPipeError", "EOFError"])
def test_error_that_click_would_hide_is_printed(error):
    statements = f"import click; click.command()(guard_output()(lambda: exec('raise {error}(32, 1)')))([])"
    with start(statements, subprocess.PIPE) as process:
        _, errors = process.communicate(timeout=TEST_TIMEOUT_S)

    assert error in errors.decode()
