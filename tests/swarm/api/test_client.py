"""The client of the door, against a door on the loopback that is played by the test."""

from __future__ import annotations

import contextlib
import datetime
import ipaddress
import math
import random
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs
from trio.testing import MockClock

from swarm.api.client import MAX_SENT_BYTES, ApiClient, open_api_client
from swarm.content.cid import raw_cid
from swarm.errors import ApiError, ApiUnreachable, MalformedInput, UntrustedSettings
from swarm.net.certificates import trust_certificates
from swarm.protocol.identity import Identity, open_identity
from swarm.protocol.poll import CancelPush, Frame, PausePush, PollRejected, PollRequest, PollResponse, WakeUpPush
from swarm.protocol.signing import JoinLink, format_join_link
from swarm.queue.api_queue import open_api_queue
from swarm.wire import Announcement, Hello, decode
from swarm.worker import signing_key
from tests.fake_api import FakeApi
from tests.patience import TEST_TIMEOUT_S
from tests.swarm.api_server import StubServer, frame, open_stub_server

HELLO = Hello(version="0.1.0", kinds={"noop": "1"})
BUSY = (429, frame(error={"code": "rate_limited", "message": "later", "retry_after_s": 0.01}))
PROXYS = (502, b"<html>Bad Gateway</html>")


@pytest.fixture(scope="module")
def alice(tmp_path_factory: pytest.TempPathFactory) -> Any:
    with open_identity(tmp_path_factory.mktemp("keys") / "alice") as identity:
        yield identity


@pytest.fixture
async def server() -> AsyncIterator[StubServer]:
    async with open_stub_server() as opened:
        yield opened


@asynccontextmanager
async def door_to(
    server: StubServer, alice: Identity, directory: Path, *, link: JoinLink | None = None, **more: Any
) -> AsyncIterator[ApiClient]:
    async with open_api_client(
        link or server.link(), alice, HELLO, directory=directory, rng=random.Random(1), **more
    ) as door:
        sped_up = isinstance(trio.lowlevel.current_clock(), MockClock)  # there pytest counts the seconds
        with trio.fail_after(math.inf if sped_up else TEST_TIMEOUT_S):
            yield door


def turn(n: int = 1) -> PollRequest:
    return PollRequest(boot="boot-one", n=n, free=1)


# ── joining ───────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_a_newcomer_enrols_with_both_keys_and_its_invite(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path) as door:
        assert door.api_key == "key-1"
        assert door.settings.swarm.name == "test"

    (enrolment,) = server.enrolments
    assert server.enrolment_errors == [None]
    assert (enrolment.invite, enrolment.address, enrolment.payout) == ("sesame", alice.address, alice.address)
    assert enrolment.hello == HELLO


