"""Signed requests and key revocation, from a site's point of view."""

from __future__ import annotations

import httpx
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, until
from harness.sites import open_site, redirect, reply
from tests.signed import check_request

AGENT = "https://bots.example"
#: The time within which a revoked key must expire, including from sites' caches.
GONE_WITHIN_S = 60.0


@pytest.mark.slow
def test_signatures_verify_until_the_worker_is_revoked(scene: Scene) -> None:
    with open_site({"/old": redirect("/new"), "/new": reply(b"<h1>Tea</h1>")}) as site:
        root = scene.root("--p2p", "off", "--allow-private", "on", "--signature-agent", AGENT)
        alice = scene.worker(root, "--p2p", "off", "--allow-private", "on", name="alice")

        def directory() -> httpx.Response:
            return httpx.get(
                f"{root.url}/.well-known/http-message-signatures-directory", trust_env=False, timeout=TEST_TIMEOUT_S
            )

        until(lambda: len(directory().json()["keys"]) == 2, "the worker's key to be published")
        job = root.api.submit([{"kind": "scrape", "urls": [f"{site.url}/old"], "spec": {"extract": {"t": "h1"}}}])
        assert root.api.wait_done(job["job"])["counts"] == {"completed": 1}

        signed = [
            (request.target, check_request(site.url, request, directory().content)["keyid"])
            for request in site.requests
        ]
        (_, root_key), (_, worker_key), _ = signed
        assert signed == [("/robots.txt", root_key), ("/old", worker_key), ("/new", worker_key)]
        assert root_key != worker_key

        assert alice.address is not None
        root.api.call("POST", "/v1/admin/revoke", {"owner": alice.address, "why": "lost"}).ok()
        max_age_s = int(directory().headers["Cache-Control"].rpartition("=")[2])
        until(lambda: worker_key not in directory().text, "the key to be gone", within_s=GONE_WITHIN_S - max_age_s)
