"""Tests of the root's HTTP client sessions."""

from __future__ import annotations

import subprocess
import sys

import pytest

from harness.sites import certificate, open_site, reply

PROGRAM = """
import asyncio, sys
from rendezvous.http_client import open_session
import aiohttp

async def get(url):
    async with open_session(aiohttp.ClientTimeout(60)) as session, session.get(url) as response:
        print(await response.text())

asyncio.run(get(sys.argv[1]))
"""


@pytest.mark.slow
@pytest.mark.parametrize(("is_trusted", "expected"), [(True, "pong"), (False, "CERTIFICATE_VERIFY_FAILED")])
def test_https_is_verified_against_the_configured_bundle(tmp_path, is_trusted, expected):
    tls, _ = certificate(tmp_path, "127.0.0.1")
    env = {"SSL_CERT_FILE": str(tmp_path / "certificate.pem")} if is_trusted else {}
    with open_site({"/": reply(b"pong")}, tls=tls) as site:
        command = [sys.executable, "-c", PROGRAM, site.url]
        result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert expected in result.stdout + result.stderr
