"""The comparison of a worker's observations with the caller's machine.

The observations are untrusted. They are only looked up: nothing is imported or read because of them.
"""

from __future__ import annotations

import fnmatch
import glob
import itertools
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import attrs

from swarm.apps.functions.code.conda import CondaEnvironment, find_environment, find_program_environment
from swarm.apps.functions.code.installed import Provider
from swarm.apps.functions.code.packing import Project, collect_project
from swarm.apps.functions.code.usage import find_distribution
from swarm.apps.functions.distributions import OWN_DISTRIBUTION, Distribution, list_installed, normalize_name
from swarm.apps.functions.identities import LOOPBACK, NOTHING, has_file, has_other_listener
from swarm.apps.functions.imports import find_spec, resolve_import
from swarm.apps.functions.privacy.known import is_dotenv
from swarm.apps.functions.privacy.listing import CLUTTER
from swarm.apps.functions.privacy.variables import is_terminal_variable
from swarm.content.environment import (
    HOME,
    MACHINE_VARIABLES,
    TEMPORARY,
    UNKNOWN_PROGRAM,
    Kind,
    Observation,
    stamp_variable,
)
from swarm.content.layout import find_root
from swarm.system.downloads.indexes import get_cache_file, read_cache_file, write_cache_file
from swarm.system.text.paths import show_path

#: The number of directory entries that are compared with one pattern.
_MAX_ENTRIES: Final = 10_000
_MAX_MODULE_DEPTH: Final = 10
#: The kind of difference for each kind of observation that is looked up on the disk.
_PATH_KINDS: Final[dict[str, Kind]] = {
    Kind.PATH: Kind.PATH,
    Kind.PATTERN: Kind.PATH,
    Kind.DESTINATION: Kind.DESTINATION,
    Kind.SPELLING: Kind.SPELLING,
}
_HOST_KINDS: Final = (Kind.HOST_OUTPUT, Kind.LISTENER, Kind.NETWORK)
_KINDS_WITHOUT_CODE: Final = (Kind.PATH, Kind.PROGRAM, Kind.READ_ONLY, Kind.VARIABLE, Kind.WRITTEN, *_HOST_KINDS)


class Difference(NamedTuple):
    """A module, path, program, address or variable that only the caller has, or a file that only the worker has."""

    kind: Kind
    name: str

    @property
    def is_dotenv(self) -> bool:
        return self.kind is Kind.PATH and is_dotenv(Path(self.name))


def remember_directories(job: str) -> None:
    """Note where a job's relative paths lead, for a later reader of its results on this machine."""
    write_cache_file(get_cache_file("jobs", job), [os.path.abspath(sys.path[0]), os.getcwd()])


def compare_without_code(observations: Iterable[Observation], job: str) -> list[Difference]:
    """Return the differences of another pool's call. What was sent with it is unknown, so few kinds can be compared."""
    selected = [(kind, name) for kind, name in observations if kind in _KINDS_WITHOUT_CODE]
    if not selected:
        return []
    project = collect_project((), ())
    if directories := read_cache_file(get_cache_file("jobs", job), list[str]):
        project = attrs.evolve(project, roots=tuple(map(Path, directories)))
    return [difference for kind, name in selected for difference in find_differences(kind, name, project)]


def find_providers(kind: str, name: str, project: Project) -> list[Provider]:
    """Return the distributions from an index, or the conda environment, that have what a worker looked for."""
    if project.may_copy and (environment := _find_conda_environment(kind, name, project)):
        return [environment]
    found: list[Distribution | None] = []
    if kind == Kind.MODULE and _is_module_name(name):
        found = [find_distribution(name) or _find_namespace_member(name)]
    elif kind == Kind.METADATA:
        found = [list_installed().get(normalize_name(name))]
    elif kind in (Kind.PROGRAM, Kind.SYSTEM_PROGRAM):
        found = [_find_unsent_wheel(name, project)]
    elif kind == Kind.PLUGINS:
        found = [one for one in list_installed().values() if f"[{name}]" in one.read("entry_points.txt").split()]
    return [one for one in found if one and not one.is_from_source and one.name != OWN_DISTRIBUTION]


