"""Batching of robots.txt lookups."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.api.robots import RobotsClient
from swarm.errors import ApiError
from swarm.wire.base import ErrorBody
from swarm.wire.fetching import RobotsAnswer, RobotsBatchResponse


class Root:
    """An API client whose root needs three seconds for the origin "slow", and cannot read "broken"."""

    sessions = 1

    def __init__(self, error: ApiError | None = None) -> None:
        self.error = error
        self.batch_sizes: list[int] = []

    async def robots(self, origin: str) -> RobotsAnswer:
        return RobotsAnswer(origin=origin, rules=origin, fresh_s=60)

    async def robots_batch(self, origins: tuple[str, ...]) -> RobotsBatchResponse:
        self.batch_sizes.append(len(origins))
        await trio.sleep(1)
        if self.error:
            raise self.error
        ready = set(origins) - {"broken", "slow" if trio.current_time() < 3 else ""}
        errors = {"broken": ErrorBody(code="robots_unavailable", message="HTTP 503")}
        return RobotsBatchResponse(rules={origin: await self.robots(origin) for origin in ready}, errors=errors)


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


@pytest.mark.parametrize(("status", "expected"), [(404, ["a", "b"]), (503, ["error", "error"])])
async def test_only_a_missing_endpoint_causes_single_lookups(
    autojump_clock: trio.testing.MockClock, status: int, expected: list[str]
) -> None:
    assert await look_up(RobotsClient(Root(ApiError("error", "", status=status))), "a", "b") == expected


class DelegatingRoot(Root):
    """A root that leaves the first attempt for each origin to the worker, or an older one that rejects the offer."""

    def __init__(self, *, is_older: bool) -> None:
        super().__init__()
        self.is_older = is_older
        self.delegated: set[str] = set()

    async def robots_batch(self, origins: tuple[str, ...], **downloads: Any) -> RobotsBatchResponse:
        if downloads and self.is_older:
            raise ApiError("bad_request", "unknown field can_download", status=400)
        new = set(origins) - self.delegated if downloads.get("can_download") else set()
        self.delegated |= new
        texts = {origin: downloads.get("downloaded", {}).get(origin, "root") for origin in set(origins) - new}
        rules = {origin: RobotsAnswer(origin=origin, rules=text, fresh_s=60) for origin, text in texts.items()}
        return RobotsBatchResponse(rules=rules, errors={}, delegated=tuple(new))


@pytest.mark.parametrize(
    ("downloaded", "is_older", "expected"),
    [("own", False, "own"), ("", False, ""), (None, False, "root"), ("x" * 20_000, False, "root"), ("", True, "root")],
    ids=["rules", "no rules", "failure", "long rules", "older root"],
)
async def test_the_root_downloads_the_rules_unless_the_worker_delivers_them(
    autojump_clock: trio.testing.MockClock, downloaded: str | None, expected: str, *, is_older: bool
) -> None:
    async def download() -> str | None:
        return downloaded

    assert (await RobotsClient(DelegatingRoot(is_older=is_older)).get_rules("a", download)).rules == expected
