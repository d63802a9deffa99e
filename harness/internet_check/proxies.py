"""Scenarios with a root on loopback, behind nginx or an SSH tunnel."""

from __future__ import annotations

import getpass
import re
import shutil
import signal
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from harness.internet_check.deployment import API_PORT, TLS, Deployment, with_hosts_file
from harness.internet_check.networks import write_hosts_file
from harness.network.internet import UPLINK, Host
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, until
from harness.services.nginx import nginx_command
from harness.sites import certificate
from swarm.wire.network import WEBSOCKET

PROXY_PORT = 8888
SSHD = "/usr/sbin/sshd"


def check_nginx(swarm: Deployment) -> None:
    """A root behind nginx with TLS, and default settings apart from the WebSocket upgrade."""
    server = swarm.internet.add_host("server")
    pem = _create_certificate(swarm, server.ipv4)
    configuration = f"""server {{
        listen 443 ssl; ssl_certificate {pem}; ssl_certificate_key {pem};
        location / {{
            proxy_pass http://127.0.0.1:{API_PORT};
            proxy_http_version 1.1;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection "upgrade";
        }}
    }}"""
    swarm.serve(server, 443, *nginx_command(swarm.directory / "nginx", configuration))
    _check_swarm(swarm, server, ("--public-url", f"https://{server.ipv4}"), env={"SWARM_CA_FILE": str(pem)})
    _check_revocation(swarm)


def check_nginx_sub_path(swarm: Deployment) -> None:
    """A root under a sub-path of a host name, with the nginx configuration in deploy/."""
    server = swarm.internet.add_host("server")
    pem = _create_certificate(swarm, "root.example")
    configuration = (PROJECT / "deploy/nginx/task-swarm.conf").read_text().replace("location / ", "location /swarm/ ")
    configuration = re.sub(r"/etc/letsencrypt/\S+\.pem", str(pem), configuration)
    swarm.serve(server, 443, *nginx_command(swarm.directory / "nginx", configuration))
    options = ("--public-url", "https://root.example/swarm", "--trusted-proxy", "127.0.0.1")
    hosts_file = write_hosts_file(swarm, "root.example", server)
    _check_swarm(swarm, server, options, env={"SWARM_CA_FILE": str(pem)}, hosts_file=hosts_file)


def check_ssh_tunnel(swarm: Deployment) -> None:
    """A root on a laptop behind NAT, which workers reach through ``ssh -R``."""
    server = swarm.internet.add_host("server")
    laptop = swarm.internet.add_router("router").add_host("laptop")
    _open_tunnel(swarm, laptop, server)
    _check_swarm(swarm, laptop, (*TLS, "--public-url", f"https://{server.ipv4}:{API_PORT}"), env={})


def _create_certificate(swarm: Deployment, name: str) -> Path:
    """Write a self-signed certificate and its key to one file."""
    certificate(swarm.directory, name)
    return swarm.directory / "certificate.pem"


