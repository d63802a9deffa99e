"""Schemathesis tests that call every operation in ``/openapi.json`` with valid and invalid data."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import attrs
import pytest
from hypothesis import settings

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.http.rate_limit import Limits, RateLimiter
from rendezvous.apps.crawler.services import CrawlerServices
from swarm.model import Role
from swarm.wire import RobotsAnswer

HERE: Final = Path(__file__).parent


@attrs.frozen
class LiveApi:
    url: str
    keys: dict[Role, str | None]


class NoRules:
    """A robots.txt cache that allows everything and fetches nothing."""

    async def rules(self, origin: str, *, public_only: bool = False) -> RobotsAnswer:
        return RobotsAnswer(origin=origin, rules="", fresh_s=60.0)

    def needs_fetch(self, origin: str) -> bool:
        return False

    def get_cached(self, origin: str) -> RobotsAnswer | None:
        return RobotsAnswer(origin=origin, rules="", fresh_s=60.0)


@pytest.fixture
def live_api(tmp_path: Path) -> Iterator[LiveApi]:
    """Run an API server in a thread, for a client in another process."""
    started: list[LiveApi] = []
    ready = threading.Event()
    stops: list[Callable[[], object]] = []

    async def main() -> None:
        stop = asyncio.Event()
        loop = asyncio.get_running_loop()
        stops.append(lambda: loop.call_soon_threadsafe(stop.set))
        async with running_api(tmp_path) as api:
            api.server.apps.get(CrawlerServices).sites.robots = NoRules()
            unlimited = Limits(key_rate_per_s=1e6, key_burst=1e6, address_rate_per_s=1e6, address_burst=1e6)
            object.__setattr__(api.server, "limiter", RateLimiter(unlimited, clock=api.server.clock))
            alice, carol = await api.worker("alice"), await api.requester("carol")
            await api.submit(carol, 3)
            keys = {Role.WORKER: alice.key, Role.REQUESTER: carol.key, Role.OPERATOR: api.operator.key}
            started.append(LiveApi(api.url, keys))
            ready.set()
            await stop.wait()

    thread = threading.Thread(target=lambda: asyncio.run(main()))
    thread.start()
    assert ready.wait(TEST_TIMEOUT_S)
    yield started[0]
    stops[0]()
    thread.join(TEST_TIMEOUT_S)


@pytest.mark.slow
@pytest.mark.parametrize("examples", [4, pytest.param(12, marks=pytest.mark.exhaustive)])
@pytest.mark.parametrize("subjects", ["tasks,results", "jobs,schedules,queue,health,swarm", "workers,rules"])
def test_api_conforms_to_its_openapi_document(live_api: LiveApi, subjects: str, examples: int) -> None:
    tags = [option for subject in subjects.split(",") for option in ("--include-tag", subject)]
    options = ["--config-file", str(HERE / "schemathesis.toml"), "run", *tags]  # all checks run by default
    options += ["--max-examples", str(examples)]
    if settings().derandomize:  # only --hypothesis-profile=search tries every boundary value, which takes a minute
        options += ["--phases", "examples,fuzzing,stateful"]
    keys = {f"{role.upper()}_KEY": key or "" for role, key in live_api.keys.items()}
    result = subprocess.run(
        [Path(sys.executable).with_name("st"), *options, f"{live_api.url}/openapi.json"],
        cwd=HERE.parents[1],
        env={**os.environ, **keys},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
