"""The selection of a bundle's files, on the requester's machine."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs
import msgspec

from swarm.code.bundle import LOCK_FILE, MAX_BUNDLE_BYTES, Lock
from swarm.code.dependencies import build_lock
from swarm.code.exclusions import Exclusions
from swarm.code.surroundings import list_warnings, reads_command_line
from swarm.content.calls import Location
from swarm.content.trees import measure_member
from swarm.errors import ConfigurationError
from swarm.formatting.sizes import format_bytes
from swarm.functions.distributions import Distribution
from swarm.functions.guest import ARGUMENTS_FILE, CODE_DIRECTORY
from swarm.functions.imports import Module, list_modules
from swarm.functions.source import iter_running_nodes

__all__: list[str] = []

_PUT_HINT: Final = "pass a file to a call with pool.put(path), or a setting as an argument"
_ARGUMENT_HINT: Final = "Import it in the main block, and pass its values as arguments."


@attrs.frozen(kw_only=True)
class Project:
    """What a bundle will contain.

    Attributes:
        files: The source of each path in the code directory.
        lock_source: Where the lock comes from, such as ``uv.lock``.
        argv: The program's command line, if the code reads that.
        warnings: The ways in which workers will differ from this program.
        modules: The names of the project's modules that the code imports.
    """

    files: Mapping[Path, Path]
    lock: Lock
    lock_source: str
    argv: tuple[str, ...]
    warnings: tuple[str, ...]
    modules: frozenset[str]

    def write(self, directory: Path) -> None:
        """Create the bundle in an empty directory."""
        (directory / LOCK_FILE).write_bytes(msgspec.json.encode(self.lock))
        if self.argv:
            (directory / ARGUMENTS_FILE).write_text(json.dumps(self.argv))
        (directory / CODE_DIRECTORY).mkdir()
        for path, source in self.files.items():
            target = directory / CODE_DIRECTORY / path
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, target)


def collect_project(locations: Sequence[Location], included: Sequence[Path]) -> Project:
    """Select the files and packages that some functions need. The first function's module declares the packages.

    Raises:
        ConfigurationError: The code cannot be sent.
        OSError: A file cannot be read.
    """
    selection = _Selection()
    modules = list_modules(locations)
    for path in included:
        selection.add_data(path, _list_roots(modules.values()))
    if named := [_name_module(path, file) for path, file in selection.files.items() if path.suffix == ".py"]:
        modules = list_modules(locations, named)
    own = {name: module for name, module in modules.items() if module.distribution is None}
    imported = {module.distribution for module in modules.values() if module.distribution is not None}
    required = {location.module for location in locations}
    for module in own.values():
        selection.add_module(module, is_required=module.name in required)
    first = own.get(locations[0].module)
    lock, lock_source = build_lock(None if first is None else first.file, imported)
    names = {location.name.partition(".")[0] for location in locations}
    nodes = list(iter_running_nodes(map(Module.parse, own.values()), names))
    return Project(
        files=selection.files,
        lock=lock,
        lock_source=lock_source,
        argv=tuple(sys.argv) if reads_command_line(nodes) else (),
        warnings=(*selection.warnings, *_compare_versions(lock, imported), *list_warnings(nodes, selection.files)),
        modules=frozenset(own),
    )


class _Selection:
    """The files of a bundle, and a warning for each one that was wanted but is left out."""

    def __init__(self) -> None:
        self.files: dict[Path, Path] = {}
        self.warnings: list[str] = []
        self._exclusions = Exclusions()
        self._packages: set[Path] = set()
        self._size_bytes = 0

    def add_module(self, module: Module, *, is_required: bool) -> None:
        """Add a module. A package is added whole, because it may import its modules by computed names."""
        reason = self._exclusions.explain(module.file, module.root)
        if not module.file.is_file():
            reason = "it is in an archive"
        elif module.file.suffix in (".so", ".pyd", ".pyc"):
            reason = "it is compiled"
        if reason is not None and is_required:
            raise ConfigurationError(f"the function's module {module.file} cannot be sent, because {reason}")
        if reason is not None:
            self.warnings.append(
                f"The code imports {module.file}, which is not sent, because {reason}.\n{_ARGUMENT_HINT}"
            )
            return
        self._add(module.path, module.file)
        directory = module.file.parent
        if module.is_package and self._packages.isdisjoint(directory.parents):
            self._packages.add(directory)
            for file in self._walk(directory, module.root, is_source=True):
                self._add(module.path.parent / file.relative_to(directory), file)

    def add_data(self, source: Path, roots: Sequence[Path]) -> None:
        """Add a file or a directory, at the same place relative to the modules."""
        root = next((root for root in roots if source.is_relative_to(root)), None)
        if root is None:
            raise ConfigurationError(f"{source} cannot be included, because it is outside the project", hint=_PUT_HINT)
        if reason := self._exclusions.explain(source, root):
            raise ConfigurationError(f"{source} cannot be included, because {reason}", hint=_PUT_HINT)
        for file in self._walk(source, root, is_source=False) if source.is_dir() else [source]:
            self._add(file.relative_to(root), file)

    def _walk(self, directory: Path, root: Path, *, is_source: bool) -> Iterator[Path]:
        for path in sorted(directory.iterdir()):
            is_module = path.name.isidentifier() if path.is_dir() else path.suffix == ".py"
            if path.name == "__pycache__" or (is_source and not is_module):
                continue
            reason = self._exclusions.explain(path, root)
            if not path.is_file() and (path.is_symlink() or not path.is_dir()):
                reason = "it is not a regular file or directory"
            if reason is None:
                yield from self._walk(path, root, is_source=is_source) if path.is_dir() else [path]
            elif not is_source:
                self.warnings.append(f"{path} is not sent, because {reason}.")

    def _add(self, path: Path, source: Path) -> None:
        if path not in self.files:
            self._size_bytes += measure_member(source.stat().st_size)
        if not self.files.setdefault(path, source).samefile(source):
            raise ConfigurationError(f"{source} and {self.files[path]} would both be sent as {path}")
        if self._size_bytes > MAX_BUNDLE_BYTES:
            limit = format_bytes(MAX_BUNDLE_BYTES)
            raise ConfigurationError(f"with {source}, the code and its files exceed {limit}", hint=_PUT_HINT)


def _name_module(path: Path, file: Path) -> Module:
    return Module(".".join(path.with_suffix("").parts).removesuffix(".__init__"), file, path)


def _list_roots(modules: Iterable[Module]) -> list[Path]:
    """Return the directories from which the modules are imported, innermost first, and then the working directory."""
    roots = {module.root for module in modules if module.distribution is None}
    return [*sorted(roots, reverse=True), Path.cwd()]


def _compare_versions(lock: Lock, imported: set[Distribution]) -> Iterator[str]:
    for distribution in sorted(imported, key=lambda distribution: distribution.name):
        versions = [package.version for package in lock.packages if package.name == distribution.name]
        if versions and distribution.version not in versions:
            yield f"Workers install {distribution.name} {versions[-1]}, but this program has {distribution.version}."
        elif distribution.is_from_archive:
            yield f"Workers install {distribution.name} from their index, but this program has it from a file."
