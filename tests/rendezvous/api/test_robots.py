"""Tests for sites whose robots.txt is unavailable."""

from __future__ import annotations

import contextlib
import gzip
from pathlib import Path

from swarm.wire import NewTask
from tests.rendezvous.api_harness import Caller, running_api
from tests.sites import Page, Site, head, open_site, reply

#: Broken robots.txt responses, keyed by the expected error text.
BROKEN: dict[str, Page] = {
    "returned HTTP 503": reply(status=503),
    "the response is incomplete": head(200, {"Content-Length": "99"}) + b"User-agent",
    "bad_encoding": reply(gzip.compress(b"")[:10] + b"\xff" * 40, headers={"Content-Encoding": "gzip"}),
    "unreachable": b"",
}


async def submit(caller: Caller, site: Site, number: int) -> list[str]:
    new_tasks = [NewTask(kind="noop", urls=(f"{site.url}/{item}",)) for item in range(number)]
    return [item["id"] for item in (await caller.post("/v1/tasks", {"tasks": new_tasks})).data["tasks"]]


async def test_unavailable_robots_txt_holds_only_that_host(tmp_path: Path) -> None:
    with contextlib.ExitStack() as sites:
        broken = {expected: sites.enter_context(open_site({"/robots.txt": page})) for expected, page in BROKEN.items()}
        good = sites.enter_context(open_site({}))
        async with running_api(tmp_path, host_rate=0.0, allow_private=True) as api:
            alice, carol = await api.worker("alice"), await api.requester("carol")
            tasks = {expected: await submit(carol, site, 3) for expected, site in broken.items()}
            granted = (await alice.poll(free=99, want=99))["grants"]
            for grant in granted:
                rejected = await alice.get(f"/v1/robots?origin={grant['task']['urls'][0]}")
                assert (rejected.status, rejected.code) == (503, "robots_unavailable")
                assert rejected.body["error"]["details"]["held"] is True
            await alice.poll(released=[{"task": item["task"]["id"], "fence": item["fence"]} for item in granted])
            wanted = set(await submit(carol, good, 9))

            granted = (await alice.poll(free=99, want=99))["grants"]
            assert {grant["task"]["id"] for grant in granted} == wanted
            for expected, site in broken.items():
                for task in tasks[expected]:
                    message = (await carol.get(f"/v1/tasks/{task}/why")).data["message"]
                    assert message.startswith(f"requests to 127.0.0.1:{site.port} are on hold for ")
                    assert f"robots.txt of {site.url} cannot be read" in message
                    assert expected in message

        async with running_api(tmp_path, host_rate=0.0, allow_private=True) as api:  # restart the root
            assert "grants" not in await (await api.worker("bob")).poll(want=8)
            for expected, (task, *_) in tasks.items():
                assert expected in (await api.operator.get(f"/v1/tasks/{task}/why")).data["message"]
    assert {tuple(site.paths) for site in broken.values()} == {("/robots.txt",)}
