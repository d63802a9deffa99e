"""Programs that follow the docs of 0.7.0 print and write what they did there. ``store_programs`` has recorded that."""

import json

import pytest

from tests.upgrade.store_programs import RECORDING, RUNS, observe


@pytest.mark.sandbox
@pytest.mark.slow
@pytest.mark.parametrize("run", RUNS)
def test_program_behaves_as_it_did(run, tmp_path):
    assert observe(run, tmp_path) == json.loads(RECORDING.read_text())[run]
