"""Tests for robots.txt lookups."""

from __future__ import annotations

import contextlib
import gzip
import threading
from pathlib import Path
from typing import Any

import pytest

import swarm
from harness.api import Caller, running_api
from harness.patience import TEST_TIMEOUT_S
from harness.sites import Page, Site, certificate, head, open_site, reply
from rendezvous.api.http.rate_limit import Limits, RateLimiter
from swarm.wire import Hello, NewTask, Requires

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


@pytest.mark.slow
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


async def test_batch_has_a_separate_outcome_for_each_origin(tmp_path: Path) -> None:
    release = threading.Event()
    pages: list[Page] = [
        reply(b"User-agent: *\nDisallow: /private"),
        reply(b"User-agent: *\nCrawl-delay: 5"),
        reply(status=503),
        lambda _: release.wait(TEST_TIMEOUT_S) and reply(),
    ]
    with contextlib.ExitStack() as stack:
        good, delayed, broken, slow = (stack.enter_context(open_site({"/robots.txt": page})) for page in pages)
        async with running_api(tmp_path, host_rate=0.0, allow_private=True) as api:
            limiter = RateLimiter(Limits(stray_burst=1), clock=lambda: 0.0)
            object.__setattr__(api.server, "limiter", limiter)
            alice, carol = await api.worker("alice"), await api.requester("carol")
            for site in (good, delayed, broken):
                await submit(carol, site, 2)
            await alice.poll(free=9, want=9)

            async def look_up(*origins: str) -> dict[str, dict]:
                return (await alice.post("/v1/robots/batch", {"origins": origins})).data

            assert await look_up(slow.url) == {"rules": {}, "errors": {}}  # uses up the limit for unrelated sites
            release.set()
            unrelated = f"http://127.0.0.2:{good.port}"
            origins, results = {good.url, delayed.url, broken.url, slow.url, unrelated, "nonsense"}, {}
            while pending := origins - results.keys():
                response = await look_up(*pending)
                results |= response["rules"] | response["errors"]

    assert "Disallow: /private" in results[good.url]["rules"]
    assert (results[slow.url]["rules"], slow.paths) == ("", ["/robots.txt"])
    assert results[broken.url]["details"]["held"] is True
    codes = [results[origin]["code"] for origin in (delayed.url, unrelated, "nonsense")]
    assert codes == ["host_busy", "rate_limited", "bad_url"]


async def test_only_a_trusted_worker_may_download_the_rules_for_the_root(tmp_path: Path) -> None:
    tls, _ = certificate(tmp_path, "127.0.0.1")
    options = {"host_rate": 0.0, "allow_private": True, "site_ca_file": tmp_path / "certificate.pem"}
    with contextlib.ExitStack() as stack:
        sites = [stack.enter_context(open_site({}, tls=tls)) for _ in range(4)]
        good, delayed, failed, forged = (site.url for site in sites)
        async with running_api(tmp_path, **options) as api:
            alice, mallory = await api.worker("alice"), await api.worker("mallory")
            api.server.fleet.set_trusted(frozenset({alice.address}))
            await submit(api.operator, sites[1], 2)
            await alice.poll(free=9, want=9)

            async def look_up(worker: Caller, origin: str, **downloaded: str) -> dict[str, Any]:
                request = {"origins": [origin], "can_download": True, "downloaded": downloaded}
                while not any((response := (await worker.post("/v1/robots/batch", request)).data).values()):
                    pass  # the root is still downloading
                return response

            for origin in (good, delayed, failed, forged):
                assert (await look_up(alice, origin))["delegated"] == [origin]
            await look_up(alice, good, **{good: "User-agent: *\nDisallow: /private"})
            assert "Disallow: /private" in (await look_up(mallory, good))["rules"][good]["rules"]
            response = await look_up(alice, delayed, **{delayed: "User-agent: *\nCrawl-delay: 5"})
            assert response["errors"][delayed]["code"] == "host_busy"
            assert (await look_up(alice, failed))["rules"][failed]["rules"] == ""
            response = await look_up(mallory, forged, **{forged: "User-agent: *\nDisallow: /"})
            assert response["rules"][forged]["rules"] == ""

    assert [site.paths for site in sites] == [[], [], ["/robots.txt"], ["/robots.txt"]]


async def test_lookup_for_a_public_only_task_reaches_no_private_address(tmp_path: Path) -> None:
    with open_site({}) as site, open_site({}) as redirect_target, open_site({}) as earlier_target:
        async with running_api(tmp_path, host_rate=0.0, allow_private=True) as api:
            alice = await api.worker("alice")
            hello = Hello(version=swarm.__version__, kinds={"noop": "1"}, slots=9, labels=("public-only",))
            await alice.poll(free=9, want=9, hello=hello)
            assert (await alice.get(f"/v1/robots?origin={earlier_target.url}")).status == 200

            await api.submit(api.operator, urls=(f"{site.url}/",), requires=Requires(labels=("public-only",)))
            (grant,) = (await alice.poll(free=9, want=9))["grants"]

            async def is_refused(origin: str) -> bool:
                while not any((batch := (await alice.post("/v1/robots/batch", {"origins": [origin]})).data).values()):
                    pass  # the root is still downloading
                assert ((await alice.get(f"/v1/robots?origin={origin}")).status == 200) == (origin in batch["rules"])
                return bool(batch["errors"]) and batch["errors"][origin]["details"] == {"reason": "address_refused"}

            assert await is_refused(site.url)
            assert await is_refused(redirect_target.url)
            await api.operator.post(f"/v1/tasks/{grant['task']['id']}/cancel", {})
            assert await is_refused(redirect_target.url)
            assert site.paths == redirect_target.paths == []

            await submit(api.operator, site, 1)
            await alice.poll(free=9, want=9)
            assert not await is_refused(site.url)
            assert await is_refused(redirect_target.url)  # the cancelled task may have led there
            assert redirect_target.paths == []


def test_limit_on_unrelated_lookups_grows_with_the_hosts_held() -> None:
    limiter = RateLimiter(Limits(stray_burst=2), clock=lambda: 0.0)
    assert [limiter.charge_stray(b"alice", held_hosts=64) for _ in range(20)].count(None) == 8
