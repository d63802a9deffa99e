"""What a project declares about its dependencies, in a script's metadata, a lock file or ``pyproject.toml``."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import attrs
import msgspec
from packaging.markers import Marker
from packaging.requirements import Requirement

from swarm.apps.functions.code.releases import LINUX, Release, Wheel
from swarm.apps.functions.distributions import OWN_DISTRIBUTION, list_installed, normalize_name
from swarm.errors import ConfigurationError
from swarm.system.downloads.indexes import Indexes, read_toml

#: From PEP 723.
_METADATA: Final = re.compile(r"(?m)^# /// script$\s(?P<content>(^#(| .*)$\s)+)^# ///$")


@attrs.frozen(kw_only=True)
class Declaration:
    """A project's own list of dependencies, if it has one.

    Attributes:
        source: Its name in messages.
        requirements: The dependencies of a script.
        locked: The releases that a lock file installs by default.
        available: All releases in the lock file, including those of extras, groups and workspace members.
        groups: The dependency groups that markers can name (PEP 751).
    """

    source: str | None = None
    requires_python: str = ""
    requirements: tuple[str, ...] = ()
    locked: tuple[Release, ...] = ()
    available: tuple[Release, ...] = ()
    groups: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def read_declaration(file: Path, indexes: Indexes) -> Declaration:
    """Return the declaration that applies to a module."""
    if match := _METADATA.search(file.read_text(encoding="utf-8-sig", errors="replace")):
        return _read_script(file, tomllib.loads("\n".join(line[2:] for line in match["content"].splitlines())))
    for directory in file.parents:
        if (directory / "uv.lock").is_file() or _is_workspace_member(directory):
            return _read_uv_lock(directory, indexes)
        if (directory / "pylock.toml").is_file():
            return _read_pylock(directory / "pylock.toml")
        if (directory / ".git").exists() or (directory / "pyproject.toml").exists():
            return Declaration(requires_python=_get_python(read_toml(directory / "pyproject.toml").get("project", {})))
    return Declaration()


def parse_releases(document: Mapping[str, Any], file: Path) -> tuple[Release, ...]:
    """Return the releases in a lock of PEP 751. Packages from elsewhere are treated as if it lacked them."""
    releases = []
    for entry in document.get("packages", ()):
        name = normalize_name(entry.get("name", ""))
        if name != OWN_DISTRIBUTION and entry.keys().isdisjoint(("archive", "directory", "vcs")):
            releases.append(_parse_release(entry, file.parent))
    return tuple(releases)


def _parse_release(entry: Mapping[str, Any], directory: Path) -> Release:
    """Parse an entry of ``pylock.toml`` or ``uv.lock``."""
    wheels = []
    for wheel in entry.get("wheels", ()):
        digest = wheel.get("hashes", {}).get("sha256") or wheel.get("hash", "").partition("sha256:")[2]
        if digest:
            wheels.append(Wheel(wheel.get("url") or (directory / wheel.get("path", "")).resolve().as_uri(), digest))
    return Release(normalize_name(entry.get("name", "")), entry.get("version", ""), tuple(wheels), entry.get("marker"))


def _read_script(file: Path, metadata: Mapping[str, Any]) -> Declaration:
    elsewhere = set()
    for name, sources in metadata.get("tool", {}).get("uv", {}).get("sources", {}).items():
        if not all("index" in source for source in (sources if isinstance(sources, list) else [sources])):
            elsewhere.add(normalize_name(name))
    requirements = []
    for requirement in map(Requirement, msgspec.convert(metadata.get("dependencies", []), list[str])):
        name = normalize_name(requirement.name)
        if name == OWN_DISTRIBUTION:
            continue
        if not requirement.url and name not in elsewhere:
            requirements.append(str(requirement))
        elif name not in list_installed():  # otherwise, it is treated like any package that the code imports
            raise _build_source_error(name, file.name)
    source = f"the metadata in {file.name}"
    return Declaration(source=source, requires_python=_get_python(metadata), requirements=tuple(requirements))


def _find_uv_lock(directory: Path) -> Path | None:
    return next(filter(Path.is_file, (parent / "uv.lock" for parent in (directory, *directory.parents))), None)


def _is_workspace_member(directory: Path) -> bool:
    name = read_toml(directory / "pyproject.toml").get("project", {}).get("name")
    if name is None or (file := _find_uv_lock(directory)) is None:
        return False
    return normalize_name(name) in read_toml(file).get("manifest", {}).get("members", ())


def _read_uv_lock(project: Path, indexes: Indexes) -> Declaration:
    file = _find_uv_lock(project) or project / "uv.lock"
    options = ("--frozen", "--no-dev", f"--prune={OWN_DISTRIBUTION}", "--format=pylock.toml")
    exported = tomllib.loads(indexes.run(["export", f"--project={project}", *options]))
    document = read_toml(file)
    available = []
    for entry in document.get("package", ()):
        if registry := entry["source"].get("registry"):
            available.append(_parse_release(entry, file.parent / registry))
    return Declaration(
        source=file.name,
        requires_python=_get_python(document),
        locked=parse_releases(exported, file),
        available=tuple(available),
        warnings=_check_platforms(file, document.get("supported-markers", [])),
    )


def _read_pylock(file: Path) -> Declaration:
    document = read_toml(file)
    version = str(document.get("lock-version", "1.0"))
    if version.partition(".")[0] != "1":
        raise ConfigurationError(f"{file} has lock-version {version}, but only version 1 is supported")
    releases = parse_releases(document, file)
    return Declaration(
        source=file.name,
        requires_python=_get_python(document),
        locked=releases,
        available=releases,
        groups=msgspec.convert(document.get("default-groups", ()), tuple[str, ...]),
        warnings=_check_platforms(file, document.get("environments", [])),
    )


def _check_platforms(file: Path, markers: list[str]) -> tuple[str, ...]:
    if not markers or any(Marker(marker).evaluate(LINUX) for marker in markers):
        return ()
    return (f"Workers with Linux may lack packages, because {file.name} is only for: {' or '.join(markers)}",)


def _get_python(table: Mapping[str, Any]) -> str:
    return msgspec.convert(table.get("requires-python", ""), str)


def _build_source_error(name: str, source: str) -> ConfigurationError:
    return ConfigurationError(
        f"{source} takes {name} from a URL or a path, but workers install only from their own indexes",
        hint="use a release; or install it here, so that its modules are sent",
    )
