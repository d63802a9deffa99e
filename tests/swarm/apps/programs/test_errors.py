import json
import subprocess
import sys

import pytest

from harness.result_samples import Color, OrderError, Point, pack, unpack
from swarm.apps.functions.exceptions import Describer
from swarm.apps.programs.encoding.errors import attach_copy, restore_exception
from swarm.client.results import Result
from swarm.content.call_reports import Raised, Report, decode_report, encode_report
from swarm.content.serialization.codec import Codec
from swarm.model import Status

RESULT = Result(task="task", urls=(), status=Status.FAILED)


def send(error):
    report = decode_report(encode_report(Describer(Codec(), None).describe(error), ""))
    return restore_exception(RESULT, report, unpack=unpack)


def describe(error):
    fields = [getattr(error, name, None) for name in ("code", "value", "errno", "filename", "name", "lineno")]
    return type(error), repr(error.args), str(error), repr(error), dict(vars(error)), fields


@pytest.mark.parametrize(
    "error",
    [
        ValueError("two\nlines", (1, 2)),
        KeyError("a"),
        SystemExit(3),
        StopIteration(4),
        BaseException(),
        KeyboardInterrupt(),
        OSError(2, "missing", "a.txt"),
        ImportError("no", name="tea"),
        SyntaxError("bad", ("a.py", 1, 2, "x y")),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"),
        json.JSONDecodeError("bad", "{", 1),
        subprocess.CalledProcessError(1, ["ls"]),
        ExceptionGroup("all (two)", [KeyError(1), ValueError()]),
        OrderError(1, code=2),
    ],
    ids=lambda error: type(error).__name__,
)
def test_exception_is_exact(error):
    expected = describe(error)
    assert describe(send(error)) == expected
    attach_copy(error, pack)
    assert describe(send(error)) == expected


@pytest.mark.parametrize(("error", "part"), [(KeyError(Point(1)), "args"), (OrderError(1, code=Color.RED), "code")])
def test_objects_in_an_exception_are_kept_or_named(error, part):
    expected = describe(error)
    copy = send(error)
    assert isinstance(copy, type(error))
    assert str(copy) == str(error)
    assert copy.__notes__[-1].endswith(f"not restored: {part}")
    attach_copy(error, pack)
    assert describe(send(error)) == expected


def test_unknown_class_keeps_its_name_message_and_base():
    class LocalError(KeyError):
        pass

    copy = send(LocalError("a"))
    assert isinstance(copy, KeyError)
    assert repr(copy) == "LocalError('a')"
    assert "Catch KeyError" in copy.__notes__[0]


def test_shortened_exception_says_so():
    copy = send(ValueError("a" * 50_000))
    assert type(copy) is ValueError
    assert "too large" in copy.__notes__[0]


def test_traceback_is_escaped_and_reads_only_the_script(tmp_path, monkeypatch):
    script = tmp_path / "main.py"
    script.write_text("def run():\n    fail()\n")
    monkeypatch.setattr(sys.modules["__main__"], "__file__", str(script), raising=False)
    frames = (f'File "{script}", line 2, in run', f'File "{json.__file__}", line 1, in fail')
    raised = Raised(classes=(("builtins", "ValueError"),), message="\x1b[2J", frames=frames)
    lines = str(restore_exception(RESULT, Report(raised)).__cause__).splitlines()
    assert lines[3:-1] == [f"  {frames[0]}", "    fail()", f"  {frames[1]}", r"ValueError: \u001b[2J"]