def _open_tunnel(swarm: Deployment, laptop: Host, server: Host) -> None:
    assert Path(SSHD).exists(), "this scenario needs sshd: apt-get install openssh-server"
    host_key = swarm.directory / "host_key"
    user_key = swarm.directory / "user_key"
    for key in (host_key, user_key):
        swarm.run(server, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    configuration = swarm.directory / "sshd_config"
    configuration.write_text(
        f"HostKey {host_key}\nAuthorizedKeysFile {user_key}.pub\nStrictModes no\nPidFile none\n"
        "AuthenticationMethods publickey\nGatewayPorts yes\n"
    )
    # sshd needs /run/sshd. The mount is private to this process.
    script = f'mount -t tmpfs tmpfs /run && mkdir /run/sshd && exec {SSHD} -D -e -f "$0"'
    swarm.serve(server, 22, "sh", "-c", script, configuration, name="sshd")
    known_hosts = swarm.directory / "known_hosts"
    known_hosts.write_text(f"{server.ipv4} {Path(f'{host_key}.pub').read_text()}")
    options = ("-F", "none", "-i", user_key, "-o", f"UserKnownHostsFile={known_hosts}", "-o", "BatchMode=yes")
    forward = f"{API_PORT}:127.0.0.1:{API_PORT}"
    ssh = swarm.start(laptop, "ssh", *options, "-N", "-R", forward, f"{getpass.getuser()}@{server.ipv4}")
    until(partial(server.is_listening, API_PORT), "the tunnel to open", guard=[ssh])


def _start_office(swarm: Deployment, hosts_file: Path | None) -> tuple[Host, dict[str, str]]:
    """Create a host that can reach only an HTTP proxy. Return it and its proxy variables."""
    proxy = swarm.internet.add_host("proxy")
    configuration = swarm.directory / "tinyproxy.conf"
    configuration.write_text(f"Port {PROXY_PORT}\nListen {proxy.ipv4}\nBasicAuth olga secret\nTimeout 600\n")
    program = with_hosts_file(hosts_file, "tinyproxy") if hosts_file else ["tinyproxy"]
    swarm.serve(proxy, PROXY_PORT, *program, "-d", "-c", configuration, name="tinyproxy")
    router = swarm.internet.add_router("office_router")
    rule = f"type filter hook forward priority 0; oifname {UPLINK} ip daddr != {proxy.ipv4} drop;"
    router.wan.run("nft", f"table ip office {{ chain firewall {{ {rule} }}; }}")
    url = f"http://olga:secret@{proxy.ipv4}:{PROXY_PORT}"
    return router.add_host("office"), {"HTTPS_PROXY": url, "HTTP_PROXY": url}


def _check_swarm(
    swarm: Deployment, host: Host, options: Sequence[str], *, env: Mapping[str, str], hosts_file: Path | None = None
) -> None:
    """Check gossip and recovery with one worker at home, and one that must use ``HTTPS_PROXY``."""
    site = swarm.start_site()
    home = swarm.internet.add_router("home_router").add_host("home")
    office, proxy_variables = _start_office(swarm, hosts_file)
    swarm.start_root(host, *options)
    with swarm.goal("a worker at home and one with HTTPS_PROXY have the root as a peer, and received gossip"):
        swarm.start_worker("home", home, env=env, hosts_file=hosts_file)
        swarm.start_worker("office", office, env={**env, **proxy_variables}, hosts_file=hosts_file)
        swarm.wait_for_root_peer(WEBSOCKET)
        swarm.wait_for_gossip()

    rows = {}
    for number, worker in enumerate(swarm.workers, 1):
        arguments = (f"{site}/item/{number}", "-e", "title=h1::text", "--label", worker.name)
        job = swarm.run(host, "swarm", "submit", *arguments).strip()
        swarm.api.wait_done(job)
        rows[job] = swarm.run(host, "swarm", "results", job)
        assert f"Item {number}" in rows[job], rows[job]
    swarm.root.stop()
    shutil.rmtree(swarm.root_data / "blocks")
    with swarm.goal("the restarted root recovered a deleted result from each worker"):
        swarm.start_root(host, *options)
        swarm.wait_for_gossip()
        for job, expected in rows.items():
            results = swarm.start(host, "swarm", "results", job)
            assert results.wait(TEST_TIMEOUT_S) == 0, results.tail()
            assert results.out.read_text() == expected, results.tail()
            assert "from workers" in results.log.read_text(), results.tail()


def _check_revocation(swarm: Deployment) -> None:
    """Revoke a suspended worker, which cannot close its own connection. Another suspended worker keeps its own."""
    home, office = swarm.workers
    earlier = len(_list_closed_peer_connections(swarm))
    with swarm.goal("revoking a worker closed its peer connection, and no other"):
        address = swarm.read_listing(home)["address"]
        for worker in (office, home):
            worker.process.signal(signal.SIGSTOP)
        swarm.run(swarm.root_host, "swarm-root", "revoke", address, "--why", "left")
        closed = swarm.wait_for(lambda: _list_closed_peer_connections(swarm)[earlier:], "the root to close it")
        assert closed == [home.host.public_ipv4], closed


def _list_closed_peer_connections(swarm: Deployment) -> list[str]:
    """Return the client address of each ``/v1/peer`` entry in nginx's log, which records a WebSocket as it closes."""
    log = (swarm.directory / "nginx/access.log").read_text()
    return re.findall(r'^(\S+) .*"GET /v1/peer\S* HTTP/1.1" 101', log, re.MULTILINE)
