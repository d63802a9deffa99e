"""Scenarios that check what a root's own certificate hides."""

from __future__ import annotations

import json
import secrets
import sys
from contextlib import closing
from pathlib import Path

from harness.internet_check.capture import Capture
from harness.internet_check.deployment import API_PORT, Deployment, Worker
from harness.internet_check.networks import start_behind_nat, start_homes_and_carrier
from harness.network.internet import Host
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PLAIN_HTTP, RootApi
from harness.services.nginx import nginx_command
from swarm.protocol.root_certificate import issue_certificate


def check_capture(swarm: Deployment) -> None:
    """A packet capture of a shared root, its workers and a requester."""
    visible = _capture_job(swarm)
    with swarm.goal(f"the capture shows none of these: {', '.join(visible)}"):
        assert not any(visible.values()), visible


def check_capture_control(swarm: Deployment) -> None:
    """The same capture with plain HTTP, which proves that it would show the secrets."""
    swarm.env |= PLAIN_HTTP
    visible = _capture_job(swarm)
    with swarm.goal(f"the capture shows all of these: {', '.join(visible)}"):
        assert all(visible.values()), visible


def _capture_job(swarm: Deployment) -> dict[str, bool]:
    """Have each worker fetch a page. Return which secrets are visible in all traffic but the site's."""
    path = secrets.token_hex(16)
    text = secrets.token_hex(16)
    site = swarm.internet.add_host("site")
    pages = swarm.directory / "pages"
    pages.mkdir()
    (pages / f"{path}.html").write_text(f"<h1>{text}</h1>")
    swarm.serve(site, 80, sys.executable, "-m", "http.server", "-b", site.ipv4, "-d", pages, 80, name="site")
    capture = Capture(swarm.internet)
    swarm.start_root(swarm.internet.add_host("server"), "--share")
    requester, key_file = _log_in(swarm)
    with swarm.goal("each worker fetched a page, and the requester read it"):
        alice, _, _ = start_homes_and_carrier(swarm)
        swarm.wait_for_gossip()
        for worker in swarm.workers:
            arguments = (f"http://{site.ipv4}/{path}.html?{worker.name}", "-e", "title=h1::text")
            job = swarm.run(requester, "swarm", "submit", *arguments, "--label", worker.name).strip()
            swarm.api.wait_done(job)
            assert text in swarm.run(requester, "swarm", "results", job)
    streams = capture.read_streams(without=site.ipv4)
    assert streams, "nothing was captured"
    values = _list_credentials(swarm, alice, key_file) | {"task URL": path, "page": text}
    return {name: any(value.encode() in stream for stream in streams) for name, value in values.items()}


def _log_in(swarm: Deployment) -> tuple[Host, Path]:
    """Log a requester in from behind NAT. Return its host and its key file."""
    requester = swarm.internet.add_router("requester_router").add_host("requester")
    key_file = swarm.add_requester()
    swarm.run(requester, "swarm", "login", swarm.login_url, "--key-file", key_file)
    return requester, key_file


def _list_credentials(swarm: Deployment, worker: Worker, key_file: Path) -> dict[str, str]:
    return {
        "invite": swarm.link.partition("#")[2].partition(".")[0],
        "worker's key": json.loads((worker.data / "membership.json").read_text())["api_key"],
        "requester's key": key_file.read_text().strip(),
    }


def check_wrong_key(swarm: Deployment) -> None:
    """A server with another swarm's key at the root's URL, which logs requests and passes them to the real root."""
    router = swarm.internet.add_router("router")
    desktop = router.add_host("desktop")
    other = router.add_host("other")
    router.forward(API_PORT, desktop)
    url = f"https://{router.wan.ipv4}:{API_PORT}"
    options = ("--share", "--public-url", url)
    swarm.start_root(desktop, *options)
    link = swarm.link
    requester, key_file = _log_in(swarm)
    alice = start_behind_nat(swarm, "alice")
    swarm.wait_for_gossip()
    credentials = _list_credentials(swarm, alice, key_file)

    pem = swarm.directory / "other-swarm.pem"
    pem.write_bytes(issue_certificate(secrets.token_bytes(32), password=b"password"))
    password_file = swarm.directory / "password"
    password_file.write_text("password")
    configuration = f"""log_format requests escape=none '$request $http_authorization $request_body';
    server {{
        listen {API_PORT} ssl; ssl_certificate {pem}; ssl_certificate_key {pem}; ssl_password_file {password_file};
        ssl_protocols TLSv1.3;
        access_log requests.log requests;
        location / {{ proxy_pass https://{desktop.ipv4}:{API_PORT}; }}
    }}"""
    swarm.serve(other, API_PORT, *nginx_command(swarm.directory / "nginx", configuration))
    log = swarm.directory / "nginx/requests.log"
    other.add_counter("alice", f"ip daddr {alice.host.public_ipv4} tcp flags & psh == psh")
    router.forward(API_PORT, other)
    with swarm.goal("a running worker, a new worker, a login and a command refused it, and sent no secret"):
        swarm.root.stop()  # closes the connections that the router still forwards to the root
        swarm.start_root(desktop, *options)
        newcomer = swarm.internet.add_host("newcomer")
        refused = [
            swarm.start(newcomer, "swarm-worker", link),
            swarm.start(newcomer, "swarm", "login", swarm.login_url, "--key-file", key_file),
            swarm.start(requester, "swarm", "ls"),
        ]
        for process in refused:
            assert process.wait(TEST_TIMEOUT_S) != 0, process.tail()
            assert "certificate" in process.log.read_text(), process.tail()
        swarm.wait_for(lambda: other.read_counter("alice"), "alice to try the server")
        assert not [name for name, value in credentials.items() if value in log.read_text()]

    key = credentials["requester's key"]
    with closing(RootApi(url, key, netns=newcomer, verify=False)) as careless_client:
        careless_client.call("GET", "/v1/jobs").ok()
    swarm.wait_for(lambda: key in log.read_text(), "the log to show the key of a client that does not verify")
