"""Eight real workers, of which one is behind a firewall and one is far away, while Kubo hangs and a clock changes."""

import base64
import json
import time
from collections import Counter

import pytest

from harness.exactly_once import assert_finished_once
from harness.network.faults import Network
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.scene import Scene, until
from harness.services.hardhat import running_hardhat
from harness.services.kubo import find_kubo, running_kubo
from harness.sites import open_site, reply
from harness.wall_clock import shift_clock

pytestmark = pytest.mark.exhaustive

NAMES = ("walled", "distant", "alice", "bob", "carol", "dave", "erin", "frank")
ITEMS = 90
HANG_S = 70
HTML = {"Content-Type": "text/html"}


def start_site(scene, host):
    links = "".join(f'<a href="/{number}">item</a>' for number in range(ITEMS))
    pages = {
        f"/{number}": reply(f"<h1>Tea {number} of {host.address}</h1>".encode(), headers=HTML)
        for number in range(ITEMS)
    }
    with host.entered():
        return scene.closing.enter_context(
            open_site({"/": reply(links.encode(), headers=HTML), **pages}, host=host.address)
        )


def connect_subscriber(root, kubo):
    peer = until(lambda: root.api.call("GET", "/settings").ok().get("peer"), "the root's peer")
    address = next(one for one in peer["addrs"] if one.startswith(f"/ip4/{root.host}/tcp/"))
    kubo.call("swarm/connect", arg=address if "/p2p/" in address else f"{address}/p2p/{peer['id']}")
    return peer["topic"]


def read_messages(subscriber):
    lines = subscriber.out.read_text().splitlines()
    return b"".join(base64.urlsafe_b64decode(json.loads(line)["data"][1:] + "==") for line in lines)


def count_gossip(root):
    return sum(worker.get("network", {}).get("arrivals", {}).get("by_gossip", 0) for worker in root.api.workers())


def test_a_paid_crawl_finishes_without_losing_an_attempt(tmp_path, needs_netns, needs_hardhat, needs_kubo):
    with Network(seed=1) as network, Scene(tmp_path, cold_start=True) as scene:
        server, *shops = (network.host(name) for name in ("root", "tea", "coffee"))
        hosts = {name: network.host(name) for name in NAMES}
        network.distances_s[hosts["distant"]] = 0.6
        rule = f"add rule inet wall out ip daddr {shops[0].address} reject"
        hosts["walled"].run(
            "nft", f"add table inet wall; add chain inet wall out {{ type filter hook output priority 0; }}; {rule}"
        )
        sites = [start_site(scene, shop) for shop in shops]
        enter = scene.closing.enter_context
        enter(server.entered())
        paid = enter(paying_on(enter(running_hardhat()), tmp_path))
        store, outsider = (enter(running_kubo(tmp_path / name)) for name in ("store", "outsider"))
        options = (*paid.options, "--host-rate", "1", "--p2p", "on", "--allow-private", "on", "--ipfs", store.multiaddr)
        root = scene.root(*options, netns=server, host=server.address, env=shift_clock(tmp_path, 600))
        command = [str(find_kubo()), "--api", outsider.multiaddr, "pubsub", "sub", "--enc=json"]
        subscriber = scene.start("subscriber", [*command, connect_subscriber(root, outsider)], netns=server)
        workers = [
            scene.worker(root, "--allow-private", "on", "--name", name, name=name, netns=hosts[name], wait=False)
            for name in NAMES
        ]
        until(lambda: sum(one.get("gossip", 0) for one in root.api.workers()) == len(NAMES), "gossip")

        output = tmp_path / "rows.jsonl"
        command = ["swarm", "crawl", *(site.url for site in sites), "-e", "title=h1::text", "--require", "title"]
        command += ["--reward", f"{REWARD}wei", "--max-pages", "10000", "-o", str(output)]
        login = {"SWARM_URL": root.login_url, "SWARM_KEY": root.operator_key}
        crawl = scene.start("crawl", command, netns=server, env=login)
        job = until(lambda: root.api.call("GET", "/v1/jobs").ok()["items"], "the job")[0]["id"]

        def wait_for_pages(count):
            until(lambda: root.api.job(job)["counts"].get("completed", 0) >= count, f"{count} pages")

        wait_for_pages(30)
        assert root.process.stop() == 0
        root.env = None
        root.start()
        connect_subscriber(root, outsider)
        wait_for_pages(60)
        earlier_gossip = count_gossip(root)
        with store.frozen():
            thawed_at = time.monotonic() + HANG_S
            until(
                lambda: root.api.call("GET", "/v1/status").ok() and time.monotonic() > thawed_at,
                "",
                within_s=2 * HANG_S,
            )
        assert crawl.wait(TEST_TIMEOUT_S) == 0

        titles = sorted(json.loads(line)["title"] for line in output.read_text().splitlines())
        assert titles == sorted(f"Tea {number} of {shop.address}" for shop in shops for number in range(ITEMS))
        tasks = list(root.api.tasks_of(job))
        failures, grants = Counter(), Counter()
        for task in tasks:
            history = root.api.history(task["id"])
            assert_finished_once(history)
            grants[task["id"]] = sum(event["move"] == "granted" for event in history)
            failures.update(
                event.get("reason") or event["move"]
                for event in history
                if event["move"] in ("retried", "lease_expired")
            )
        assert failures.keys() <= {"connect"}
        earned = {address: count * REWARD for address, count in Counter(task["assignee"] for task in tasks).items()}
        until(lambda: {address: paid.ether(address) for address in earned} == earned, "exact balances")
        assert {worker.address for worker in workers[:2]} <= earned.keys()
        assert root.api.count_credit() == len(tasks)
        messages = read_messages(subscriber)
        announced = sum(min(count, messages.count(f'"id":"{task}"'.encode())) for task, count in grants.items())
        assert earlier_gossip < count_gossip(root) <= announced
