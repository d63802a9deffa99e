"""TLS for requests to sites: private CAs and cipher suites."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from pathlib import Path

import pytest

from harness.sites import certificate, open_site, reply
from swarm.protocol.agent import trusted_cas
from swarm.system.net.certificates import trust_certificates
from tests.swarm.apps.crawler.web.test_request_options import tried


def test_private_ca_is_trusted_with_the_option_that_the_error_names(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    tls, _ = certificate(tmp_path, "127.0.0.1")
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    tls.set_ciphers("ECDHE-ECDSA-AES128-SHA")
    with open_site({"/": reply(b"<h1>Tea</h1>")}, tls=tls) as site:
        assert "to trust its CA, use --site-ca-file" in tried(capsys, site.url)[2]
        assert "Tea" in tried(capsys, site.url, "--site-ca-file", str(tmp_path / "certificate.pem"))[1]
        assert "no certificate found" in tried(capsys, site.url, "--site-ca-file", __file__)[2]


def test_tls_settings_accept_what_browsers_accept() -> None:
    context = trusted_cas()
    names = {cipher["name"] for cipher in context.get_ciphers()}
    assert names >= {"AES128-GCM-SHA256", "AES256-SHA", "ECDHE-RSA-AES128-SHA"}
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT


@pytest.mark.parametrize("create", [trusted_cas, trust_certificates])
def test_ca_bundle_is_loaded_on_first_use(create: Callable[[Path], ssl.SSLContext], tmp_path: Path) -> None:
    certificate(tmp_path, "127.0.0.1")
    context = create(tmp_path / "certificate.pem")
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)
    assert context.cert_store_stats()["x509"] == 1

    context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="shop.example")
    assert context.cert_store_stats()["x509"] > 50
    assert create(tmp_path / "certificate.pem") is context