def find_differences(kind: str, name: str, project: Project) -> Iterator[Difference]:
    """Yield the differences that an observation shows, apart from packages."""
    if "\0" in name or _is_written_in_place(kind, name, project):
        return
    if _find_conda_environment(kind, name, project):
        if not project.may_copy:  # otherwise, the environment will be sent
            yield Difference(Kind.SYSTEM_PROGRAM, name)
        return
    if kind == Kind.DIRECTORY:
        if not any(_find_paths(kind, name, project)):
            yield from _compare(Kind.WRITTEN, name, project)
    elif kind != Kind.EXTENSION:
        yield from _compare(kind, name, project)
    elif sys.modules.get(name) or name in project.modules:  # a library may try one for a GPU that neither machine has
        yield Difference(Kind.EXTENSION, name)


def _find_conda_environment(kind: str, name: str, project: Project) -> CondaEnvironment | None:
    """Return the environment that has the program or file that a worker has lacked, or has had in another version."""
    if "\0" in name or project.layout is None or project.is_in_place:
        return None
    environment = None
    if kind in (Kind.PROGRAM, Kind.SYSTEM_PROGRAM):
        environment = find_program_environment(name)
    elif kind == Kind.PATH and (path := next(_find_paths(kind, name, project), None)):
        environment = find_environment(os.path.abspath(path))
    # A worker that had it has lacked something else, such as the target of a link.
    return None if environment in project.installed.environments else environment


def _compare(kind: str, name: str, project: Project) -> Iterator[Difference]:
    if kind in (Kind.WRITTEN, Kind.READ_ONLY, Kind.ATTRIBUTES):
        yield Difference(Kind(kind), name if project.layout is None else show_path(Path(os.path.expanduser(name))))
    elif kind == Kind.MODULE and _is_module_name(name):
        yield from (Difference(Kind.MODULE, show_path(path)) for path in _find_own_module(name, project))
    elif kind == Kind.PROGRAM:
        yield from _find_program(name, project)
    elif kind in (Kind.ACCOUNT, Kind.FINALIZER):
        yield Difference(Kind(kind), name)
    elif kind in _HOST_KINDS:
        yield from _compare_host(kind, name)
    elif kind == Kind.VARIABLE:
        yield from _find_variables(name)
    elif kind in _PATH_KINDS and (path := next(_find_paths(kind, name, project), None)):
        yield Difference(_PATH_KINDS[kind], show_path(Path(path)))


def _compare_host(kind: str, name: str) -> Iterator[Difference]:
    """Yield a disk or an address that only one of the two machines can reach."""
    identity, _, place = name.partition(" ")
    if kind == Kind.NETWORK:
        if not name.startswith(LOOPBACK) or has_other_listener(NOTHING, name):
            yield Difference(Kind.NETWORK, name)
    elif kind == Kind.LISTENER:
        if has_other_listener(identity, place):
            yield Difference(Kind.LISTENER, place)
    elif not has_file(identity, place):
        yield Difference(Kind.WRITTEN, place)


def _is_written_in_place(kind: str, name: str, project: Project) -> bool:
    """Return whether a host has written a file that this machine sees too."""
    return kind == Kind.WRITTEN and project.is_in_place and any(_find_paths(kind, name, project))


def _is_module_name(name: str) -> bool:
    if name.partition(".")[0] in ("distutils", "pip", *sys.stdlib_module_names):  # setuptools reacts to the first two
        return False
    return name.count(".") < _MAX_MODULE_DEPTH and all(map(str.isidentifier, name.split(".")))


def _find_namespace_member(name: str) -> Distribution | None:
    """Return a distribution in a namespace package, such as ``google``. A worker that has it names the right one."""
    spec = find_spec(name)
    if spec is None or spec.has_location:
        return None
    prefix = name.replace(".", "/") + "/"
    members = [one for one in list_installed().values() if any(path.startswith(prefix) for path in one.list_files())]
    return max(members, key=lambda member: member.is_loaded, default=None)


def _find_own_module(name: str, project: Project) -> Iterator[Path]:
    """Yield the file of one of the project's modules, or the directory of its namespace package."""
    for module in resolve_import(name):
        if module.name == name and module.distribution is None and name not in project.modules:
            yield module.file.parent if module.is_package else module.file
    for root in project.roots:
        directory = root.joinpath(*name.split("."))
        if os.path.isdir(directory) and any(directory.glob("*.py")) and not (directory / "__init__.py").exists():
            yield directory


