"""The code that guesses what calls inherit and use must not grow. ``swarm.apps.programs.imitation`` explains why."""

import pytest

from harness.checkout import PROJECT

#: The files of each mechanism below ``swarm/apps/programs``, and the limit on their lines. Never raise a limit.
FROZEN = {
    "imitation": (["imitation/**/*.py", "guest/batches.py"], 2753),
    "local recorder": (
        ["guest/hooks.py", "guest/local_recorder.py", "guest/witness.py", "resuming/local_tasks.py"],
        1212,
    ),
}


@pytest.mark.parametrize("name", FROZEN)
def test_frozen_code_does_not_grow(name):
    patterns, limit = FROZEN[name]
    count = 0
    for pattern in patterns:
        files = list((PROJECT / "swarm/apps/programs").glob(pattern))
        assert files, f"{pattern} has moved"
        count += sum(len(file.read_bytes().splitlines()) for file in files)

    assert count <= limit, "A difference outside the drop-ins' contract gets no new rule. To fix a bug, remove as much."
