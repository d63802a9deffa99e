"""The choice between two copies of bubblewrap."""

import pytest

from swarm.apps.functions.worker.bubblewrap import choose_bubblewrap


@pytest.mark.parametrize(
    ("version", "has_bundled", "expected"),
    [("0.8.0", True, "system"), ("0.11.0", True, "system"), ("0.6.1", True, "bundled"), ("0.6.1", False, "system")],
)
def test_the_systems_copy_wins_unless_it_is_too_old(tmp_path, version, has_bundled, expected):
    system = tmp_path / "system"
    system.write_text(f"#!/bin/sh\necho bubblewrap {version}\n")
    system.chmod(0o755)
    if has_bundled:
        (tmp_path / "bundled").touch()

    assert choose_bubblewrap(str(system), tmp_path / "bundled") == str(tmp_path / expected)


def test_a_system_without_bubblewrap_uses_the_bundled_copy_if_there_is_one(tmp_path):
    bundled = tmp_path / "bundled"
    assert choose_bubblewrap(None, bundled) is None
    bundled.touch()
    assert choose_bubblewrap(None, bundled) == str(bundled)
