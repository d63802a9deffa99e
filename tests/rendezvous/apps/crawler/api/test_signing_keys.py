"""Tests for the Web Bot Auth key directory."""

from __future__ import annotations

import hashlib
import json
import re
import time
from base64 import b64encode
from pathlib import Path

import pytest

from harness.api import ApiHarness, Reply, Worker, running_api
from harness.sites import open_site, reply
from rendezvous.apps.crawler.api import key_directory
from rendezvous.wiring import save_workers
from swarm.apps.crawler.web.signature import RequestSigner, thumbprint
from tests.signed import check_directory, check_request

AGENT = "https://bots.example"
PATH = "/.well-known/http-message-signatures-directory"


@pytest.fixture(autouse=True)
def _disable_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_directory, "REBUILD_INTERVAL_S", 0.0)


async def start_worker(api: ApiHarness, name: str, *, agent: str = AGENT) -> tuple[Worker, str]:
    """Start a worker and register its signing key. Return the worker and the key ID."""
    worker = await api.worker(name)
    await worker.poll()
    await save_workers(api.server)
    signer = RequestSigner(worker.seed, agent)
    assert (await worker.call("PUT", "/v1/signing-key", signer.prove())).status == 200
    return worker, thumbprint(signer.public_key)


def ids(directory: Reply) -> list[str]:
    return [key["kid"] for key in json.loads(directory.body)["keys"]]


async def test_directory_lists_only_active_workers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path, signature_agent=AGENT) as api:
        (alice, a), (bob, b), (_, c) = [await start_worker(api, name) for name in ("alice", "bob", "carol")]
        everybody = await api.anyone.get(PATH)
        root, *workers = ids(everybody)
        assert everybody.headers["Content-Type"] == "application/http-message-signatures-directory+json"
        assert workers == [a, b, c]

        await api.operator.post("/v1/admin/revoke", {"owner": alice.address, "why": "left"})
        await api.operator.call("DELETE", f"/v1/workers/{bob.address}")
        assert ids(await api.anyone.get(PATH)) == [root, c]

        await bob.poll()  # removed but not revoked, so it can return
        await save_workers(api.server)
        assert ids(await api.anyone.get(PATH)) == [root, b, c]

        assert everybody.headers["Cache-Control"] == "public, max-age=30"  # plus 5 s on the root: under a minute
        monkeypatch.setattr(key_directory, "MAX_IDLE_S", -60.0)  # as if an hour had passed
        assert ids(await api.anyone.get(PATH)) == [root]


async def test_directory_signatures_fit_header_limit(tmp_path: Path) -> None:
    async with running_api(tmp_path, signature_agent=AGENT) as api:
        _, alice = await start_worker(api, "alice")
        few = await api.anyone.get(PATH)
        proofs = check_directory(AGENT, few.headers, few.body)
        assert [proof.parameters["keyid"] for proof in proofs] == [ids(few)[0], alice]
        assert '"content-digest"' in proofs[0].covered_components
        assert few.headers["Content-Digest"] == f"sha-256=:{b64encode(hashlib.sha256(few.body).digest()).decode()}:"

        for n in range(13):
            await start_worker(api, f"worker-{n}")
        many = await api.anyone.get(PATH)
        assert len(ids(many)) == 15
        assert sum(len(name) + len(value) + 4 for name, value in many.headers.items()) < 4096  # nginx's limit
        assert len(check_directory(AGENT, many.headers, many.body)) == 13


async def test_proofs_for_previous_domain_are_omitted(tmp_path: Path) -> None:
    async with running_api(tmp_path, signature_agent="https://old.example") as api:
        await start_worker(api, "alice", agent="https://old.example")
    async with running_api(tmp_path, signature_agent=AGENT) as api:
        directory = await api.anyone.get(PATH)
        assert len(check_directory(AGENT, directory.headers, directory.body)) == 1


async def test_root_signs_its_own_requests(tmp_path: Path) -> None:
    with open_site({"/robots.txt": reply(b"")}) as site:
        async with running_api(tmp_path, signature_agent=AGENT, allow_private=True) as api:
            alice = await api.worker("alice")
            assert (await alice.get(f"/v1/robots?origin={site.url}")).status == 200
            directory = (await api.anyone.get(PATH)).body

        check_request(site.url, site.requests[0], directory)


async def test_key_registration_checks_domain_and_clock(tmp_path: Path) -> None:
    async with running_api(tmp_path, signature_agent=AGENT) as api:
        alice = await api.worker("alice")
        elsewhere = RequestSigner(alice.seed, "https://other.example").prove()
        fast = RequestSigner(alice.seed, AGENT, clock=lambda: time.time() + 3600).prove()

        rejected = await alice.call("PUT", "/v1/signing-key", elsewhere)
        assert (rejected.status, rejected.code) == (400, "signature_invalid")
        rejected = await alice.call("PUT", "/v1/signing-key", fast)
        assert re.search("clock is 3[56][0-9]{2} s fast", rejected.body["error"]["message"])


async def test_signing_is_disabled_without_signature_agent(tmp_path: Path) -> None:
    with open_site({"/robots.txt": reply(b"")}) as site:
        async with running_api(tmp_path, allow_private=True) as api:
            alice = await api.worker("alice")
            await alice.get(f"/v1/robots?origin={site.url}")
            key = RequestSigner(alice.seed, AGENT).prove()

            assert (await api.anyone.get(PATH)).status == 404
            assert (await alice.call("PUT", "/v1/signing-key", key)).status == 404
            assert "signature_agent" not in (await api.anyone.get("/settings")).body["data"]["swarm"]
        assert "signature" not in site.requests[0].headers
