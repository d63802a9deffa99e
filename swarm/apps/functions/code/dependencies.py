"""The lock of a bundle: what the project declares, and what the program uses, as it is installed."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import attrs
import msgspec
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_version

from swarm.apps.functions.code.bundle import Lock
from swarm.apps.functions.code.declarations import Declaration, read_declaration
from swarm.apps.functions.code.releases import Release, compare_release
from swarm.apps.functions.code.resolution import Resolver
from swarm.apps.functions.code.usage import list_linux_requirements, list_loaded_extras, list_required
from swarm.apps.functions.distributions import Distribution, list_installed, normalize_name
from swarm.content.environment import OWN_PYTHON, PYTHONS
from swarm.errors import ConfigurationError
from swarm.system.downloads.indexes import Indexes, NoSolution
from swarm.system.net.interruption import ThreadGroup

#: The number of releases that are compared with their index at once.
_MAX_COMPARISONS: Final = 16


@attrs.frozen(kw_only=True)
class Dependencies:
    """The packages of a bundle.

    Attributes:
        source: Where the lock comes from, such as ``uv.lock``.
        as_files: The distributions that have no wheel, and are sent with the code instead.
        compiled: Those that have no wheel, and are sent as they are installed.
        pythons: The supported versions of Python that the project allows.
        compared: The releases that were compared with the installed ones, each with its warning, if any.
        releases: The lock's entries, with their URLs.
    """

    lock: Lock
    source: str
    as_files: tuple[Distribution, ...]
    pythons: tuple[str, ...]
    warnings: tuple[str, ...]
    compiled: tuple[Distribution, ...] = ()
    compared: Mapping[Release, str | None] = attrs.field(factory=dict, eq=False)
    releases: Sequence[Release] = attrs.field(default=(), eq=False)

    @property
    def names(self) -> frozenset[str]:
        return frozenset(release.name for release in self.list_for_linux()) | {one.name for one in self.as_files}

    def list_for_linux(self) -> list[Release]:
        """Return the releases that a worker with Linux and this program's version of Python installs."""
        return [release for release in self.releases if release.applies(self.lock.groups)]


#: The packages of a program whose workers use its own environment.
IN_PLACE: Final = Dependencies(
    lock=Lock(), source="the program's environment", as_files=(), pythons=PYTHONS, warnings=()
)


def collect_dependencies(
    file: Path | None,
    imported: Collection[Distribution],
    optional: Collection[Distribution],
    earlier: Dependencies | None = None,
    *,
    may_copy: bool = False,
) -> Dependencies:
    """Decide how each package reaches workers.

    Args:
        file: The module of the function, if that belongs to the project.
        imported: The distributions that the code imports.
        optional: Further distributions. They are locked if an index has them, and are never sent as files.
        earlier: A result for the same bundle, whose comparisons are not repeated.
        may_copy: Whether a compiled package without a wheel may be sent.

    Raises:
        ConfigurationError: Workers cannot get the program's packages.
    """
    indexes = Indexes(Path.cwd() if file is None else file.parent)
    try:
        declared = Declaration() if file is None else read_declaration(file, indexes)
        return _collect(declared, imported, optional, indexes, earlier, may_copy=may_copy)
    except (ValueError, msgspec.ValidationError) as exc:
        raise ConfigurationError(f"the dependencies of {file} are invalid: {exc}") from None


def can_copy(distribution: Distribution) -> bool:
    """Return whether a copy of a compiled package would be complete. One of the system needs the system's others."""
    is_system = distribution.directory.parts[:3] in (("/", "usr", "lib"), ("/", "usr", "lib64"))
    return bool(distribution.list_files()) and not distribution.is_pure and not is_system


