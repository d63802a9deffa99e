"""A worker whose version the root refuses loses nothing. This has the only test of mixed releases."""

import http.server
import json
import shutil
import sqlite3
import threading
from contextlib import closing

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.scene import PROJECT, Scene, noop, until
from harness.services.hardhat import ETHER, running_hardhat
from harness.vouchers import all_have, money, wait_for_vouchers
from swarm import __version__
from tests.upgrade.releases import extract_release

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("refused-worker")]

OPTIONS = ("--p2p", "off", "--allow-private", "on")
EXIT_VERSION = 4


class GatedSite(http.server.ThreadingHTTPServer):
    """A site whose page responds once ``gate`` is set."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), GatedPage)
        self.gate = threading.Event()
        self.visits = 0


class GatedPage(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path != "/tea":
            self.send_error(404)
            return
        self.server.visits += 1
        self.server.gate.wait(TEST_TIMEOUT_S)
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<h1>Assam</h1>")

    def log_message(self, *_):
        pass


@pytest.fixture
def site():
    with GatedSite() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def hardhat(needs_hardhat):
    with running_hardhat() as node:
        yield node


@pytest.fixture
def paid(hardhat, tmp_path):
    with paying_on(hardhat, tmp_path) as setup:
        yield setup


def count_undelivered(worker):
    with closing(sqlite3.connect(worker.data / "journal.db")) as journal:
        return journal.execute("SELECT count(*) FROM outcomes").fetchone()[0]


def test_worker_of_0_7_0_is_refused_and_delivers_its_paid_result_once_upgraded(scene, paid, site, needs_git):
    source = extract_release("0.7.0", scene.directory / "0.7.0")
    old = scene.closing.enter_context(Scene(scene.directory, cold_start=True, source=source))
    root = old.root(*paid.options, *OPTIONS, "--first-lease", f"{TEST_TIMEOUT_S:g}")
    alice = old.worker(root, *OPTIONS, "--name", "attic", name="alice")
    url = f"http://127.0.0.1:{site.server_port}/tea"
    scrape = {"kind": "scrape", "urls": [url], "spec": {"extract": {"name": "h1::text"}}, "reward_wei": str(REWARD)}
    submitted = root.api.submit([scrape])
    task = submitted["tasks"][0]["id"]
    until(lambda: site.visits, "the request for the page", guard=[root.process, alice.process])
    root.kill()
    site.gate.set()
    until(lambda: count_undelivered(alice) == 1, "the result", guard=[alice.process])

    root.scene = scene
    root.start()

    assert alice.process.wait(TEST_TIMEOUT_S) == EXIT_VERSION
    refusal = f"error: this worker runs 0.7.0, which is too old for a root of {__version__}"
    assert f"{refusal}; to upgrade it, see {root.url}/join" in alice.process.log.read_text()
    assert count_undelivered(alice) == 1
    listed = json.loads(scene.swarm("workers", "--json"))
    assert (listed["name"], listed["version"], listed["stall"]["code"]) == ("attic", "0.7.0", "version_unsupported")
    assert "refused" in root.api.read_page("/workers")

    alice.scene = scene
    alice.start()

    until(lambda: all_have(root, [task], "paid"), "the payment", guard=[root.process, alice.process])
    assert json.loads(scene.swarm("results", submitted["job"]))["name"] == "Assam"
    assert (site.visits, root.api.task(task)["attempts"]) == (1, 1)
    assert paid.ether(alice.address) == REWARD
    assert (alice.listing()["version"], alice.listing().get("stall")) == (__version__, None)


def test_refused_worker_names_its_upgrade_line_and_its_unredeemed_voucher(scene, paid):
    root = scene.root(*paid.options)
    alice = scene.worker(root, "--p2p", "off", name="alice")
    (task,) = root.api.submit([noop(more={"reward_wei": str(REWARD)})], settle="channel")["tasks"]
    until(lambda: all_have(root, [task["id"]], "on_chain"), "the collateral", guard=[root.process])
    wait_for_vouchers(root, alice, REWARD)
    alice.process.stop()
    source = scene.directory / "outdated"
    shutil.copytree(PROJECT / "swarm", source / "swarm")
    module = source / "swarm/__init__.py"
    module.write_text(module.read_text().replace(f'"{__version__}"', '"0.0.1"'))
    outdated = scene.closing.enter_context(Scene(scene.directory, cold_start=True, source=source))

    def read_refusal(name):
        process = outdated.start(name, alice.argv())
        assert process.wait(TEST_TIMEOUT_S) == EXIT_VERSION, process.tail()
        return process.out.read_text()

    advice = read_refusal("first")
    assert "It holds an unredeemed voucher for 0.001 eth." in advice
    assert f"run: swarm-worker redeem --data {alice.data}\n" in advice
    assert "To upgrade, run: sh -c " in advice
    assert advice.endswith(f"' --data {alice.data}\n")

    paid.ask("hardhat_setBalance", alice.address, hex(ETHER))
    money(alice, "redeem", "--yes", "--max-gas-cost", "0.01eth")
    assert "voucher" not in read_refusal("second")
