"""Batching of robots.txt lookups."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.apps.crawler.worker.robots import RobotsClient
from swarm.errors import ApiError
from swarm.wire.base import ErrorBody
from swarm.wire.fetching import RobotsAnswer, RobotsBatchRequest, RobotsBatchResponse


class Root:
    """An API client whose root needs three seconds for the origin "slow", and cannot read "broken"."""

    def __init__(self, error: ApiError | None = None) -> None:
        self.error = error
        self.batch_sizes: list[int] = []

    async def send(self, _path: str, request: RobotsBatchRequest, *_: Any, **_options: Any) -> RobotsBatchResponse:
        self.batch_sizes.append(len(request.origins))
        await trio.sleep(1)
        if self.error:
            raise self.error
        ready = set(request.origins) - {"broken", "slow" if trio.current_time() < 3 else ""}
        errors = {"broken": ErrorBody(code="robots_unavailable", message="HTTP 503")}
        rules = {origin: RobotsAnswer(origin=origin, rules=origin, fresh_s=60) for origin in ready}
        return RobotsBatchResponse(rules=rules, errors=errors)


async def look_up(client: RobotsClient, *origins: str) -> list[str]:
    results = {}

    async def run(origin: str) -> None:
        try:
            results[origin] = (await client.get_rules(origin)).rules
        except ApiError as exc:
            results[origin] = exc.code

    async with trio.open_nursery() as nursery:
        for origin in origins:
            nursery.start_soon(run, origin)
    return [results[origin] for origin in origins]


async def test_concurrent_lookups_share_requests(autojump_clock: trio.testing.MockClock) -> None:
    root, origins = Root(), [*map(str, range(298)), "slow"]
    assert await look_up(RobotsClient(root), *origins, "broken") == [*origins, "robots_unavailable"]
    assert sorted(root.batch_sizes) == [1, 1, 44, 256]


@pytest.mark.parametrize("cancel_after_s", [0.001, 0.5], ids=["collecting", "sending"])
async def test_lookups_survive_the_cancellation_of_the_sender(
    autojump_clock: trio.testing.MockClock, cancel_after_s: float
) -> None:
    client = RobotsClient(Root())
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.get_rules, "b")
            with trio.move_on_after(cancel_after_s):
                await client.get_rules("a")


async def test_every_lookup_of_a_batch_gets_its_error(autojump_clock: trio.testing.MockClock) -> None:
    assert await look_up(RobotsClient(Root(ApiError("error", "", status=503))), "a", "b") == ["error", "error"]


class DelegatingRoot(Root):
    """A root that leaves the first attempt for each origin to the worker."""

    def __init__(self) -> None:
        super().__init__()
        self.delegated: set[str] = set()

    async def send(self, _path: str, request: RobotsBatchRequest, *_: Any, **_options: Any) -> RobotsBatchResponse:
        new = set(request.origins) - self.delegated if request.can_download else set()
        self.delegated |= new
        texts = {origin: request.downloaded.get(origin, "root") for origin in set(request.origins) - new}
        rules = {origin: RobotsAnswer(origin=origin, rules=text, fresh_s=60) for origin, text in texts.items()}
        return RobotsBatchResponse(rules=rules, errors={}, delegated=tuple(new))


@pytest.mark.parametrize(
    ("downloaded", "expected"),
    [("own", "own"), ("", ""), (None, "root"), ("x" * 20_000, "root")],
    ids=["rules", "no rules", "failure", "long rules"],
)
async def test_the_root_downloads_the_rules_unless_the_worker_delivers_them(
    autojump_clock: trio.testing.MockClock, downloaded: str | None, expected: str
) -> None:
    async def download() -> str | None:
        return downloaded

    assert (await RobotsClient(DelegatingRoot()).get_rules("a", download)).rules == expected
