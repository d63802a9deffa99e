"""The worker's API client, tested against a stub root on loopback."""

from __future__ import annotations

import contextlib
import datetime
import ipaddress
import math
import random
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs
from trio.testing import MockClock

from harness.patience import TEST_TIMEOUT_S
from swarm.apps.crawler.worker import signing_key
from swarm.apps.crawler.worker.robots import fetch_rules
from swarm.errors import ApiError, ApiUnreachable, MalformedInput, UntrustedSettings
from swarm.ipfs.bundle import BUNDLE_PREFIX
from swarm.protocol.identity import Identity, open_identity
from swarm.protocol.poll import CancelPush, Frame, PausePush, PollRejected, PollRequest, PollResponse, WakeUpPush
from swarm.protocol.signing import JoinLink, format_join_link
from swarm.queue.api_queue import open_api_queue
from swarm.system.net.certificates import trust_certificates
from swarm.wire import Announcement, Hello, decode
from swarm.worker.api.calls import call
from swarm.worker.api.connection import MAX_SENT_BYTES, Connection, open_connection
from swarm.worker.api.enrolment import Member
from swarm.worker.api.trust import RootTrust
from tests.fake_api import FakeApi
from tests.swarm.api_server import StubServer, frame, open_stub_server

BUNDLE = BUNDLE_PREFIX + b"tea"
HELLO = Hello(version="0.1.0", kinds={"noop": "1"})
BUSY = (429, frame(error={"code": "rate_limited", "message": "later", "retry_after_s": 0.01}))
BAD_GATEWAY = (502, b"<html>Bad Gateway</html>")


@pytest.fixture(scope="module")
def alice(tmp_path_factory: pytest.TempPathFactory) -> Any:
    with open_identity(tmp_path_factory.mktemp("keys") / "alice") as identity:
        yield identity


@pytest.fixture
async def server() -> AsyncIterator[StubServer]:
    async with open_stub_server() as opened:
        yield opened


@asynccontextmanager
async def connect(
    server: StubServer, alice: Identity, directory: Path, *, link: JoinLink | None = None, **options: Any
) -> AsyncIterator[Connection]:
    async with open_connection(
        link or server.link(), alice, HELLO, directory=directory, rng=random.Random(1), **options
    ) as connection:
        sped_up = isinstance(trio.lowlevel.current_clock(), MockClock)  # with a mock clock, rely on pytest's timeout
        with trio.fail_after(math.inf if sped_up else TEST_TIMEOUT_S):
            yield connection


def poll_request(n: int = 1) -> PollRequest:
    return PollRequest(boot="boot-one", n=n, free=1)


# ── joining ───────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_new_worker_enrols_with_both_keys_and_invite(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        assert connection.member.api_key == "key-1"
        assert connection.member.settings.swarm.name == "test"

    (enrolment,) = server.enrolments
    assert server.enrolment_errors == [None]
    assert (enrolment.invite, enrolment.address, enrolment.payout) == ("sesame", alice.address, alice.address)
    assert enrolment.hello == HELLO