def _find_unsent_wheel(program: str, project: Project) -> Distribution | None:
    """Return the distribution from an index whose record lists a command, unless the worker has had it."""
    if "\0" in program or "/" in program or project.is_in_place or (path := shutil.which(program)) is None:
        return None
    for one in list_installed().values():
        if f"/{program}," not in one.read("RECORD") or one.name in (*project.package_names, OWN_DISTRIBUTION):
            continue
        scripts = [one.directory.parent / file for file in one.list_recorded() if file.endswith(f"../bin/{program}")]
        if os.path.realpath(path) in map(os.path.realpath, scripts) and not (one.is_from_source or one.is_repackaged):
            return one
    return None


def _find_program(name: str, project: Project) -> Iterator[Difference]:
    if name == UNKNOWN_PROGRAM:
        yield Difference(Kind.PROGRAM, "one whose name is not in the command or its scripts")
    elif (function := f"BASH_FUNC_{name}%%") in os.environ:  # see export -f
        yield Difference(Kind.VARIABLE, function)
    elif shutil.which(name) and not _find_unsent_wheel(name, project):
        yield Difference(Kind.PROGRAM, name)


def _find_variables(observed: str) -> Iterator[Difference]:
    for name in _compare_variables(observed):
        if name not in MACHINE_VARIABLES and not is_terminal_variable(name):
            yield Difference(Kind.VARIABLE, name)


def _compare_variables(observed: str) -> list[str]:
    if observed.endswith("*"):
        return sorted(name for name in os.environ if name.startswith(observed[:-1]))
    name = observed.rpartition("=")[0]
    if name in os.environ and stamp_variable(name, os.environ[name]) != observed:
        return [name]
    return []


def _find_paths(kind: str, name: str, project: Project) -> Iterator[str]:
    """Yield the paths that a worker would have found if it had this machine's files."""
    top, _, rest = name.partition("/")
    if top == HOME:
        places = [(os.path.expanduser("~"), rest)]
    elif top == TEMPORARY:
        places = [(tempfile.gettempdir(), rest)]
    elif top:
        places = [(str(root), name) for root in reversed(project.roots)]
    elif project.layout is not None:
        places = [("/", rest)]
    else:  # in the sandbox, the code's directory is two levels below the top
        places = [("/", rest), *((str(root.parent.parent), rest) for root in project.roots)]
    for directory, relative in dict.fromkeys(places):
        if kind == Kind.PATTERN:
            matches = _match(os.path.normpath(os.path.join(glob.escape(directory), relative)))
            yield from _select_unsent(matches, directory, project)
        elif os.path.exists(path := os.path.normpath(os.path.join(directory, relative))):
            yield path


def _select_unsent(paths: Iterator[str], directory: str, project: Project) -> Iterator[str]:
    sent = {os.path.join(directory, part) for path in project.files for part in (path, *path.parents)}
    shared = []
    if project.layout is not None:
        shared = [*project.layout.shared, *project.layout.links]
        sent.update(str(part) for path in project.layout.list_paths() for part in (path, *Path(path).parents))
    return (path for path in paths if not (path in sent or find_root(path, shared) or project.installed.covers(path)))


def _match(pattern: str) -> Iterator[str]:
    """Yield the paths that match an absolute pattern. Unlike ``glob``, this stops after ``_MAX_ENTRIES``."""
    pending = [("/", Path(pattern).parts[1:])]
    remaining = _MAX_ENTRIES
    while pending and remaining > 0:
        path, parts = pending.pop()
        remaining -= 1
        if not parts:
            yield from filter(os.path.exists, [path])
        elif not re.search(r"[*?[]", parts[0]):
            pending.append((os.path.join(path, parts[0]), parts[1:]))
        else:
            names = _list_names(path, remaining // 2, is_hidden=parts[0].startswith("."))
            remaining -= len(names)
            if parts[0] == "**":
                pending += [(os.path.join(path, name), parts) for name in names]
                pending.append((path, parts[1:] or ("*",)))
            else:
                pending += [(os.path.join(path, name), parts[1:]) for name in fnmatch.filter(names, parts[0])]


def _list_names(directory: str, limit: int, *, is_hidden: bool) -> list[str]:
    """Return either the hidden names in a directory, or the others."""
    try:
        with os.scandir(directory) as entries:
            names = [entry.name for entry in itertools.islice(entries, limit)]
    except OSError:
        return []
    return sorted((name for name in names if name.startswith(".") == is_hidden and name not in CLUTTER), reverse=True)
