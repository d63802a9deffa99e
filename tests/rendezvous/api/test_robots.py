"""A site whose robots.txt can't be read: it alone waits, and each of its tasks says why."""

from __future__ import annotations

import contextlib
import gzip
from pathlib import Path

from swarm.wire import NewTask
from tests.rendezvous.api_harness import Caller, running_api
from tests.sites import Page, Site, head, open_site, reply

#: What sites answer where their robots.txt should be, and what the requester reads of it.
BROKEN: dict[str, Page] = {
    "answered 503": reply(status=503),
    "peer closed connection without sending complete message body": head(200, {"Content-Length": "99"}) + b"User-agent",
    "bad_encoding": reply(gzip.compress(b"")[:10] + b"\xff" * 40, headers={"Content-Encoding": "gzip"}),
    "unreachable": b"",
}


async def submit(caller: Caller, site: Site, number: int) -> list[str]:
    made = [NewTask(kind="noop", urls=(f"{site.url}/{one}",)) for one in range(number)]
    return [one["id"] for one in (await caller.post("/v1/tasks", {"tasks": made})).data["tasks"]]


async def test_sites_without_readable_rules_hold_their_own_tasks_alone_and_say_why(tmp_path: Path) -> None:
    with contextlib.ExitStack() as sites:
        broken = {said: sites.enter_context(open_site({"/robots.txt": page})) for said, page in BROKEN.items()}
        good = sites.enter_context(open_site({}))
        async with running_api(tmp_path, host_rate=0.0, allow_private=True) as stage:
            alice, carol = await stage.worker("alice"), await stage.requester("carol")
            tasks = {said: await submit(carol, site, 3) for said, site in broken.items()}
            granted = (await alice.poll(free=99, want=99))["grants"]
            for grant in granted:
                refused = await alice.get(f"/v1/robots?origin={grant['task']['urls'][0]}")
                assert (refused.status, refused.code) == (503, "robots_unavailable")
                assert refused.body["error"]["details"]["held"] is True
            await alice.poll(released=[{"task": one["task"]["id"], "fence": one["fence"]} for one in granted])
            wanted = set(await submit(carol, good, 9))

            granted = (await alice.poll(free=99, want=99))["grants"]
            assert {grant["task"]["id"] for grant in granted} == wanted
            for said, site in broken.items():
                for task in tasks[said]:
                    message = (await carol.get(f"/v1/tasks/{task}/why")).data["message"]
                    assert message.startswith(f"nothing is asked of 127.0.0.1:{site.port} for ")
                    assert f"robots.txt of {site.url} can't be read" in message
                    assert said in message

        async with running_api(tmp_path, host_rate=0.0, allow_private=True) as stage:  # the root starts anew
            assert "grants" not in await (await stage.worker("bob")).poll(want=8)
            for said, (task, *_) in tasks.items():
                assert said in (await stage.operator.get(f"/v1/tasks/{task}/why")).data["message"]
    assert {tuple(site.paths) for site in broken.values()} == {("/robots.txt",)}
