"""A root that refuses the client's version ends every command with its message."""

from __future__ import annotations

import pytest

from tests.command import Swarm
from tests.fake_api import FakeApi, task_id

REFUSAL = {"code": "version_unsupported", "message": "this client is too old for the root; install task-swarm 9.0.0"}
ID = task_id(1)
COMMANDS = (
    *("ls", "show", "watch", "results", "fields", "status", "workers", "search tea", "schedule list"),
    *(f"{name} {ID}" for name in ("show", "why", "cancel", "retry", "pause", "resume", "receipt", "results")),
    *("show nightly", "results nightly@last", "why http://127.0.0.1/", f"rm {ID} --yes"),
    *("submit http://127.0.0.1/", "crawl http://127.0.0.1/ -e title=h1::text"),
)


@pytest.mark.parametrize("command", COMMANDS)
def test_command_prints_the_refusal(swarm: Swarm, api: FakeApi, command: str) -> None:
    api.errors = [(400, REFUSAL)] * 10

    result = swarm(*command.split())

    assert result.code == 1
    assert f"error: {REFUSAL['message']}" in result.err
    assert len(api.requests) == len(set(api.requests))


def test_refusal_during_a_download_is_not_an_unreadable_result(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://127.0.0.1/", "-e", "title=h1::text")
    api.finish(task_id(0), {"title": "Tea"})
    api.on_results = lambda _: api.errors.append((400, REFUSAL))

    result = swarm("results")

    assert (result.code, result.out) == (1, "")
    assert f"error: {REFUSAL['message']}" in result.err
