"""Aliases that keep released names working after a module moves or a name changes.

``import swarm.door_client`` returns the ``swarm.api.client`` module itself. An import hook applies the tables in
``swarm._aliases``. An alias imports nothing until it is used.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import reduce, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType
from typing import Any

from swarm._aliases import MOVED, RENAMED

__all__ = ["MOVED", "RENAMED", "find_moved_modules"]


def find_moved_modules() -> None:
    """Install the import hook, once.

    It goes first: otherwise the standard finder would load the submodules of a moved package a second time.
    """
    if not any(isinstance(finder, _Finder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _Finder(MOVED, RENAMED))


class _Finder:
    """The import hook for moved modules and for modules that have aliases."""

    def __init__(self, moved: dict[str, str], renamed: dict[str, str]) -> None:
        self._moved = moved
        self._aliases: dict[str, dict[str, str]] = {}
        for old, new in renamed.items():
            module, _, name = old.partition(":")
            self._aliases.setdefault(moved.get(module, module), {})[name] = new

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        loader: Any
        if fullname in self._moved:
            loader = _MovedLoader(self._moved[fullname])
            return ModuleSpec(fullname, loader)
        if fullname in self._aliases:
            for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
                if (spec := finder.find_spec(fullname, path, target)) is not None:
                    loader = _AliasLoader(spec.loader, self._aliases[fullname])
                    spec.loader = loader
                    return spec
        return None


class _MovedLoader:
    """A loader that substitutes a module's successor."""

    def __init__(self, successor: str) -> None:
        self._successor = successor

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._successor)


class _AliasLoader:
    """A wrapper of a module's real loader that adds the aliases after the module has run."""

    def __init__(self, loader: Any, aliases: dict[str, str]) -> None:
        self._loader = loader
        self._aliases = aliases

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        names = {}
        for old, new in self._aliases.items():
            path, _, keyword = old.removesuffix(")").partition("(")
            *parents, name = path.split(".")
            owner = reduce(getattr, parents, module)
            if keyword:
                setattr(owner, name, _alias_keyword(vars(owner).get(name) or getattr(owner, name), keyword, new))
            elif parents:
                _alias_member(owner, name, new)
            else:
                names[name] = new
        _alias_names(module, names)


class _MemberAlias:
    """A descriptor that forwards to another member, including a subclass's override of it."""

    def __init__(self, old: str, new: str) -> None:
        self._old, self._new = old, new

    def __get__(self, instance: object, owner: type) -> Any:
        target: Any = owner if instance is None else instance
        for base in reversed(owner.__mro__):
            if isinstance(vars(base).get(self._old), FunctionType):
                # An override under the old name called super(). Continue above it.
                return getattr(super(base, target), self._new)  # type: ignore[arg-type,unused-ignore]
        return getattr(target, self._new)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._new, value)


def _alias_member(owner: Any, old: str, new: str) -> None:
    """Add a member's old name. A subclass that overrides a method by that name also overrides the new one."""
    setattr(owner, old, _MemberAlias(old, new))
    previous = vars(owner).get("__init_subclass__")

    def init_subclass(cls: Any, /, **kwargs: Any) -> None:
        (previous.__get__(None, cls) if previous else super(owner, cls).__init_subclass__)(**kwargs)
        if isinstance(vars(cls).get(old), FunctionType) and new not in vars(cls):
            setattr(cls, new, vars(cls)[old])

    owner.__init_subclass__ = classmethod(init_subclass)


def _alias_names(module: ModuleType, names: dict[str, str]) -> None:
    fallback = vars(module).get("__getattr__")

    def resolve(name: str) -> Any:
        if name in names:
            from pkgutil import resolve_name

            return resolve_name(names[name])
        if fallback is not None:
            return fallback(name)
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

    vars(module)["__getattr__"] = resolve
    if hasattr(module, "__all__"):
        vars(module)["__all__"] = [*module.__all__, *names]  # for ``from module import *``


def _alias_keyword(function: Any, old: str, new: str) -> Any:
    if isinstance(function, classmethod | staticmethod):
        return type(function)(_alias_keyword(function.__func__, old, new))

    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if old in kwargs:
            kwargs[new] = kwargs.pop(old)  # the old name wins, because attrs.evolve() passes both
        return function(*args, **kwargs)

    vars(wrapper)["renamed_keywords"] = {**getattr(function, "renamed_keywords", {}), old: new}
    return wrapper
