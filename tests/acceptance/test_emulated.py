"""Workers for Arm Linux under QEMU, and for Windows under Wine, with a root on another machine."""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import shlex
import shutil
import signal
import sqlite3
import stat
import subprocess
import threading
from collections import Counter
from typing import NamedTuple

import psutil
import pytest

from harness.exactly_once import assert_finished_once
from harness.network.netns import Namespace, two_machines
from harness.one_line import copy_packages, resolve_locks
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.scene import MAIN, PROJECT, Worker, noop, until
from harness.services.emulators import create_arm, open_wine
from harness.services.hardhat import running_hardhat
from harness.services.kubo import running_kubo
from harness.sites import open_site, reply
from harness.tied import tied
from rendezvous.api.installer.python import ensure_archive, read_builds
from rendezvous.api.wheel import load_wheel
from swarm import __version__
from swarm.content.manifest import decode_manifest

pytestmark = [pytest.mark.exhaustive, pytest.mark.xdist_group("emulated")]

#: An emulated Python takes ten times as long to import a worker.
START_TIMEOUT_S = 3 * TEST_TIMEOUT_S
ITEMS = 24
HTML = {"Content-Type": "text/html; charset=utf-8"}
RUN_KEY = r"Software\Microsoft\Windows\CurrentVersion\Run"


class Network(NamedTuple):
    """The root's machine, and that of the emulated workers."""

    here: Namespace
    address: str
    there: Namespace
    other_address: str


class EmulatedWorker(Worker):
    def __init__(self, scene, root, emulator, network, *options, name):
        options = ("--allow-private", "on", *options)
        super().__init__(scene, root, options, name=name, link=root.join_link, netns=network.there, env=None)
        self.emulator = emulator
        self.data = scene.directory / f"données de {name}"
        self.start()

    def argv(self):
        return self.emulator.command(self.link, "--data", self.emulator.convert_path(self.data), *self.options)

    def run(self, *arguments):
        return run(self.emulator.command(*arguments, "--data", self.emulator.convert_path(self.data)))


def run(command, *, timeout_s=START_TIMEOUT_S):
    """Return a command's exit code and its output. A service that it starts keeps the pipe open."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(tied(command), **streams) as process:
        code = process.wait(timeout_s)
        os.set_blocking(process.stdout.fileno(), False)
        return code, (process.stdout.read() or b"").decode(errors="replace")


def kill(windows, module):
    """End a program of this test's Windows."""
    script = f"""import contextlib, psutil
for process in psutil.process_iter():
    with contextlib.suppress(psutil.NoSuchProcess):
        if {module!r} in process.cmdline():
            process.kill()"""
    assert run([windows.python, "-c", script])[0] == 0


def read_status(worker):
    with contextlib.suppress(FileNotFoundError):
        return json.loads((worker.data / "status.json").read_text())
    return {}


def wait_for_gossip(*workers):
    guard = [worker.process for worker in workers]
    for worker in workers:
        until(
            lambda worker=worker: (worker.listing() or {}).get("gossip"),
            f"{worker.name} to hear gossip",
            within_s=START_TIMEOUT_S,
            guard=guard,
        )


def build_page(number):
    """Return a page with line endings and bytes that a file in text mode would change. It is too large for a report."""
    noise = random.Random(number).randbytes(20_000).hex()
    return f"<h1>Thé {number} 茶</h1>\r\n<p>\n\x1a{noise}</p>".encode()


def build_site(before_item=lambda request: None):
    def serve(request):
        before_item(request)
        return reply(build_page(int(request.target[1:])), headers=HTML)

    links = "".join(f'<a href="/{number}">item</a>' for number in range(ITEMS))
    return {"/": reply(links.encode(), headers=HTML)} | {f"/{number}": serve for number in range(ITEMS)}


def read_content(root, job):
    """Return the CIDs of the content and the rows of each task, by its URLs."""
    content = {}
    for task in root.api.tasks_of(job):
        manifest = decode_manifest(root.api.call("GET", f"/v1/content/{task['result']}").raw)
        content[tuple(task["urls"])] = [ref.cid for ref in manifest.content_refs()]
    return content


