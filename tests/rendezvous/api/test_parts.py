"""Unit tests that need no ledger: error codes, rate limits, proxies, challenges and the fleet."""

from __future__ import annotations

import ipaddress
import json
from types import SimpleNamespace

import attrs
import pytest
from aiohttp.test_utils import make_mocked_request
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.api.bootstrap import CHALLENGE_TTL_S, RootIdentity, SettingsPublisher
from rendezvous.api.http.auth import bearer
from rendezvous.api.http.envelope import STATUS_OF
from rendezvous.api.http.rate_limit import Limits, RateLimiter, client_address
from rendezvous.api.http.storable import find_unstorable
from rendezvous.errors import refusal_of
from rendezvous.fleet import matching
from rendezvous.fleet.registry import EVICT_AFTER_S, Fleet
from rendezvous.fleet.timing import SILENT_S
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import SeenWorker
from rendezvous.ledger.state.live_workers import LIVE_S
from swarm.errors import IpfsUnreachable, LedgerUnavailable, MalformedInput, SwarmError
from swarm.model import RefusalCode
from swarm.protocol.signing import verify_settings
from swarm.wire import Hello, check_storable, encode

SEED = bytes(range(32))


@attrs.define
class Clock:
    now: float = 1_000_000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def publisher(clock: Clock) -> SettingsPublisher:
    charter = RootIdentity(
        seed=SEED, name="test", network_id="net", admission="open", root_urls=("http://127.0.0.1:1",)
    )
    return SettingsPublisher(charter, peer=lambda: None, clock=clock)


@pytest.fixture
def fleet(clock: Clock) -> Fleet:
    return Fleet(clock=clock)


# ── codes ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_every_refusal_has_an_http_status() -> None:
    assert set(STATUS_OF) == set(RefusalCode)


@pytest.mark.parametrize("code", list(RefusalCode))
def test_a_refusal_is_never_a_success(code: RefusalCode) -> None:
    assert 400 <= STATUS_OF[code] <= 599


def test_invalid_assignee_has_status_400() -> None:
    assert STATUS_OF[RefusalCode.INVALID_ASSIGNEE] == 400


def test_exceptions_map_to_error_codes() -> None:
    assert refusal_of(LedgerUnavailable("db", "is down")).code is RefusalCode.LEDGER_UNAVAILABLE  # type: ignore[union-attr]
    assert refusal_of(IpfsUnreachable("kubo", "is down")).code is RefusalCode.IPFS_UNAVAILABLE  # type: ignore[union-attr]
    assert refusal_of(MalformedInput("no")).code is RefusalCode.BAD_REQUEST  # type: ignore[union-attr]
    assert refusal_of(SwarmError("a defect")) is None


# ── keys, limits ──────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("header", "key"),
    [
        ("Bearer abc", "abc"),
        ("bearer  abc ", "abc"),
        ("Basic abc", None),
        ("Bearer", None),
        ("Bearer " + "x" * 200, None),
        (None, None),
    ],
)
def test_a_key_is_read_from_a_bearer_header_only(header: str | None, key: str | None) -> None:
    assert bearer(header) == key


def test_rate_limiter_allows_burst_then_throttles(clock: Clock) -> None:
    limiter = RateLimiter(Limits(key_rate_per_s=2.0, key_burst=3.0), clock=clock)

    assert [limiter.charge_key(b"k") for _ in range(3)] == [None] * 3
    refusal = limiter.charge_key(b"k")
    assert refusal is not None
    assert refusal.code is RefusalCode.RATE_LIMITED
    assert refusal.retry_after_s == pytest.approx(0.5)
    assert limiter.charge_key(b"another") is None
    clock.now += 0.5
    assert limiter.charge_key(b"k") is None


@pytest.mark.parametrize(
    ("forwarded", "address"),
    [
        ("9.9.9.9", "9.9.9.9"),
        ("1.1.1.1, 9.9.9.9", "9.9.9.9"),
        ("9.9.9.9, 10.0.0.7", "9.9.9.9"),
        ("9.9.9.9,, 10.0.0.7,", "9.9.9.9"),
        ("203.0.113.7:51234", "203.0.113.7"),  # un33k/django-ipware#87
        ("1.1.1.1, 203.0.113.7:51234, 10.0.0.6:443", "203.0.113.7"),
        ("2001:db8::1, 10.0.0.6:22358", "2001:db8::1"),  # home-assistant/core#52480
        ("[2001:db8::1]:443", "2001:db8::1"),  # gin-gonic/gin#4727
        ("[2001:db8::1]", "2001:db8::1"),  # home-assistant/core#75606
        ("::ffff:203.0.113.7", "203.0.113.7"),
        ("::ffff:203.0.113.7:12345", "203.0.113.7"),  # aspnet/BasicMiddleware#302
        ("9.9.9.9, ::ffff:10.0.0.7", "9.9.9.9"),
        ("unknown", "10.0.0.1"),  # home-assistant/core#108712
        ("unknown, 203.0.113.7:51234", "203.0.113.7"),  # Azure/iisnode#26
        ("9.9.9.9, unknown, 10.0.0.7", "10.0.0.7"),
        ("1.2.3.4.5", "10.0.0.1"),
        pytest.param("1" * 1_000_000, "10.0.0.1", id="digits"),
        pytest.param("[" + "a" * 1_000_000, "10.0.0.1", id="a bracket"),
        ("", "10.0.0.1"),
    ],
)
@pytest.mark.parametrize("peer", ["10.0.0.1", "::ffff:10.0.0.1"])
def test_forwarded_for_is_honoured_only_from_trusted_proxies(forwarded: str, address: str, peer: str) -> None:
    class Transport:
        def get_extra_info(self, name: str, default: object = None) -> object:
            return (peer, 1) if name == "peername" else default

        def is_closing(self) -> bool:
            return False

    request = make_mocked_request("GET", "/", {"X-Forwarded-For": forwarded}, transport=Transport())
    assert client_address(request, (ipaddress.ip_network("10.0.0.0/8"),)) == address
    assert client_address(request, (ipaddress.ip_network("192.168.0.0/16"),)) == "10.0.0.1"
    assert client_address(request, ()) == "10.0.0.1"


