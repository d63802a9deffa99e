"""Who may join a root that has the default settings: holders of a link, and its own user on its own machine."""

from __future__ import annotations

import shlex

import httpx
import pytest

from harness.free_port import free_port
from harness.network.netns import Namespace, two_machines
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PLAIN_HTTP, ChildProcess, Scene, command, noop, until
from harness.services.nginx import is_listening, nginx_command
from swarm.protocol.local_proof import list_secret_directories
from swarm.protocol.signing import parse_join_link

pytestmark = pytest.mark.slow

NO_P2P = ("--p2p", "off")


def start_nginx(scene: Scene, name: str, host: str, port: int, target: str, *, netns: Namespace | None = None) -> str:
    """Start nginx with nothing but ``proxy_pass``, and return its URL."""
    server = f"server {{ listen {host}:{port}; location / {{ proxy_pass {target}; }} }}"
    nginx = scene.start(name, nginx_command(scene.directory / name, server), netns=netns)

    def is_ready() -> bool:
        if netns is None:
            return is_listening(port, host)
        with netns.entered():
            return is_listening(port, host)

    until(is_ready, f"{name} to listen", guard=[nginx])
    return f"http://{host}:{port}"


def start_remote_worker(scene: Scene, name: str, link: str, netns: Namespace) -> ChildProcess:
    """Start a worker in a mount namespace in which this machine's secret does not exist."""
    places = [shlex.quote(str(place)) for place in list_secret_directories() if place.exists()]
    script = "".join(f"mount -t tmpfs -o mode=700 none {place} && " for place in places) + 'exec "$@"'
    worker = [*command("swarm-worker"), link, "--data", str(scene.directory / "remote"), *NO_P2P]
    return scene.start(name, ["unshare", "--mount", "sh", "-c", script, "sh", *worker], netns=netns, env=PLAIN_HTTP)


def assert_told_to_use_link(worker: ChildProcess) -> None:
    assert worker.wait(TEST_TIMEOUT_S) == 2, worker.tail()
    assert "this swarm requires an invite: use its full join link" in worker.log.read_text()
    assert "swarm-root invite" in worker.log.read_text()


@pytest.mark.netns
@pytest.mark.proxy
def test_remote_worker_behind_default_nginx_gets_tasks_only_with_a_link(scene: Scene) -> None:
    server, address, remote, _ = scene.closing.enter_context(two_machines())
    root = scene.root(*NO_P2P, netns=server)
    local = scene.worker(root, *NO_P2P, name="local", link=root.url, netns=server)
    assert local.process.stop() == 0
    proxy = start_nginx(scene, "nginx", address, 8080, root.url, netns=server)
    # A tunnel gives the root the same URL on the other machine as on its own.
    tunnel = start_nginx(scene, "tunnel", "127.0.0.1", root.port, proxy, netns=remote)
    job = root.api.submit([noop(host=f"h{number}.invalid") for number in range(10)])["job"]

    for name, url in (("through-proxy", proxy), ("through-tunnel", tunnel)):
        assert_told_to_use_link(start_remote_worker(scene, name, url, remote))
    assert root.api.job(job)["counts"] == {"pending": 10}
    assert [worker["address"] for worker in root.api.workers()] == [local.address]

    invited = start_remote_worker(scene, "invited", root.join_link.replace(root.url, proxy), remote)
    assert root.api.wait_done(job, guard=[invited])["counts"] == {"completed": 10}
    assert invited.stop() == 0

    enrolled = start_remote_worker(scene, "enrolled", proxy, remote)
    assert root.api.wait_done(root.api.submit([noop()])["job"], guard=[enrolled])["counts"] == {"completed": 1}


def test_local_worker_joins_any_root_of_its_user_whatever_its_environment(scene: Scene) -> None:
    first, second = scene.root(*NO_P2P, name="first"), scene.root(*NO_P2P, name="second")
    elsewhere = dict.fromkeys(("HOME", "TMPDIR", "XDG_RUNTIME_DIR", "XDG_STATE_HOME", "XDG_DATA_HOME"), "/nonexistent")
    alice = scene.worker(first, *NO_P2P, name="alice", link=first.url, env=elsewhere, wait=False)
    bob = scene.worker(second, *NO_P2P, name="bob", link=f"http://localhost:{second.port}", wait=False)

    for root, worker in ((first, alice), (second, bob)):
        job = root.api.submit([noop()])["job"]
        assert root.api.wait_done(job, guard=[worker.process])["counts"] == {"completed": 1}


@pytest.mark.proxy
def test_server_that_relays_a_local_workers_enrolment_gets_no_key(scene: Scene) -> None:
    root = scene.root(*NO_P2P)
    relay = start_nginx(scene, "relay", "127.0.0.1", free_port(), root.url)

    alice = scene.worker(root, *NO_P2P, name="alice", link=relay, env=PLAIN_HTTP, wait=False)
    assert_told_to_use_link(alice.process)
    assert root.api.workers() == []


def test_public_pages_do_not_reveal_the_invite(scene: Scene) -> None:
    root = scene.root(*NO_P2P)
    invite = parse_join_link(root.join_link).invite
    assert invite is not None
    assert f"swarm-worker '{root.join_link}'" in root.process.out.read_text()

    for path in ("/", "/join", "/settings", "/docs"):
        assert invite not in httpx.get(root.url + path, trust_env=False, timeout=TEST_TIMEOUT_S).text
