"""Tasks carry the number of their format, and name their functions as that format does."""

import pickle
import pkgutil
import subprocess
import sys

import pytest

from swarm.content.dropin_format import FORMAT, FUNCTIONS, add_format, check_format
from swarm.dropin.guest import runner
from swarm.errors import ConfigurationError

CALLS = pickle.dumps([(0, [], pickle.dumps(((), {})))])
PICKLER = """
import sys
from swarm.dropin.encoding import library_options, pickling

sys.stdout.buffer.write(pickling.dumps(library_options.apply_options))
"""


def test_number_does_not_change_what_pickle_loads():
    assert add_format(CALLS).endswith(b"format:%d" % FORMAT)
    assert pickle.loads(add_format(CALLS)) == pickle.loads(CALLS)  # noqa: S301


@pytest.mark.parametrize("calls", [CALLS, add_format(CALLS), pickle.dumps(b"\nswarm-format:99")])
def test_this_format_and_tasks_without_a_number_are_accepted(calls):
    check_format(calls)


def test_task_of_a_later_format_is_not_run(tmp_path):
    function = pickle.dumps(((tmp_path / "ran").touch, None))
    calls = CALLS + b"\nswarm-format:%d" % (FORMAT + 1)

    with pytest.raises(ConfigurationError, match=f"not run, because its task has format {FORMAT + 1}"):
        runner.run([function], calls, 1, [], [], False, None, new_option=True)

    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize("path", [f"{module}:{name}" for module, names in FUNCTIONS.items() for name in names])
def test_listed_function_is_pickled_under_its_listed_name(path):
    function = pkgutil.resolve_name(path)
    assert f"{function.__module__}:{function.__qualname__}" == path


def test_moved_function_is_pickled_as_before(tmp_path):
    """A new process has not imported the alias."""
    moved = subprocess.check_output([sys.executable, "-c", PICKLER], cwd=tmp_path)
    original = pkgutil.resolve_name("swarm.dropin.library_options:apply_options")
    assert moved == pickle.dumps(original, pickle.HIGHEST_PROTOCOL)