def _collect(
    declared: Declaration,
    imported: Collection[Distribution],
    optional: Collection[Distribution],
    indexes: Indexes,
    earlier: Dependencies | None,
    *,
    may_copy: bool,
) -> Dependencies:
    required = list_required([*imported, *_list_declared(declared)])
    used = _list_optional(declared, imported, optional) | required
    excluded = {name for name, one in used.items() if one.is_from_source or one.name != name}
    wanted = {name: one for name, one in used.items() if name not in excluded}
    releases, lacking = _lock(declared, wanted, excluded, Resolver(indexes))
    chosen = {release.name: release for release in releases if release.applies(declared.groups)}
    unlocked = [wanted[name] for name in sorted(wanted.keys() & required.keys() - chosen.keys())]
    compiled = tuple(filter(can_copy, unlocked)) if may_copy else ()
    warnings = [*declared.warnings, *_check_unlocked(unlocked, compiled, declared), *_check_versions(chosen, wanted)]
    warnings += [*_check_python(declared), *lacking]
    compared = _compare(chosen, wanted, indexes, {} if earlier is None else earlier.compared)
    return Dependencies(
        lock=Lock(tuple(map(Release.to_package, releases)), groups=declared.groups),
        source=declared.source or "the installed versions",
        as_files=tuple(one for one in unlocked if one.is_pure),
        compiled=compiled,
        pythons=_list_pythons(declared.requires_python),
        warnings=(*warnings, *filter(None, compared.values())),
        compared=compared,
        releases=releases,
    )


def _list_optional(
    declared: Declaration, imported: Collection[Distribution], optional: Collection[Distribution]
) -> dict[str, Distribution]:
    if declared.source is None:
        optional = {*optional, *list_loaded_extras(imported)}
    return list_required(optional)


def _list_declared(declared: Declaration) -> list[Distribution]:
    """Return those of a script's dependencies that are installed."""
    names = {normalize_name(Requirement(text).name) for text in declared.requirements}
    return [one for one in list_installed().values() if one.name in names]


def _lock(
    declared: Declaration, wanted: Mapping[str, Distribution], excluded: Collection[str], resolver: Resolver
) -> tuple[list[Release], list[str]]:
    """Return the lock's releases, and a warning for each requirement of Linux that it cannot meet."""
    find = _extend_lock if declared.available else _resolve
    releases = _restrict(find(declared, wanted, excluded, resolver), declared)
    warnings = []
    for name, requirement in sorted(list_linux_requirements(sorted(wanted.values(), key=str)).items()):
        present = {*excluded, *wanted, *(release.name for release in releases if release.applies(declared.groups))}
        if name in present:
            continue
        added = _restrict(_resolve_alone(requirement, present, resolver), declared)
        releases += added
        if not any(release.name == name and release.applies() for release in added):
            warnings.append(f"Workers will lack {name}, which is required on Linux, but has no suitable wheel.")
    return releases, warnings


def _restrict(releases: Iterable[Release], declared: Declaration) -> list[Release]:
    return list(filter(None, (release.restrict(declared.groups) for release in releases)))


def _resolve_alone(requirement: Requirement, excluded: Collection[str], resolver: Resolver) -> list[Release]:
    with contextlib.suppress(NoSolution):
        return resolver.resolve([str(requirement)], excluded, may_change=True)
    return []


def _extend_lock(
    declared: Declaration, wanted: Mapping[str, Distribution], excluded: Collection[str], resolver: Resolver
) -> list[Release]:
    """Return the releases of a lock file, and those that the program uses beyond its defaults.

    A lock file may list only the wheels of one platform, as pip's does. The indexes then have those for Linux.
    """

    def is_usable(release: Release) -> bool:
        if release.name not in wanted or not release.wheels or not release.applies(declared.groups):
            return True
        restricted = release.restrict(declared.groups)
        return restricted is not None and restricted.applies(declared.groups)

    locked = [release for release in declared.locked if release.name not in excluded and is_usable(release)]
    missing = wanted.keys() - {release.name for release in locked if release.applies(declared.groups)}
    releases = [release for release in locked if release.name not in missing]
    for release in declared.available:
        if release.name in missing and _is_same_version(release, wanted[release.name]):
            unconditional = msgspec.structs.replace(release, marker=None)
            if is_usable(unconditional):
                releases.append(unconditional)
                missing.remove(release.name)
    return releases + resolver.find_installed(missing)


