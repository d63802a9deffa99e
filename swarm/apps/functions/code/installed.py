"""The choice of the packages that travel as they are installed, because no index can supply them."""

from __future__ import annotations

import functools
import os
import re
import shutil
import stat
import sys
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import attrs

from swarm.apps.functions.code.bundle import Lock
from swarm.apps.functions.code.conda import CondaEnvironment, Record, find_own_environment
from swarm.apps.functions.code.dependencies import Dependencies, can_copy, collect_dependencies
from swarm.apps.functions.code.usage import list_required
from swarm.apps.functions.conda_packages import METADATA_DIRECTORY
from swarm.apps.functions.distributions import OWN_DISTRIBUTION, Distribution, list_installed
from swarm.apps.functions.privacy.files import check_file
from swarm.apps.functions.privacy.known import list_secrets
from swarm.apps.functions.privacy.names import check_private
from swarm.content.environment import PYTHONS, SYSTEM_PATH
from swarm.content.installed import select_outermost
from swarm.content.layout import find_root
from swarm.errors import ConfigurationError
from swarm.system.text.counts import list_names, number_of
from swarm.system.text.paths import show_path

#: What can supply a module or a program that a worker lacks.
Provider = Distribution | CondaEnvironment

#: The packages of a program whose own environment is sent.
_NO_LOCK: Final = Dependencies(lock=Lock(), source="the conda environment", as_files=(), pythons=PYTHONS, warnings=())
#: Below an environment, these hold conda's own data, other environments, or what programs can create again.
_UNLISTED_DIRECTORIES: Final = frozenset({METADATA_DIRECTORY, "__pycache__", "cache", "condabin", "envs", "pkgs"})
_LEVEL_PACKAGE: Final = "_x86_64-microarch-level"
_LOCAL_TAG: Final = re.compile(r"(?m)^Tag: \S+-linux_")
_PYTHON_SCRIPT: Final = re.compile(rb"#!.*(\n'''exec'.*)?python")


class Package(NamedTuple):
    """The files of one package.

    Attributes:
        is_native: It may have been compiled for this machine's own processor.
        is_public: Anyone can download it.
    """

    name: str
    paths: tuple[str, ...]
    is_native: bool
    is_public: bool = False


