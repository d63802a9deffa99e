from __future__ import annotations

import gzip
import random
import zlib
from collections.abc import Callable

import brotli
import pytest

from swarm.apps.crawler.web.inflate import Inflater, zstd
from swarm.content.capture import TaskFailed

PAGE = "<h1>Tee für zwei</h1>".encode() * 3_000
SHORT = b"<h1>Tea</h1>"


def inflate(content_encoding: str, body: bytes, *, step: int = 0, max_bytes: int = 1 << 20) -> bytes:
    """Decompress a body in chunks of ``step`` bytes, or all at once."""
    inflater = Inflater(content_encoding, max_bytes=max_bytes)
    step = step or max(len(body), 1)
    for begin in range(0, len(body), step):
        inflater.feed(body[begin : begin + step])
    return inflater.finish()


def raw_deflate(data: bytes) -> bytes:
    return zlib.compress(data, wbits=-15)


def members(data: bytes) -> bytes:
    return gzip.compress(data[:10]) + gzip.compress(data[10:])


def frames(data: bytes) -> bytes:
    return zstd.compress(data[:10]) + zstd.compress(data[10:])


@pytest.mark.parametrize("step", [0, 1, 7], ids=["at once", "bytewise", "in sevens"])
@pytest.mark.parametrize("page", [PAGE, SHORT, b""], ids=["long", "short", "empty"])
@pytest.mark.parametrize(
    ("label", "pack"),
    [
        ("gzip", gzip.compress),
        ("x-gzip", gzip.compress),
        ("GZip", gzip.compress),
        ("gzip", members),
        ("deflate", zlib.compress),
        ("deflate", raw_deflate),
        ("deflate", gzip.compress),
        ("br", brotli.compress),
        ("zstd", zstd.compress),
        ("zstd", frames),
        ("deflate, gzip", lambda data: gzip.compress(zlib.compress(data))),
        ("gzip, gzip", lambda data: gzip.compress(gzip.compress(data))),
        ("gzip, gzip", gzip.compress),  # a proxy repeated the header
        ("UTF-8", gzip.compress),
        ("aws-chunked,gzip", gzip.compress),
    ],
)
def test_compressed_body_is_decompressed(label: str, pack: Callable[[bytes], bytes], page: bytes, step: int) -> None:
    assert inflate(label, pack(page), step=step) == page


@pytest.mark.parametrize(
    "label",
    ["none", "UTF-8", "binary", "7bit", "identity", "aws-chunked", "", ",", "gzip", "deflate", "br", "zstd", "gzip,br"],
)
@pytest.mark.parametrize("page", [PAGE, SHORT, b"", b"{}"])
def test_uncompressed_body_is_unchanged_whatever_its_label(label: str, page: bytes) -> None:
    assert inflate(label, page) == page
    assert inflate(label, page, step=1) == page


@pytest.mark.parametrize("rubbish", [bytes(16), b"\n", b"<!-- cached -->" * 9, b"\x1f\x8b\x08 and no gzip", b"\x1f"])
@pytest.mark.parametrize(
    ("label", "pack"),
    [
        ("gzip", gzip.compress),
        ("gzip", members),
        ("deflate", zlib.compress),
        ("deflate", raw_deflate),
        ("zstd", frames),
    ],
)
def test_trailing_garbage_is_ignored(label: str, pack: Callable[[bytes], bytes], rubbish: bytes) -> None:
    for step in (0, 1):
        assert inflate(label, pack(PAGE) + rubbish, step=step) == PAGE


def test_gzip_file_stays_compressed() -> None:
    archive = gzip.compress(PAGE)
    assert inflate("", archive) == archive
    assert inflate("identity", archive) == archive
    assert inflate("gzip", gzip.compress(archive)) == archive


@pytest.mark.parametrize(("label", "pack"), [("gzip", gzip.compress), ("deflate", zlib.compress)])
@pytest.mark.parametrize("missing_bytes", [1, 4])
def test_missing_checksum_is_tolerated(label: str, pack: Callable[[bytes], bytes], missing_bytes: int) -> None:
    assert inflate(label, pack(PAGE)[:-missing_bytes]) == PAGE


@pytest.mark.parametrize(("label", "pack"), [("gzip", gzip.compress), ("br", brotli.compress), ("zstd", zstd.compress)])
def test_truncated_stream_fails_with_connect(label: str, pack: Callable[[bytes], bytes]) -> None:
    noise = random.Random(1).randbytes(10_000)
    for missing_bytes in (9, 10, 99, 5_000):
        with pytest.raises(TaskFailed) as failed:
            inflate(label, pack(noise)[:-missing_bytes])
        assert failed.value.reason == "connect"


@pytest.mark.parametrize(
    ("label", "body"),
    [("gzip", b"\x1f\x8b\x08" + bytes(99)), ("br", b"\xff" * 99), ("deflate", b"\xff" * 99), ("gzip," * 6, b"x")],
)
def test_corrupt_body_fails_with_bad_encoding(label: str, body: bytes) -> None:
    with pytest.raises(TaskFailed) as failed:
        inflate(label, body)
    assert failed.value.reason == "bad_encoding"


@pytest.mark.parametrize(
    ("label", "pack"),
    [
        ("gzip", gzip.compress),
        ("br", lambda data: brotli.compress(data, quality=5)),
        ("zstd", zstd.compress),
        ("gzip, br", lambda data: brotli.compress(gzip.compress(data), quality=5)),
    ],
)
def test_a_bomb_is_stopped_at_the_cap(label: str, pack: Callable[[bytes], bytes]) -> None:
    with pytest.raises(TaskFailed) as failed:
        inflate(label, pack(bytes(32 << 20)))
    assert failed.value.reason == "too_large"


def test_stream_count_is_limited() -> None:
    bomb = gzip.compress(gzip.compress(b"") * 500_000)  # 24 kB, which would keep a worker busy for hours
    with pytest.raises(TaskFailed) as failed:
        inflate("gzip, gzip", bomb, max_bytes=64 << 20)
    assert failed.value.reason == "bad_encoding"


@pytest.mark.slow
def test_oversized_intermediate_layer_is_rejected() -> None:
    hollow = gzip.compress(gzip.compress(b"") + bytes(32 << 20))  # an empty body followed by garbage
    with pytest.raises(TaskFailed) as failed:
        inflate("gzip, gzip", hollow)
    assert failed.value.reason == "too_large"
