"""The directory of keys: what sites check signed requests by, and who isn't in it any more."""

from __future__ import annotations

import hashlib
import json
import re
import time
from base64 import b64encode
from pathlib import Path

import pytest

from rendezvous.api import key_directory
from rendezvous.wiring import save_workers
from swarm.web.signature import RequestSigner, thumbprint
from tests.rendezvous.api_harness import ApiHarness, Reply, Worker, running_api
from tests.signed import check_directory, check_request
from tests.sites import open_site, reply

AGENT = "https://bots.example"
PATH = "/.well-known/http-message-signatures-directory"


@pytest.fixture(autouse=True)
def _fresh(monkeypatch: pytest.MonkeyPatch) -> None:
    """What changes is seen at the next reading."""
    monkeypatch.setattr(key_directory, "REBUILD_INTERVAL_S", 0.0)


async def works(stage: ApiHarness, name: str, *, agent: str = AGENT) -> tuple[Worker, str]:
    """A worker that works and has told its key; and the key's id."""
    worker = await stage.worker(name)
    await worker.poll()
    await save_workers(stage.server)
    signer = RequestSigner(worker.seed, agent)
    assert (await worker.call("PUT", "/v1/signing-key", signer.prove())).status == 200
    return worker, thumbprint(signer.public_key)


def ids(directory: Reply) -> list[str]:
    return [key["kid"] for key in json.loads(directory.body)["keys"]]


async def test_the_directory_has_the_keys_of_members_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path, signature_agent=AGENT) as stage:
        (alice, a), (bob, b), (_, c) = [await works(stage, name) for name in ("alice", "bob", "carol")]
        everybody = await stage.anyone.get(PATH)
        root, *workers = ids(everybody)
        assert everybody.headers["Content-Type"] == "application/http-message-signatures-directory+json"
        assert workers == [a, b, c]

        await stage.operator.post("/v1/admin/revoke", {"owner": alice.address, "why": "left"})
        await stage.operator.call("DELETE", f"/v1/workers/{bob.address}")
        assert ids(await stage.anyone.get(PATH)) == [root, c]

        await bob.poll()  # it was only taken off the list
        await save_workers(stage.server)
        assert ids(await stage.anyone.get(PATH)) == [root, b, c]

        assert everybody.headers["Cache-Control"] == "public, max-age=30"  # and 5 s here: gone within a minute
        monkeypatch.setattr(key_directory, "MAX_IDLE_S", -60.0)  # as if an hour had passed
        assert ids(await stage.anyone.get(PATH)) == [root]


async def test_each_key_signs_the_directory_as_long_as_the_head_is_short(tmp_path: Path) -> None:
    async with running_api(tmp_path, signature_agent=AGENT) as stage:
        _, alice = await works(stage, "alice")
        few = await stage.anyone.get(PATH)
        proofs = check_directory(AGENT, few.headers, few.body)
        assert [proof.parameters["keyid"] for proof in proofs] == [ids(few)[0], alice]
        assert '"content-digest"' in proofs[0].covered_components
        assert few.headers["Content-Digest"] == f"sha-256=:{b64encode(hashlib.sha256(few.body).digest()).decode()}:"

        for n in range(13):
            await works(stage, f"worker-{n}")
        many = await stage.anyone.get(PATH)
        assert len(ids(many)) == 15
        assert sum(len(name) + len(value) + 4 for name, value in many.headers.items()) < 4096  # nginx passes no more
        assert len(check_directory(AGENT, many.headers, many.body)) == 13


async def test_who_signed_for_an_earlier_domain_signs_no_other_ones_directory(tmp_path: Path) -> None:
    async with running_api(tmp_path, signature_agent="https://old.example") as stage:
        await works(stage, "alice", agent="https://old.example")
    async with running_api(tmp_path, signature_agent=AGENT) as stage:
        directory = await stage.anyone.get(PATH)
        assert len(check_directory(AGENT, directory.headers, directory.body)) == 1


async def test_the_root_signs_what_it_asks_of_sites(tmp_path: Path) -> None:
    with open_site({"/robots.txt": reply(b"")}) as site:
        async with running_api(tmp_path, signature_agent=AGENT, allow_private=True) as stage:
            alice = await stage.worker("alice")
            assert (await alice.get(f"/v1/robots?origin={site.url}")).status == 200
            directory = (await stage.anyone.get(PATH)).body

        check_request(site.url, site.requests[0], directory)


async def test_a_key_is_taken_only_from_who_has_it_and_knows_the_time(tmp_path: Path) -> None:
    async with running_api(tmp_path, signature_agent=AGENT) as stage:
        alice = await stage.worker("alice")
        elsewhere = RequestSigner(alice.seed, "https://other.example").prove()
        fast = RequestSigner(alice.seed, AGENT, clock=lambda: time.time() + 3600).prove()

        refused = await alice.call("PUT", "/v1/signing-key", elsewhere)
        assert (refused.status, refused.code) == (400, "signature_invalid")
        refused = await alice.call("PUT", "/v1/signing-key", fast)
        assert re.search("clock is 3[56][0-9]{2} s fast", refused.body["error"]["message"])


async def test_without_a_domain_nothing_is_signed_or_published(tmp_path: Path) -> None:
    with open_site({"/robots.txt": reply(b"")}) as site:
        async with running_api(tmp_path, allow_private=True) as stage:
            alice = await stage.worker("alice")
            await alice.get(f"/v1/robots?origin={site.url}")
            key = RequestSigner(alice.seed, AGENT).prove()

            assert (await stage.anyone.get(PATH)).status == 404
            assert (await alice.call("PUT", "/v1/signing-key", key)).status == 404
            assert "signature_agent" not in (await stage.anyone.get("/settings")).body["data"]["swarm"]
        assert "signature" not in site.requests[0].headers
