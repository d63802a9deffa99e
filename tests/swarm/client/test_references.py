"""Tests for resolving the short ID of a task."""

from types import SimpleNamespace

import pytest

from swarm.client.references import match_task
from swarm.errors import ConfigurationError

IDS = [f"01a2b016-ca15-7c3e-9d41-{end}" for end in ("00006b7a8c21", "11116b7a8c21", "22220f0f0f0f")]


def list_tasks(*, id_suffix):
    return [SimpleNamespace(id=id_) for id_ in IDS if id_.endswith(id_suffix)]


def test_short_id_must_match_one_task():
    assert match_task(list_tasks, "0f0f0f0f") == IDS[2]
    assert match_task(list_tasks, "16b7a8c21") == IDS[1]
    assert match_task(list_tasks, "deadbeef") is None
    with pytest.raises(ConfigurationError, match="matches several tasks") as error:
        match_task(list_tasks, "6b7a8c21")
    assert error.value.hint.endswith(f"{IDS[0]}, {IDS[1]}")
