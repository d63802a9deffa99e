"""Message framing for subprocess pipes."""

from __future__ import annotations

import io

from swarm.system.process.frames import encode_frame, read_frame


def test_a_frame_is_read_whole_or_not_at_all() -> None:
    frame = encode_frame(b"{}", b"tea")

    assert read_frame(io.BytesIO(frame)) == (b"{}", b"tea")
    assert {read_frame(io.BytesIO(frame[:size])) for size in range(len(frame))} == {None}