def count_ipfs_uploads(root):
    metrics = root.api.call("GET", "/metrics").raw.decode()
    return float(re.search(r'swarm_uploaded_blocks_total{via="ipfs"} (.+)', metrics)[1])


@pytest.fixture(scope="module")
def network(needs_netns):
    with two_machines() as machines:
        yield Network(*machines)


@pytest.fixture(scope="module")
def windows(tmp_path_factory, network, needs_wine):
    with open_wine(tmp_path_factory.mktemp("windows"), network.there) as emulator:
        yield emulator


@pytest.fixture
def paying(scene, network, needs_hardhat, needs_kubo):
    """A root with a chain and Kubo. The test runs on their machine."""
    with (
        network.here.entered(),
        running_hardhat() as hardhat,
        running_kubo(scene.directory / "kubo") as kubo,
        paying_on(hardhat, scene.directory) as paid,
    ):
        options = (*paid.options, "--p2p", "on", "--allow-private", "on", "--ipfs", kubo.multiaddr)
        yield scene.root(*options, netns=network.here, host=network.address), paid, kubo


def crawl(scene, root, site, name, *options):
    """Crawl a site, and return the job and its rows."""
    output = scene.directory / f"{name}.jsonl"
    command = ["swarm", "crawl", site.url, "-e", "title=h1::text", "--require", "title", "-o", str(output), *options]
    process = scene.start(
        name, command, netns=root.netns, env={"SWARM_URL": root.login_url, "SWARM_KEY": root.operator_key}
    )
    assert process.wait(START_TIMEOUT_S) == 0
    job = max(job["id"] for job in root.api.call("GET", "/v1/jobs").ok()["items"])
    return job, {row["_url"]: row["title"] for row in map(json.loads, output.read_text().splitlines())}


@pytest.mark.arm
def test_three_platforms_share_a_paid_crawl(scene, network, windows, paying):
    root, paid, kubo = paying
    names = ("linux", "arm", "windows")
    agents, all_have_pages = set(), threading.Event()

    def wait_for_all(request):
        agents.add(request.headers["from"])
        if len(agents) == len(names):
            all_have_pages.set()
        if is_shared:
            all_have_pages.wait(TEST_TIMEOUT_S)

    def list_options(name):
        return "--want", "off", "--slots", "2", "--contact", f"mailto:{name}@example.org"

    site = scene.closing.enter_context(open_site(build_site(wait_for_all), host=network.address))
    linux = scene.worker(root, "--allow-private", "on", *list_options("linux"), name="linux", netns=network.here)
    wait_for_gossip(linux)
    is_shared = False
    alone, expected_rows = crawl(scene, root, site, "alone")
    workers = [linux]
    for name, emulator in (("arm", create_arm(scene.directory / "arm")), ("windows", windows)):
        workers.append(EmulatedWorker(scene, root, emulator, network, *list_options(name), name=name))
    wait_for_gossip(*workers)

    is_shared = True
    job, rows = crawl(scene, root, site, "shared", "--reward", f"{REWARD}wei", "--max-pages", "10000")

    assert rows == expected_rows == {f"{site.url}/{number}": f"Thé {number} 茶" for number in range(ITEMS)}
    content = read_content(root, job)
    assert job != alone
    assert content == read_content(root, alone)
    assert all(content.values())
    for cid in {cid for cids in content.values() for cid in cids}:
        kubo.call("block/stat", arg=cid, offline="true")
    tasks = list(root.api.tasks_of(job))
    assert {(task["status"], task["via"]) for task in tasks} == {("completed", "offer")}
    pages = Counter(task["assignee"] for task in tasks if task["urls"] != [f"{site.url}/"])
    assert pages.keys() == {worker.address for worker in workers}
    earned = {address: count * REWARD for address, count in Counter(task["assignee"] for task in tasks).items()}
    until(lambda: {address: paid.ether(address) for address in earned} == earned, "exact balances")
    for worker in workers:
        until(lambda worker=worker: read_status(worker)["tasks_by_gossip"], f"{worker.name}'s status")


