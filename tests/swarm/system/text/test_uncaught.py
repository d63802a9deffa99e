"""A worker's exception keeps its text, and is escaped when Python reports it."""

import subprocess
import sys

import pytest

from harness.patience import TEST_TIMEOUT_S

pytestmark = pytest.mark.slow

PROGRAM = r"""
import pathlib, sys, threading
from swarm.client.results import Result
from swarm.content.call_reports import decode_report, encode_report
from swarm.content.serialization.codec import Codec
from swarm.apps.programs.encoding.errors import restore_exception
from swarm.apps.functions.exceptions import Describer
from swarm.model import Reason, Status
from swarm.apps.functions.pool.exceptions import ErrorBuilder

TEXT = "\x1b]2;title\x07"

def send(error, **attributes):
    vars(error).update(attributes)
    report = decode_report(encode_report(Describer(Codec(), None).describe(error), ""))
    result = Result(task="task", urls=(), status=Status.FAILED, reason=Reason.EXECUTOR_ERROR, detail="Error: text")
    if sys.argv[1] == "drop-in":
        return restore_exception(result, report)
    return ErrorBuilder(function="f", codec=Codec(), is_task=False, escapes_text=True).build(result, report)

def throw(error):
    raise error
"""
CASES = {
    "message": "error = send(ValueError(TEXT)); assert error.args == (TEXT,); raise error",
    "note": "raise send(ValueError(), __notes__=[TEXT])",
    "cause": "raise RuntimeError from send(ValueError(TEXT))",
    "group": "raise send(ExceptionGroup(TEXT, [ValueError(TEXT)]))",
    "thread": "threading.Thread(target=throw, args=[send(ValueError(TEXT))]).start()",
    "syntax": "raise send(SyntaxError(TEXT, (TEXT, 1, 1, TEXT)))",
    "like syntax": "raise send(ValueError(TEXT), print_file_and_line=1, msg=TEXT, filename=TEXT, lineno=1, offset=1, "
    "text=TEXT)",
    "exit": "error = send(SystemExit(TEXT)); assert error.args == (TEXT,); raise error",
    "own hook": "sys.excepthook = lambda _, error, __: print(error, file=sys.stderr); raise send(ValueError(TEXT))",
}


def run(pool, source):
    command = [sys.executable, "-c", PROGRAM + source, pool]
    return subprocess.run(command, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False)


@pytest.mark.parametrize("pool", ["drop-in", "Pool"])
@pytest.mark.parametrize("case", CASES)
def test_uncaught_exception_is_escaped(pool, case):
    errors = run(pool, CASES[case]).stderr
    assert r"\u001b]2;title\u0007" in errors
    assert "\x1b" not in errors


def test_program_gets_the_original_text():
    source = """
error = send(ValueError(TEXT), __notes__=[TEXT])
assert (str(error), error.__notes__, send(SystemExit(TEXT)).code) == (TEXT, [TEXT], TEXT)
sys.stderr.write(TEXT)
raise send(SystemExit(3))
"""
    done = run("drop-in", source)
    assert (done.returncode, done.stderr) == (3, "\x1b]2;title\x07")
