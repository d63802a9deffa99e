"""Consistency of locks, scripts and documentation."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
LOCKS = sorted((ROOT / "locks").glob("*.txt"))


@pytest.mark.parametrize("lock", LOCKS, ids=lambda path: path.stem)
def test_lock_pins_by_hash_and_names_no_index(lock: Path) -> None:
    text = lock.read_text()
    pins = re.split(r"^(?=\S)", text, flags=re.MULTILINE)

    assert "://" not in text
    assert not re.search(r"^(-|/|\.)", text, flags=re.MULTILINE)
    for pin in pins:
        assert not pin or pin.startswith("#") or ("==" in pin and "--hash=sha256:" in pin), pin


def test_users_get_the_versions_that_are_tested() -> None:
    pins = {lock.stem: dict(re.findall(r"^(\S+)==(\S+)", lock.read_text(), flags=re.MULTILINE)) for lock in LOCKS}

    assert pins["root"].items() <= pins["dev"].items()


def test_readme_commands_are_executable() -> None:
    commands = re.findall(r"^(?:    |\$ )?(\./scripts/\w+)", (ROOT / "README.md").read_text(), flags=re.MULTILINE)

    assert {"./scripts/demo", "./scripts/test"} <= set(commands)
    for command in [*commands, ".ci/run", "scripts/setup", "scripts/dev/kubo"]:
        assert os.access(ROOT / command, os.X_OK), command
