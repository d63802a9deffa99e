"""Traffic beyond loopback is encrypted by default. Each machine is a network namespace."""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Iterator

import httpx
import pytest
from cryptography import x509
from cryptography.x509.oid import SignatureAlgorithmOID

from harness.internet_check.capture import Capture
from harness.internet_check.deployment import API_PORT, Deployment, Worker
from harness.network.internet import new_internet
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PLAIN_HTTP

pytestmark = pytest.mark.netns

NO_P2P = ("--p2p", "off")
WORKER_ENV = {"SWARM_P2P": "off"}
REQUEST_OPTIONS = {"trust_env": False, "timeout": TEST_TIMEOUT_S}


@pytest.fixture
def swarm(scene) -> Iterator[Deployment]:
    with new_internet() as internet:
        yield Deployment(scene, internet)


def wait_for_session(swarm: Deployment, worker: Worker) -> None:
    swarm.wait_for(lambda: swarm.read_listing(worker).get("session"), f"{worker.name} to open a session")


def test_one_url_is_enough_for_an_open_swarm(swarm: Deployment) -> None:
    server = swarm.internet.add_host("server")
    laptop = swarm.internet.add_host("laptop")
    swarm.start_root(server, "--share", "--admission", "open", *NO_P2P)
    plain = f"http://{server.ipv4}:{API_PORT}"
    secure = f"https://{server.ipv4}:{API_PORT}"
    capture = Capture(swarm.internet)
    workers = [
        swarm.start_worker("plain", laptop, link=plain, env=WORKER_ENV),
        swarm.start_worker("secure", laptop, link=secure, env=WORKER_ENV),
        swarm.start_worker("local", server, link=f"http://127.0.0.1:{API_PORT}", env=WORKER_ENV),
    ]
    for worker in workers:
        wait_for_session(swarm, worker)
    streams = capture.read_streams()
    assert streams
    assert not [stream for stream in streams if b"HTTP/1.1" in stream]

    with laptop.entered():
        response = httpx.get(f"{plain}/join?a=b", **REQUEST_OPTIONS)
    assert (response.status_code, response.headers["Location"]) == (307, f"{secure}/join?a=b")
    with server.entered():  # as through a tunnel
        response = httpx.get(f"http://127.0.0.1:{API_PORT}/", headers={"Host": "root.example:81"}, **REQUEST_OPTIONS)
    assert response.headers["Location"] == "https://root.example:81/"

    like_windows = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    like_windows.check_hostname = False
    like_windows.verify_mode = ssl.CERT_NONE
    like_windows.maximum_version = ssl.TLSVersion.TLSv1_2
    with laptop.entered(), like_windows.wrap_socket(socket.create_connection((server.ipv4, API_PORT))) as connection:
        certificate = x509.load_der_x509_certificate(connection.getpeercert(True))
    assert certificate.signature_algorithm_oid == SignatureAlgorithmOID.RSA_WITH_SHA256


def test_plain_http_needs_the_opt_out_and_old_links_move_to_https(swarm: Deployment) -> None:
    server = swarm.internet.add_host("server")
    laptop = swarm.internet.add_host("laptop")
    swarm.start_root(server, "--share", *NO_P2P, env=PLAIN_HTTP)
    old_link = swarm.link
    assert old_link.startswith("http://")
    key_file = swarm.add_requester()
    login = ("swarm", "login", swarm.login_url, "--key-file", key_file)

    capture = Capture(swarm.internet)
    for refused in (swarm.start(laptop, *login), swarm.start(laptop, "swarm-worker", old_link, *NO_P2P)):
        assert refused.wait(TEST_TIMEOUT_S) != 0
        assert "export SWARM_PLAIN_HTTP=on" in refused.log.read_text()
    assert not [stream for stream in capture.read_streams() if b" HTTP/1.1\r\n" in stream]

    assert swarm.start(laptop, *login, env=PLAIN_HTTP).wait(TEST_TIMEOUT_S) == 0
    enrolled = swarm.start_worker("enrolled", laptop, env=WORKER_ENV | PLAIN_HTTP)
    wait_for_session(swarm, enrolled)
    api_key = json.loads((enrolled.data / "membership.json").read_text())["api_key"]
    assert any(api_key.encode() in stream for stream in capture.read_streams())  # a capture does show secrets
    swarm.workers.pop().process.stop()
    swarm.root.stop()

    swarm.start_root(server, "--share", *NO_P2P)
    capture = Capture(swarm.internet)
    for worker in [swarm.start_worker(name, laptop, link=old_link, env=WORKER_ENV) for name in ("enrolled", "new")]:
        wait_for_session(swarm, worker)
    assert json.loads((enrolled.data / "membership.json").read_text())["api_key"] == api_key
    listing = swarm.start(laptop, "swarm", "ls")
    assert listing.wait(TEST_TIMEOUT_S) != 0
    assert f"swarm login 'https://{server.ipv4}:{API_PORT}#KEYID'" in listing.log.read_text()
    swarm.run(laptop, "swarm", "login", swarm.login_url, "--key-file", key_file)
    assert not [stream for stream in capture.read_streams() if b"HTTP/1.1" in stream]