async def test_enrolled_worker_does_not_enrol_again(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    for _ in range(2):
        async with connect(server, alice, tmp_path) as connection:
            await connection.poll(poll_request())
    assert len(server.enrolments) == 1


async def test_api_key_file_is_private(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path):
        saved = [path for path in tmp_path.iterdir() if b"key-1" in path.read_bytes()]  # noqa: ASYNC240
    assert [(path.name, path.stat().st_mode & 0o777) for path in saved] == [("membership.json", 0o600)]


async def test_new_payout_address_triggers_enrolment(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    payout = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"
    async with connect(server, alice, tmp_path):
        pass
    async with connect(server, alice, tmp_path, payout=payout) as connection:
        assert connection.member.api_key == "key-2"
    assert server.enrolments[1].payout == payout


async def test_new_swarm_triggers_enrolment(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path):
        pass
    server.network_id = "network-two"
    async with connect(server, alice, tmp_path) as connection:
        assert connection.member.api_key == "key-2"


async def test_rejected_enrolment_raises_error_code(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    server.refuse["/v1/enrolments"] = (403, "invite_invalid")
    with pytest.raises(ApiError, match="invite_invalid") as caught:
        async with connect(server, alice, tmp_path):
            pass
    assert (caught.value.code, caught.value.status) == ("invite_invalid", 403)


async def test_unreachable_root_raises(alice: Identity, tmp_path: Path, mock_clock: MockClock) -> None:
    mock_clock.rate = 50.0
    nowhere = JoinLink(url="http://127.0.0.1:9")
    with pytest.raises(ApiUnreachable, match="127\\.0\\.0\\.1:9") as excinfo:
        async with open_connection(nowhere, alice, HELLO, directory=tmp_path):
            pass
    assert "the root may also be restarting" in excinfo.value.hint


async def test_slow_enrolment_may_exceed_join_timeout(
    server: StubServer, alice: Identity, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.worker.api.enrolment.JOIN_TIMEOUT_S", 0.0)  # expires before the root responds
    async with connect(server, alice, tmp_path) as connection:
        assert connection.member.api_key == "key-1"


class Once(dict[str, Any]):
    """A mapping whose responses are each used once."""

    def __getitem__(self, path: str) -> Any:
        return self.pop(path)


async def test_join_is_attempted_at_least_twice(
    server: StubServer, alice: Identity, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.worker.api.enrolment.JOIN_TIMEOUT_S", 0.0)
    server.refuse = Once({"/settings": (503, "busy")})
    async with connect(server, alice, tmp_path) as connection:
        assert connection.member.api_key == "key-1"


@pytest.mark.parametrize("path", ["/settings", "/v1/enrolments"])
async def test_joining_worker_waits_for_a_busy_root(
    server: StubServer, alice: Identity, tmp_path: Path, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.worker.api.enrolment.JOIN_TIMEOUT_S", 0.0)
    monkeypatch.setattr("swarm.worker.api.enrolment.MIN_JOIN_ATTEMPTS", 1)
    server.canned_responses = Once({path: BUSY})
    async with connect(server, alice, tmp_path) as connection:
        assert connection.member.api_key == "key-1"
    assert not server.canned_responses


async def test_enrolled_worker_starts_while_root_is_down(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path):
        pass
    server.refuse["/settings"] = (503, "shutting_down")
    server.refuse["/v1/session"] = (503, "shutting_down")

    async with connect(server, alice, tmp_path) as connection:
        assert not connection.connected
        server.refuse.clear()
        assert await connection.poll(poll_request()) == PollResponse(n=1)


# ── trust ─────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_settings_signed_by_other_key_are_rejected(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    link = server.link()
    server.seed = b"\7" * 32
    with pytest.raises(UntrustedSettings):
        async with connect(server, alice, tmp_path, link=link):
            pass
    assert server.enrolments == []


@pytest.mark.parametrize("upgrades", [True, False])
@pytest.mark.parametrize("with_key", [True, False])
@pytest.mark.parametrize("repeats", [True, False])
async def test_key_is_not_sent_to_unlisted_url_even_if_it_replays_settings(
    server: StubServer, alice: Identity, tmp_path: Path, *, upgrades: bool, with_key: bool, repeats: bool
) -> None:
    async with connect(server, alice, tmp_path):
        pass
    async with open_stub_server() as stranger:
        stranger.upgrades = upgrades
        stranger.canned_responses["/settings"] = (200, server.settings() if repeats else b"<html>welcome</html>")
        link = JoinLink(url=stranger.url, key_id=server.key_id if with_key else None)
        async with connect(server, alice, tmp_path, link=link) as connection:
            await connection.wait_joined()
            assert connection.member.url == server.url
            assert await connection.poll(poll_request()) == PollResponse(n=1)
            await fetch_rules(connection.api, "http://site")

            server.refuse["/v1/session"] = server.refuse["/settings"] = (503, "shutting_down")
            await server.sessions[0].aclose(1001)
            request_count = len(stranger.requested_paths)
            await stranger.until(
                lambda: len(stranger.requested_paths) > request_count
            )  # only its settings are requested
            server.refuse.clear()
            assert await connection.poll(poll_request(2)) == PollResponse(n=2)
        assert stranger.received_keys == set()
        assert set(stranger.requested_paths) == {"/settings"}


async def test_worker_enrols_once_at_unlisted_url_of_moved_root(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with connect(server, alice, tmp_path):
        pass
    server.refuse["/settings"] = (503, "shutting_down")
    async with open_stub_server() as moved:
        moved.seed, moved.keys, moved.enrolments = server.seed, server.keys, server.enrolments
        moved.lists_itself, moved.root_urls = False, (server.url,)
        for n in (1, 2):
            async with connect(moved, alice, tmp_path) as connection:
                assert await connection.poll(poll_request(n)) == PollResponse(n=n)
                assert connection.member.url == moved.url
        assert len(moved.enrolments) == 2
        assert moved.received_keys == {"key-2"}


async def test_silent_url_does_not_delay_the_next_one(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    with trio.socket.socket() as silent:  # it accepts connections, and never responds
        await silent.bind(("127.0.0.1", 0))
        silent.listen()
        server.root_urls = (f"http://127.0.0.1:{silent.getsockname()[1]}",)
        async with connect(server, alice, tmp_path) as connection:
            await connection.wait_joined()
            connection.member.url = server.root_urls[0]
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("swarm.worker.api.enrolment.call", partial(call, timeout_s=math.inf))
                assert await connection.member.fetch_settings() == connection.member.url == server.url


async def test_worker_notices_another_swarm_at_its_url(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    server.root_urls = ("http://127.0.0.1:9",)
    async with connect(server, alice, tmp_path) as connection:
        seed, server.seed = server.seed, b"\7" * 32
        with pytest.raises(ApiUnreachable):
            await connection.member.fetch_settings()
        assert connection.member.foreign_url == server.url
        server.seed = seed
        await connection.member.fetch_settings()
        assert connection.member.foreign_url is None


async def test_worker_saves_the_listed_url_of_a_new_link(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path):
        pass
    async with open_stub_server() as moved:
        moved.seed, moved.keys = server.seed, server.keys
        async with connect(moved, alice, tmp_path):
            pass
        assert msgspec.json.decode((tmp_path / "membership.json").read_bytes())["url"] == moved.url
        assert not moved.enrolments


async def test_issuer_url_is_trusted_without_being_listed(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    server.lists_itself = False
    async with connect(server, alice, tmp_path):
        pass
    server.refuse["/settings"] = (503, "shutting_down")
    async with connect(server, alice, tmp_path) as connection:
        assert await connection.poll(poll_request()) == PollResponse(n=1)
    assert len(server.enrolments) == 1


@pytest.mark.parametrize("named", [True, False])
async def test_legacy_membership_is_used_only_for_listed_urls(
    server: StubServer, alice: Identity, tmp_path: Path, *, named: bool
) -> None:
    async with connect(server, alice, tmp_path):
        pass
    saved = tmp_path / "membership.json"
    membership = msgspec.json.decode(saved.read_bytes())
    assert membership.pop("url") == server.url
    saved.write_bytes(msgspec.json.encode(membership))
    server.lists_itself = named
    server.received_keys.clear()
    async with connect(server, alice, tmp_path) as connection:
        assert await connection.poll(poll_request()) == PollResponse(n=1)
    assert server.received_keys == ({"key-1"} if named else {"key-2"})


async def test_wait_joined_blocks_until_session_opens(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path):
        pass
    server.refuse["/settings"] = server.refuse["/v1/session"] = (503, "shutting_down")
    async with connect(server, alice, tmp_path) as connection, trio.open_nursery() as nursery:
        joined: list[str] = []

        async def record_join() -> None:
            await connection.wait_joined()
            joined.append(connection.member.url)

        nursery.start_soon(record_join)
        await server.until(lambda: server.requested_paths.count("/v1/session") > 2)
        assert joined == []
        server.refuse.clear()
    assert joined == [server.url]


async def test_tampered_settings_are_rejected(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    server.tamper = True
    with pytest.raises(UntrustedSettings):
        async with connect(server, alice, tmp_path):
            pass


async def test_root_key_is_trusted_on_first_use(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path, link=JoinLink(url=server.url)):
        pass
    server.seed = b"\7" * 32

    with pytest.raises(UntrustedSettings):
        async with connect(server, alice, tmp_path, link=server.link(with_key=False)):
            pass
    assert len(server.enrolments) == 1


async def test_invite_is_not_sent_without_a_key_id(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    with pytest.raises(UntrustedSettings, match="its invite was not sent"):
        async with connect(server, alice, tmp_path, link=server.link(with_key=False)):
            pass
    assert server.enrolments == []


# ── the session ───────────────────────────────────────────────────────────────────────────────────────────────────


async def test_poll_returns_response(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        assert await connection.poll(poll_request(1)) == PollResponse(n=1)
        assert await connection.poll(poll_request(2)) == PollResponse(n=2)
    assert [request.n for request in server.polls] == [1, 2]


async def test_exit_closes_websocket_cleanly(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request())
    await server.until(lambda: server.closed == [1000])


async def test_late_response_is_not_matched_to_next_poll(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async def late() -> None:
        await server.until(lambda: bool(server.polls))
        await server.sessions[0].send_message(frame(frame="turn", n=1))
        await server.sessions[0].send_message(frame(frame="turn", n=2, live_workers=7))

    server.on_poll = lambda _: None
    async with connect(server, alice, tmp_path) as connection, trio.open_nursery() as nursery:
        nursery.start_soon(late)
        assert await connection.poll(poll_request(2)) == PollResponse(n=2, live_workers=7)


async def test_rejected_poll_is_returned_not_raised(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    server.on_poll = lambda request: frame(
        frame="refused", n=request.n, error={"code": "rate_limited", "message": "slower"}
    )
    async with connect(server, alice, tmp_path) as connection:
        refused = await connection.poll(poll_request())
    assert isinstance(refused, PollRejected)
    assert refused.error.code == "rate_limited"


async def test_pushes_are_delivered(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request())
        for pushed in (
            frame(frame="nudge", added_in_a_later_version=1),
            frame(frame="cancel", tasks=["a"]),
            frame(frame="pause", reason="why"),
        ):
            await server.sessions[0].send_message(pushed)
        assert [await connection.pushes.receive() for _ in range(4)] == [
            WakeUpPush(),  # generated locally when the session opened
            WakeUpPush(),
            CancelPush(tasks=("a",)),
            PausePush(reason="why"),
        ]


@pytest.mark.slow
async def test_push_flood_does_not_block_polls(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request(1))
        for _ in range(1_000):
            await server.sessions[0].send_message(frame(frame="nudge"))
        assert await connection.poll(poll_request(2)) == PollResponse(n=2)


async def test_poll_can_be_resent_after_reconnect(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request(1))
        server.on_poll = lambda _: None

        async def cut() -> None:
            await server.until(lambda: len(server.polls) == 2)
            server.on_poll = lambda request: PollResponse(n=request.n)
            await server.sessions[0].aclose(1001)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cut)
            with pytest.raises(ApiUnreachable):
                await connection.poll(poll_request(2))
        assert await connection.poll(poll_request(2)) == PollResponse(n=2)
        assert connection.sessions == 2


async def test_blocks_are_sent_over_session(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request(1))
        await connection.send_bundle(BUNDLE, via_session=True)
        await connection.poll(poll_request(2))
        assert "/v1/blocks" not in server.requested_paths

        server.canned_responses["/v1/blocks"] = (200, b'{"data": {}}')
        await connection.send_bundle(BUNDLE + bytes(MAX_SENT_BYTES), via_session=True)
        assert server.bundles == [BUNDLE]
        assert "/v1/blocks" in server.requested_paths


async def test_small_upload_is_held_only_until_its_poll(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request(1))
        stream = connection._session._socket._stream
        await connection.send_bundle(BUNDLE, via_session=True)
        assert stream.getsockopt(trio.socket.IPPROTO_TCP, trio.socket.TCP_CORK)
        await connection.poll(poll_request(2))
        assert not stream.getsockopt(trio.socket.IPPROTO_TCP, trio.socket.TCP_CORK)


async def test_blocks_bypass_session_after_it_broke_during_upload(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request(1))
        await connection.send_bundle(BUNDLE, via_session=True)
        await server.sessions[0].aclose(1001)
        await server.until(lambda: len(server.sessions) == 2)
        await connection.poll(poll_request(2))
        server.canned_responses["/v1/blocks"] = (200, b'{"data": {}}')
        await connection.send_bundle(BUNDLE, via_session=True)
        assert "/v1/blocks" in server.requested_paths


async def test_successful_poll_resets_backoff(
    server: StubServer, alice: Identity, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Member, "retry_delays", lambda _: iter((0.0, 0.0, 3_600.0)))
    async with connect(server, alice, tmp_path) as connection:
        for number in range(1, 5):
            await connection.poll(poll_request(number))
            await server.sessions[-1].aclose(1001)
            await server.until(lambda number=number: len(server.sessions) > number)


async def test_worker_reconnects_after_malformed_response(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        server.on_poll = lambda _: b"{nonsense"
        with pytest.raises(ApiUnreachable, match="invalid message"):
            await connection.poll(poll_request())
        server.on_poll = lambda request: PollResponse(n=request.n)
        assert await connection.poll(poll_request()) == PollResponse(n=1)


@pytest.mark.parametrize(
    ("status", "refusal"), [(401, "key_revoked"), (403, "forbidden"), (400, "version_unsupported")]
)
async def test_permanent_rejection_stops_worker(
    server: StubServer, alice: Identity, tmp_path: Path, status: int, refusal: str
) -> None:
    server.refuse["/v1/session"] = (status, refusal)
    with pytest.raises(ApiError) as caught:
        async with connect(server, alice, tmp_path) as connection:
            await connection.poll(poll_request())
    assert caught.value.code == refusal


async def test_revocation_ends_session(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    with pytest.raises(ApiError) as caught:  # noqa: PT012 -- raised on context exit
        async with connect(server, alice, tmp_path) as connection:
            await connection.poll(poll_request())
            await server.sessions[0].aclose(4001, "key_revoked: it sends broken results")
            await trio.sleep_forever()
    assert caught.value.code == "key_revoked"
    assert str(caught.value).endswith("key: it sends broken results")


async def test_signing_key_is_republished_after_reenrolment(
    server: StubServer, alice: Identity, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(signing_key, "CHECK_INTERVAL_S", 0.01)
    server.signature_agent = "https://bots.example"
    server.canned_responses["/v1/signing-key"] = 200, frame(data={})
    async with connect(server, alice, tmp_path) as connection, trio.open_nursery() as nursery:
        publish, published = signing_key._publish, trio.Semaphore(0)

        async def publish_and_notify(api, signer):
            delay_s = await publish(api, signer)
            published.release()  # cancelling httpx any earlier can cause a ResourceWarning
            return delay_s

        monkeypatch.setattr(signing_key, "_publish", publish_and_notify)
        nursery.start_soon(signing_key.keep_published, alice, connection.api)
        await published.acquire()
        await connection.poll(poll_request())  # a session that opened later would be rejected, and would enrol too
        server.keys.clear()  # an earlier backup of the ledger was restored
        assert await connection.member.check_key()
        await published.acquire()
        nursery.cancel_scope.cancel()
    assert server.requested_paths.count("/v1/signing-key") == 2


@pytest.mark.parametrize("upgrades", [True, False])
async def test_readmitted_worker_enrols_at_startup(
    server: StubServer, alice: Identity, tmp_path: Path, *, upgrades: bool
) -> None:
    async with connect(server, alice, tmp_path):
        pass
    server.upgrades = upgrades
    server.revoke()
    async with connect(server, alice, tmp_path) as connection:
        assert await connection.poll(poll_request()) == PollResponse(n=1)
        assert connection.member.api_key == "key-2"
    first, again = server.enrolments
    assert (again.invite, again.address, again.instance) == ("sesame", first.address, first.instance)
    async with connect(server, alice, tmp_path) as connection:  # the new key was saved
        await connection.poll(poll_request(2))
    assert len(server.enrolments) == 2


@pytest.mark.parametrize("upgrades", [True, False])
@pytest.mark.parametrize(
    ("refusal", "expected"),
    [((401, "key_revoked"), "no: key_revoked"), ((403, "invite_invalid"), "no: key_revoked.* no: invite_invalid")],
)
async def test_failed_reenrolment_reports_revocation_and_keeps_credentials(
    server: StubServer, alice: Identity, tmp_path: Path, refusal: tuple[int, str], expected: str, *, upgrades: bool
) -> None:
    async with connect(server, alice, tmp_path):
        pass
    saved = (tmp_path / "membership.json").read_bytes()
    server.upgrades = upgrades
    server.revoke()
    server.refuse["/v1/enrolments"] = refusal
    with pytest.raises(ApiError, match=expected) as caught:
        async with connect(server, alice, tmp_path):
            await trio.sleep_forever()
    assert caught.value.code == "key_revoked"
    assert (tmp_path / "membership.json").read_bytes() == saved


async def test_worker_stops_if_new_key_is_also_revoked(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path):
        pass
    server.refuse["/v1/session"] = (401, "key_revoked")
    with pytest.raises(ApiError, match="key_revoked"):
        async with connect(server, alice, tmp_path):
            await trio.sleep_forever()
    assert len(server.enrolments) == 2


async def test_rate_limited_reenrolment_is_retried(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path):
        pass
    server.revoke()
    server.canned_responses = Once({"/v1/enrolments": BUSY})
    async with connect(server, alice, tmp_path) as connection:
        assert await connection.poll(poll_request()) == PollResponse(n=1)


@pytest.mark.parametrize("enrolment", [BUSY, BAD_GATEWAY])
async def test_rejected_key_is_not_used_while_enrolment_fails(
    server: StubServer, alice: Identity, tmp_path: Path, enrolment: tuple[int, bytes]
) -> None:
    async with connect(server, alice, tmp_path):
        pass
    server.revoke()
    server.upgrades = False
    server.canned_responses = Once({"/v1/session": BAD_GATEWAY, "/v1/enrolments": enrolment})
    async with connect(server, alice, tmp_path) as connection:
        await connection.wait_joined()
        assert connection.member.api_key == "key-2"
        assert await connection.poll(poll_request()) == PollResponse(n=1)


async def test_busy_response_does_not_validate_key(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path):
        pass
    server.revoke()
    server.upgrades = False
    server.canned_responses = Once({"/v1/session": BAD_GATEWAY, "/v1/robots": BUSY})
    async with connect(server, alice, tmp_path) as connection:
        assert await connection.poll(poll_request()) == PollResponse(n=1)


def pop_from(server: StubServer, directory: Path) -> None:
    """Open the API as a queue, poll it once, and close it."""
    with open_api_queue(format_join_link(server.link()), key=None, worker=directory, kinds=["noop"]) as queue:
        assert queue.pop() is None


@pytest.mark.parametrize("enrolment", [BUSY, BAD_GATEWAY])
async def test_queue_waits_for_new_key(server: StubServer, tmp_path: Path, enrolment: tuple[int, bytes]) -> None:
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    server.revoke()
    server.canned_responses = Once({"/v1/enrolments": enrolment})
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    assert len(server.enrolments) == 2


async def test_queue_fails_to_open_without_valid_key(server: StubServer, tmp_path: Path) -> None:
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    server.revoke()
    hours = {"code": "rate_limited", "message": "no more today", "retry_after_s": 7200}
    server.canned_responses["/v1/enrolments"] = (429, frame(error=hours))
    with trio.fail_after(TEST_TIMEOUT_S), pytest.raises(ApiUnreachable, match=r"rejected .* no more today"):
        await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")


async def test_enrolled_queue_opens_while_root_is_down(server: StubServer, tmp_path: Path) -> None:
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    server.refuse["/settings"] = server.refuse["/v1/robots"] = (503, "shutting_down")
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")


@pytest.mark.parametrize("lost", ["revoke", "forget"])
async def test_queue_enrols_again_on_open(server: StubServer, tmp_path: Path, lost: str) -> None:
    await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    if lost == "revoke":
        server.revoke()
    else:
        server.keys.clear()
    for _ in range(2):
        await trio.to_thread.run_sync(pop_from, server, tmp_path / "keys")
    assert len(server.enrolments) == 2


async def test_unknown_key_triggers_enrolment(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request(1))
        server.keys.clear()
        await server.sessions[0].aclose(1001)
        await server.until(lambda: len(server.sessions) == 2)
        assert await connection.poll(poll_request(2)) == PollResponse(n=2)
        assert connection.member.api_key == "key-2"


async def test_changed_root_key_is_rejected_on_reconnect(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    with pytest.raises(UntrustedSettings):  # noqa: PT012 -- raised on context exit
        async with connect(server, alice, tmp_path, link=server.link(with_key=False)) as connection:
            await connection.poll(poll_request())
            server.seed = b"\7" * 32
            await server.sessions[0].aclose(1001)
            await trio.sleep_forever()


async def test_worker_fails_over_to_other_listed_url(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with open_stub_server() as second:
        second.seed, second.keys = server.seed, server.keys
        server.root_urls = (second.url,)
        async with connect(server, alice, tmp_path) as connection:
            await connection.poll(poll_request(1))
            for path in ("/v1/session", "/settings"):
                server.refuse[path] = (503, "shutting_down")
            await server.sessions[0].aclose(1001)
            await second.until(lambda: len(second.sessions) == 1)
            assert await connection.poll(poll_request(2)) == PollResponse(n=2)
            assert connection.member.url == second.url


async def test_worker_follows_restored_root_and_rejects_old_copy(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with open_stub_server() as restored:
        restored.seed, restored.term = server.seed, 1
        announcement = Announcement(v=1, root=alice.peer_id, epoch=1, seq=1, door=restored.url, term=restored.term)
        async with connect(server, alice, tmp_path) as connection:
            await connection.poll(poll_request())
            connection.on_announcement(announcement)
            await restored.until(lambda: len(restored.sessions) == 1)
            await connection.poll(poll_request(2))
        server.requested_paths.clear()
        async with connect(server, alice, tmp_path) as connection:  # with the old link
            await connection.poll(poll_request(3))
            assert connection.member.url == restored.url
    assert "/v1/session" not in server.requested_paths


async def test_worker_stops_sending_its_key_to_the_address_that_the_root_has_left(
    server: StubServer, alice: Identity, tmp_path: Path
) -> None:
    async with open_stub_server() as moved:
        moved.seed, moved.keys = server.seed, server.keys
        async with connect(server, alice, tmp_path) as connection:
            await connection.poll(poll_request())
            for path in ("/v1/session", "/settings"):
                server.refuse[path] = (503, "shutting_down")
            await server.sessions[0].aclose(1001)
            await server.until(lambda: not connection.connected)
            connection.on_announcement(Announcement(v=1, root=alice.peer_id, epoch=1, seq=1, door=moved.url))
            await moved.until(lambda: len(moved.sessions) == 1)
            await connection.poll(poll_request(2))
            server.received_keys.clear()
            await moved.sessions[0].aclose(1001)
            await moved.until(lambda: len(moved.sessions) == 2)
        assert not server.received_keys
        assert msgspec.json.decode((tmp_path / "membership.json").read_bytes())["url"] == moved.url


@pytest.mark.slow
async def test_gossip_does_not_override_retry_after(
    server: StubServer, alice: Identity, tmp_path: Path, mock_clock: MockClock
) -> None:
    mock_clock.rate = 1.0
    announcement = Announcement(v=1, root=alice.peer_id, epoch=1, seq=1, door=server.url)
    later = {"code": "rate_limited", "message": "too many workers", "retry_after_s": 100.0}
    async with connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request())
        server.canned_responses["/v1/session"] = (429, frame(error=later))
        server.requested_paths.clear()
        await server.sessions[0].aclose(1001)
        await server.until(lambda: "/v1/session" in server.requested_paths)
        started_at = trio.current_time()
        mock_clock.rate = 20.0
        while trio.current_time() < started_at + 60.0:
            connection.on_announcement(announcement)
            await trio.sleep(1.0)
        assert server.requested_paths.count("/v1/session") == 1


async def test_poll_timeout_is_logged_and_session_reopened(
    alice: Identity, tmp_path: Path, mock_clock: MockClock
) -> None:
    mock_clock.rate = 1.0
    async with open_stub_server() as server, connect(server, alice, tmp_path) as connection:
        await connection.poll(poll_request(1))
        server.on_poll = lambda _: None  # pings still succeed; only polls get no response
        mock_clock.rate = 100.0
        with capture_logs() as logs:
            with pytest.raises(ApiUnreachable, match="timed out"):
                await connection.poll(poll_request(2))
            mock_clock.rate = 1.0
            await server.until(lambda: len(server.sessions) == 2)
        (lost,) = (entry["reason"] for entry in logs if entry["event"] == "session_lost")
        assert lost.endswith("the poll timed out")


async def test_polls_fall_back_to_http_without_websockets(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    server.upgrades = False
    async with connect(server, alice, tmp_path) as connection:
        assert await connection.poll(poll_request()) == PollResponse(n=1)
        assert connection.connected
    assert [request.n for request in server.posted] == [1]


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
async def test_worker_survives_malformed_http_response(
    server: StubServer, alice: Identity, tmp_path: Path, status: int, body: bytes
) -> None:
    server.upgrades = False
    async with connect(server, alice, tmp_path) as connection:
        assert await connection.poll(poll_request(1)) == PollResponse(n=1)
        for path in ("/v1/turns", "/v1/robots"):
            server.canned_responses[path] = (status, body)
        with pytest.raises(ApiUnreachable):
            await connection.poll(poll_request(2))
        with pytest.raises(ApiUnreachable):
            await fetch_rules(connection.api, "http://site")
        server.canned_responses.clear()
        assert await connection.poll(poll_request(2)) == PollResponse(n=2)


async def test_impostor_does_not_hide_real_root(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with open_stub_server() as impostor:
        impostor.network_id = server.network_id
        link = JoinLink(url=impostor.url, invite="sesame", key_id=server.key_id)
        server.root_urls = ()
        async with connect(server, alice, tmp_path):
            pass  # the worker is now enrolled and knows the root's URL
        async with connect(server, alice, tmp_path) as connection:
            connection.member._link = link
            connection.member.url = impostor.url
            await connection.member.fetch_settings()
            assert connection.member.url == server.url
            server.canned_responses["/settings"] = (503, b"")  # the root is briefly down
            with pytest.raises(ApiUnreachable):
                await connection.member.fetch_settings()


@given(st.binary(max_size=200) | st.text(max_size=200).map(str.encode))
def test_frame_decoding_raises_only_malformed_input(sent: bytes) -> None:
    with contextlib.suppress(MalformedInput):
        decode(sent, Frame)  # type: ignore[arg-type]


# ── calls ─────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_robots_request_is_authenticated(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        response = await fetch_rules(connection.api, "http://site")
        assert (response.origin, response.fresh_s) == ("http://site", 60.0)
        server.refuse["/v1/robots"] = (503, "robots_unavailable")
        with pytest.raises(ApiError) as caught:
            await fetch_rules(connection.api, "http://site")
    assert caught.value.code == "robots_unavailable"


async def test_foreign_response_raises_unreachable(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    async with connect(server, alice, tmp_path) as connection:
        connection.member.url = f"{server.url}/elsewhere"
        with pytest.raises(ApiUnreachable, match="404"):
            await fetch_rules(connection.api, "http://site")


# ── TLS ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def make_certificate(directory: Path) -> tuple[Path, ssl.SSLContext]:
    """Create a self-signed certificate for loopback."""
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


async def test_trusted_self_signed_certificate_is_accepted(alice: Identity, tmp_path: Path) -> None:
    chain, context = make_certificate(tmp_path)
    trusted = trust_certificates(chain)
    async with open_stub_server(tls=context) as server, connect(server, alice, tmp_path, tls=trusted) as connection:
        assert await connection.poll(poll_request()) == PollResponse(n=1)


async def test_untrusted_certificate_fails_with_hint(alice: Identity, tmp_path: Path) -> None:
    _, context = make_certificate(tmp_path)
    async with open_stub_server(tls=context) as server:
        with pytest.raises(ApiUnreachable, match="certificate is not trusted") as caught:
            async with connect(server, alice, tmp_path):
                pass
    assert "--ca-file" in (caught.value.hint or "")


async def test_https_to_plain_server_fails_with_hint(server: StubServer, alice: Identity, tmp_path: Path) -> None:
    with FakeApi().served() as url:
        link = JoinLink(url=url.replace("http://", "https://"))
        with pytest.raises(ApiUnreachable, match="the server uses plain HTTP, not HTTPS") as caught:
            async with connect(server, alice, tmp_path, link=link):
                pass
    assert caught.value.hint == f"try {url}"


async def test_untrusted_certificate_does_not_hang_session(alice: Identity, tmp_path: Path) -> None:
    from swarm.worker.api.session import run_session

    _, context = make_certificate(tmp_path)
    async with open_stub_server(tls=context) as server:
        with trio.fail_after(TEST_TIMEOUT_S), pytest.raises(ApiUnreachable, match="certificate is not trusted"):
            await run_session(
                server.url,
                "key",
                trust=RootTrust(trust_certificates()),
                push=lambda _: None,
                opened=lambda _: None,
                uploading_bytes=int,
            )
