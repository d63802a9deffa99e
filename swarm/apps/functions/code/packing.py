"""The selection of a bundle's files, on the requester's machine."""

from __future__ import annotations

import contextlib
import json
import os
import site
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs
import msgspec

from swarm.apps.functions.code.bundle import LOCK_FILE, MAX_BUNDLE_BYTES
from swarm.apps.functions.code.conda import find_own_environment
from swarm.apps.functions.code.dependencies import IN_PLACE, Dependencies, can_copy
from swarm.apps.functions.code.ignores import Ignores
from swarm.apps.functions.code.installed import Installed, Provider, choose_packages, select_copyable
from swarm.apps.functions.code.selection import COMPILED_SUFFIX, Selection
from swarm.apps.functions.code.usage import list_referenced, list_required
from swarm.apps.functions.distributions import (
    OWN_DISTRIBUTION,
    SITE_DIRECTORIES,
    Distribution,
    find_provider,
    list_installed,
)
from swarm.apps.functions.guest import ARGUMENTS_FILE, CODE_DIRECTORY, ZONE_FILE
from swarm.apps.functions.imports import Module, list_modules, resolve_import
from swarm.apps.functions.privacy.variables import list_words
from swarm.apps.functions.source import ARGUMENT_READERS, iter_running_nodes
from swarm.apps.functions.zones import TimeZone
from swarm.content.installed import INSTALLATION_FILE, Installation
from swarm.content.layout import LAYOUT_FILE, Layout, find_root, is_reproducible
from swarm.content.locations import Location
from swarm.content.machines import describe_machine
from swarm.content.manifest import ContentRef
from swarm.errors import ConfigurationError
from swarm.ipfs.trees import measure_member
from swarm.system.text.counts import list_names
from swarm.system.text.secrets import remove_url_credentials

#: A package that was installed from source is sent with its data files if it is no larger than this.
_MAX_WHOLE_BYTES: Final = MAX_BUNDLE_BYTES // 5


