"""The format of the drop-ins' tasks: the names that tasks and their results carry.

A worker resolves these names in its own release, and they are part of the fingerprints with which a run is resumed.
They must therefore stay the same when the code moves. To move a function that is listed here, keep its name and its
``pin``, and update the module that ``FUNCTIONS`` names.

The format also includes the parameters of these functions, the keys of the settings that ``begin`` gets, and the steps
of a packed result. ``tests/upgrade/test_stored_drop_ins.py`` compares it with stored tasks and journals.
Tasks may also name the functions of ``swarm.content.ordered_sets``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from swarm.content.locations import Location

#: The function that every task calls.
RUNNER: Final = Location("swarm.dropin.runner", "run")
#: The functions that tasks name, by the module that they name with them.
FUNCTIONS: Final = {
    RUNNER.module: ("run", "begin", "import_submodule", "set_global", "run_script", "check_global"),
    "swarm.dropin.pickling": ("_make_function", "_fill_function", "_make_cached", "_read_line"),
    "swarm.dropin.library_options": ("apply_options",),
}
#: The package name of our own copy of cloudpickle.
CLOUDPICKLE: Final = "swarm.dropin._cloudpickle"
#: It precedes 32 characters that may differ between runs without changing a result: a line number, or a class's ID.
VOLATILE: Final = "swarm-volatile:"

#: The keys of a result that is a pickle, and of one that is a list of steps.
PICKLE: Final = "$pickle"
OBJECTS: Final = "$objects"
#: The report of a call that has raised an exception, in the list of its group's results.
ERROR: Final = "$error"
#: The attribute of a reported exception that holds its packed copy.
ERROR_COPY: Final = "_swarm_copy"
#: One of these follows the results of calls that share objects. Only the first lets their chunk be divided.
UNCHANGED: Final = "swarm-shared:unchanged"
CHANGED: Final = "swarm-shared:changed"

#: The JSON of a ``Clearance`` may follow this, after the pickles of a task's calls. A stored task has a further line,
#: which is ignored.
CLEARANCE_PREFIX: Final = b"\nswarm-clearance:"
_Function = TypeVar("_Function", bound=Callable[..., object])


def pin(function: _Function) -> _Function:
    """Make pickles name a function as ``FUNCTIONS`` does, whichever module defines it."""
    (function.__module__,) = (module for module, names in FUNCTIONS.items() if function.__name__ in names)
    return function


def split_verdict(results: list[Any]) -> tuple[list[Any], bool | None]:
    """Return the results of a group's calls, and whether it says ``UNCHANGED``. That is None if it has no verdict."""
    if results and type(results[-1]) is str and results[-1] in (UNCHANGED, CHANGED):
        return results[:-1], results[-1] == UNCHANGED
    return results, None
