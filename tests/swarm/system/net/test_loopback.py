"""Requests to a server on this machine."""

import contextlib
import socket
import threading
from collections.abc import Iterator

import pytest

from harness.patience import TEST_TIMEOUT_S
from swarm.client.http import ApiHttp
from swarm.errors import ApiUnreachable

SIZED = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\ntwo\r\n"


@contextlib.contextmanager
def serve(*connections: list[bytes]) -> Iterator[ApiHttp]:
    """Accept a connection for each list of responses."""

    def respond() -> None:
        for responses in connections:
            with listener.accept()[0] as connection, contextlib.suppress(ConnectionError):
                for response in responses:
                    connection.recv(4096)
                    connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=respond, daemon=True).start()
        with ApiHttp(f"http://127.0.0.1:{listener.getsockname()[1]}", None, timeout_s=TEST_TIMEOUT_S) as http:
            yield http


def test_requests_share_a_connection_until_the_server_closes_it() -> None:
    empty = b"HTTP/1.1 204 No Content\r\n\r\n"
    responses = [SIZED + b"one", empty, CHUNKED + b"0\r\n\r\n", b"HTTP/1.0 200 OK\r\n\r\nend"]
    with serve(responses, [SIZED + b"new"]) as http:
        assert [http.send("GET", "/") for _ in range(5)] == [b"one", b"", b"two", b"end", b"new"]


@pytest.mark.parametrize(
    "response",
    [
        b"",
        b"SSH-2.0\r\n",
        SIZED[:17],
        SIZED[:-2],
        SIZED + b"on",
        CHUNKED,
        b"HTTP/1.1 201 Created\r\n",
        SIZED.replace(b"3", b"3, 3") + b"on",
    ],
)
def test_an_incomplete_response_is_an_error(response: bytes) -> None:
    with serve([response], [SIZED + b"new"]) as http:
        with pytest.raises(ApiUnreachable):
            http.send("GET", "/")
        assert http.send("GET", "/") == b"new"


def test_the_rest_of_an_abandoned_response_is_not_taken_for_the_next() -> None:
    with serve([CHUNKED, SIZED + b"old"], [SIZED + b"new"]) as http:
        with http.stream("GET", "/") as response:
            assert next(response.iter_bytes()) == b"two"
        assert http.send("GET", "/") == b"new"