async def test_a_member_does_not_enrol_again(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    for _ in range(2):
        async with door_to(server, alice, tmp_path) as door:
            await door.poll(turn())
    assert len(server.enrolments) == 1


async def test_the_api_key_is_kept_private(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path):
        kept = [path for path in tmp_path.iterdir() if b"key-1" in path.read_bytes()]  # noqa: ASYNC240
    assert [(path.name, path.stat().st_mode & 0o777) for path in kept] == [("membership.json", 0o600)]


async def test_another_payout_address_enrols_anew(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    payout = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"
    async with door_to(server, alice, tmp_path):
        pass
    async with door_to(server, alice, tmp_path, payout=payout) as door:
        assert door.api_key == "key-2"
    assert server.enrolments[1].payout == payout


async def test_another_swarm_enrols_anew(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    server.network_id = "network-two"
    async with door_to(server, alice, tmp_path) as door:
        assert door.api_key == "key-2"


async def test_a_swarm_that_does_not_admit_us_says_why(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    server.refuse["/v1/enrolments"] = (403, "invite_invalid")
    with pytest.raises(ApiError, match="invite_invalid") as caught:
        async with door_to(server, alice, tmp_path):
            pass
    assert (caught.value.code, caught.value.status) == ("invite_invalid", 403)


async def test_no_door_at_all_is_said_so(alice: Identity, tmp_path: Path, mock_clock: MockClock) -> None:
    mock_clock.rate = 50.0
    nowhere = JoinLink(url="http://127.0.0.1:9")
    with pytest.raises(ApiUnreachable, match="127\\.0\\.0\\.1:9"):
        async with open_api_client(nowhere, alice, HELLO, directory=tmp_path):
            pass


async def test_a_door_that_is_slow_to_admit_us_is_waited_for(
    server: StubServer, alice: Identity, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.api.enrolment.JOIN_TIMEOUT_S", 0.0)  # it is over before the door has answered
    async with door_to(server, alice, tmp_path) as door:
        assert door.api_key == "key-1"


class Once(dict[str, Any]):
    """Answers, each for one request."""

    def __getitem__(self, path: str) -> Any:
        return self.pop(path)


async def test_a_door_that_is_too_busy_for_our_first_attempt_gets_a_second(
    server: StubServer, alice: Identity, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.api.enrolment.JOIN_TIMEOUT_S", 0.0)
    server.refuse = Once({"/settings": (503, "busy")})
    async with door_to(server, alice, tmp_path) as door:
        assert door.api_key == "key-1"


async def test_a_member_starts_with_the_door_down_and_finds_it_later(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    server.refuse["/settings"] = (503, "shutting_down")
    server.refuse["/v1/session"] = (503, "shutting_down")

    async with door_to(server, alice, tmp_path) as door:
        assert not door.connected
        server.refuse.clear()
        assert await door.poll(turn()) == PollResponse(n=1)


# ── trust ─────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_settings_of_another_key_than_the_links_are_refused(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    link = server.link()
    server.seed = b"\7" * 32
    with pytest.raises(UntrustedSettings):
        async with door_to(server, alice, tmp_path, link=link):
            pass
    assert server.enrolments == []


@pytest.mark.parametrize("upgrades", [True, False])
@pytest.mark.parametrize("with_key", [True, False])
@pytest.mark.parametrize("repeats", [True, False])
async def test_our_key_goes_to_no_address_that_our_swarm_does_not_name_even_if_it_repeats_its_settings(
    server: StubServer, alice: Identity, tmp_path: Path, *, upgrades: bool, with_key: bool, repeats: bool
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    async with open_stub_server() as stranger:
        stranger.upgrades = upgrades
        stranger.canned_responses["/settings"] = (200, server.settings() if repeats else b"<html>welcome</html>")
        link = JoinLink(url=stranger.url, key_id=server.key_id if with_key else None)
        async with door_to(server, alice, tmp_path, link=link) as door:
            await door.wait_joined()
            assert door.url == server.url
            assert await door.poll(turn()) == PollResponse(n=1)
            await door.robots("http://site")

            server.refuse["/v1/session"] = server.refuse["/settings"] = (503, "shutting_down")
            await server.sessions[0].aclose(1001)
            asked = len(stranger.requested_paths)
            await stranger.until(
                lambda: len(stranger.requested_paths) > asked
            )  # it is asked who it is, and told nothing
            server.refuse.clear()
            assert await door.poll(turn(2)) == PollResponse(n=2)
        assert stranger.received_keys == set()
        assert set(stranger.requested_paths) == {"/settings"}


async def test_a_door_that_moved_to_where_it_is_not_named_is_enrolled_at_anew_and_known_from_then_on(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    server.refuse["/settings"] = (503, "shutting_down")
    async with open_stub_server() as moved:
        moved.seed, moved.keys, moved.enrolments = server.seed, server.keys, server.enrolments
        moved.lists_itself, moved.root_urls = False, (server.url,)
        for n in (1, 2):
            async with door_to(moved, alice, tmp_path) as door:
                assert await door.poll(turn(n)) == PollResponse(n=n)
                assert door.url == moved.url
        assert len(moved.enrolments) == 2
        assert moved.received_keys == {"key-2"}


async def test_the_door_that_gave_our_key_need_not_be_named(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    server.lists_itself = False
    async with door_to(server, alice, tmp_path):
        pass
    server.refuse["/settings"] = (503, "shutting_down")
    async with door_to(server, alice, tmp_path) as door:
        assert await door.poll(turn()) == PollResponse(n=1)
    assert len(server.enrolments) == 1


@pytest.mark.parametrize("named", [True, False])
async def test_a_membership_of_an_earlier_version_is_for_named_doors_alone(
    server: StubServer, alice: Identity, tmp_path: Path, *, named: bool
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    kept = tmp_path / "membership.json"
    membership = msgspec.json.decode(kept.read_bytes())
    assert membership.pop("url") == server.url
    kept.write_bytes(msgspec.json.encode(membership))
    server.lists_itself = named
    server.received_keys.clear()
    async with door_to(server, alice, tmp_path) as door:
        assert await door.poll(turn()) == PollResponse(n=1)
    assert server.received_keys == ({"key-1"} if named else {"key-2"})


async def test_nothing_was_joined_while_no_door_has_taken_us(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    server.refuse["/settings"] = server.refuse["/v1/session"] = (503, "shutting_down")
    async with door_to(server, alice, tmp_path) as door, trio.open_nursery() as nursery:
        joined: list[str] = []

        async def tell() -> None:
            await door.wait_joined()
            joined.append(door.url)

        nursery.start_soon(tell)
        await server.until(lambda: server.requested_paths.count("/v1/session") > 2)
        assert joined == []
        server.refuse.clear()
    assert joined == [server.url]


async def test_settings_that_were_changed_on_the_way_are_refused(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    server.tamper = True
    with pytest.raises(UntrustedSettings):
        async with door_to(server, alice, tmp_path):
            pass


async def test_without_a_key_in_the_link_the_first_root_is_trusted_and_a_changed_one_refused(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path, link=server.link(with_key=False)):
        pass
    server.seed = b"\7" * 32

    with pytest.raises(UntrustedSettings):
        async with door_to(server, alice, tmp_path, link=server.link(with_key=False)):
            pass
    assert len(server.enrolments) == 1


# ── the session ───────────────────────────────────────────────────────────────────────────────────────────────────


async def test_a_turn_is_answered(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path) as door:
        assert await door.poll(turn(1)) == PollResponse(n=1)
        assert await door.poll(turn(2)) == PollResponse(n=2)
    assert [one.n for one in server.polls] == [1, 2]


async def test_leaving_says_goodbye(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path) as door:
        await door.poll(turn())
    await server.until(lambda: server.closed == [1000])


async def test_a_late_answer_is_not_taken_for_another_turns(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async def late() -> None:
        await server.until(lambda: bool(server.polls))
        await server.sessions[0].send_message(frame(frame="turn", n=1))
        await server.sessions[0].send_message(frame(frame="turn", n=2, live_workers=7))

    server.on_poll = lambda _: None
    async with door_to(server, alice, tmp_path) as door, trio.open_nursery() as nursery:
        nursery.start_soon(late)
        assert await door.poll(turn(2)) == PollResponse(n=2, live_workers=7)


async def test_a_refused_turn_is_a_value(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    server.on_poll = lambda one: frame(frame="refused", n=one.n, error={"code": "rate_limited", "message": "slower"})
    async with door_to(server, alice, tmp_path) as door:
        refused = await door.poll(turn())
    assert isinstance(refused, PollRejected)
    assert refused.error.code == "rate_limited"


async def test_what_the_door_says_first_arrives(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path) as door:
        await door.poll(turn())
        for pushed in (
            frame(frame="nudge", added_in_a_later_version=1),
            frame(frame="cancel", tasks=["a"]),
            frame(frame="pause", reason="why"),
        ):
            await server.sessions[0].send_message(pushed)
        assert [await door.pushes.receive() for _ in range(4)] == [
            WakeUpPush(),  # of our own: a session was opened
            WakeUpPush(),
            CancelPush(tasks=("a",)),
            PausePush(reason="why"),
        ]


async def test_a_flood_of_pushes_costs_no_turn(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path) as door:
        await door.poll(turn(1))
        for _ in range(1_000):
            await server.sessions[0].send_message(frame(frame="nudge"))
        assert await door.poll(turn(2)) == PollResponse(n=2)


async def test_a_lost_session_is_opened_again_and_the_turn_can_be_repeated(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path) as door:
        await door.poll(turn(1))
        server.on_poll = lambda _: None

        async def cut() -> None:
            await server.until(lambda: len(server.polls) == 2)
            server.on_poll = lambda one: PollResponse(n=one.n)
            await server.sessions[0].aclose(1001)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cut)
            with pytest.raises(ApiUnreachable):
                await door.poll(turn(2))
        assert await door.poll(turn(2)) == PollResponse(n=2)
        assert door.sessions == 2


async def test_blocks_go_ahead_of_their_turn_where_the_door_takes_them(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    server.accepts_blocks = True
    blocks = [(raw_cid(b"tea"), b"tea"), (raw_cid(b"milk"), b"milk")]
    async with door_to(server, alice, tmp_path) as door:
        await door.poll(turn(1))
        assert await door.send_blocks(lambda: blocks, size_bytes=7)
        await door.poll(turn(2))
        assert server.blocks == blocks
        assert not await door.send_blocks(lambda: blocks, size_bytes=MAX_SENT_BYTES + 1)


async def test_an_earlier_door_is_sent_turns_alone(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path) as door:
        await door.poll(turn(1))
        assert not await door.send_blocks(lambda: [(raw_cid(b"tea"), b"tea")], size_bytes=3)
        assert await door.poll(turn(2)) == PollResponse(n=2)


async def test_after_a_session_that_broke_under_blocks_they_are_uploaded(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    server.accepts_blocks = True
    async with door_to(server, alice, tmp_path) as door:
        await door.poll(turn(1))
        assert await door.send_blocks(lambda: [(raw_cid(b"tea"), b"tea")], size_bytes=3)
        await server.sessions[0].aclose(1001)
        await server.until(lambda: len(server.sessions) == 2)
        await door.poll(turn(2))
        assert not await door.send_blocks(lambda: [(raw_cid(b"tea"), b"tea")], size_bytes=3)


async def test_a_door_that_answered_is_soon_tried_again_however_short_its_sessions_are(
    server: StubServer, alice: Identity, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ApiClient, "_waits", lambda _: iter((0.0, 0.0, 3_600.0)))
    async with door_to(server, alice, tmp_path) as door:
        for number in range(1, 5):
            await door.poll(turn(number))
            await server.sessions[-1].aclose(1001)
            await server.until(lambda number=number: len(server.sessions) > number)


async def test_an_answer_that_cannot_be_understood_ends_the_session_and_not_the_worker(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path) as door:
        server.on_poll = lambda _: b"{nonsense"
        with pytest.raises(ApiUnreachable, match="understood"):
            await door.poll(turn())
        server.on_poll = lambda one: PollResponse(n=one.n)
        assert await door.poll(turn()) == PollResponse(n=1)


@pytest.mark.parametrize(
    ("status", "refusal"), [(401, "key_revoked"), (403, "forbidden"), (400, "version_unsupported")]
)
async def test_a_worker_that_is_turned_away_for_good_ends(
    server: StubServer, alice: Identity, tmp_path: Path, status: int, refusal: str
) -> None:
    server.refuse["/v1/session"] = (status, refusal)
    with pytest.raises(ApiError) as caught:
        async with door_to(server, alice, tmp_path) as door:
            await door.poll(turn())
    assert caught.value.code == refusal


async def test_a_key_that_is_revoked_during_a_session_ends_it(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    with pytest.raises(ApiError) as caught:  # noqa: PT012 -- it is raised where the block is left
        async with door_to(server, alice, tmp_path) as door:
            await door.poll(turn())
            await server.sessions[0].aclose(4001, "key_revoked: it sends broken results")
            await trio.sleep_forever()
    assert caught.value.code == "key_revoked"
    assert str(caught.value).endswith("key: it sends broken results")


async def test_a_root_that_has_forgotten_a_worker_is_told_its_signing_key_again(
    server: StubServer, alice: Identity, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(signing_key, "LOOK_EVERY_S", 0.01)
    server.signature_agent = "https://bots.example"
    server.canned_responses["/v1/signing-key"] = 200, frame(data={})
    async with door_to(server, alice, tmp_path) as door, trio.open_nursery() as nursery:
        nursery.start_soon(signing_key.keep_published, alice, door)
        await server.until(lambda: server.requested_paths.count("/v1/signing-key") == 1)
        server.keys.clear()  # an earlier backup of the ledger was restored
        assert await door.check_key()
        await server.until(lambda: server.requested_paths.count("/v1/signing-key") >= 2)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("upgrades", [True, False])
async def test_a_worker_that_was_revoked_and_admitted_again_enrols_again_when_it_starts(
    server: StubServer, alice: Identity, tmp_path: Path, *, upgrades: bool
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    server.upgrades = upgrades
    server.revoke()
    async with door_to(server, alice, tmp_path) as door:
        assert await door.poll(turn()) == PollResponse(n=1)
        assert door.api_key == "key-2"
    first, again = server.enrolments
    assert (again.invite, again.address, again.instance) == ("sesame", first.address, first.instance)
    async with door_to(server, alice, tmp_path) as door:  # the new key was kept
        await door.poll(turn(2))
    assert len(server.enrolments) == 2


@pytest.mark.parametrize("upgrades", [True, False])
@pytest.mark.parametrize(
    ("refusal", "said"),
    [((401, "key_revoked"), "no: key_revoked"), ((403, "invite_invalid"), "no: key_revoked.* no: invite_invalid")],
)
async def test_a_revoked_worker_that_is_not_enrolled_again_ends_as_revoked_and_keeps_what_it_has(
    server: StubServer, alice: Identity, tmp_path: Path, refusal: tuple[int, str], said: str, *, upgrades: bool
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    kept = (tmp_path / "membership.json").read_bytes()
    server.upgrades = upgrades
    server.revoke()
    server.refuse["/v1/enrolments"] = refusal
    with pytest.raises(ApiError, match=said) as caught:
        async with door_to(server, alice, tmp_path):
            await trio.sleep_forever()
    assert caught.value.code == "key_revoked"
    assert (tmp_path / "membership.json").read_bytes() == kept


async def test_a_door_that_admits_us_and_refuses_each_key_is_left_after_one_enrolment(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    server.refuse["/v1/session"] = (401, "key_revoked")
    with pytest.raises(ApiError, match="key_revoked"):
        async with door_to(server, alice, tmp_path):
            await trio.sleep_forever()
    assert len(server.enrolments) == 2


async def test_an_enrolment_that_has_to_wait_does_not_end_a_worker_that_was_admitted_again(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    server.revoke()
    server.canned_responses = Once({"/v1/enrolments": BUSY})
    async with door_to(server, alice, tmp_path) as door:
        assert await door.poll(turn()) == PollResponse(n=1)


@pytest.mark.parametrize("enrolment", [BUSY, PROXYS])
async def test_a_key_that_is_refused_is_not_used_while_no_other_one_is_to_be_had(
    server: StubServer, alice: Identity, tmp_path: Path, enrolment: tuple[int, bytes]
) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    server.revoke()
    server.upgrades = False
    server.canned_responses = Once({"/v1/session": PROXYS, "/v1/enrolments": enrolment})
    async with door_to(server, alice, tmp_path) as door:
        await door.wait_joined()
        assert door.api_key == "key-2"
        assert await door.poll(turn()) == PollResponse(n=1)


async def test_a_door_that_is_busy_says_nothing_of_our_key(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path):
        pass
    server.revoke()
    server.upgrades = False
    server.canned_responses = Once({"/v1/session": PROXYS, "/v1/robots": BUSY})
    async with door_to(server, alice, tmp_path) as door:
        assert await door.poll(turn()) == PollResponse(n=1)


def pop_from(server: StubServer, directory: Path) -> None:
    """Open the door as a queue, ask it for a task once, and close it."""
    with open_api_queue(format_join_link(server.link()), key=None, worker=directory, kinds=["noop"]) as queue:
        assert queue.pop() is None


@pytest.mark.parametrize("enrolment", [BUSY, PROXYS])
async def test_a_queue_whose_worker_has_to_wait_for_another_key_is_opened_with_that(
    server: StubServer, tmp_path: Path, enrolment: tuple[int, bytes]
) -> None:
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    server.revoke()
    server.canned_responses = Once({"/v1/enrolments": enrolment})
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    assert len(server.enrolments) == 2


async def test_a_queue_whose_worker_gets_no_key_that_is_taken_is_not_opened(server: StubServer, tmp_path: Path) -> None:
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    server.revoke()
    hours = {"code": "rate_limited", "message": "no more today", "retry_after_s": 7200}
    server.canned_responses["/v1/enrolments"] = (429, frame(error=hours))
    with trio.fail_after(TEST_TIMEOUT_S), pytest.raises(ApiUnreachable, match=r"doesn't take .* no more today"):
        await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")


async def test_the_queue_of_a_member_is_opened_while_its_door_is_away(server: StubServer, tmp_path: Path) -> None:
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    server.refuse["/settings"] = server.refuse["/v1/robots"] = (503, "shutting_down")
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")


@pytest.mark.parametrize("lost", ["revoke", "forget"])
async def test_the_worker_of_a_queue_enrols_again_when_it_is_opened(
    server: StubServer, tmp_path: Path, lost: str
) -> None:
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    if lost == "revoke":
        server.revoke()
    else:
        server.keys.clear()
    for _ in range(2):
        await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    assert len(server.enrolments) == 2


async def test_a_root_that_forgot_our_key_gets_a_new_enrolment(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with door_to(server, alice, tmp_path) as door:
        await door.poll(turn(1))
        server.keys.clear()
        await server.sessions[0].aclose(1001)
        await server.until(lambda: len(server.sessions) == 2)
        assert await door.poll(turn(2)) == PollResponse(n=2)
        assert door.api_key == "key-2"


async def test_a_changed_root_is_refused_at_a_reconnection_too(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    with pytest.raises(UntrustedSettings):  # noqa: PT012 -- it is raised where the block is left
        async with door_to(server, alice, tmp_path, link=server.link(with_key=False)) as door:
            await door.poll(turn())
            server.seed = b"\7" * 32
            await server.sessions[0].aclose(1001)
            await trio.sleep_forever()


async def test_another_door_of_the_settings_is_used_when_the_first_is_down(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with open_stub_server() as second:
        second.seed, second.keys = server.seed, server.keys
        server.root_urls = (second.url,)
        async with door_to(server, alice, tmp_path) as door:
            await door.poll(turn(1))
            for path in ("/v1/session", "/settings"):
                server.refuse[path] = (503, "shutting_down")
            await server.sessions[0].aclose(1001)
            await second.until(lambda: len(second.sessions) == 1)
            assert await door.poll(turn(2)) == PollResponse(n=2)
            assert door.url == second.url


async def test_a_root_that_was_restored_elsewhere_is_followed_and_its_old_copy_refused(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with open_stub_server() as restored:
        restored.seed, restored.term = server.seed, 1
        news = Announcement(v=1, root=alice.peer_id, epoch=1, seq=1, door=restored.url, term=restored.term)
        async with door_to(server, alice, tmp_path) as door:
            await door.poll(turn())
            door.on_announcement(news)
            await restored.until(lambda: len(restored.sessions) == 1)
            await door.poll(turn(2))
        server.requested_paths.clear()
        async with door_to(server, alice, tmp_path) as door:  # by its old link
            await door.poll(turn(3))
            assert door.url == restored.url
    assert "/v1/session" not in server.requested_paths


async def test_a_door_that_asked_to_be_left_alone_is_whatever_gossip_says(
    server: StubServer, alice: Identity, tmp_path: Path, mock_clock: MockClock
) -> None:
    mock_clock.rate = 1.0
    news = Announcement(v=1, root=alice.peer_id, epoch=1, seq=1, door=server.url)
    later = {"code": "rate_limited", "message": "too many workers", "retry_after_s": 100.0}
    async with door_to(server, alice, tmp_path) as door:
        await door.poll(turn())
        server.canned_responses["/v1/session"] = (429, frame(error=later))
        server.requested_paths.clear()
        await server.sessions[0].aclose(1001)
        await server.until(lambda: "/v1/session" in server.requested_paths)
        began = trio.current_time()
        mock_clock.rate = 20.0
        while trio.current_time() < began + 60.0:
            door.on_announcement(news)
            await trio.sleep(1.0)
        assert server.requested_paths.count("/v1/session") == 1


async def test_a_frozen_door_is_noticed_and_said_so(alice: Identity, tmp_path: Path, mock_clock: MockClock) -> None:
    mock_clock.rate = 1.0
    async with open_stub_server() as server, door_to(server, alice, tmp_path) as door:
        await door.poll(turn(1))
        server.on_poll = lambda _: None  # its reader goes on answering pings; the turn is what isn't answered
        mock_clock.rate = 100.0
        with capture_logs() as logs:
            with pytest.raises(ApiUnreachable, match="in time"):
                await door.poll(turn(2))
            mock_clock.rate = 1.0
            await server.until(lambda: len(server.sessions) == 2)
        (lost,) = (entry["reason"] for entry in logs if entry["event"] == "session_lost")
        assert lost.endswith("no answer to a turn in time")


async def test_where_websockets_do_not_pass_turns_go_by_post(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    server.upgrades = False
    async with door_to(server, alice, tmp_path) as door:
        assert await door.poll(turn()) == PollResponse(n=1)
        assert door.connected
    assert [one.n for one in server.posted] == [1]


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (200, b""),
        (200, b"<html>welcome</html>"),
        (200, b'{"data":[]}'),
        (200, b'{"data":{"frame":"turn","n":-1}}'),
        (200, b'{"data":{"frame":"turn","n":2,"grants":[{"fence":1e400}]}}'),
        (302, b""),
        (308, b""),
        (500, b'{"error":{"code":7}}'),
    ],
)
async def test_a_posted_turn_whose_answer_makes_no_sense_is_unanswered_and_the_worker_goes_on(
    server: StubServer, alice: Identity, tmp_path: Path, status: int, body: bytes
) -> None:
    server.upgrades = False
    async with door_to(server, alice, tmp_path) as door:
        assert await door.poll(turn(1)) == PollResponse(n=1)
        for path in ("/v1/turns", "/v1/robots"):
            server.canned_responses[path] = (status, body)
        with pytest.raises(ApiUnreachable):
            await door.poll(turn(2))
        with pytest.raises(ApiUnreachable):
            await door.robots("http://site")
        server.canned_responses.clear()
        assert await door.poll(turn(2)) == PollResponse(n=2)


async def test_an_impostor_among_the_doors_keeps_nobody_from_the_root(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with open_stub_server() as impostor:
        impostor.network_id = server.network_id
        link = JoinLink(url=impostor.url, invite="sesame", key_id=server.key_id)
        server.root_urls = ()
        async with door_to(server, alice, tmp_path):
            pass  # a member now, who knows where the root's door is
        async with door_to(server, alice, tmp_path) as door:
            door._link = link
            door.url = impostor.url
            await door.fetch_settings()
            assert door.url == server.url
            server.canned_responses["/settings"] = (503, b"")  # the root is away for a moment
            with pytest.raises(ApiUnreachable):
                await door.fetch_settings()


@given(st.binary(max_size=200) | st.text(max_size=200).map(str.encode))
def test_any_bytes_of_a_door_are_a_frame_or_malformed(sent: bytes) -> None:
    with contextlib.suppress(MalformedInput):
        decode(sent, Frame)  # type: ignore[arg-type]


# ── calls ─────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_robots_are_asked_for_with_the_key(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path) as door:
        answer = await door.robots("http://site")
        assert (answer.origin, answer.fresh_s) == ("http://site", 60.0)
        server.refuse["/v1/robots"] = (503, "robots_unavailable")
        with pytest.raises(ApiError) as caught:
            await door.robots("http://site")
    assert caught.value.code == "robots_unavailable"


async def test_an_answer_of_something_else_is_no_doors(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with door_to(server, alice, tmp_path) as door:
        door.url = f"{server.url}/elsewhere"
        with pytest.raises(ApiUnreachable, match="404"):
            await door.robots("http://site")


# ── TLS ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def make_certificate(directory: Path) -> tuple[Path, ssl.SSLContext]:
    """A certificate for the loopback that signs itself."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import NameOID

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "127.0.0.1")])
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), True)
        .sign(key, hashes.SHA256())
    )
    chain, private = directory / "chain.pem", directory / "key.pem"
    chain.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    private.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(chain, private)
    return chain, context


async def test_tls_with_an_own_certificate_works_where_it_is_trusted(alice: Identity, tmp_path: Path) -> None:
    chain, context = make_certificate(tmp_path)
    trusted = trust_certificates(chain)
    async with open_stub_server(tls=context) as server, door_to(server, alice, tmp_path, tls=trusted) as door:
        assert await door.poll(turn()) == PollResponse(n=1)


async def test_a_certificate_that_is_not_trusted_is_said_so_at_once(alice: Identity, tmp_path: Path) -> None:
    _, context = make_certificate(tmp_path)
    async with open_stub_server(tls=context) as server:
        with pytest.raises(ApiUnreachable, match="certificate isn't trusted") as caught:
            async with door_to(server, alice, tmp_path):
                pass
    assert "--ca-file" in (caught.value.hint or "")


async def test_a_door_without_tls_is_said_so_at_once(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    with FakeApi().served() as url:
        link = JoinLink(url=url.replace("http://", "https://"))
        with pytest.raises(ApiUnreachable, match="it speaks plain HTTP, not HTTPS") as caught:
            async with door_to(server, alice, tmp_path, link=link):
                pass
    assert caught.value.hint == f"try {url}"


async def test_a_certificate_that_is_not_trusted_any_more_does_not_hang_the_session(
    alice: Identity, tmp_path: Path
) -> None:
    from swarm.api.session import run_session

    _, context = make_certificate(tmp_path)
    async with open_stub_server(tls=context) as server:
        with trio.fail_after(TEST_TIMEOUT_S), pytest.raises(ApiUnreachable, match="certificate isn't trusted"):
            await run_session(server.url, "key", tls=trust_certificates(), push=lambda _: None, opened=lambda _: None)
