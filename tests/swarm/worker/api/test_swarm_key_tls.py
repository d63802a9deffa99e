"""Connections to a root whose certificate is signed by the swarm key."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path

import httpx
import pytest
import trio
from cryptography import x509

from swarm.client import Client
from swarm.client.failover import Failover
from swarm.client.http import ApiHttp
from swarm.client.profile import Profile, read_profile, write_profile
from swarm.errors import ApiUnreachable, ConfigurationError, IpfsUnreachable, MalformedInput
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.kubo import IpfsUploader
from swarm.protocol.agent import trusted_cas
from swarm.protocol.identity import Identity, open_identity
from swarm.protocol.root_certificate import issue_certificate, trust_swarm_key
from swarm.protocol.signing import JoinLink, format_join_link, parse_join_link, peer_id_from_seed
from swarm.queue.api_queue import open_api_queue
from swarm.system.net.certificates import trust_certificates
from swarm.wire import encode
from swarm.wire.base import ROOTS_HEADER
from swarm.worker.api.session import run_session
from swarm.worker.api.trust import RootTrust
from swarm.worker.outbox.ipfs_address import Destination, url_to_multiaddr
from tests.swarm.api_server import StubServer, open_stub_server, refusal
from tests.swarm.worker.api.test_client import connect, make_certificate, poll_request

SEED = bytes(range(32))
OTHER_SEED = bytes(32)
KEY_ID = peer_id_from_seed(SEED)
BLOCK = (raw_cid(b"tea"), b"tea")
IMPORTED = (200, b'{"Stats": {"BlockCount": 1}}')


@pytest.fixture
def alice(tmp_path: Path) -> Iterator[Identity]:
    with open_identity(tmp_path / "alice") as identity:
        yield identity


def load_certificate(context: ssl.SSLContext, seed: bytes, directory: Path) -> ssl.SSLContext:
    path = directory / "tls.pem"
    path.write_bytes(issue_certificate(seed, password=b"secret"))
    context.load_cert_chain(path, password=b"secret")
    return context


def create_context(seed: bytes, directory: Path) -> ssl.SSLContext:
    return load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), seed, directory)


@asynccontextmanager
async def open_root(context: ssl.SSLContext, *, host: str = "127.0.0.1") -> AsyncIterator[StubServer]:
    """Serve settings that the swarm key has signed, whatever the certificate."""
    async with open_stub_server(tls=context, host=host) as server:
        server.seed = SEED
        server.canned_responses["/api/v0/dag/import"] = IMPORTED
        yield server


def get_settings(url: str) -> None:
    with ApiHttp(url, "secret") as api:
        api.send("GET", "/settings")


def get_account(url: str) -> None:
    with Client(url, "secret") as client:
        client.account()


def upload(url: str) -> None:
    with IpfsUploader(url_to_multiaddr(url), api_key="secret", is_root=True, key_id=KEY_ID) as uploader:
        uploader.put_blocks([BLOCK])


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
async def test_worker_needs_only_the_link(alice: Identity, tmp_path: Path, host: str) -> None:
    async with (
        open_root(create_context(SEED, tmp_path), host=host) as root,
        connect(root, alice, tmp_path) as connection,
    ):
        assert (await connection.poll(poll_request())).n == 1
        assert len(root.polls) == 1
        uploader = Destination(connection).open_uploader()
        await trio.to_thread.run_sync(uploader.put_blocks, [BLOCK])
        uploader.close()
        assert "/api/v0/dag/import" in root.requested_paths


@pytest.mark.slow
async def test_uploader_trusts_the_system_cas_and_checks_the_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def upload_unpinned(url: str) -> None:
        with IpfsUploader(url_to_multiaddr(url), api_key="secret", is_root=True) as uploader:
            uploader.put_blocks([BLOCK])

    ca_file, context = make_certificate(tmp_path)
    async with open_root(context) as root, open_root(context, host="127.0.0.2") as impostor:
        with pytest.raises(IpfsUnreachable, match="certificate"):
            await trio.to_thread.run_sync(upload_unpinned, root.url)
        for variable in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"):  # --ca-file sets the second
            monkeypatch.setenv(variable, str(ca_file))
            await trio.to_thread.run_sync(upload_unpinned, root.url)
            with pytest.raises(IpfsUnreachable, match="mismatch"):
                await trio.to_thread.run_sync(upload_unpinned, impostor.url)
            monkeypatch.delenv(variable)
        assert root.requested_paths == ["/api/v0/dag/import"] * 2


async def test_worker_sends_nothing_to_a_server_with_another_key(alice: Identity, tmp_path: Path) -> None:
    async with open_root(create_context(OTHER_SEED, tmp_path)) as impostor:
        with pytest.raises(ApiUnreachable, match=f"not signed by the swarm key {KEY_ID}") as caught:
            async with connect(impostor, alice, tmp_path):
                pass
        assert "current join link" in str(caught.value.hint)
        assert impostor.requested_paths == []


async def test_worker_without_a_key_id_is_told_to_use_the_link(alice: Identity, tmp_path: Path) -> None:
    async with open_root(create_context(SEED, tmp_path)) as root:
        with pytest.raises(ApiUnreachable) as caught:
            async with connect(root, alice, tmp_path, link=root.link(with_key=False)):
                pass
        assert "key ID" in str(caught.value.hint)


async def test_server_with_a_ca_certificate_cannot_relay_an_enrolment(alice: Identity, tmp_path: Path) -> None:
    ca_file, context = make_certificate(tmp_path)
    async with open_root(context) as relay:
        relay.self_certified = True
        with pytest.raises(ApiUnreachable, match="not signed by the swarm key"):
            async with connect(relay, alice, tmp_path, tls=trust_certificates(ca_file)):
                pass
        assert relay.requested_paths == ["/settings"]


async def test_settings_from_before_tls_cannot_be_replayed(alice: Identity, tmp_path: Path) -> None:
    ca_file, context = make_certificate(tmp_path)
    async with open_root(context) as impostor:
        link = parse_join_link(f"{impostor.url}/join#invite.tls.{KEY_ID}")
        with pytest.raises(ApiUnreachable, match="not signed by the swarm key"):
            async with connect(impostor, alice, tmp_path, link=link, tls=trust_certificates(ca_file)):
                pass
        assert impostor.requested_paths == []


def test_link_says_that_the_root_runs_with_tls() -> None:
    link = JoinLink(url="https://root.example", invite="tea", key_id=KEY_ID, self_certified=True)
    text = format_join_link(link)
    assert text == f"https://root.example/join#tea.tls.{KEY_ID}"
    assert parse_join_link(text) == link
    for damaged in (text.replace("https:", "http:"), text.removesuffix(KEY_ID), text.removesuffix(f".{KEY_ID}")):
        with pytest.raises(MalformedInput):
            parse_join_link(damaged)


async def test_reconnection_is_verified(alice: Identity, tmp_path: Path) -> None:
    context = create_context(SEED, tmp_path)
    async with open_root(context) as root, connect(root, alice, tmp_path) as connection:
        await connection.wait_joined()
        load_certificate(context, OTHER_SEED, tmp_path)
        with pytest.raises(ApiUnreachable, match="not signed by the swarm key"):
            await run_session(
                root.url,
                "secret",
                trust=connection.member.trust,
                push=lambda _: None,
                opened=lambda _: None,
                uploading_bytes=int,
            )
        assert "secret" not in root.received_keys


async def test_worker_abandons_its_plain_url_when_the_root_turns_to_tls(alice: Identity, tmp_path: Path) -> None:
    async with open_stub_server() as plain, open_root(create_context(SEED, tmp_path)) as root:
        plain.seed = SEED
        async with connect(plain, alice, tmp_path) as connection:
            root.keys.add(connection.member.api_key)
        root.root_urls = (plain.url,)
        root.refuse["/v1/session"] = (503, "shutting_down")
        plain.requested_paths.clear()
        async with connect(root, alice, tmp_path):
            await root.until(lambda: root.requested_paths.count("/v1/session") == 2)
        assert plain.requested_paths == []


async def test_host_name_of_an_ordinary_certificate_is_still_checked(alice: Identity, tmp_path: Path) -> None:
    ca_file, context = make_certificate(tmp_path)
    async with open_root(context, host="127.0.0.2") as root:
        with pytest.raises(ApiUnreachable, match="address mismatch"):
            async with connect(root, alice, tmp_path, tls=trust_certificates(ca_file)):
                pass
        assert root.requested_paths == []


@pytest.mark.parametrize("send", [get_settings, get_account, upload])
@pytest.mark.parametrize("has_ca_certificate", [False, True])
async def test_blocking_clients_trust_only_the_swarm_key(
    send: Callable[[str], None], has_ca_certificate: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ca_file, ca_context = make_certificate(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca_file))
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(ca_file))
    async with open_root(ca_context if has_ca_certificate else create_context(OTHER_SEED, tmp_path)) as impostor:
        with pytest.raises((ApiUnreachable, IpfsUnreachable), match="not signed by the swarm key"):
            await trio.to_thread.run_sync(send, f"{impostor.url}#{KEY_ID}")
        assert impostor.requested_paths == []


async def test_client_without_a_key_id_is_told_what_is_missing(tmp_path: Path) -> None:
    async with open_root(create_context(SEED, tmp_path)) as root:
        with pytest.raises(ApiUnreachable) as caught:
            await trio.to_thread.run_sync(get_account, root.url)
        assert f"swarm login '{root.url}#KEYID'" in str(caught.value.hint)
        assert root.requested_paths == []


async def test_key_id_turns_a_plain_url_into_https(tmp_path: Path) -> None:
    async with open_root(create_context(SEED, tmp_path)) as root:
        await trio.to_thread.run_sync(get_settings, f"{root.url.replace('https:', 'http:')}#{KEY_ID}")


async def test_client_fails_over_to_a_root_with_the_same_key_only(tmp_path: Path) -> None:
    context = create_context(SEED, tmp_path)
    impostor_context = create_context(OTHER_SEED, tmp_path)
    async with open_root(context) as first, open_root(impostor_context) as impostor, open_root(context) as second:
        for root in (first, second):
            root.root_urls = (impostor.url, second.url)
            root.headers = [(ROOTS_HEADER, "cluster")]
            root.canned_responses["/v1/status"] = (200, encode({"data": {"root": root.url}}))
        with Client(f"{first.url}#{KEY_ID}", "secret") as client:
            assert await trio.to_thread.run_sync(client.status) == {"root": first.url}
            first.canned_responses["/v1/status"] = (503, refusal("shutting_down"))
            assert await trio.to_thread.run_sync(client.status) == {"root": second.url}
        assert impostor.requested_paths == []


async def test_plain_login_that_knows_the_swarm_key_moves_to_https(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_stub_server() as root:
        root.seed = SEED
        settings = (await trio.to_thread.run_sync(partial(httpx.get, f"{root.url}/settings", trust_env=False))).content
    transport = httpx.MockTransport(lambda _: httpx.Response(200, content=settings, headers={ROOTS_HEADER: "cluster"}))
    file = tmp_path / "roots.json"
    log_in = partial(Failover, "http://root.example:8765", "secret", file=file, on_headers=print, transport=transport)
    monkeypatch.setenv("SWARM_PLAIN_HTTP", "on")
    with closing(log_in()) as before:
        before.choose().send("GET", "/v1/status")
        before.refresh()
    monkeypatch.delenv("SWARM_PLAIN_HTTP")
    with closing(log_in()) as after:
        assert (after.choose().url, after.choose().key_id) == ("https://root.example:8765", KEY_ID)


async def test_queue_enrols_and_polls(tmp_path: Path) -> None:
    def pop(location: str) -> None:
        with open_api_queue(location, key=None, worker=tmp_path / "worker", kinds=["noop"]) as queue:
            assert queue.pop() is None

    async with open_root(create_context(SEED, tmp_path)) as root:
        await trio.to_thread.run_sync(pop, f"{root.url}/join#sesame.{KEY_ID}")
        assert root.posted


async def test_requests_to_sites_do_not_trust_the_swarm_key(tmp_path: Path) -> None:
    async with open_root(create_context(SEED, tmp_path)) as root:
        await trio.to_thread.run_sync(get_settings, f"{root.url}#{KEY_ID}")
        session = partial(
            run_session, root.url, "secret", push=lambda _: None, opened=lambda _: None, uploading_bytes=int
        )
        with pytest.raises(ApiUnreachable, match="unable to get local issuer"):
            await session(trust=RootTrust(trusted_cas()))


def test_certificate_is_stable_and_valid_at_any_time() -> None:
    first = x509.load_pem_x509_certificate(issue_certificate(SEED, password=b"one"))
    assert first == x509.load_pem_x509_certificate(issue_certificate(SEED, password=b"two"))
    assert (first.not_valid_before_utc.year, first.not_valid_after_utc.year) == (1970, 9999)
    (anchor,) = trust_swarm_key(KEY_ID).get_ca_certs()
    assert (anchor["notBefore"], anchor["notAfter"]) == ("Jan  1 00:00:00 1970 GMT", "Dec 31 23:59:59 9999 GMT")


def test_url_with_a_key_id_is_a_link_without_an_invite() -> None:
    expected = JoinLink(url="https://root.example", key_id=KEY_ID, self_certified=True)
    assert parse_join_link(f"https://root.example#{KEY_ID}") == expected


def test_saved_api_key_stays_with_the_saved_key_id(tmp_path: Path) -> None:
    environment = {"SWARM_PROFILE": str(tmp_path / "profile.json")}
    saved = Profile(url=f"https://root.example#{KEY_ID}", key="secret")
    write_profile(environment, saved)
    assert read_profile(environment) == saved
    assert read_profile({**environment, "SWARM_URL": "https://root.example"}) == saved
    with pytest.raises(ConfigurationError, match="nothing was sent"):
        read_profile({**environment, "SWARM_URL": f"https://root.example#{peer_id_from_seed(OTHER_SEED)}"})