# ── settings, challenges ──────────────────────────────────────────────────────────────────────────────────────────


def test_settings_are_signed_by_the_swarms_key(publisher: SettingsPublisher) -> None:
    settings, key = verify_settings(encode(publisher.signed()), key_id=publisher.key_id)

    assert key == publisher.key_id
    assert settings.ethereum is None
    assert settings.swarm.roots == (publisher.key_id,)
    assert publisher.check_challenge(settings.challenge) is None


def test_settings_list_stores_separately_from_roots() -> None:
    charter = RootIdentity(
        seed=SEED, name="test", network_id="net", admission="open", root_urls=(), stores=("12D3Kubo",)
    )
    publisher = SettingsPublisher(charter, peer=lambda: None, clock=Clock())
    settings, _ = verify_settings(encode(publisher.signed()), key_id=publisher.key_id)

    assert settings.swarm.stores == ("12D3Kubo",)
    assert settings.swarm.roots == (publisher.key_id,)


def test_challenge_expires_after_five_minutes(publisher: SettingsPublisher, clock: Clock) -> None:
    challenge = publisher.new_challenge()
    clock.now += CHALLENGE_TTL_S
    assert publisher.check_challenge(challenge) is None
    clock.now += 1
    refusal = publisher.check_challenge(challenge)
    assert refusal is not None
    assert refusal.code is RefusalCode.CHALLENGE_EXPIRED


def test_challenges_are_unique(publisher: SettingsPublisher) -> None:
    assert publisher.new_challenge() != publisher.new_challenge()


@given(st.text(max_size=80))
def test_arbitrary_text_is_not_a_valid_challenge(text: str) -> None:
    charter = RootIdentity(seed=SEED, name="test", network_id="net", admission="open", root_urls=())
    assert SettingsPublisher(charter, peer=lambda: None, clock=Clock()).check_challenge(text) is not None


def test_another_swarms_challenge_is_refused(publisher: SettingsPublisher, clock: Clock) -> None:
    charter = RootIdentity(seed=b"\x07" * 32, name="test", network_id="net", admission="open", root_urls=())
    assert (
        publisher.check_challenge(SettingsPublisher(charter, peer=lambda: None, clock=clock).new_challenge())
        is not None
    )


# ── the fleet ─────────────────────────────────────────────────────────────────────────────────────────────────────


class FakeSession:
    def nudge(self) -> None: ...

    def cancel(self, tasks: tuple[str, ...]) -> None: ...

    def close(self, code: int, reason: str) -> None: ...


def join(fleet: Fleet, name: str, *, free: int = 8, gossip: bool = True) -> WorkerRef:
    ref = WorkerRef(name, "one")
    worker = fleet.get_or_create(ref, name)
    fleet.record_hello(worker, Hello(version="1", kinds={"noop": "1"}, slots=8))
    fleet.record_poll(worker, free=free, gossip=gossip, seen_at=0.0)
    worker.session = FakeSession()
    return ref


def test_a_worker_cannot_claim_a_label_that_is_reserved_for_others(fleet: Fleet) -> None:
    fleet.reserved_labels["added"] = {"alice"}
    workers = [fleet.get_or_create(WorkerRef(name, "one"), name) for name in ("alice", "bob")]

    for worker in workers:
        fleet.record_hello(worker, Hello(version="1", kinds={"noop": "1"}, labels=("added", "gpu")))

    assert [worker.facts.labels for worker in workers] == [{"added", "gpu"}, {"gpu"}]


def test_a_worker_is_offline_after_thirty_seconds_of_silence(fleet: Fleet, clock: Clock) -> None:
    worker = fleet.get(join(fleet, "alice"))
    assert worker is not None
    assert fleet.state(worker) == "ready"
    worker.set_free(0)
    assert fleet.state(worker) == "busy"
    clock.now += LIVE_S + 0.1
    assert fleet.state(worker) == "offline"
    assert fleet.live_count() == 0


