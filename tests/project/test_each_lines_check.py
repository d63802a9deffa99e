"""The verdicts of ``scripts/checks/each_lines``, and its reading of remedies."""

import runpy

import pytest

from harness.scene import PROJECT

pytestmark = pytest.mark.exhaustive

BEFORE = {"input": "old", "log": "old"}
AFTER = {"input": "old", "log": "new", "output": "new"}


@pytest.fixture(scope="module")
def check():
    return runpy.run_path(str(PROJECT / "scripts/checks/each_lines"))


@pytest.mark.parametrize(
    ("succeeded", "stdout", "files", "outcome"),
    [
        (True, b"1\n2\n", AFTER, "equal"),
        (True, b"1\n", AFTER, "SILENTLY WRONG"),
        (True, b"1\n2\n", BEFORE, "SILENTLY WRONG"),
        (False, b"", BEFORE, "refused"),
        (False, b"2\n", BEFORE | {"output": "new"}, "refused"),
        (False, b"0\n", BEFORE, "SILENTLY WRONG"),
        (False, b"", BEFORE | {"log": "empty"}, "SILENTLY WRONG"),
        (False, b"", {"log": "old"}, "SILENTLY WRONG"),
    ],
)
def test_only_a_failed_run_may_omit_results_and_none_may_change_them(check, succeeded, stdout, files, outcome):
    expected = check["Run"](succeeded=True, stdout=b"1\n2\n", files=AFTER)
    run = check["Run"](succeeded=succeeded, stdout=stdout, files=files)

    assert check["judge"](run, expected, BEFORE) == outcome


@pytest.mark.parametrize(
    ("message", "remedies"),
    [
        ("add --read '{}.bai', or --accept-gaps", [("--read", "{}.bai")]),
        ("Add --read 'old mill.txt'.", [("--read", "old mill.txt")]),
        ("add --files .\nadd --files out.", [("--files", "."), ("--files", "out")]),
        ("add --env LIMIT --overwrite; add --env LIMIT", [("--env", "LIMIT"), ("--overwrite",)]),
        ("add --accept-gaps, or name it with --read", []),
    ],
)
def test_remedies_are_read_without_their_punctuation(check, message, remedies):
    assert check["find_remedies"](message) == remedies


def test_the_lines_use_only_known_fixtures(check):
    catalog = check["read_catalog"](check["LINES"])

    assert {name for line in catalog.lines.values() for name in line.fixtures} == set(catalog.fixtures)
