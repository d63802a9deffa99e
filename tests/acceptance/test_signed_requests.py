"""A swarm that signs its requests, as a site sees it: it knows who asks, until that worker is revoked."""

from __future__ import annotations

import httpx

from tests.acceptance.harness import Scene, until
from tests.signed import check_request
from tests.sites import open_site, redirect, reply

AGENT = "https://bots.example"
#: After which sites, too, have forgotten a revoked key, seconds.
GONE_WITHIN_S = 60.0


def test_a_site_knows_who_asks_until_the_worker_is_revoked(scene: Scene) -> None:
    with open_site({"/old": redirect("/new"), "/new": reply(b"<h1>Tea</h1>")}) as site:
        root = scene.root("--p2p", "off", "--allow-private", "on", "--signature-agent", AGENT)
        alice = scene.worker(root, "--p2p", "off", "--allow-private", "on", name="alice")

        def directory() -> httpx.Response:
            return httpx.get(f"{root.url}/.well-known/http-message-signatures-directory", trust_env=False)

        until(lambda: len(directory().json()["keys"]) == 2, "the worker's key to be published")
        job = root.api.submit([{"kind": "scrape", "urls": [f"{site.url}/old"], "spec": {"extract": {"t": "h1"}}}])
        assert root.api.wait_done(job["job"])["counts"] == {"completed": 1}

        signed = [(one.target, check_request(site.url, one, directory().content)["keyid"]) for one in site.requests]
        (_, roots), (_, workers), _ = signed
        assert signed == [("/robots.txt", roots), ("/old", workers), ("/new", workers)]
        assert roots != workers

        assert alice.address is not None
        root.api.call("POST", "/v1/admin/revoke", {"owner": alice.address, "why": "lost"}).ok()
        kept_s = int(directory().headers["Cache-Control"].rpartition("=")[2])
        until(lambda: workers not in directory().text, "the key to be gone", within_s=GONE_WITHIN_S - kept_s)