def count_results(worker, scene):
    """Count the journal's results in a copy, because the locks of Windows do not exclude this process."""
    copy = scene.directory / "journal-copy"
    shutil.rmtree(copy, ignore_errors=True)
    copy.mkdir()
    for name in ("journal.db", "journal.db-wal"):
        shutil.copy(worker.data / name, copy)
    with contextlib.closing(sqlite3.connect(copy / "journal.db")) as journal:
        return journal.execute("SELECT count(*) FROM outcomes").fetchone()[0]


def test_windows_worker_that_is_killed_delivers_its_journal_and_is_paid_once(scene, network, windows, paying):
    root, paid, _ = paying
    count = 4
    root_is_gone = threading.Event()
    pages = build_site(lambda _: root_is_gone.wait(TEST_TIMEOUT_S))
    site = scene.closing.enter_context(open_site(pages, host=network.address))
    worker = EmulatedWorker(scene, root, windows, network, "--slots", str(count), name="windows")
    wait_for_gossip(worker)
    paths = [f"/{number}" for number in range(count)]
    tasks = [{"kind": "fetch", "urls": [site.url + path], "reward_wei": str(REWARD)} for path in paths]
    job = root.api.submit(tasks)["job"]
    until(lambda: set(paths) <= set(site.paths), "all requests", guard=[worker.process])
    root.kill()
    root_is_gone.set()
    until(lambda: count_results(worker, scene) == count, "the results to be in the journal", guard=[worker.process])

    worker.kill()
    worker.start()
    until(lambda: len(worker.process.events("worker_started")) == 2, "the restart", within_s=START_TIMEOUT_S)
    root.start()

    assert root.api.wait_done(job, guard=[worker.process])["counts"] == {"completed": count}
    assert sorted(path for path in site.paths if path != "/robots.txt") == paths
    for task in root.api.tasks_of(job):
        assert_finished_once(root.api.history(task["id"]))
        [cid] = read_content(root, job)[tuple(task["urls"])]
        assert root.api.call("GET", f"/v1/content/{cid}").raw == build_page(int(task["urls"][0].rpartition("/")[2]))
    until(lambda: all(task.get("paid") for task in root.api.tasks_of(job)), "the payments")
    assert paid.ether(worker.address) == count * REWARD

    code, output = worker.run("wallet")
    assert (code, "0.004 eth" in output) == (0, True), output
    uploads = count_ipfs_uploads(root)
    root.api.wait_done(root.api.submit([noop(size=20_000)])["job"], guard=[worker.process])
    assert count_ipfs_uploads(root) > uploads


