"""How a worker runs each family of tasks: pages, function calls and the tasks of plugins."""

from __future__ import annotations

from typing import Final

import attrs

from swarm.executors.registry import is_built_in

__all__: list[str] = []


@attrs.frozen(kw_only=True)
class Family:
    """What the worker provides for an executor's tasks.

    Attributes:
        can_fetch: The tasks get the tools that fetch, render and parse pages.
        is_plugin: Other people's code runs in the worker's process. It is guarded, and few such tasks run at once.
        applies_time_limit: The executor applies ``max_run_s`` itself.
        processes: The number of child processes that run the tasks.
    """

    can_fetch: bool = True
    is_plugin: bool = False
    applies_time_limit: bool = False
    processes: int = 0


PAGE: Final = Family()
PLUGIN: Final = Family(is_plugin=True)


def get_family(executor: object) -> Family:
    """Return the family that an executor declares in its ``family`` attribute, or else the one for its origin."""
    declared = getattr(executor, "family", None)
    if isinstance(declared, Family):
        return declared
    return PAGE if is_built_in(executor) else PLUGIN