@pytest.mark.parametrize(("workers", "spread_s"), [(1, 0.0), (4, 0.0), (10, 0.36), (200, 11.76)])
def test_claim_spread_grows_beyond_four_workers(fleet: Fleet, workers: int, spread_s: float) -> None:
    for number in range(workers):
        join(fleet, f"worker {number}")
    assert fleet.spread_s() == pytest.approx(spread_s)


def test_idle_lookup_by_kind_excludes_gossip_only_workers(fleet: Fleet) -> None:
    join(fleet, "busy", free=0, gossip=False)
    join(fleet, "hears", gossip=True)
    without_gossip = {join(fleet, f"deaf {number}", gossip=False) for number in range(5)}

    assert {worker.ref for worker in matching.list_idle(fleet, "noop")} == without_gossip
    assert matching.list_idle(fleet, "fetch") == []
    assert len(matching.list_idle(fleet)) == 6


def test_simultaneous_silence_indicates_partition(fleet: Fleet, clock: Clock) -> None:
    alice, bob, carol = (fleet.get_or_create(join(fleet, name), name) for name in ("alice", "bob", "carol"))
    fleet.record_disconnect(carol)
    assert not fleet.is_silent()
    clock.now += 2 * SILENT_S
    assert fleet.is_silent()

    fleet.record_disconnect(bob)  # the root eventually closes silent sessions
    assert fleet.is_silent()
    fleet.record_poll(alice, free=1, gossip=True, seen_at=clock.now)
    assert not fleet.is_silent()
    clock.now += 2 * SILENT_S
    assert not fleet.is_silent()  # a single silent worker may simply have died


def test_only_notifiable_idle_workers_skip_the_ledger(fleet: Fleet, clock: Clock) -> None:
    workers = [fleet.get_or_create(join(fleet, f"worker-{number}"), "") for number in range(40)]
    subscribed, polling, *_ = workers
    polling.gossip, polling.session = False, None
    for worker in workers:
        worker.idle_at = clock.now
    clock.now += 10
    assert (fleet.can_skip_ledger(subscribed), fleet.can_skip_ledger(polling)) == (True, False)


@pytest.mark.parametrize(
    ("changes", "needs_offers"),
    [
        ({}, False),
        ({"session": None}, True),
        ({"takes_unoffered": False}, True),
        ({"takes_unoffered": False, "free": 0}, False),
        ({"session": None, "gossip": False}, False),
    ],
)
def test_only_a_free_worker_that_cannot_be_woken_needs_offers(
    fleet: Fleet, changes: dict[str, object], needs_offers: bool
) -> None:
    worker = fleet.get_or_create(join(fleet, "alice"), "alice")
    for name, value in ({"takes_unoffered": True} | changes).items():
        setattr(worker, name, value)

    assert matching.anyone_needs_offers(fleet) is needs_offers


def test_saved_workers_are_restored_after_restart(fleet: Fleet, clock: Clock) -> None:
    ref = join(fleet, "alice")
    seen = fleet.take_unsaved()
    assert fleet.take_unsaved() == ()

    again = Fleet(clock=clock)
    again.load(seen)
    worker = again.get(ref)
    assert worker is not None
    assert worker.facts.kinds == {"noop"}
    assert again.state(worker) == "offline"


async def test_silent_worker_is_evicted_and_reloaded_from_ledger(clock: Clock) -> None:
    saved: dict[WorkerRef, SeenWorker] = {}

    async def read(query):
        return query(SimpleNamespace(worker=saved.get))

    fleet = Fleet(clock=clock, ledger=SimpleNamespace(read=read))
    silent, connected, unsaved = (join(fleet, name) for name in ("silent", "connected", "unsaved"))
    for ref in (silent, unsaved):
        fleet.get_or_create(ref, ref.address).session = None
    saved.update({seen.worker: seen for seen in fleet.take_unsaved()})
    fleet.get_or_create(unsaved, "unsaved").unsaved = True
    clock.now += EVICT_AFTER_S
    fleet.evict_silent()
    assert silent in fleet
    clock.now += 1
    fleet.evict_silent()
    assert silent not in fleet
    assert {worker.ref for worker in fleet.all()} == {connected, unsaved}

    again = await fleet.get_or_load(silent, "silent")
    assert again.facts.kinds == {"noop"}
    assert fleet.state(again) == "offline"
    fleet.evict_silent()
    assert silent in fleet


# Storable values


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**64), 2**64) | st.text(st.characters(), max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner, max_size=3),
    max_leaves=8,
)


@pytest.mark.slow
@given(value=_JSON, escaped=st.booleans())
def test_fast_scan_agrees_with_check_storable(value: object, escaped: bool) -> None:
    raw = json.dumps(value, ensure_ascii=escaped).encode("utf-8", "surrogatepass")
    assert find_unstorable(raw, value) == check_storable(value)


@pytest.mark.parametrize(
    "raw", [b'"\\u0000"', b'"\\uD800"', b'"\\udfff"', b"9223372036854775808", b"1e999", b"-1E+400"]
)
def test_fast_scan_finds_unstorable_values(raw: bytes) -> None:
    value = float("inf") if b"e" in raw.lower() and b"u" not in raw else json.loads(raw)
    assert find_unstorable(raw, value) is not None