def test_windows_worker_finds_peers_runs_a_plugin_and_obeys_its_owner(scene, network, windows):
    root = scene.root("--host-rate", "0", "--allow-private", "on", netns=network.here, host=network.address)
    shutil.copy(PROJECT / "docs/examples/page-size/page_size.py", windows.packages)
    metadata = windows.packages / "page_size-1.0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: page-size\nVersion: 1.0\n")
    (metadata / "entry_points.txt").write_text("[swarm.executors]\nmeasure = page_size:measure\n")
    may_respond = threading.Event()
    with network.here.entered():
        pages = build_site(lambda request: request.target != "/1" or may_respond.wait(TEST_TIMEOUT_S))
        site = scene.closing.enter_context(open_site(pages, host=network.address))
    # As behind the firewall of Windows. Otherwise, the others could find this worker first.
    network.there.run("nft", "add table inet wall")
    scene.closing.callback(network.there.run, "nft", "delete table inet wall")
    network.there.run("nft", "add chain inet wall in { type filter hook input priority 0; }")
    network.there.run("nft", "add rule inet wall in iif != lo tcp flags == syn drop")
    listen = ("--listen", f"/ip4/{network.address}/tcp/0")
    scene.worker(root, *listen, "--dht", "off", "--mdns", "on", name="by-mdns", netns=network.here)
    scene.worker(root, *listen, name="by-dht", netns=network.here)
    limits = ("--cores", "1", "--bandwidth", "1Mbit/s", "--monthly-traffic", "1GB", "--deny-host", "denied.example")
    worker = EmulatedWorker(scene, root, windows, network, *limits, name="windows")
    wait_for_gossip(worker)

    until(lambda: {"mdns", "dht"} <= read_status(worker)["peers_found_by"].keys(), "peers by mDNS and the DHT")
    assert len(psutil.Process(worker.process.pid).cpu_affinity()) == 1
    code, output = worker.run()
    assert (code, "is used by another process" in output) == (6, True), output

    assert worker.run("pause")[0] == 0
    job = root.api.submit([{"kind": "measure", "urls": [f"{site.url}/0"]}])["job"]
    code, output = worker.run("status", "--json")
    assert (code, json.loads(output)["state"]) == (0, "paused")
    assert "/0" not in site.paths
    assert worker.run("resume")[0] == 0
    root.api.wait_done(job, guard=[worker.process])
    [[cid]] = read_content(root, job).values()
    assert json.loads(root.api.call("GET", f"/v1/content/{cid}").raw)["bytes"] == len(build_page(0))
    until(lambda: read_status(worker)["month_bytes"] > len(build_page(0)), "the traffic to be counted")

    job = root.api.submit([{"kind": "measure", "urls": [f"{site.url}/1"]}])["job"]
    until(lambda: "/1" in site.paths, "the request", guard=[worker.process])
    worker.process.signal(signal.SIGINT)  # Wine turns it into Ctrl-C
    until(lambda: worker.process.events("drain_began"), "the worker to drain")
    may_respond.set()
    assert worker.process.wait(TEST_TIMEOUT_S) == 0
    assert root.api.job(job)["counts"] == {"completed": 1}
    assert "Traceback" not in worker.process.log.read_text(errors="replace")

    (worker.data / "eth.key").chmod(0o644)
    code, output = worker.run("status")
    assert (code, "is readable by others" in output, "icacls" in output) == (2, True, True), output


def test_windows_service_starts_at_logon_restarts_and_stops_cleanly(scene, network, windows):
    root = scene.root("--host-rate", "0", netns=network.there)  # on loopback, as a root in WSL is

    def read_run_key():
        key = f"winreg.OpenKey(winreg.HKEY_CURRENT_USER, {RUN_KEY!r})"
        values = f"[winreg.EnumValue(key, n)[1] for n in range(winreg.QueryInfoKey(key)[1])]"  # noqa: F541
        return json.loads(
            run([windows.python, "-c", f"import json, winreg; key = {key}; print(json.dumps({values}))"])[1]
        )

    def complete_task():
        job = root.api.submit([noop()])["job"]
        assert root.api.wait_done(job, within_s=START_TIMEOUT_S)["counts"] == {"completed": 1}

    code, output = run(windows.command("install-service", root.join_link, "--name", 'a "b" é'))
    assert code == 0, output
    complete_task()
    assert [worker["name"] for worker in root.api.workers()] == ['a "b" é']
    [home] = windows.python.parent.glob("wine/drive_c/users/*/AppData/Local/task-swarm")
    assert home.stat().st_mode & stat.S_IROTH  # Wine maps the entry for Everyone to these bits
    for name in ("worker", "worker/eth.key", "worker/peer.key", "services/swarm-worker.json"):
        assert not (home / name).stat().st_mode & stat.S_IRWXO, name
    assert run(windows.command("wallet"))[0] == 0

    kill(windows, "swarm.cli.worker")
    complete_task()

    kill(windows, "swarm.process.logon")  # as a logoff does
    until(lambda: run(windows.command("status"))[0] == 1, "the worker to end with its supervisor")
    [at_logon] = read_run_key()
    code, output = run([windows.python, "-c", f"import subprocess; subprocess.Popen({at_logon!r})"])
    assert code == 0, output
    complete_task()

    code, output = run(windows.command("remove-service"))
    assert code == 0, output
    assert read_run_key() == []
    assert json.loads((home / "worker/status.json").read_text())["state"] == "stopped"  # a killed worker saves nothing
    assert (home / "services/swarm-worker.log").read_text().count('"worker_started"') == 3


