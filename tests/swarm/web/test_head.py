from __future__ import annotations

import h11
import pytest

from swarm.web.head import repair_head

REQUEST = h11.Request(method="GET", target="/", headers=[("Host", "shop.example")])


def read(head: bytes) -> h11.Response:
    """What h11 makes of a head once it is mended."""
    http = h11.Connection(h11.CLIENT)
    http.send(REQUEST)
    http.send(h11.EndOfMessage())
    http.receive_data(repair_head(head))
    answer = http.next_event()
    assert isinstance(answer, h11.Response)
    return answer


@pytest.mark.parametrize(
    "first",
    [
        b"HTTP/1.1 200 OK",
        b"HTTP/1.1 200",
        b"HTTP/1.1  200  OK ",
        b"http/1.1 200 ok",
        b"HTTP/1 200 OK",
        b"HTTP/2.0 200 OK",
    ],
)
def test_the_status_is_read_from_any_line_that_browsers_take(first: bytes) -> None:
    answer = read(first + b"\r\nX-One: 1\r\n\r\n")
    assert (answer.status_code, list(answer.headers)) == (200, [(b"x-one", b"1")])


@pytest.mark.parametrize(
    "line",
    [
        b"no colon at all",
        b": no name",
        b"bad name: x",
        b"X-Null: a\0b",
        b"X-Return: a\rb",
        b"\xfcmlaut: x",
        b"HTTP/1.1 200 OK",
        b"<!-- a comment -->",
    ],
)
@pytest.mark.parametrize("end", [b"\r\n", b"\n"], ids=["crlf", "lf"])
def test_a_line_that_is_no_header_is_left_out(line: bytes, end: bytes) -> None:
    answer = read(end.join([b"HTTP/1.1 200 OK", b"X-One: 1", line, b"X-Two: 2", b"", b""]))
    assert list(answer.headers) == [(b"x-one", b"1"), (b"x-two", b"2")]


def test_a_header_is_read_with_its_spaces_and_folds() -> None:
    answer = read(b"HTTP/1.1 200 OK\r\nX-One : 1 \r\nX-Two:2\r\n  and\r\n\tmore\r\nX-Three:\x0c3\r\nX-Four:\r\n\r\n")
    assert list(answer.headers) == [(b"x-one", b"1"), (b"x-two", b"2 and more"), (b"x-three", b"3"), (b"x-four", b"")]


@pytest.mark.parametrize(
    ("lines", "kept"),
    [
        ([b"Content-Length: 5"], [(b"content-length", b"5")]),
        ([b"Content-Length: 5", b"content-length: 5"], [(b"content-length", b"5")]),
        ([b"Content-Length: 5, 5"], [(b"content-length", b"5")]),
        ([b"Content-Length: aaaah"], []),
        ([b"Content-Length: 42s"], []),
        ([b"Content-Length: -1"], []),
        ([b"Content-Length:"], []),
        ([b"Transfer-Encoding: chunked", b"Transfer-Encoding: chunked"], [(b"transfer-encoding", b"chunked")]),
        ([b"Transfer-Encoding: Chunked, chunked"], [(b"transfer-encoding", b"chunked")]),
        ([b"Transfer-Encoding: identity"], []),
    ],
)
def test_a_length_that_is_said_twice_or_not_at_all_is_no_fault(
    lines: list[bytes], kept: list[tuple[bytes, bytes]]
) -> None:
    assert list(read(b"\r\n".join([b"HTTP/1.1 200 OK", *lines, b"", b""])).headers) == kept


@pytest.mark.parametrize(
    "lines",
    [
        [b"Content-Length: 42", b"Content-Length: 30"],
        [b"Content-Length: 42, 30"],
        [b"Content-Length: 42", b"Content-Length:"],
        [b"Content-Length: 030, 30"],
        [b"Content-Length: aaaah, nah"],
        [b"Transfer-Encoding: gzip, chunked"],
        [b"Transfer-Encoding: xchunked"],
    ],
)
def test_lengths_that_contradict_each_other_are_refused(lines: list[bytes]) -> None:
    with pytest.raises(h11.RemoteProtocolError):
        read(b"\r\n".join([b"HTTP/1.1 200 OK", *lines, b"", b""]))


@pytest.mark.parametrize("head", [b"SSH-2.0-OpenSSH_9.2\r\n\r\n", b"HTTP/1.1 OK\r\n\r\n", b"HTTP/1.1 2000 OK\r\n\r\n"])
def test_what_is_not_http_stays_so(head: bytes) -> None:
    with pytest.raises(h11.RemoteProtocolError):
        read(head)


@pytest.mark.parametrize("spaces", [b" ", b"\t", b" \t", b"\x0c"])
@pytest.mark.parametrize(
    ("before", "behind"),
    [(b"HTTP/1.1 200", b"\0"), (b"HTTP/1.1 200 OK\r\nX-One:", b"\0"), (b"HTTP/1.1 200 OK\r\nX-One", b"x")],
    ids=["status", "value", "name"],
)
def test_a_head_of_spaces_takes_no_longer_than_another(before: bytes, behind: bytes, spaces: bytes) -> None:
    # as many as are taken; shared out in every way they would take years
    head = before + spaces * (65_000 // len(spaces)) + behind + b"\r\n\r\n"
    assert repair_head(head) in (head, b"HTTP/1.1 200 OK\r\n\r\n")
