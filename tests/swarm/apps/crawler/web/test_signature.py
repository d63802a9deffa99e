"""Request signing with Web Bot Auth."""

from __future__ import annotations

import json
import ssl
import time
from pathlib import Path

import pytest
import trio
from http_message_signatures import InvalidSignature

from harness.patience import TEST_TIMEOUT_S
from harness.sites import ReceivedRequest, certificate, open_site, redirect, reply
from swarm.apps.crawler.web.fetcher import FetchSettings, open_fetcher
from swarm.apps.crawler.web.signature import DIRECTORY_PATH, RequestSigner, base64url, is_proven, thumbprint
from swarm.content.request_options import read_options
from swarm.wire import RequestOptions, RobotsAnswer
from tests.signed import check_request

AGENT = "https://bots.example"
SEED = b"s" * 32
#: The public key of RFC 9421, appendix B.1.4.
RFC_KEY = bytes.fromhex("26b40b8f93fff3d897112f7ebc582b232dbd72517d082fe83cfb30ddce43d1bb")


async def no_rules(origin: str) -> RobotsAnswer:
    return RobotsAnswer(origin=origin, rules="", fresh_s=3600)


async def get(
    url: str, signer: RequestSigner | None, options: RequestOptions, tls: ssl.SSLContext | None = None
) -> None:
    limits = FetchSettings(allow_private=True)
    with trio.fail_after(TEST_TIMEOUT_S):
        async with open_fetcher(
            limits, robots=no_rules, worker="0x" + "0" * 40, tls=tls, signer=lambda: signer
        ) as fetcher:
            await fetcher.get(url, options=options)


def key_directory(signer: RequestSigner) -> bytes:
    key = signer.public_key
    return json.dumps({"keys": [{"kid": thumbprint(key), "x": base64url(key)}]}).encode()


async def test_each_hop_is_signed_for_its_own_site(tmp_path: Path) -> None:
    signer = RequestSigner(SEED, AGENT)
    server_tls, client_tls = certificate(tmp_path, "127.0.0.1")
    with (
        open_site({"/": reply(b"here")}, tls=server_tls) as second,
        open_site({"/": redirect(f"{second.url}/")}) as first,
    ):
        await get(f"{first.url}/", signer, RequestOptions(), client_tls)

        for site in (first, second):
            (request,) = site.requests
            params = check_request(site.url, request, key_directory(signer))
            assert params["keyid"] == thumbprint(signer.public_key)
            assert 0 < params["expires"] - params["created"] <= 300
            assert request.headers["signature-agent"] == f'sig1="{AGENT}"'
        with pytest.raises(InvalidSignature):  # it cannot be replayed to another site
            check_request(
                second.url,
                ReceivedRequest("/", first.requests[0].headers | {"host": second.url[8:]}),
                key_directory(signer),
            )


async def test_job_cannot_override_signature_headers() -> None:
    signer = RequestSigner(SEED, AGENT)
    forged = {
        "signature-agent": 'sig1="https://other.example"',
        "Signature-Input": "sig1=()",
        "SIGNATURE": "sig1=:AA==:",
    }
    options = read_options({"headers": forged})
    with open_site({"/": reply(b"here")}) as site:
        await get(f"{site.url}/", signer, options)
        await get(f"{site.url}/", None, options)

        signed, unsigned = site.requests
        check_request(site.url, signed, key_directory(signer))
        assert unsigned.headers["signature"] == "sig1=:AA==:"  # an ordinary header if signing is disabled


async def test_legacy_signature_agent_form() -> None:
    signer = RequestSigner(SEED, AGENT, form="string")
    with open_site({"/": reply(b"here")}) as site:
        await get(f"{site.url}/", signer, RequestOptions())

        check_request(site.url, site.requests[0], key_directory(signer), covered=('"@authority"', '"signature-agent"'))
        assert site.requests[0].headers["signature-agent"] == f'"{AGENT}"'


async def test_signature_from_a_fast_clock_is_accepted() -> None:
    signer = RequestSigner(SEED, AGENT, clock=lambda: time.time() + 45)
    with open_site({"/": reply(b"here")}) as site:
        await get(f"{site.url}/", signer, RequestOptions())

        assert check_request(site.url, site.requests[0], key_directory(signer))["created"] <= time.time()


def test_agent_can_be_the_url_of_the_directory() -> None:
    signer = RequestSigner(SEED, AGENT + DIRECTORY_PATH)

    assert dict(signer.headers("shop.example"))["Signature-Agent"] == f'sig1="{AGENT}{DIRECTORY_PATH}"'
    assert signer.public_key == RequestSigner(SEED, AGENT).public_key
    assert is_proven(signer.prove(), AGENT)


def test_key_id_is_the_jwk_thumbprint() -> None:
    assert thumbprint(RFC_KEY) == "poqkLGiymh_W0uP6PZFw-dvez3QJT5SolqXBCW38r0U"


def test_a_key_is_proven_for_one_domain() -> None:
    key = RequestSigner(SEED, AGENT).prove()

    assert is_proven(key, AGENT)
    assert not is_proven(key, "https://other.example")
    assert RequestSigner(SEED, "https://other.example").public_key != key.key