@attrs.frozen
class Installed:
    """Some conda environments, and some further distributions."""

    environments: frozenset[CondaEnvironment] = frozenset()
    distributions: frozenset[Distribution] = frozenset()

    def __bool__(self) -> bool:
        return bool(self.environments or self.distributions)

    @property
    def has_python(self) -> bool:
        return find_own_environment() in self.environments

    @functools.cached_property
    def names(self) -> frozenset[str]:
        return frozenset(one.name for one in self._list_distributions()).union(self._prefixes)

    @functools.cached_property
    def packages(self) -> Sequence[Package]:
        """The packages, in a stable order. If several have installed one file, only the first has it."""
        found = [package for prefix in self._prefixes for package in _list_conda_packages(CondaEnvironment(prefix))]
        for one in self._list_distributions():
            if one.read("INSTALLER").strip() != "conda" or not find_root(str(one.directory), self._prefixes):
                paths = _list_distribution_files(one, has_python=self.has_python)
                found.append(Package(one.name, tuple(paths), _LOCAL_TAG.search(one.read("WHEEL")) is not None))
        seen = set(map(str, self._edited))
        packages = []
        for package in found:
            packages.append(package._replace(paths=tuple(sorted(set(package.paths) - seen))))
            seen.update(package.paths)
        return [package for package in packages if package.paths]

    @functools.cached_property
    def paths(self) -> frozenset[str]:
        return frozenset(path for package in self.packages for path in package.paths)

    @functools.cached_property
    def mounts(self) -> tuple[str, ...]:
        """The directories that contain all files. The whole of a virtual environment could contain the project too."""
        known = [*self._prefixes, *self._list_search_path()]
        return select_outermost({*known, *(os.path.dirname(path) for path in self.paths if not find_root(path, known))})

    def list_private(self) -> set[str]:
        """Return the packages that are not known to be public."""
        return {package.name for package in self.packages if not package.is_public}

    def list_variables(self) -> dict[str, str]:
        variables: dict[str, str] = {}
        for prefix in self._prefixes:
            variables |= CondaEnvironment(prefix).list_variables()
        for name in self.list_withheld():
            del variables[name]
        if search_path := self._list_search_path():
            variables["PYTHONPATH"] = os.pathsep.join(search_path)
        return variables

    def list_withheld(self) -> list[str]:
        """Return the variables of activation that may be secret."""
        names: set[str] = set()
        for environment in self.environments:
            variables = environment.list_variables()
            names.update(name for name, value in variables.items() if environment.is_secret(name, value))
        return sorted(names - {"CONDA_PREFIX"})

    def list_programs(self) -> tuple[str, ...]:
        """Return the entries of ``PATH`` that workers have, in their order."""
        return tuple(entry for entry in _list_path() if entry in SYSTEM_PATH or find_root(entry, self.mounts))

    def list_shadowed(self) -> list[str]:
        """Return the programs that come before a sent one on ``PATH``, and that workers lack."""
        sent = self.list_programs()
        own = os.path.dirname(sys.executable)  # workers install its programs themselves
        unsent = os.pathsep.join(entry for entry in _list_path() if entry not in (*sent, own))
        names = {os.path.basename(path) for path in self.paths if os.path.dirname(path) in sent}
        found = (shutil.which(name) for name in sorted(names) if shutil.which(name, path=unsent))
        return [path for path in found if path and os.path.dirname(os.path.abspath(path)) not in (*sent, own)]

    def covers(self, path: str) -> bool:
        """Return whether workers have a path, or do not need it."""
        if path in self.paths or path in self._directories:
            return True
        mount = find_root(path, self.mounts)
        return mount is not None and not all(map(_is_listed, path.removeprefix(mount).split("/")))

    def list_secret_files(self) -> dict[Path, str]:
        """Return why each private file stays. Only edited files, and those that no index has, are searched."""
        reasons = {path: one for source in self._list_distributions() for path, one in _check_files(source).items()}
        return reasons | self._edited

    def describe(self) -> Iterator[str]:
        """Yield a line for each environment, and one for the other packages."""
        for prefix in self._prefixes:
            count = len(CondaEnvironment(prefix).list_records())
            yield f"{describe_provider(CondaEnvironment(prefix))}, with {number_of(count, 'package')}"
        others = [one for one in self.distributions if not find_root(str(one.directory), self._prefixes)]
        if others:
            yield list_names(sorted(f"{one.name} {one.version}" for one in others))

    def list_left_out(self) -> list[str]:
        """Return the files of the environments that no installer has recorded."""
        found: set[str] = set()
        for prefix in self._prefixes:
            for parent, directories, names in os.walk(prefix):
                directories[:] = [name for name in directories if _is_listed(name)]
                found.update(f"{parent}/{name}" for name in names if _is_listed(name))
        for one in list_installed().values() if self.has_python else ():
            found.difference_update(_list_recorded(one))  # it may be sent with the code, or not be needed
        return sorted(found - self.paths - set(map(str, self._edited)))

    @functools.cached_property
    def _edited(self) -> dict[Path, str]:
        return {path: one for environment in self.environments for path, one in _check_edited(environment)}

    @functools.cached_property
    def _directories(self) -> frozenset[str]:
        parents = set(map(os.path.dirname, self.paths))
        return frozenset(parents.union(str(one) for parent in parents for one in Path(parent).parents))

    @property
    def _prefixes(self) -> list[str]:
        return sorted(one.prefix for one in self.environments)

    def _list_distributions(self) -> list[Distribution]:
        """Return the named distributions, and all others of the program's environment that come from an index."""
        found = set(self.distributions)
        for one in list_installed().values() if self.has_python else ():
            if one.directory.is_relative_to(sys.prefix) and not one.is_from_source and one.name != OWN_DISTRIBUTION:
                found.add(one)
        return sorted(found, key=lambda one: one.name)

    def _list_search_path(self) -> list[str]:
        """Return the entries of ``sys.path`` that the worker's interpreter would not have by itself."""
        entries = {str(one.directory.parent) for one in self.distributions}
        return sorted(entry for entry in entries if not (self.has_python and find_root(entry, [sys.prefix])))


def choose_packages(
    file: Path | None,
    imported: Collection[Distribution],
    optional: Collection[Distribution],
    *,
    may_copy: bool,
    copied: Collection[Provider] = (),
    earlier: Dependencies | None = None,
) -> tuple[Dependencies, Installed]:
    """Decide which packages workers install, and which they get as they are installed here.

    Wheels come first. If they are not enough in a conda environment, all of that is sent instead, because its compiled
    packages need its libraries. ``copied`` are the providers that must be sent. See ``collect_dependencies`` for the
    other arguments.

    Raises:
        ConfigurationError: Workers cannot get the program's packages.
    """
    own = find_own_environment() if may_copy else None
    environments = frozenset(one for one in copied if isinstance(one, CondaEnvironment))
    distributions = frozenset(one for one in copied if isinstance(one, Distribution))
    if own is None:
        dependencies = collect_dependencies(file, imported, optional, earlier, may_copy=may_copy)
        return dependencies, Installed(environments, distributions.union(dependencies.compiled))
    if own not in environments and not distributions:
        try:
            dependencies = collect_dependencies(file, imported, optional, earlier, may_copy=may_copy)
            if not dependencies.compiled:
                return dependencies, Installed(environments)
        except ConfigurationError:  # conda's packages may have no index, or the name of another project
            if earlier is not None:  # only an optional package has failed
                raise
    used = list_required([*imported, *optional]).values()
    outside = {one for one in used if not (one.directory.is_relative_to(own.prefix) or one.is_from_source)}
    return _NO_LOCK, Installed(environments | {own}, distributions | outside)


