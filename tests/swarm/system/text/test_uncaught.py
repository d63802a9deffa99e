"""A worker's exception keeps its text, and is escaped when Python reports it."""

import itertools
import json
import subprocess
import sys

import pytest

from harness.patience import TEST_TIMEOUT_S

pytestmark = pytest.mark.slow

PROGRAM = r"""
import json, os, pathlib, sys, threading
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
    if pool == "drop-in":
        return restore_exception(result, report)
    return ErrorBuilder(function="f", codec=Codec(), is_task=False, escapes_text=True).build(result, report)

def throw(error):
    raise error

# The cases share the slow imports. Each runs as the rest of the main program, in a process of its own.
for path, pool, source in json.loads(sys.argv[1]):
    if os.fork() == 0:
        os.dup2(os.open(path, os.O_WRONLY | os.O_CREAT), 2)
        exec(source)
        break
    print(os.waitstatus_to_exitcode(os.wait()[1]), flush=True)
"""
POOLS = ["drop-in", "Pool"]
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


def run(*cases):
    """Run cases that consist of a file for stderr, a pool and source code. Return their exit codes."""
    command = [sys.executable, "-c", PROGRAM, json.dumps(cases, default=str)]
    return [int(code) for code in subprocess.check_output(command, timeout=TEST_TIMEOUT_S).split()]


@pytest.fixture(scope="module")
def reports(tmp_path_factory):
    """A directory with the stderr of each case."""
    directory = tmp_path_factory.mktemp("reports")
    run(*((directory / f"{pool}-{case}", pool, CASES[case]) for pool, case in itertools.product(POOLS, CASES)))
    return directory


@pytest.mark.parametrize("pool", POOLS)
@pytest.mark.parametrize("case", CASES)
def test_uncaught_exception_is_escaped(reports, pool, case):
    errors = (reports / f"{pool}-{case}").read_text()
    assert r"\u001b]2;title\u0007" in errors
    assert "\x1b" not in errors


def test_program_gets_the_original_text(tmp_path):
    source = """
error = send(ValueError(TEXT), __notes__=[TEXT])
assert (str(error), error.__notes__, send(SystemExit(TEXT)).code) == (TEXT, [TEXT], TEXT)
sys.stderr.write(TEXT)
raise send(SystemExit(3))
"""
    (code,) = run((tmp_path / "stderr", "drop-in", source))
    assert (code, (tmp_path / "stderr").read_text()) == (3, "\x1b]2;title\x07")
