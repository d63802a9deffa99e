"""Tasks name their functions as their format does."""

import pickle
import pkgutil
import subprocess
import sys

import pytest

from swarm.content.dropin_format import FUNCTIONS

PICKLER = """
import sys
from swarm.apps.functions import library_options
from swarm.apps.programs.encoding import pickling

sys.stdout.buffer.write(pickling.dumps(library_options.apply_options))
"""


@pytest.mark.parametrize("path", [f"{module}:{name}" for module, names in FUNCTIONS.items() for name in names])
def test_listed_function_is_pickled_under_its_listed_name(path):
    function = pkgutil.resolve_name(path)
    assert f"{function.__module__}:{function.__qualname__}" == path


def test_moved_function_is_pickled_as_before(tmp_path):
    """A new process has not imported the alias."""
    moved = subprocess.check_output([sys.executable, "-c", PICKLER], cwd=tmp_path)
    original = pkgutil.resolve_name("swarm.dropin.library_options:apply_options")
    assert moved == pickle.dumps(original, pickle.HIGHEST_PROTOCOL)