def describe_provider(provider: Provider) -> str:
    if isinstance(provider, CondaEnvironment):
        return f"the conda environment {show_path(Path(provider.prefix))}"
    return provider.name


def select_copyable(distributions: Iterable[Distribution]) -> set[Distribution]:
    """Return those that may be sent on a worker's word. It must not get a private package that the program ignores."""
    return {one for one in distributions if can_copy(one) and (one.is_loaded or _is_in_own_environment(one))}


def _is_in_own_environment(distribution: Distribution) -> bool:
    return find_own_environment() is not None and distribution.directory.is_relative_to(sys.prefix)


def _list_conda_packages(environment: CondaEnvironment) -> Iterator[Package]:
    # Some libraries look for this directory. Its files stay here, because a channel's URL may have a token.
    yield Package(METADATA_DIRECTORY, (f"{environment.prefix}/{METADATA_DIRECTORY}",), is_native=False, is_public=True)
    for record, paths in _locate_records(environment):
        is_native = record.name == _LEVEL_PACKAGE and record.version != "1"
        yield Package(record.name, paths, is_native, record.is_public)


def _check_edited(environment: CondaEnvironment) -> Iterator[tuple[Path, str]]:
    """Yield the files that have changed since conda installed them, and that may have a secret."""
    known = list_secrets()
    for record, paths in _locate_records(environment):
        for path in paths:
            status = os.lstat(path)
            is_edited = stat.S_ISREG(status.st_mode) and status.st_mtime_ns > record.written_ns
            if is_edited and (reason := check_file(Path(path), known)):
                yield Path(path), reason


def _locate_records(environment: CondaEnvironment) -> Iterator[tuple[Record, tuple[str, ...]]]:
    """Yield each package's record, with the paths of its existing files."""
    prefix = environment.prefix
    real_prefix = os.path.realpath(prefix)

    @functools.cache
    def resolve(directory: str) -> str:  # another package may have installed it as a link
        real = os.path.realpath(directory)
        return prefix + real.removeprefix(real_prefix) if find_root(real, [real_prefix]) else directory

    for record in environment.list_records():
        found = map(os.path.split, _select_existing(prefix, record.files))
        yield record, tuple(f"{resolve(parent)}/{name}" for parent, name in found)


def _list_distribution_files(distribution: Distribution, *, has_python: bool) -> Iterator[str]:
    root = str(distribution.directory.parent)
    withheld = _check_files(distribution)
    for path in _list_recorded(distribution):
        if path.endswith("/direct_url.json"):  # its URL may have a password
            continue
        if Path(path) in withheld:
            continue
        if has_python or find_root(path, [root]) or not _is_python_script(path):  # its interpreter stays here
            yield path


def _list_recorded(distribution: Distribution) -> list[str]:
    root = str(distribution.directory.parent)
    # Scripts and data files go to the prefix above lib/python3.x/site-packages.
    prefix = re.sub(r"/lib(64)?/python[\d.]+/(site|dist)-packages$", "", root)
    return list(_select_existing(prefix, (os.path.join(root, path) for path in distribution.list_recorded())))


@functools.cache
def _check_files(distribution: Distribution) -> dict[Path, str]:
    if not distribution.read("direct_url.json") or distribution.read("INSTALLER").strip() == "conda":
        return {}
    root = distribution.directory.parent
    known = list_secrets()
    reasons = {}
    for path in distribution.list_files():
        file = root / path
        reason = None
        if ".so" not in file.suffixes:  # auditwheel has put libraries in hidden directories
            reason = next(filter(None, map(check_private, Path(path).parts)), None)
        if reason is None and file.is_file():
            reason = check_file(file, known)
        if reason is not None:
            reasons[file] = reason
    return reasons


def _select_existing(prefix: str, recorded: Iterable[str]) -> Iterator[str]:
    """Yield the recorded paths that exist below a prefix, apart from bytecode, which Python may rewrite."""
    for entry in recorded:
        path = os.path.normpath(os.path.join(prefix, entry))
        if path.startswith(f"{prefix}/") and "/__pycache__/" not in path and os.path.lexists(path):
            yield path


def _list_path() -> list[str]:
    return list(dict.fromkeys(map(os.path.abspath, os.get_exec_path())))


def _is_python_script(path: str) -> bool:
    if not os.path.isfile(path):
        return False
    with open(path, "rb") as file:
        return _PYTHON_SCRIPT.match(file.read(1024)) is not None


def _is_listed(name: str) -> bool:
    return name not in _UNLISTED_DIRECTORIES and not name.endswith(
        (".cache", ".dist-info", ".egg-info", ".messages.txt")
    )
