"""Tests for version compatibility and approved versions."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.policy.versions import WORKER, check_approved, check_release
from swarm import __version__
from swarm.model import RefusalCode


@pytest.mark.parametrize("theirs", ["1.4.0", "1.4.9", "1.3.0", "1.0.0", "1.5.2", "1.4.0rc1", "1.4"])
def test_earlier_minor_versions_and_the_next_are_compatible(theirs: str) -> None:
    assert check_release(theirs, "1.4.2") is None


@pytest.mark.parametrize(
    ("theirs", "who"),
    [("0.4.2", "upgrade the worker"), ("1.6.0", "operator"), ("2.4.2", "operator")],
)
def test_incompatible_version_names_side_to_upgrade(theirs: str, who: str) -> None:
    refusal = check_release(theirs, "1.4.2")
    assert refusal is not None
    assert refusal.code is RefusalCode.VERSION_UNSUPPORTED
    assert who in refusal.message
    assert refusal.details == {"root": "1.4.2", "worker": theirs}


@pytest.mark.parametrize("released", ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_this_root_accepts_the_workers_of_every_release(released: str) -> None:
    assert check_release(released, __version__) is None


def test_the_root_of_the_previous_release_accepts_this_worker() -> None:
    assert check_release(__version__, "0.6.0") is None


def test_the_package_has_the_version_that_its_programs_report() -> None:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    assert project["version"] == __version__


def test_invalid_version_names_version_to_install() -> None:
    refusal = check_release("latest", "1.4.2")
    assert refusal is not None
    assert refusal.code is RefusalCode.VERSION_UNSUPPORTED
    assert refusal.message == "'latest' is not a valid task-swarm version; install 1.4.2 to match the root"


@pytest.mark.slow
@given(st.text(max_size=64))
def test_arbitrary_version_text_never_raises(text: str) -> None:
    refusal = check_release(text, "0.1.0")
    assert refusal is None or refusal.code is RefusalCode.VERSION_UNSUPPORTED


def test_refusal_lists_approved_versions() -> None:
    refusal = check_approved("fetch", {WORKER: "1.0", "fetch": "2"}, {"fetch": {"4", "3"}})
    assert refusal is not None
    assert refusal.code is RefusalCode.VERSION_NOT_APPROVED
    assert refusal.message == "fetch 2 is not approved; approved versions: 3, 4"
    assert refusal.details == {"name": "fetch", "version": "2", "approved": ["3", "4"]}


def test_unknown_version_is_rejected_if_pinned() -> None:
    refusal = check_approved("fetch", {"fetch": "2"}, {WORKER: {"1.0"}})
    assert refusal is not None
    assert refusal.message == "worker (unknown version) is not approved; approved versions: 1.0"
    assert refusal.details == {"name": WORKER, "version": None, "approved": ["1.0"]}


def test_unpinned_components_are_unrestricted() -> None:
    assert check_approved("fetch", {WORKER: "1.0", "fetch": "2"}, {"fetch": {"1", "2"}, WORKER: {"1.0"}}) is None
    assert check_approved("fetch", {}, {"fetch": set(), "noop": {"9"}}) is None
    assert check_approved("fetch", {}, {}) is None
