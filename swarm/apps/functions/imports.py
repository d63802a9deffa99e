"""The search for the modules that a function's module imports, without importing them.

A module belongs to the standard library, to a distribution from an index, or else to the project.
"""

from __future__ import annotations

import ast
import importlib.util
import os
import pkgutil
import sys
from collections.abc import Iterable, Iterator
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import Final
from urllib.parse import unquote_to_bytes, urlsplit

import attrs

from swarm.apps.functions.distributions import SITE_DIRECTORIES, Distribution, find_provider
from swarm.apps.functions.source import iter_imported_nodes
from swarm.content.locations import Location

#: Every worker has this package.
OWN_PACKAGE: Final = "swarm"
_STANDARD_LIBRARY: Final = Path(os.__file__).parent


@attrs.frozen
class Module:
    """A module of the project, or the top of a distribution's package.

    Attributes:
        path: The path of its file below an entry of ``sys.path``.
    """

    name: str
    file: Path
    path: Path
    distribution: Distribution | None = None

    @property
    def root(self) -> Path:
        """The directory from which it is imported."""
        return self.file.parents[min(len(self.path.parts), len(self.file.parents)) - 1]

    @property
    def is_package(self) -> bool:
        return self.path.stem == "__init__"

    def parse(self) -> ast.Module:
        """Return its syntax tree, which is empty if the file is compiled or invalid."""
        try:
            return ast.parse(self.file.read_bytes())
        except (OSError, SyntaxError, ValueError):
            return ast.Module([], [])


def list_modules(locations: Iterable[Location], others: Iterable[Module] = ()) -> dict[str, Module]:
    """Return the modules of some functions, some others, and all that the project's modules import, at any depth."""
    found: dict[str, Module] = {}
    pending = list(others)
    for location in locations:
        pending += [locate_script(location)] if location.is_script else resolve_import(location.module)
    names: set[str] = set()
    while pending:
        module = pending.pop()
        if found.setdefault(module.name, module) is module and module.distribution is None:
            new_names = set(list_imported_names(module, iter_imported_nodes(module.parse()))) - names
            names |= new_names
            pending += (imported for name in sorted(new_names) for imported in resolve_import(name))
    return dict(sorted(found.items()))


def locate_script(location: Location) -> Module:
    file = read_main_file(str(location.main_file))
    return Module(location.module, file, Path(file.name))


def read_main_file(url: str) -> Path:
    return Path(os.fsdecode(unquote_to_bytes(urlsplit(url).path)))


def find_spec(name: str) -> ModuleSpec | None:
    """Find a module without importing its parents."""
    parent = name.rpartition(".")[0]
    if not parent:
        try:
            return importlib.util.find_spec(name)
        except (ImportError, ValueError):  # such as __main__, which may have no spec
            return None
    package = find_spec(parent)
    finders = map(pkgutil.get_importer, (package and package.submodule_search_locations) or ())
    specs = [spec for finder in finders if finder is not None and (spec := finder.find_spec(name))]
    return min(specs, key=lambda spec: spec.loader is None, default=None)  # a namespace package comes last


def identify(name: str, spec: ModuleSpec) -> Module | None:
    """Describe a module, unless it has no file, or every worker has it."""
    if not spec.has_location or spec.origin is None or name.partition(".")[0] == OWN_PACKAGE:
        return None
    file = Path(os.path.abspath(spec.origin))
    if file.is_relative_to(_STANDARD_LIBRARY) and SITE_DIRECTORIES.isdisjoint(file.parts):
        return None
    parents = name.split(".") if file.name.startswith("__init__.") else name.split(".")[:-1]
    path = Path(*parents, file.name)
    provider = find_provider(file.parents[len(parents)], file) if len(parents) < len(file.parents) else None
    return Module(name, file, path, None if provider is None or provider.is_from_source else provider)


def resolve_import(name: str) -> Iterator[Module]:
    """Yield the modules that an import statement runs. Of each distribution, only the first one counts."""
    parts = name.split(".")
    if parts[0] in (OWN_PACKAGE, *sys.builtin_module_names) or not all(parts):
        return
    distribution = None
    for end in range(1, len(parts) + 1):
        prefix = ".".join(parts[:end])
        if (spec := find_spec(prefix)) is None:
            return
        module = identify(prefix, spec)
        if module is not None and (distribution is None or module.distribution not in (None, distribution)):
            distribution = module.distribution
            yield module


def list_imported_names(module: Module, nodes: Iterable[ast.AST]) -> Iterator[str]:
    package = module.name if module.is_package else module.name.rpartition(".")[0]
    for node in nodes:
        match node:
            case ast.Import(names=aliases):
                yield from (alias.name for alias in aliases)
            case ast.ImportFrom(module=name, names=aliases, level=level):
                try:
                    base = importlib.util.resolve_name("." * level + (name or ""), package)
                except ImportError:
                    continue
                yield from (f"{base}.{alias.name}" for alias in aliases)
            case ast.Call(func=function, args=[ast.Constant(value=str(name)), *_]):
                if ast.unparse(function).endswith(("import_module", "__import__")):
                    yield name