@attrs.frozen(kw_only=True)
class Project:
    """What a bundle will contain.

    Attributes:
        files: The source of each path in the code directory.
        contents: The content of each. Later versions of the bundle have the same, even if a file is edited.
        roots: The directories that the code directory stands for.
        argv: The program's command line, if the code reads that.
        warnings: The ways in which workers will differ from this program.
        modules: The names of the project's modules that the code imports.
        file: The module of the first function, if that belongs to the project.
        imported: The distributions that the code imports.
        layout: The paths that the sandbox should reproduce, if any.
        may_copy: Compiled modules, and packages that no index can supply, may be sent from this machine.
        installed: The packages that travel as they are installed.
        installation: How workers use those and the compiled modules. It is set once they have been uploaded.
        archive: The input that has those packages.
        trusts_workers: A worker's report may add packages that are not public.
        zone: The time zone, unless the calls bring their own.
    """

    files: Mapping[Path, Path]
    contents: Mapping[Path, bytes] = attrs.field(repr=False)
    roots: tuple[Path, ...]
    dependencies: Dependencies
    argv: tuple[str, ...]
    warnings: tuple[str, ...]
    modules: frozenset[str]
    file: Path | None
    imported: frozenset[Distribution]
    layout: Layout | None = None
    may_copy: bool = False
    installed: Installed = attrs.field(factory=Installed)
    installation: Installation | None = None
    archive: ContentRef | None = None
    trusts_workers: bool = False
    zone: TimeZone | None = None

    @property
    def package_names(self) -> frozenset[str]:
        """The names of the providers that workers get."""
        return self.dependencies.names | self.installed.names

    @property
    def is_in_place(self) -> bool:
        """Whether its workers have the program's own directory and environment."""
        return self.dependencies is IN_PLACE

    def add_layout(self, layout: Layout) -> Project:
        """Return a copy whose own modules keep their paths, unless the sandbox needs those."""
        code: dict[str, list[str]] = {os.path.abspath(entry): [] for entry in sys.path}  # this sets the order
        for path, file in self.files.items():
            is_own = SITE_DIRECTORIES.isdisjoint(file.parts) and not path.parts[0].endswith("-info")
            is_data = path.suffix != ".py" and find_root(str(file), layout.shared)  # it may change
            if is_own and not is_data and str(file).endswith(f"/{path}") and is_reproducible(str(file)):
                code.setdefault(str(file.parents[len(path.parts) - 1]), []).append(str(path))
        code = {root: names for root, names in code.items() if names or _is_available(root, layout)}
        layout = msgspec.structs.replace(layout, code=code)
        return attrs.evolve(self, layout=layout) if all(map(is_reproducible, layout.list_paths())) else self

    def add_optional(self, providers: Collection[Provider]) -> Project:
        """Return a copy that also has some packages, and those that its libraries have loaded."""
        distributions = {one for one in providers if isinstance(one, Distribution)}
        optional = {*distributions, *list_referenced(list_required(self.imported).values())}
        if not (optional or providers) or self.is_in_place:
            return self
        if not self.may_copy:
            return self._choose_packages(optional, ())
        project = self._choose_packages(optional, {*providers} - distributions)
        if compiled := select_copyable(one for one in distributions if one.name not in project.package_names):
            project = project._choose_packages(optional, compiled)
        private = project.installed.list_private() - self.installed.list_private()
        if private and not self.trusts_workers:  # a worker could claim to lack them only in order to get them
            raise ConfigurationError(f"{list_names(sorted(private))} may be private, which needs --trusted-only")
        return project

    def has_module(self, module: Module) -> bool:
        """Return whether workers get one of the project's modules."""
        return module.path in self.files or str(module.file) in self.installed.paths

    def list_compiled(self) -> list[Path]:
        """Return the project's compiled modules, which need a worker that fits."""
        if not self.may_copy:
            return []
        return [path for path in self.files if path.suffix == COMPILED_SUFFIX]

    def _choose_packages(self, optional: Collection[Distribution], copied: Collection[Provider]) -> Project:
        copied = {*copied, *self.installed.environments, *self.installed.distributions}
        dependencies, installed = choose_packages(
            self.file, self.imported, optional, may_copy=self.may_copy, copied=copied, earlier=self.dependencies
        )
        if installed == self.installed:  # its files have been listed
            installed = self.installed
        return attrs.evolve(self, dependencies=dependencies, installed=installed)

    def list_words(self) -> set[str]:
        """Return the words with which the modules may name an environment variable."""
        sources = (content for path, content in self.contents.items() if path.suffix == ".py")
        return list_words(b" ".join(sources).decode(errors="replace"))

    def write(self, directory: Path) -> None:
        """Create the bundle in an empty directory."""
        (directory / LOCK_FILE).write_bytes(msgspec.json.encode(self.dependencies.lock))
        if self.layout is not None:
            (directory / LAYOUT_FILE).write_bytes(self.layout.encode())
        if self.installation is not None:
            (directory / INSTALLATION_FILE).write_bytes(self.installation.encode())
        if self.argv:
            (directory / ARGUMENTS_FILE).write_text(json.dumps(self.argv))
        if self.zone is not None:
            (directory / ZONE_FILE).write_bytes(msgspec.json.encode(self.zone))
        (directory / CODE_DIRECTORY).mkdir()
        for path, content in self.contents.items():
            target = directory / CODE_DIRECTORY / path
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(content)
            if os.access(self.files[path], os.X_OK):
                target.chmod(0o755)


def collect_project(
    locations: Sequence[Location],
    included: Sequence[Path],
    script: Path | None = None,
    is_shared: Callable[[Path], bool] = lambda _: False,
    *,
    is_in_place: bool = False,
    sends_compiled: bool = False,
) -> Project:
    """Select the files and packages that some functions need.

    The first function's module declares the packages, unless there is a ``script``. That is not sent. See
    ``Selection`` for ``is_shared``. With ``is_in_place``, only the project's modules are selected. With
    ``sends_compiled``, this machine's compiled files may be sent too, if workers can run those of its platform.

    Raises:
        ConfigurationError: The code cannot be sent.
        OSError: A file cannot be read.
    """
    may_copy = sends_compiled and not is_in_place and describe_machine() is not None
    with contextlib.ExitStack() as resources:
        selection = Selection(Ignores(resources), is_shared, has_compiled=may_copy)
        modules = _find_modules(locations, included, selection)
        own = {name: module for name, module in modules.items() if module.distribution is None}
        imported = _list_distributions(modules.values())
        file = script or _find_first_file(locations, own)
        dependencies = IN_PLACE
        installed = Installed()
        if not is_in_place:
            copied = _list_compiled_providers(own.values()) if may_copy else set()
            dependencies, installed = choose_packages(file, imported, (), may_copy=may_copy, copied=copied)
        selected = _select_modules(own.values(), locations, installed, selection)
        if not is_in_place:
            for distribution in dependencies.as_files:
                selection.add_distribution(distribution)
            _select_installed(selected, selection)
    return Project(
        files=selection.files,
        contents={path: _read_file(file) for path, file in selection.files.items()},
        roots=(*([script.parent] if script else []), *_list_roots(own.values())),
        dependencies=dependencies,
        argv=tuple(sys.argv) if _reads_command_line(own.values(), locations) else (),
        warnings=() if is_in_place else tuple(selection.list_warnings()),
        modules=frozenset(own),
        file=file,
        imported=imported,
        may_copy=may_copy,
        installed=installed,
    )


