from __future__ import annotations

import pytest

from swarm.apps.crawler.web.head import ProtocolError, parse_head, repair_head


def read(head: bytes) -> list[tuple[bytes, bytes]]:
    """Parse the head of a 200 response and return its headers."""
    parsed = parse_head(head)
    assert parsed.status == 200
    return [(name.lower().encode(), value.encode()) for name, value in parsed.fields]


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
def test_lenient_status_line(first: bytes) -> None:
    headers = read(first + b"\r\nX-One: 1\r\n\r\n")
    assert headers == [(b"x-one", b"1")]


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
def test_invalid_header_line_is_dropped(line: bytes, end: bytes) -> None:
    headers = read(end.join([b"HTTP/1.1 200 OK", b"X-One: 1", line, b"X-Two: 2", b"", b""]))
    assert headers == [(b"x-one", b"1"), (b"x-two", b"2")]


def test_a_header_is_read_with_its_spaces_and_folds() -> None:
    headers = read(b"HTTP/1.1 200 OK\r\nX-One : 1 \r\nX-Two:2\r\n  and\r\n\tmore\r\nX-Three:\x0c3\r\nX-Four:\r\n\r\n")
    assert headers == [(b"x-one", b"1"), (b"x-two", b"2 and more"), (b"x-three", b"3"), (b"x-four", b"")]


@pytest.mark.parametrize(
    ("lines", "expected"),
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
def test_duplicate_or_invalid_length_is_tolerated(lines: list[bytes], expected: list[tuple[bytes, bytes]]) -> None:
    assert read(b"\r\n".join([b"HTTP/1.1 200 OK", *lines, b"", b""])) == expected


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
    with pytest.raises(ProtocolError):
        read(b"\r\n".join([b"HTTP/1.1 200 OK", *lines, b"", b""]))


@pytest.mark.parametrize("head", [b"SSH-2.0-OpenSSH_9.2\r\n\r\n", b"HTTP/1.1 OK\r\n\r\n", b"HTTP/1.1 2000 OK\r\n\r\n"])
def test_non_http_response_is_rejected(head: bytes) -> None:
    with pytest.raises(ProtocolError):
        read(head)


@pytest.mark.parametrize("spaces", [b" ", b"\t", b" \t", b"\x0c"])
@pytest.mark.parametrize(
    ("before", "after"),
    [(b"HTTP/1.1 200", b"\0"), (b"HTTP/1.1 200 OK\r\nX-One:", b"\0"), (b"HTTP/1.1 200 OK\r\nX-One", b"x")],
    ids=["status", "value", "name"],
)
def test_long_whitespace_takes_linear_time(before: bytes, after: bytes, spaces: bytes) -> None:
    # Close to the size limit. Backtracking would never finish.
    head = before + spaces * (65_000 // len(spaces)) + after + b"\r\n\r\n"
    assert repair_head(head) in (head, b"HTTP/1.1 200 OK\r\n\r\n")