def _resolve(
    declared: Declaration, wanted: Mapping[str, Distribution], excluded: Collection[str], resolver: Resolver
) -> list[Release]:
    """Return the installed releases, those that they need on other platforms, and those that a script declares."""
    found = resolver.find_installed(wanted)
    names = sorted(release.name for release in found)
    excluded = {*excluded, *wanted}.difference(names)
    requirements = [*declared.requirements, *names]
    compiled = {name for name, one in wanted.items() if name in excluded and not one.is_pure}
    if declared.requirements and compiled:  # a script may accept another version of a package without a wheel
        with contextlib.suppress(NoSolution):
            return resolver.resolve(requirements, excluded - compiled, may_change=True)
    try:
        return resolver.resolve(requirements, excluded, may_change=bool(declared.requirements))
    except NoSolution:
        if declared.requirements:
            raise
        return found  # pip and conda can install versions that conflict


def _check_unlocked(
    distributions: Sequence[Distribution], copied: Collection[Distribution], declared: Declaration
) -> Iterator[str]:
    for one in distributions:
        if one.is_pure or one in copied or not one.list_files():
            continue
        cause = f"{one.name} {one.version}, because it is compiled, and no index has a wheel of it for Linux"
        if declared.source is None:
            hint = "install a version that has one; or if calls do not need it, import it in the main block"
            raise ConfigurationError(f"workers cannot install {cause}", hint=hint)
        yield f"Workers will lack {cause}."


def _check_python(declared: Declaration) -> Iterator[str]:
    if declared.available and OWN_PYTHON not in _list_pythons(declared.requires_python):
        yield f"{declared.source} is for Python {declared.requires_python}, but is installed for {OWN_PYTHON}."


def _check_versions(releases: Mapping[str, Release], used: Mapping[str, Distribution]) -> Iterator[str]:
    """Yield the differences between the versions that workers install and those that this program has."""
    for name, release in sorted(releases.items()):
        if "+" in release.version:
            location = urlsplit(release.wheels[0].url).hostname or release.wheels[0].url
            yield f"PyPI does not have {name} {release.version}. Workers need the index at {location} in uv's settings."
        if name in used and canonicalize_version(release.version) != canonicalize_version(used[name].version):
            yield f"Workers install {name} {release.version}, but this program has {used[name].version}."


def _compare(
    releases: Mapping[str, Release],
    used: Mapping[str, Distribution],
    indexes: Indexes,
    known: Mapping[Release, str | None],
) -> dict[Release, str | None]:
    """Compare the files of each release that is installed in the same version, unless the outcome is known."""
    installed = [one for name, one in sorted(releases.items()) if name in used and _is_same_version(one, used[name])]
    compared = {release: known[release] for release in installed if release in known}
    new = [release for release in installed if release not in known]
    with ThreadGroup() as threads:  # unlike an executor, this works while the program exits
        for start in range(0, len(new), _MAX_COMPARISONS):
            batch = new[start : start + _MAX_COMPARISONS]
            checks = [partial(compare_release, release, used[release.name], indexes) for release in batch]
            futures = [threads.submit(check, "pool_compare") for check in checks]
            for release, future in zip(batch, futures, strict=True):
                compared[release] = future.result()
    return compared


def _is_same_version(release: Release, installed: Distribution) -> bool:
    versions = (installed.version, installed.version.partition("+")[0])
    return canonicalize_version(release.version) in map(canonicalize_version, versions)


def _list_pythons(requirement: str) -> tuple[str, ...]:
    """Return the supported minor versions of which any release meets a requirement."""
    allowed = SpecifierSet(requirement)
    return tuple(minor for minor in PYTHONS if any(f"{minor}.{patch}" in allowed for patch in range(50)))
