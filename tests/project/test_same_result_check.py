"""``scripts/checks/same_result`` accepts only the differences that are known."""

import runpy

from harness.caller import PROGRAMS, Result, Run
from harness.scene import PROJECT


def test_only_marked_programs_may_differ_and_only_on_workers_alone_after_a_notice():
    check = runpy.run_path(str(PROJECT / "scripts/checks/same_result"))
    programs = sorted((PROGRAMS / "same_result").glob("*.py"))
    notice = "Results of the program are used, although its pool uses a setting"
    accepted = [
        (program.stem, mode, messages)
        for program in programs
        for mode in check["MODES"]
        for messages in (notice, "")
        if check["judge"](program, Run(Result("1", {}, 0), messages, 1), Result("2", {}, 0), mode) != check["DIFFERENT"]
    ]
    assert accepted == [("bytes_warning", "no-local", notice), ("opaque_setting", "no-local", notice)]
