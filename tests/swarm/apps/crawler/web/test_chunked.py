from __future__ import annotations

import pytest

from swarm.apps.crawler.web.chunked import ChunkedDecoder
from swarm.apps.crawler.web.head import ProtocolError
from swarm.content.capture import TaskFailed


@pytest.mark.parametrize("size", [1, 2, 5, 100])
def test_chunks_are_decoded_however_the_stream_is_split(size: int) -> None:
    stream, body = b'4 ; x="1"\r\n0\r\n;\r\n0A\n0123456789\n0\t\r\nnot a trailer', bytearray()
    decoder = ChunkedDecoder(body.extend)
    assert any(decoder.feed(stream[start : start + size]) for start in range(0, len(stream), size))
    assert body == b"0\r\n;0123456789"


@pytest.mark.parametrize("stream", [b"-1\r\n", b"1 2\r\n", b"\r\n", b"1\r\na0\r\n", b"1" * 70_000], ids=len)
def test_invalid_framing_is_an_error(stream: bytes) -> None:
    with pytest.raises((ProtocolError, TaskFailed)):
        ChunkedDecoder(bytearray().extend).feed(stream)
