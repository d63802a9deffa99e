"""Which of a pool's calls have a gap because of an environment variable."""

import textwrap

from harness.caller import SWARM

PROGRAM = """
import functools, os, swarm
from swarm.errors import GapError

def describe_terminal():
    return [os.getenv(name) for name in ("TERM", "COLUMNS", "LINES", "COLORTERM", "NO_COLOR", "TERM_PROGRAM")] and "ran"

@functools.cache
def get_months():
    return os.getenv("TERM_MONTHS", "12")

def first_reader():
    return get_months()

def second_reader():
    return get_months()

def find_rates():
    return os.path.exists("rates.txt")

def unrelated():
    return "ran"

if __name__ == "__main__":
    with swarm.Pool(1) as pool:
        for function in {}:
            try:
                print(pool.submit(function).result())
            except GapError as error:
                print(str(error).splitlines()[-1].strip())
"""
TERMINAL = {"TERM": "xterm", "COLUMNS": "80", "LINES": "24", "COLORTERM": "1", "NO_COLOR": "1", "TERM_PROGRAM": "tmux"}


def test_only_a_function_that_depends_on_a_setting_has_its_gap(lab, tmp_path):
    calls = [
        ("describe_terminal", "ran"),
        ("unrelated", "ran"),
        ("find_rates", "rates.txt"),
        ("unrelated", "ran"),
        ("first_reader", "TERM_MONTHS"),
        ("unrelated", "ran"),
        ("second_reader", "TERM_MONTHS"),
        ("first_reader", "TERM_MONTHS"),
    ]
    (tmp_path / "main.py").write_text(PROGRAM.format(", ".join(function for function, _ in calls)))
    (tmp_path / "rates.txt").touch()

    done = lab.run_program(tmp_path / "main.py", TERM_MONTHS="36", **TERMINAL)

    assert done.stdout.split() == [outcome for _, outcome in calls], done.stderr


def test_a_drop_in_has_the_same_rules(caller, lab):
    source = """
        import multiprocessing, os
        from swarm.errors import GapError

        def read(name):
            return os.getenv(name, "unset")

        def unrelated():
            return "ran"

        with multiprocessing.Pool(1) as pool:
            print(pool.apply(read, ["TERM"]))
            try:
                pool.apply(read, ["TERM_MONTHS"])
            except GapError:
                print("gap")
            print(pool.apply(unrelated))
    """
    files = {"main.py": textwrap.dedent(source)}

    done = caller.run_swarm("--no-local", "main.py", files=files, TERM_MONTHS="36", **TERMINAL)

    assert done.stdout.split() == ["unset", "gap", "ran"], done.stderr


def test_a_command_may_name_a_terminals_variable(caller, lab):
    (caller.directory / "project").mkdir()

    done = caller.run(SWARM, "each", "echo {} ${COLUMNS:-unset}", "1", cwd="project", **TERMINAL)

    assert (done.returncode, done.stdout) == (0, "1 unset\n"), done.stderr
