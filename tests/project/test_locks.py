"""Each lock holds all that its packages ask for, extras too, so that ``pip install --no-deps`` installs the whole.

What packages ask for is read from those installed here, which are the locks' own versions. Slither's packages live in
an environment of their own; ``scripts/contract/slither`` runs ``pip check`` in it.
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
WANTED = {
    "root": BASE,
    "demo": BASE + EXTRAS["demo"],
    "dev": BASE + [wanted for extra in EXTRAS.values() for wanted in extra],
    "build": PROJECT["dependency-groups"]["build"],
}


def pins(lock: str) -> dict[str, str]:
    text = (ROOT / "locks" / f"{lock}.txt").read_text()
    return {canonicalize_name(name): pin for name, pin in re.findall(r"^([\w.-]+)==([^\s;]+)", text, re.MULTILINE)}


def asked_for(wanted: list[str]) -> Iterator[tuple[str, Requirement]]:
    """All that a list of requirements leads to on this machine, each with who asks for it."""
    waiting = [("pyproject.toml", Requirement(one)) for one in wanted]
    seen = set()
    while waiting:
        asker, requirement = waiting.pop()
        yield asker, requirement
        for extra in ("", *requirement.extras):
            key = (canonicalize_name(requirement.name), extra)
            if key not in seen:
                seen.add(key)
                needed = map(Requirement, requires(requirement.name) or ())
                waiting += [
                    (requirement.name, one)
                    for one in needed
                    if one.marker is None or one.marker.evaluate({"extra": extra})
                ]


@pytest.mark.parametrize("lock", WANTED)
def test_a_lock_holds_all_that_its_packages_ask_for(lock: str) -> None:
    pinned = pins(lock)
    missing = [
        f"{requirement} of {asker}"
        for asker, requirement in asked_for(WANTED[lock])
        if not requirement.specifier.contains(pinned.get(canonicalize_name(requirement.name), ""), prereleases=True)
    ]
    assert missing == []


def test_what_is_installed_is_what_the_lock_names() -> None:
    here = {name: version(name) for _, one in asked_for(WANTED["dev"]) if (name := canonicalize_name(one.name))}
    pinned = pins("dev")
    assert {name: pinned[name] for name in here} == here


@pytest.mark.parametrize("script", ["scripts/setup", "scripts/contract/slither"])
def test_no_install_from_a_lock_resolves_anything(script: str) -> None:
    installs = [line for line in (ROOT / script).read_text().splitlines() if "--require-hashes" in line]
    assert installs
    assert all("--no-deps" in line for line in installs)
