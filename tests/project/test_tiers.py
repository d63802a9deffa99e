"""The rules that divide the tests into tiers."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.tiers import (
    COVERED_BY,
    EXHAUSTIVE,
    EXHAUSTIVE_VARIANTS,
    LONG,
    NOT_LONG,
    ON_POSTGRESQL,
    SAMPLED,
    is_exhaustive,
    is_long,
    may_have_tests,
)

ROOT = Path(__file__).parents[2]
SUBSTITUTES = [substitute for _, substitute in COVERED_BY]


def test_every_listed_test_exists() -> None:
    """A renamed test would otherwise change its tier unnoticed."""
    for entry in (*LONG, *NOT_LONG, *SAMPLED, *ON_POSTGRESQL, *EXHAUSTIVE, *EXHAUSTIVE_VARIANTS, *SUBSTITUTES):
        path, _, test = entry.partition("::")
        assert (ROOT / path).exists(), entry
        assert not test or f"def {test.partition('[')[0]}(" in (ROOT / path).read_text(), entry


@pytest.mark.parametrize(
    ("test_id", "parameters", "expected"),
    [
        ("tests/acceptance/test_new.py::test_new", {}, True),
        ("tests/acceptance/test_demo.py::test_demo_prints_summary_and_cleans_up", {}, False),
        ("tests/acceptance/test_demo.py::test_demo_prints_summary_and_cleans_up_twice", {}, True),
        ("tests/rendezvous/test_new.py::test_new[sqlite]", {"database": "sqlite"}, False),
        ("tests/rendezvous/test_new.py::test_new[postgresql]", {"database": "postgresql"}, True),
        ("tests/rendezvous/ledger/db/test_new.py::test_new[postgresql]", {"database": "postgresql"}, False),
    ],
)
def test_tier_follows_the_rules(test_id: str, parameters: dict[str, str], expected: bool) -> None:
    assert is_long(test_id, parameters) is expected


def test_a_test_that_covers_another_stays_in_ci() -> None:
    assert list(filter(is_exhaustive, SUBSTITUTES)) == []


def test_only_matching_variants_leave_ci() -> None:
    test = "tests/rendezvous/ledger/tasks/test_new.py::test_new"
    variants = ("", "[postgresql]", "[sqlite-1]", "[postgresql-1]")
    assert [variant for variant in variants if is_exhaustive(test + variant)] == ["[postgresql-1]"]
    assert not is_exhaustive("tests/rendezvous/money/test_new.py::test_new[postgresql-1]")


def test_only_the_later_variants_of_a_sampled_test_are_long() -> None:
    sampled = "tests/swarm/web/test_inflate.py::test_new[gzip]"
    assert not is_long(sampled, {}, is_first_variant=True)
    assert is_long(sampled, {}, is_first_variant=False)
    assert not is_long("tests/swarm/test_model.py::test_new[b]", {}, is_first_variant=False)


@pytest.mark.parametrize(
    ("file", "expected"),
    [
        ("tests/acceptance/test_recipes.py", (False, True)),
        ("tests/swarm/web/test_inflate.py", (True, True)),
        ("tests/acceptance/test_demo.py", (True, True)),
        ("tests/project/test_in_venv.py", (True, True)),
        ("tests/rendezvous/ledger/tasks/test_tasks.py", (True, True)),
        ("tests/swarm/test_model.py", (True, False)),
    ],
)
def test_tier_collects_the_files_that_may_have_its_tests(file: str, expected: tuple[bool, bool]) -> None:
    assert (may_have_tests(file, long=False), may_have_tests(file, long=True)) == expected
