"""Programs for earlier releases print and write what they did there. ``store_programs`` has recorded that."""

import json

import pytest

from tests.upgrade.store_programs import RECORDING, RUNS, observe

#: For each label on which the releases disagree, the one that applies. The release notes explain each.
CONFLICTS = {
    "secret message": "0.2.0",
    "empty args": "0.2.0",
    "args": "0.3.0",
    "exact class": "0.3.0",
    "matches TimeoutError": "0.3.0",
    "printed": "0.3.0",
    "temporary files": "0.3.0",
    "directory": "0.3.0",
    "stderr": "0.3.0",  # it warns of tuples
}
#: The warning for each conflict that could go unnoticed. A line with a remedy follows it.
WARNINGS = {
    "matches TimeoutError": "orders.fail() raised TimeoutError",
    "temporary files": "orders.write_temporary() returned the name of a temporary file",
    "directory": "orders.is_in() changed the working directory",
}


@pytest.mark.sandbox
@pytest.mark.slow
@pytest.mark.parametrize("run", RUNS)
def test_program_behaves_as_it_did(run, tmp_path):
    releases = json.loads(RECORDING.read_text())[run]
    expected = {label: value for recorded in releases.values() for label, value in recorded.items()}
    conflicts = {label for label in expected for one in releases.values() if one.get(label) != expected[label]}
    expected |= {label: releases[CONFLICTS[label]][label] for label in conflicts}

    observed = observe(run, tmp_path)

    errors = observed["stderr"]
    for label in conflicts & WARNINGS.keys():
        found = [index for index, line in enumerate(errors) if line.startswith(WARNINGS[label])]
        assert len(found) == 1, errors
        del errors[found[0] : found[0] + 2]
    assert observed == expected
