"""The globals of ``lazy import`` statements that the program has not used yet.

They stay lazy on workers. Resolving one here would run a module that the program may never need, or that is missing.
"""

from __future__ import annotations

import contextlib
import gc
import itertools
import sys
from collections.abc import Collection, Iterator
from typing import NamedTuple

from swarm.content.recent_types import LAZY_IMPORTS


class LazyImport(NamedTuple):
    """A statement that creates a lazy import, the name that it binds, and the full name of what it imports."""

    statement: str
    variable: str
    target: str


def read_lazy_import(value: object) -> LazyImport:
    """Describe a lazy import without resolving it. It has no attributes, so only the collector shows its parts."""
    origin, *others = (part for part in gc.get_referents(value) if type(part) in (str, *LAZY_IMPORTS))
    if type(origin) is str:
        return LazyImport(f"lazy import {origin}", origin.partition(".")[0], origin)
    (name,) = others
    module = read_lazy_import(origin).target
    if any(type(part) is tuple for part in gc.get_referents(origin)):  # the names of a "from" statement
        return LazyImport(f"lazy from {module} import {name}", name, f"{module}.{name}")
    return LazyImport(f"lazy import {module} as {name}", name, module)


def reduce_lazy_import(value: object) -> tuple[object, ...]:
    statement, variable, _ = read_lazy_import(value)
    return eval, (f"exec({statement!r}, globals()) or globals()[{variable!r}]", {})


def resolve_lazy_imports(targets: Collection[str], module: str) -> None:
    """Import those targets that may load a missing module, as ``scipy.stats`` loads the modules of its classes.

    An untrusted worker names the module, so it only selects among the targets, and is never imported by that name.
    """
    for target in sorted(targets):
        if module not in sys.modules and target.partition(".")[0] == module.partition(".")[0]:
            parent, _, name = target.rpartition(".")
            with contextlib.suppress(Exception):  # a module may raise anything, and then stays missing
                __import__(parent or name, fromlist=[name] if parent else [])


def list_lazy_submodules() -> Iterator[str]:
    """Yield the submodules that their parents will import on first use, as after ``lazy import xml.sax``."""
    for name in sorted(getattr(sys, "lazy_modules", ())):
        for parent, submodule in itertools.pairwise(list_packages(name)):
            if submodule.rpartition(".")[2] not in getattr(sys.modules.get(parent), "__dict__", ()):
                yield submodule


def list_packages(name: str) -> Iterator[str]:
    """Yield the modules that lead to a dotted name, and then that name."""
    return itertools.accumulate(name.split("."), "{}.{}".format)
