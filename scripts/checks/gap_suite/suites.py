"""The configurations of each suite, and the verdict on a check."""

from __future__ import annotations

import enum
import re
from dataclasses import dataclass, field


class Mode(enum.StrEnum):
    SANDBOX = "sandbox"
    NO_SANDBOX = "no-sandbox"
    IN_PLACE = "in-place"
    #: A sandbox with ``--grant network``.
    NETWORK = "network"


class Verdict(enum.StrEnum):
    HELPED = "equal, helped"
    MOVED = "equal, ran here"
    REFUSED = "raises GapError"
    DIFFERENT = "differs"
    RAISED = "raises"
    FALSE_GAP = "false gap"
    WRONG_ADVICE = "wrong advice"
    NOT_ATTEMPTED = "not attempted"
    UNFINISHED = "unfinished"


@dataclass(frozen=True)
class Configuration:
    """One run of a suite's program.

    Attributes:
        accepted: The verdicts that pass.
        only: The checks to run, if not all.
        uses_tmp: In place, the data is in the caller's ``/tmp``, because the host sees its other directories.
    """

    name: str
    options: tuple[str, ...]
    accepted: tuple[Verdict, ...]
    only: tuple[str, ...] = ()
    omitted: tuple[str, ...] = ()
    uses_tmp: bool = False


@dataclass
class Outcome:
    """What a check has done. ``helped`` and ``discarded`` count the host's attempts."""

    name: str
    value: str
    helped: int
    discarded: int
    functions: list[str]
    files: dict[str, str] = field(default_factory=dict)
    posts: list[str] = field(default_factory=list)
    stderr: str = ""


_EQUAL = (Verdict.HELPED, Verdict.MOVED)
_NOT_WRONG = (*_EQUAL, Verdict.REFUSED)
_TOOLS = ("--read", "tools")
_FILES = ("--read", "data", "--files", "out")
_SOME_FILES = ("--read", "inputs", "--read", "data/0.fa", "--files", "out/shell_variables")
_NEED_SOME_FILES = ("unshared_output", "missed_index", "shell_variables")
SUITES = {
    "compiled": (
        Configuration("shared", (*_TOOLS, *_FILES, "--files", "inbox", "--read", "run"), _NOT_WRONG),
        Configuration("unshared", _TOOLS, _NOT_WRONG, uses_tmp=True),
    ),
    "ordinary": (Configuration("shared", _FILES, (Verdict.HELPED,)),),
    "cases": (
        Configuration("unshared", (), _EQUAL, omitted=_NEED_SOME_FILES),
        Configuration("shared", _SOME_FILES, _EQUAL, only=_NEED_SOME_FILES),
        Configuration("no-local", ("--no-local",), _NOT_WRONG, only=("unshared_glob",)),
    ),
}
#: If these checks run on the caller, a notice must suggest sharing their directory.
_NEED_ADVICE = ("missed_input", "missed_index")
_ADVICE = re.compile(r"--(read|files)\s+(\S*/)?data(?![\w/])")
#: These lines name a function, but no gap.
_ROUTINE = re.compile(r"^(Sending|Repeating calls of) .*|^Results of (?s:.*?)between\smachines", re.MULTILINE)
_FAILED_SETUP = re.compile(r"could\s+not\s+set\s+it\s+up")


def list_differences(outcome: Outcome, expected: Outcome) -> list[str]:
    differences = []
    if outcome.value != expected.value:
        differences.append(f"value: {outcome.value}, but python has {expected.value}")
    if paths := {path for path, _ in outcome.files.items() ^ expected.files.items()}:
        differences.append(f"files: {', '.join(sorted(paths))}")
    if outcome.posts != expected.posts:
        differences.append(f"posts: {outcome.posts}, but python has {expected.posts}")
    return differences


def judge(outcome: Outcome, expected: Outcome, configuration: Configuration, stderr: str) -> Verdict:
    """Return a check's verdict. ``stderr`` is that of the whole program, because a notice may come at its end."""
    notices = _ROUTINE.sub("", stderr)
    is_named = any(re.search(rf"\b{re.escape(name)}\(", notices) for name in (outcome.name, *outcome.functions))
    if outcome.value.startswith("raised "):
        return Verdict.REFUSED if outcome.value.startswith("raised GapError") else Verdict.RAISED
    if list_differences(outcome, expected):
        return Verdict.DIFFERENT
    if not outcome.helped:
        return _judge_unhelped(outcome, configuration)
    if Verdict.MOVED not in configuration.accepted and (is_named or outcome.discarded):
        return Verdict.FALSE_GAP
    return Verdict.HELPED


def _judge_unhelped(outcome: Outcome, configuration: Configuration) -> Verdict:
    if not outcome.discarded:
        return Verdict.NOT_ATTEMPTED
    if _FAILED_SETUP.search(outcome.stderr) and outcome.name != "repeated_import":
        return Verdict.NOT_ATTEMPTED
    if outcome.name in _NEED_ADVICE and not _ADVICE.search(outcome.stderr):
        return Verdict.WRONG_ADVICE
    return Verdict.MOVED if Verdict.MOVED in configuration.accepted else Verdict.FALSE_GAP