def install_on_windows(windows, home, index):
    """Take the steps of install.ps1, because Wine has no PowerShell."""
    python, wheel = home / "python-0", home / "tmp" / load_wheel().name
    for directory in (python, wheel.parent, index):
        directory.mkdir(parents=True)
    copy_packages(resolve_locks("x86_64-pc-windows-msvc", "worker", "build"), index)
    subprocess.run(["tar", "-xf", ensure_archive(read_builds()["win-64"]), "-C", python], check=True)
    windows.add_substitutes(python)
    wheel.write_bytes(load_wheel().content)
    program = "import sys; sys.path.insert(0, sys.argv[2]); from swarm.installer.install import main; main()"
    command = ["env", "PIP_NO_INDEX=1", f"PIP_FIND_LINKS={windows.convert_path(index)}", windows.wine]
    command += [python / "python.exe", "-I", "-X", "utf8", "-c", program, *map(windows.convert_path, (home, wheel))]
    code, output = run(command, timeout_s=3 * START_TIMEOUT_S)
    assert code == 0, output
    shutil.rmtree(wheel.parent)
    module = ("-P", "-m", "swarm.cli.worker.installed")
    code, output = run([windows.wine, home / "Scripts/python.exe", *module, "after-install", "--version"])
    assert (code, f"Installed version {__version__}" in output) == (0, True), output


@pytest.mark.powershell
def test_installed_windows_worker_completes_a_task_and_is_removed(scene, network, windows):
    home = scene.directory / "Zoë à/worker-program"
    data = home.with_name("worker")
    install_on_windows(windows, home, scene.directory / "index")
    root = scene.root("--host-rate", "0", "--allow-private", "on", netns=network.here, host=network.address)
    with network.here.entered():
        site = scene.closing.enter_context(open_site(build_site(), host=network.address))

    def launch(*arguments):
        launcher = windows.convert_path(home / "swarm-worker.cmd")
        return [str(windows.wine), "cmd", "/c", "call", launcher, *arguments, "--data", windows.convert_path(data)]

    worker = scene.start("installed", launch(root.join_link, "--allow-private", "on"))
    until(
        lambda: any(entry.get("gossip") for entry in root.api.workers()),
        "the worker to hear gossip",
        within_s=START_TIMEOUT_S,
        guard=[worker],
    )
    _, rows = crawl(scene, root, site, "crawl")
    assert rows == {f"{site.url}/{number}": f"Thé {number} 茶" for number in range(ITEMS)}
    assert "your worker is already running" in run(launch("after-install", root.join_link))[1]
    assert "still running, so nothing was removed" in run(launch("uninstall"))[1]
    kill(windows, "swarm.cli.worker.installed")
    worker.wait(TEST_TIMEOUT_S)

    code, output = run(launch("uninstall"))

    assert code == 0, output
    # PowerShell for Linux runs the deletion that the command has started, with the path and a process ID of Linux.
    started = json.loads((windows.drive / "powershell.json").read_text())
    assert started["environment"]["REMOVE_PATH"] == windows.convert_path(home)
    pwsh = subprocess.check_output([PROJECT / "scripts/dev/powershell"], text=True).strip()
    variables = [f"REMOVE_PATH={home}", f"REMOVE_AFTER={worker.pid}", f"HOME={scene.directory}"]
    variables += ["POWERSHELL_TELEMETRY_OPTOUT=1", "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1"]
    code, output = run(["env", *variables, pwsh, *shlex.split(started["command"])[1:]])
    assert list(home.parent.iterdir()) == [data], output
    assert (data / "eth.key").exists()


@pytest.mark.parametrize(
    "arguments",
    [
        ("swarm", "python", "script.py"),
        ("swarm-root", "run"),
        ("swarm-worker", "--accept-code"),
        ("swarm-worker", "--tasks", "words"),
        ("swarm-worker", "--render", "on"),
    ],
    ids=" ".join,
)
def test_other_work_on_windows_points_to_wsl(windows, arguments):
    program = f"import sys; from {MAIN[arguments[0]]} import main; sys.exit(main())"

    code, output = run([windows.python, "-c", program, *arguments[1:]])

    assert code != 0
    [line] = output.splitlines()
    assert "run this command in WSL" in line
    assert len(line) <= 80