def _find_first_file(locations: Sequence[Location], own: Mapping[str, Module]) -> Path | None:
    """Return the module of the first function, if that belongs to the project."""
    if locations and locations[0].module in own:
        return own[locations[0].module].file
    return None


def _is_available(directory: str, layout: Layout) -> bool:
    """Return whether workers can search a directory of ``sys.path`` among the caller's files.

    The project may contain its environment, as with ``.venv``. Hosts cannot fetch that, and have their own.
    """
    if find_root(directory, layout.shared):
        return True
    tops = map(os.path.abspath, (sys.prefix, sys.base_prefix))
    libraries = tuple(f"{top}/{name}/python3" for top in tops for name in ("lib", sys.platlibdir))
    is_environment = directory.startswith((*libraries, site.getusersitepackages()))
    return bool(find_root(directory, layout.offered)) and not is_environment


def _find_modules(locations: Sequence[Location], included: Sequence[Path], selection: Selection) -> dict[str, Module]:
    """Add the included files, and return all modules that those and the functions' modules import."""
    modules = list_modules(locations)
    for path in included:
        selection.add_data(path, _list_roots(modules.values()), included)
    others = [_name_module(path, file) for path, file in selection.files.items() if path.suffix == ".py"]
    for distribution in list_required(_list_distributions(modules.values())).values():
        if distribution.is_from_source:  # a released package requires one of the project's
            for name in distribution.list_top_names():
                others += resolve_import(name)
    return list_modules(locations, others) if others else modules


def _select_modules(
    modules: Iterable[Module], locations: Sequence[Location], installed: Installed, selection: Selection
) -> list[Module]:
    """Add those of the project's modules that do not travel as they are installed, and return them."""
    required = {location.module for location in locations if location.name}
    selected = [module for module in modules if str(module.file) not in installed.paths]
    for module in selected:
        selection.add_module(module, is_required=module.name in required)
    return selected


def _list_compiled_providers(modules: Iterable[Module]) -> set[Provider]:
    """Return what has installed compiled code that no index knows: pip from a directory, or conda without metadata."""
    environment = find_own_environment()
    providers: set[Provider] = set()
    for module in modules:
        if (distribution := find_provider(module.root, module.file)) and can_copy(distribution):
            providers.add(distribution)
        elif environment and module.file.suffix == COMPILED_SUFFIX and environment.has_file(str(module.file)):
            providers.add(environment)
    return providers


def _select_installed(modules: Collection[Module], selection: Selection) -> None:
    """Add the metadata of the project's installed packages, and the data files that were installed with them."""
    for distribution in list_installed().values():
        directory = distribution.editable_directory
        if directory is None or distribution.name == OWN_DISTRIBUTION:
            continue
        if any(module.file.is_relative_to(directory) for module in modules):
            selection.add_metadata(distribution)
    for distribution in filter(None, {find_provider(module.root, module.file) for module in modules}):
        files = filter(Path.is_file, map(distribution.directory.parent.joinpath, distribution.list_files()))
        if distribution.is_pure and sum(measure_member(file.stat().st_size) for file in files) <= _MAX_WHOLE_BYTES:
            selection.add_distribution(distribution)
        else:
            selection.add_metadata(distribution)


def _read_file(file: Path) -> bytes:
    data = file.read_bytes()
    if file.parent.suffix in (".dist-info", ".egg-info"):  # a requirement may be a URL with a token
        return remove_url_credentials(data)
    return data


def _list_distributions(modules: Iterable[Module]) -> frozenset[Distribution]:
    return frozenset(module.distribution for module in modules if module.distribution is not None)


def _reads_command_line(modules: Iterable[Module], locations: Sequence[Location]) -> bool:
    functions = {location.name.partition(".")[0] for location in locations}
    nodes = iter_running_nodes(map(Module.parse, modules), functions)
    return any((getattr(node, "id", None) or getattr(node, "attr", None)) in ARGUMENT_READERS for node in nodes)


def _name_module(path: Path, file: Path) -> Module:
    return Module(".".join(path.with_suffix("").parts).removesuffix(".__init__"), file, path)


def _list_roots(modules: Iterable[Module]) -> list[Path]:
    """Return the directories from which the modules are imported, innermost first, and then the working directory."""
    roots = {module.root for module in modules if module.distribution is None}
    return [*sorted(roots, reverse=True), Path.cwd()]
