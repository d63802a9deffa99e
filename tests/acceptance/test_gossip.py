"""A troubled crawl gives the right rows by gossip alone, and without any gossip."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from harness.network.netns import new_namespace
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PLAIN_HTTP, RootApi, Scene, command, free_port, noop, until
from harness.services.nginx import nginx_command
from harness.sites import open_site, reply

ITEMS = 30
PEER_PORT = 4001
API_PORT = 8765
#: Without the tunnel, a firewall rule for the peer's port drops all gossip.
PROXY = f"""server {{
    listen 127.0.0.1:80;
    location /v1/peer {{ return 403; }}
    location / {{
        proxy_pass http://127.0.0.1:{API_PORT};
        proxy_http_version 1.1;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection $http_connection;
    }}
}}"""

CLOCK_AHEAD = """
import time
wall, wall_ns = time.time, time.time_ns
time.time = lambda: wall() + 600
time.time_ns = lambda: wall_ns() + 600 * 10**9
"""


def build_pages():
    """Return a site on which two items fail at first."""
    html = {"Content-Type": "text/html"}
    pages = {f"/{n}": reply(f"<h1>Item {n}</h1>".encode(), headers=html) for n in range(ITEMS)}
    pages["/"] = reply("".join(f'<a href="{path}">item</a>' for path in pages).encode(), headers=html)
    for path in ("/1", "/2"):
        errors = [reply(status=500)]
        pages[path] = lambda _, page=pages[path], errors=errors: errors.pop() if errors else page
    return pages


@pytest.mark.netns
@pytest.mark.proxy
@pytest.mark.parametrize("has_gossip", [True, False], ids=["only offers", "gossip dropped"])
def test_crawl_survives_retries_a_pause_a_late_worker_and_a_restart(scene, has_gossip):
    machine = scene.closing.enter_context(new_namespace("gossip"))
    with machine.entered():
        site = scene.closing.enter_context(open_site(build_pages()))
    scene.start("nginx", nginx_command(scene.directory / "nginx", PROXY), netns=machine)
    peer = ("--p2p-listen", f"/ip4/127.0.0.1/tcp/{PEER_PORT}", "--public-url", "http://127.0.0.1")
    root = scene.root(*peer, "--allow-private", "on", netns=machine, port=API_PORT)
    options = ("--allow-private", "on", "--want", "off" if has_gossip else "on")
    alice = scene.worker(root, *options, name="alice", netns=machine, env=PLAIN_HTTP)
    until(lambda: alice.listing().get("gossip"), "alice to hear gossip")
    if not has_gossip:
        machine.run("nft", "add table inet cut")
        machine.run("nft", "add chain inet cut in { type filter hook input priority 0; }")
        machine.run("nft", f"add rule inet cut in tcp dport != {{ 80, {API_PORT}, {site.port} }} tcp flags == syn drop")
        machine.run("nft", f"add rule inet cut in tcp sport {PEER_PORT} drop")

    rows = scene.directory / "rows.jsonl"
    command = ["swarm", "crawl", site.url, "-e", "title=h1::text", "--require", "title", "-o", str(rows)]
    crawl = scene.start("crawl", command, netns=machine)
    until(lambda: len(site.requests) > 8, "the burst to end", guard=[crawl])
    (job,) = root.api.call("GET", "/v1/jobs").ok()["items"]
    root.api.call("POST", f"/v1/jobs/{job['id']}/pause", {}).ok()
    bob = scene.worker(root, *options, name="bob", netns=machine, env=PLAIN_HTTP)
    root.api.call("POST", f"/v1/jobs/{job['id']}/resume", {}).ok()
    until(lambda: len(site.requests) > 18, "the crawl to resume", guard=[crawl])
    root.kill()
    root.start()

    assert crawl.wait(TEST_TIMEOUT_S) == 0
    titles = [json.loads(line)["title"] for line in rows.read_text().splitlines()]
    assert sorted(titles) == sorted(f"Item {n}" for n in range(ITEMS))
    tasks = list(root.api.tasks_of(job["id"]))
    assert {task["assignee"] for task in tasks} == {alice.address, bob.address}
    alice.process.stop()
    status = json.loads((alice.data / "status.json").read_text())
    assert status["tasks_received"] > 0
    if has_gossip:
        assert {task["via"] for task in tasks} == {"offer"}
        assert status["tasks_by_gossip"] > 0
    else:
        assert status["tasks_by_gossip"] == 0


@pytest.mark.slow
def test_gossip_resumes_after_a_restart_with_a_corrected_clock(scene):
    (scene.directory / "sitecustomize.py").write_text(CLOCK_AHEAD)
    fresh = scene.closing.enter_context(Scene(scene.directory, cold_start=True))
    root = fresh.root(env={"PYTHONPATH": str(scene.directory)})
    alice = scene.worker(root, name="alice")
    until(lambda: alice.listing().get("gossip"), "alice to hear gossip")
    root.process.stop()
    root.scene = scene  # only the first start needs a new interpreter
    root.env = None
    root.start()

    def arrives_by_gossip():
        root.api.wait_done(root.api.submit([noop()])["job"])
        return json.loads((alice.data / "status.json").read_text()).get("tasks_by_gossip")

    until(arrives_by_gossip, "a task to arrive by gossip")


@pytest.mark.netns
def test_root_and_worker_use_gossip_without_a_name_server(scene):
    def start(name, program, *arguments):
        script = 'mount --bind /dev/null /etc/resolv.conf && exec "$@"'
        return scene.start(name, ["unshare", "--mount", "sh", "-c", script, "sh", *command(program), *arguments])

    ready_file = scene.directory / "ready.json"
    options = ("--bind", f"127.0.0.1:{free_port()}", "--ready-file", str(ready_file), "--mdns", "off")
    root = start("root", "swarm-root", "run", "--data", str(scene.directory / "root"), *options)
    ready = json.loads(until(lambda: ready_file.exists() and ready_file.read_text(), "the root", guard=[root]))
    api = RootApi(ready["door"], Path(ready["operator_key_file"]).read_text().strip())
    scene.closing.callback(api.close)
    options = ("--data", str(scene.directory / "alice"), "--want", "off", "--mdns", "off")
    alice = start("alice", "swarm-worker", ready["join_link"], *options)
    until(lambda: any(worker.get("gossip") for worker in api.workers()), "alice to hear gossip", guard=[alice])

    job = api.submit([noop()])["job"]
    assert api.wait_done(job)["counts"] == {"completed": 1}
    assert [task["via"] for task in api.tasks_of(job)] == ["offer"]
