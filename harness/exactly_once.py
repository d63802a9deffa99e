"""Assertions that a task's history follows the transition table and finishes exactly once."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from swarm.model import TERMINAL, TRANSITIONS, Actor, Status, Transition


def replay_history(history: Sequence[dict[str, Any]]) -> Status:
    """Replay a task's history and return its final status.

    Args:
        history: The task's ``EventView`` dicts, oldest first.

    Raises:
        AssertionError: A transition is missing, repeated, out of order or not allowed.
    """
    status: Status | None = None
    fence = 0
    assert [event["seq"] for event in history] == list(range(1, len(history) + 1)), history
    for event in history:
        transition = Transition(event["move"])
        rule = TRANSITIONS[transition]
        source = Status(event["source"]) if event.get("source") else None
        assert source == status, (status, event)
        assert source in rule.sources, event
        assert Actor(event["by"]) in rule.actors, event
        status = Status(event["to"])
        assert status in rule.targets, event
        if transition is Transition.GRANT:
            assert event["fence"] > fence, event
            fence = event["fence"]
    assert status is not None
    return status


def assert_finished_once(history: Sequence[dict[str, Any]], *, status: Status = Status.COMPLETED) -> None:
    """Assert that the task finished exactly once, with the expected status."""
    assert replay_history(history) is status, history
    assert sum(Status(event["to"]) in TERMINAL for event in history) == 1, history
