"""Tests of how a session detects a frozen root, in virtual time."""

from __future__ import annotations

import math
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from swarm.errors import ApiUnreachable
from swarm.protocol.poll import PollRequest, WakeUpPush
from swarm.wire import encode
from swarm.worker.api.session import (
    MAX_RESPONSE_WAIT_S,
    PING_INTERVAL_S,
    PONG_TIMEOUT_S,
    RESPONSE_TIMEOUT_S,
    SECOND_PONG_TIMEOUT_S,
    Session,
)


class SilentSocket:
    handshake_headers = ()

    def __init__(self, push_interval_s: float) -> None:
        self.push_interval_s = push_interval_s

    async def ping(self) -> None:
        await trio.sleep_forever()

    async def send_message(self, _: bytes) -> None:
        pass

    async def get_message(self) -> bytes:
        await trio.sleep(self.push_interval_s)
        return encode(WakeUpPush())


def open_silent_session(push_interval_s: float = math.inf) -> Session:
    socket: Any = SilentSocket(push_interval_s)
    return Session("http://root.invalid", socket, print, uploading_bytes=int)


@pytest.mark.parametrize(("push_interval_s", "waited_s"), [(math.inf, RESPONSE_TIMEOUT_S), (7.0, MAX_RESPONSE_WAIT_S)])
async def test_poll_waits_longer_while_the_root_pushes_wake_ups(
    autojump_clock: MockClock, push_interval_s: float, waited_s: float
) -> None:
    session = open_silent_session(push_interval_s)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(session.read)
        with pytest.raises(ApiUnreachable, match="timed out"):
            await session.exchange(PollRequest(boot="boot-one", n=1, free=1))
        nursery.cancel_scope.cancel()
    assert trio.current_time() == waited_s


async def test_session_ends_without_a_pong(autojump_clock: MockClock) -> None:
    session = open_silent_session()
    await session.send_pings()
    assert trio.current_time() == PING_INTERVAL_S + PONG_TIMEOUT_S
    assert "did not respond to a ping" in str(session.close_error())


async def test_worker_that_was_short_of_cpu_time_pings_again(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(open_silent_session().send_pings)
        await trio.sleep(PING_INTERVAL_S + 1)
        autojump_clock.jump(PONG_TIMEOUT_S)  # blocks the event loop until a second after the timeout
    assert trio.current_time() == PING_INTERVAL_S + PONG_TIMEOUT_S + 1 + SECOND_PONG_TIMEOUT_S
