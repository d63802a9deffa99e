"""The live door does what ``/openapi.json`` says: schemathesis calls every operation, with good data and bad."""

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

from rendezvous.api.http.rate_limit import Limits, RateLimiter
from swarm.model import Role
from swarm.wire import RobotsAnswer
from tests.patience import TEST_TIMEOUT_S
from tests.rendezvous.api_harness import running_api

HERE: Final = Path(__file__).parent


@attrs.frozen
class Served:
    url: str
    keys: dict[Role, str | None]


class NoRules:
    """The rules of every origin's robots.txt, without asking it: there are none."""

    async def rules(self, origin: str) -> RobotsAnswer:
        return RobotsAnswer(origin=origin, rules="", fresh_s=60.0)

    def at_hand(self, origin: str) -> RobotsAnswer | None:
        return RobotsAnswer(origin=origin, rules="", fresh_s=60.0)


@pytest.fixture
def served(tmp_path: Path) -> Iterator[Served]:
    """A door in a thread of its own, for a client in another process."""
    up: list[Served] = []
    ready = threading.Event()
    stops: list[Callable[[], object]] = []

    async def main() -> None:
        stop = asyncio.Event()
        loop = asyncio.get_running_loop()
        stops.append(lambda: loop.call_soon_threadsafe(stop.set))
        async with running_api(tmp_path) as stage:
            object.__setattr__(stage.server, "robots", NoRules())
            unlimited = Limits(key_rate_per_s=1e6, key_burst=1e6, address_rate_per_s=1e6, address_burst=1e6)
            object.__setattr__(stage.server, "limiter", RateLimiter(unlimited, clock=stage.server.clock))
            alice, carol = await stage.worker("alice"), await stage.requester("carol")
            await stage.submit(carol, 3)
            keys = {Role.WORKER: alice.key, Role.REQUESTER: carol.key, Role.OPERATOR: stage.operator.key}
            up.append(Served(stage.url, keys))
            ready.set()
            await stop.wait()

    thread = threading.Thread(target=lambda: asyncio.run(main()))
    thread.start()
    assert ready.wait(TEST_TIMEOUT_S)
    yield up[0]
    stops[0]()
    thread.join(TEST_TIMEOUT_S)


@pytest.mark.parametrize("subjects", ["tasks,results", "jobs,schedules,queue,health,swarm", "workers,rules"])
def test_the_door_does_what_its_description_says(served: Served, subjects: str) -> None:
    tags = [option for subject in subjects.split(",") for option in ("--include-tag", subject)]
    how = ["--config-file", str(HERE / "schemathesis.toml"), "run", *tags, "--checks", "all"]
    keys = {f"{role.upper()}_KEY": key or "" for role, key in served.keys.items()}
    ran = subprocess.run(
        [Path(sys.executable).with_name("st"), *how, f"{served.url}/openapi.json"],
        cwd=HERE.parents[1],
        env={**os.environ, **keys},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
