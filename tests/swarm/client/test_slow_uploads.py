"""Uploads that take longer than the client's timeout and patience."""

from __future__ import annotations

import random
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from swarm.client.connection import Connection
from swarm.client.http import ApiHttp
from swarm.errors import ApiError

BODY = bytes(3 * 1024 * 1024)


def test_body_that_a_tunnel_has_accepted_gets_time_to_arrive():
    timeout_s = 0.2

    def respond_late(listener):
        connection, _ = listener.accept()
        with connection, connection.makefile("rb") as request:
            while request.readline() != b"\r\n":
                pass
            assert request.read(len(BODY)) == BODY
            threading.Event().wait(3 * timeout_s)
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nstored")

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        threads.submit(respond_late, listener)
        with ApiHttp(f"http://127.0.0.1:{listener.getsockname()[1]}", None, timeout_s=timeout_s) as http:
            assert http.send("POST", "/", body=BODY) == b"stored"


@pytest.mark.parametrize(("body", "attempts"), [(BODY, 2), (None, 1)], ids=["upload", "no body"])
def test_first_upload_does_not_use_up_the_patience(body, attempts):
    requests = []

    def refuse(request):
        requests.append(request)
        return httpx.Response(503, json={"error": {"code": "shutting_down", "message": "the root is restarting"}})

    with ApiHttp("http://127.0.0.1", None, transport=httpx.MockTransport(refuse)) as http:
        connection = Connection(
            http, patience_s=60, sleep=lambda _: None, clock=lambda: 80.0 * len(requests), rng=random.Random(0)
        )
        with pytest.raises(ApiError, match="restarting"):
            connection.send("POST", "/", body=body)
    assert len(requests) == attempts
