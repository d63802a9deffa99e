"""Tests for the client's response to a proxy that limits the size of requests."""

from __future__ import annotations

import httpx
import pytest

from harness.sites import open_site, reply
from swarm.client.http import ApiHttp
from swarm.client.parts import UPLOAD_LOST
from swarm.errors import ApiError, ApiUnreachable, IpfsUnreachable
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.kubo import IpfsUploader

BODY = bytes(range(256)) * 4_000


def post(*, limit_bytes: int, error: dict | None = None) -> list[httpx.Request]:
    """Post ``BODY`` through a proxy, and return the requests that reached the root."""
    passed = []

    def handle(request: httpx.Request) -> httpx.Response:
        if len(request.content) > limit_bytes:
            return httpx.Response(413, text="<h1>Request Entity Too Large</h1>")
        passed.append(request)
        return httpx.Response(400 if error else 200, json={"error": error} if error else {"data": {}})

    with ApiHttp("http://127.0.0.1/swarm", "key", transport=httpx.MockTransport(handle)) as api:
        api.send("POST", "/v1/tasks", body=BODY)
    return passed


def test_parts_shrink_until_they_pass() -> None:
    *parts, request = post(limit_bytes=100_000)
    assert b"".join(part.content for part in parts) == BODY
    assert {part.url.path for part in parts} == {f"/swarm/v1/uploads/{request.headers['Swarm-Upload']}"}


def test_error_names_the_proxy_setting_if_parts_cannot_help() -> None:
    with pytest.raises(ApiError, match="has only 16384 bytes") as raised:
        post(limit_bytes=1_000)
    assert "client_max_body_size" in raised.value.hint


def test_lost_upload_can_be_retried() -> None:
    with pytest.raises(ApiUnreachable):
        post(limit_bytes=100_000, error={"code": "bad_request", "message": "", "details": {UPLOAD_LOST: True}})


def test_upload_to_an_older_root_keeps_the_sub_path_and_names_the_proxy_setting() -> None:
    path = "/swarm/api/v0/dag/import?stream-channels=true&pin-roots=false&stats=true"
    with (
        open_site({path: reply(status=413)}) as proxy,
        IpfsUploader(f"/ip4/127.0.0.1/tcp/{proxy.port}", api_key="key", is_root=True, path="/swarm") as uploader,
        pytest.raises(IpfsUnreachable, match="client_max_body_size"),
    ):
        uploader.put_blocks([(raw_cid(b"tea"), b"tea")])
