"""The installed distributions that a program uses."""

from __future__ import annotations

import collections
import contextlib
import functools
import importlib.metadata
import itertools
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from types import BuiltinFunctionType, FunctionType, ModuleType

from packaging.markers import Marker
from packaging.requirements import InvalidRequirement, Requirement

from swarm.apps.functions.code.releases import LINUX
from swarm.apps.functions.distributions import (
    OWN_DISTRIBUTION,
    Distribution,
    find_provider,
    list_installed,
    normalize_name,
)
from swarm.apps.functions.imports import resolve_import


def list_required(distributions: Iterable[Distribution]) -> dict[str, Distribution]:
    """Return some distributions and the installed ones that they require, at any depth, by the required name.

    A distribution whose files another one has overwritten stands for that one. The requirements of a distribution that
    was installed from source are left out, because its imports are followed instead.
    """
    names = tuple(distribution.name for distribution in distributions)
    return dict(_list_required(names, tuple(list_installed().values())))


@functools.lru_cache(maxsize=32)  # each of a program's pools asks again
def _list_required(names: tuple[str, ...], distributions: tuple[Distribution, ...]) -> Mapping[str, Distribution]:
    installed = {distribution.name: distribution for distribution in distributions}
    found = {}
    visited = set()
    pending = [(name, "") for name in names]
    while pending:
        name, extra = pending.pop()
        if (name, extra) in visited or name not in installed or name == OWN_DISTRIBUTION:
            continue
        visited.add((name, extra))
        found[name] = _find_replacement(installed[name])
        if found[name].name != name:
            pending.append((found[name].name, ""))
        elif not found[name].is_from_source:
            for requirement in _list_requirements(found[name]):
                if not requirement.marker or requirement.marker.evaluate({**LINUX, "extra": extra}):
                    pending += [(normalize_name(requirement.name), one) for one in ("", *requirement.extras)]
    return found


def list_linux_requirements(distributions: Collection[Distribution]) -> dict[str, Requirement]:
    """Return what some distributions require on Linux, but not on this machine, by name."""
    extras: dict[str, set[str]] = collections.defaultdict(lambda: {""})
    for distribution in distributions:
        for requirement in _list_requirements(distribution):
            if not requirement.marker or requirement.marker.evaluate({**LINUX, "extra": ""}):
                extras[normalize_name(requirement.name)].update(requirement.extras)
    found: dict[str, Requirement] = {}
    for distribution in distributions:
        for extra, requirement in itertools.product(
            sorted(extras[distribution.name]), _list_requirements(distribution)
        ):
            marker = requirement.marker
            if marker and marker.evaluate({**LINUX, "extra": extra}) and not marker.evaluate({"extra": extra}):
                plain = Requirement(str(requirement))
                if extra:  # it would be false in a lock
                    plain.marker = Marker("sys_platform == 'linux'")
                found.setdefault(normalize_name(requirement.name), plain)
    return found


def list_loaded_extras(distributions: Iterable[Distribution]) -> set[Distribution]:
    """Return the declared optional dependencies that this program has loaded, as pandas loads pyarrow if it can."""
    installed = list_installed()
    names = set()
    for distribution in distributions:
        names |= {normalize_name(one.name) for one in _list_requirements(distribution) if "extra" in str(one.marker)}
    return {installed[name] for name in names & installed.keys() if installed[name].is_loaded}


def list_referenced(distributions: Collection[Distribution]) -> set[Distribution]:
    """Return the distributions from which the loaded modules of some others have imported anything, at any depth."""
    loaded = dict(sys.modules)
    found = set(distributions)
    visited = set(sys.stdlib_module_names)
    pending = list(distributions)
    while pending:
        names = set(_list_references(pending.pop(), loaded)) - visited
        visited |= names
        new = {find_distribution(name) for name in names} - found
        pending += filter(None, new)
        found.update(filter(None, new))
    return found.difference(distributions)


def find_distribution(module: str) -> Distribution | None:
    """Return the distribution from an index that provides a module, without importing that."""
    modules = list(resolve_import(module))
    return modules[-1].distribution if modules else None


def _list_references(distribution: Distribution, loaded: Mapping[str, ModuleType]) -> Iterator[str]:
    """Yield the packages of the modules, classes and functions among a distribution's globals."""
    for path in distribution.list_files():
        module = loaded.get(path.removesuffix(".py").removesuffix("/__init__").replace("/", "."))
        if type(module) is not ModuleType:  # reading a lazy module would load it
            continue
        for value in list(vars(module).values()):
            if type(value) is ModuleType:
                yield str(vars(value).get("__name__")).partition(".")[0]
            elif type(value) in (type, FunctionType, BuiltinFunctionType):
                yield str(getattr(value, "__module__", "")).partition(".")[0]


@functools.cache
def _list_requirements(distribution: Distribution) -> tuple[Requirement, ...]:
    requirements = []
    for text in importlib.metadata.PathDistribution(distribution.directory).requires or ():
        with contextlib.suppress(InvalidRequirement):
            requirements.append(Requirement(text))
    return tuple(requirements)


def _find_replacement(distribution: Distribution) -> Distribution:
    """Return the distribution that has overwritten most of another's modules, as OpenCV's variants do, or that one."""
    modules = {path for path in distribution.list_files() if path.endswith(".py")}
    if not modules:
        return distribution
    root = distribution.directory.parent
    provider = find_provider(root, root / min(modules, key=lambda path: (path.count("/"), path))) or distribution
    return provider if 2 * len(modules & provider.list_files().keys()) > len(modules) else distribution
