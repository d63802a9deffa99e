"""Tests for request bodies that arrive in parts, and for bundles sent over HTTP."""

from __future__ import annotations

from pathlib import Path

from harness.api import running_api
from rendezvous.api.http.uploads import IDLE_TIMEOUT_S, MAX_UPLOAD_BYTES, MAX_UPLOADS_PER_KEY, PendingUploads
from swarm.client.parts import UPLOAD_HEADER, UPLOAD_LOST
from swarm.ipfs.bundle import encode_bundles
from swarm.ipfs.cid import raw_cid
from swarm.model import RefusalCode
from swarm.worker.outbox.storage import compress_file

(BUNDLE,) = encode_bundles(compress_file(b"tea"))


async def test_upload_can_be_used_once_and_only_by_its_owner(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob, header = await api.worker("alice"), await api.worker("bob"), {UPLOAD_HEADER: "one"}
        assert (await alice.post("/v1/blocks", BUNDLE[:-1] + b"?")).code == "bad_request"
        for offset in (0, 40, 40):  # a part may be repeated
            await alice.call("PUT", f"/v1/uploads/one?offset={offset}", BUNDLE[offset:] if offset else BUNDLE[:40])

        statuses = [(await worker.post("/v1/blocks", **header)).status for worker in (bob, alice, alice)]
        assert statuses == [400, 200, 400]
        assert (await api.operator.get(f"/v1/content/{raw_cid(b'tea')}")).body == b"tea"


def test_uploads_are_contiguous_bounded_and_expire() -> None:
    now = 0.0
    uploads = PendingUploads(clock=lambda: now)
    assert uploads.append(b"alice", "gap", b"tea", offset=1).details == {UPLOAD_LOST: True}
    assert uploads.append(b"alice", "large", bytes(MAX_UPLOAD_BYTES + 1), offset=0).code is RefusalCode.BODY_TOO_LARGE
    for number in range(MAX_UPLOADS_PER_KEY):
        assert uploads.append(b"alice", str(number), b"tea", offset=0) is None
    assert uploads.append(b"alice", "another", b"tea", offset=0).code is RefusalCode.RATE_LIMITED
    assert uploads.append(b"bob", "another", b"tea", offset=0) is None
    assert uploads.take(b"alice", "0", 2).code is RefusalCode.BODY_TOO_LARGE
    now = IDLE_TIMEOUT_S + 1
    assert uploads.take(b"alice", "1", 3).details == {UPLOAD_LOST: True}
