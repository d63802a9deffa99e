"""Aliases that keep released names working after a module moves or a name changes.

``import swarm.door_client`` returns the ``swarm.api.client`` module itself. An alias imports nothing until it is used.

Each side has two tables in its ``_compat/aliases.py``. ``MOVED`` maps an old module to its successor; never reuse an
old path for something else. ``RENAMED`` maps an old name to a new one, in one of three forms:

- ``"module:name": "module:name"`` for a function, class or constant;
- ``"module:Class.member": "member"`` for a method or attribute;
- ``"module:function(keyword)": "keyword"`` for a parameter, also of ``Class.method`` or ``Class.__init__``.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from functools import reduce, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from swarm._compat import aliases

__all__ = ["MOVED", "RENAMED", "find_moved_modules"]

#: All aliases that are installed.
MOVED: Final[dict[str, str]] = {}
RENAMED: Final[dict[str, str]] = {}


def find_moved_modules() -> None:
    """Install the aliases of ``swarm``."""
    install_aliases(aliases.MOVED, aliases.RENAMED)


def install_aliases(moved: Mapping[str, str], renamed: Mapping[str, str]) -> None:
    """Install an import hook for a pair of tables, once.

    It goes first: otherwise the standard finder would load the submodules of a moved package a second time.
    """
    if not moved.keys() <= MOVED.keys():
        MOVED.update(moved)
        RENAMED.update(renamed)
        sys.meta_path.insert(0, _Finder(moved, renamed))


class _Finder:
    """The import hook for moved modules and for modules that have aliases."""

    def __init__(self, moved: Mapping[str, str], renamed: Mapping[str, str]) -> None:
        self._moved = moved
        # ``from old_package import module`` looks for the module in the package's successor, which it may have left.
        self._former_members: dict[str, str] = {}
        for old, new in moved.items():
            package, _, name = old.rpartition(".")
            if package in moved and (member := f"{moved[package]}.{name}") != new:
                self._former_members[member] = new
        self._aliases: dict[str, dict[str, str]] = {}
        for old, new in renamed.items():
            module, _, name = old.partition(":")
            self._aliases.setdefault(moved.get(module, module), {})[name] = new

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        loader: Any
        if fullname in self._moved:
            loader = MovedLoader(self._moved[fullname])
            return ModuleSpec(fullname, loader)
        if fullname not in self._aliases and fullname not in self._former_members:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if (spec := finder.find_spec(fullname, path, target)) is not None:
                loader = _AliasLoader(spec.loader, self._aliases.get(fullname, {}))
                spec.loader = loader
                return spec
        if fullname in self._former_members:
            loader = MovedLoader(self._former_members[fullname])
            return ModuleSpec(fullname, loader)
        return None


class MovedLoader:
    """A loader that substitutes a module's successor."""

    def __init__(self, successor: str) -> None:
        self._successor = successor

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._successor)

    def get_code(self, fullname: str) -> CodeType:
        """Return the code that ``python -m`` runs for the old name."""
        source = f"import runpy; runpy.run_module({self._successor!r}, run_name='__main__', alter_sys=True)"
        return compile(source, f"<{fullname}>", "exec")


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
