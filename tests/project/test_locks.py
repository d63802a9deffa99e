"""Locks contain all transitive dependencies, so that ``pip install --no-deps`` is enough.

Requirements are read from the installed packages. ``scripts/contract/slither`` checks its own environment.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from importlib.metadata import requires, version
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
EXTRAS = PROJECT["project"]["optional-dependencies"]
BASE = PROJECT["project"]["dependencies"]
REQUIREMENTS = {
    "root": BASE,
    "dev": BASE + [wanted for extra in EXTRAS.values() for wanted in extra],
    "build": PROJECT["dependency-groups"]["build"],
}


def pins(lock: str) -> dict[str, str]:
    text = (ROOT / "locks" / f"{lock}.txt").read_text()
    lines = map(Requirement, re.findall(r"^[\w.-]+==[^\\\n]+", text, re.MULTILINE))
    return {
        canonicalize_name(line.name): str(line.specifier).removeprefix("==")
        for line in lines
        if line.marker is None or line.marker.evaluate()
    }


def walk_requirements(wanted: list[str]) -> Iterator[tuple[str, Requirement]]:
    """Yield each transitive requirement on this platform with the package that requires it."""
    waiting = [
        ("pyproject.toml", item) for item in map(Requirement, wanted) if not item.marker or item.marker.evaluate()
    ]
    seen = set()
    while waiting:
        parent, requirement = waiting.pop()
        yield parent, requirement
        for extra in ("", *requirement.extras):
            key = (canonicalize_name(requirement.name), extra)
            if key not in seen:
                seen.add(key)
                needed = map(Requirement, requires(requirement.name) or ())
                waiting += [
                    (requirement.name, item)
                    for item in needed
                    if item.marker is None or item.marker.evaluate({"extra": extra})
                ]


@pytest.mark.parametrize("lock", REQUIREMENTS)
def test_lock_contains_transitive_dependencies(lock: str) -> None:
    pinned = pins(lock)
    missing = [
        f"{requirement} of {parent}"
        for parent, requirement in walk_requirements(REQUIREMENTS[lock])
        if not requirement.specifier.contains(pinned.get(canonicalize_name(requirement.name), ""), prereleases=True)
    ]
    assert missing == []


@pytest.mark.slow
def test_installed_versions_match_lock() -> None:
    installed = {
        name: version(name)
        for _, item in walk_requirements(REQUIREMENTS["dev"])
        if (name := canonicalize_name(item.name))
    }
    pinned = pins("dev")
    assert {name: pinned[name] for name in installed} == installed


@pytest.mark.parametrize("script", ["scripts/dev/installer.py", "scripts/contract/slither"])
def test_installs_from_locks_use_no_deps(script: str) -> None:
    installs = [line for line in (ROOT / script).read_text().splitlines() if "--require-hashes" in line]
    assert installs
    assert all("--no-deps" in line for line in installs)
