"""The line that a shared root prints, on a machine without Python or root privileges."""

from __future__ import annotations

import csv
import json
import re
import secrets
import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from harness.internet_check.capture import Capture
from harness.internet_check.deployment import API_PORT, SITE_PAGES, Deployment, Worker
from harness.network.internet import Host, new_internet
from harness.one_line import NewMachine, copy_packages, new_machine, resolve_locks
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.scene import ChildProcess
from harness.services.hardhat import running_hardhat
from rendezvous.api.installer.python import ensure_archive, read_builds
from rendezvous.api.wheel import load_wheel
from swarm import __version__
from swarm.eth.amounts import format_eth
from swarm.protocol.signing import parse_join_link

pytestmark = [pytest.mark.netns, pytest.mark.superuser, pytest.mark.curl]

#: 60 % of a full installation. Python is not counted.
MAX_DOWNLOAD_BYTES = 57_600_000
MAX_DISK_BYTES = 180_000_000
OPTIONS = "--label new --want off --allow-private on --name 'a \"b\" $c'"
PROGRAM = """import sys, swarm

def shout(text):
    return text.upper()

if __name__ == "__main__":
    with swarm.Pool() as pool:
        print(pool.submit(shout, sys.argv[1]).result())
"""
#: A stand-in for systemd, which runs the unit's command.
SYSTEMCTL = r"""PATH=/usr/bin:/bin; cd "$HOME"
case $2 in
  start) sed -n 's/^ExecStart=://p' .config/systemd/user/*.service | sed 's/[$]/\\$/g; s/^/exec /' >run
    sh run >log 2>&1 </dev/null & echo $! >pid ;;
  disable) [ -e pid ] && kill "$(cat pid)" && while grep -qs python "/proc/$(cat pid)/cmdline"; do sleep 0.1; done
    rm -f pid ;;
esac; exit 0"""


@pytest.fixture
def swarm(scene) -> Iterator[Deployment]:
    with new_internet() as internet:
        yield Deployment(scene, internet)


@pytest.fixture
def machine() -> Iterator[NewMachine]:
    with new_machine() as machine:
        copy_packages(resolve_locks("x86_64-manylinux_2_28", "worker", "build"), machine.index)
        yield machine


class Owner:
    """The user of a new machine."""

    def __init__(self, swarm: Deployment, machine: NewMachine) -> None:
        self.swarm = swarm
        self.machine = machine
        self.host = swarm.internet.add_host("new")
        self.launcher = shlex.quote(str(machine.installation / "swarm-worker"))

    def type(self, line: str) -> ChildProcess:
        return self.swarm.start(self.host, *self.machine.build_user_command(line), name="owner")

    def run(self, line: str, *, code: int = 0) -> str:
        process = self.type(line)
        assert process.wait(TEST_TIMEOUT_S) == code, process.tail()
        return process.out.read_text() + process.log.read_text()

    def start_worker(self, line: str) -> Worker:
        worker = Worker("new", self.host, self.type(line), self.machine.installation.with_name("worker"))
        self.swarm.workers[:] = [worker]
        self.wait_for_output(worker, "Joined")
        return worker

    def wait_for_output(self, worker: Worker, pattern: str) -> re.Match[str]:
        return self.swarm.wait_for(lambda: re.search(pattern, worker.process.out.read_text()), pattern)

    def stop_worker(self) -> None:
        assert self.swarm.workers.pop().process.stop() == 0


def download_python() -> Path:
    """Return the archive for the root's cache, because the root has no route to conda-forge."""
    return ensure_archive(read_builds()["linux-64"])


def start_root(swarm: Deployment, host: Host, *options: str) -> str:
    """Start a shared root, and return the line that it prints."""
    archive = download_python()
    cache = swarm.directory / "cache/task-swarm/for-hosts"
    cache.mkdir(parents=True)
    (cache / archive.name).symlink_to(archive)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", str(cache.parents[1]))
        swarm.start_root(host, "--share", *options)
    return swarm.wait_for(lambda: re.search(r"(?m)^  (sh -c .*)\n", swarm.root.out.read_text()), "the line")[1]


@pytest.mark.hardhat
@pytest.mark.sandbox
@pytest.mark.wget
def test_one_line_gives_a_paid_worker_and_a_capture_shows_no_secret(swarm, machine, record_property):
    server = swarm.internet.add_host("server")
    owner = Owner(swarm, machine)
    machine.replace_curl_with_wget()
    (machine.home / ".pip").mkdir()
    (machine.home / ".pip/pip.conf").write_text("[global]\nprefix = ~/opt\nrequire-virtualenv = true\n")
    download_python()  # before this thread enters the namespace
    with server.entered(), running_hardhat() as hardhat, paying_on(hardhat, swarm.directory) as paid:
        start_root(swarm, server, *paid.options, "--p2p", "on")
        capture = Capture(swarm.internet)
        link, line = invite_trusted_worker(swarm)
        worker = owner.start_worker(f"{line} {OPTIONS}")
        assert worker.process.out.read_text().startswith("This installs a Task swarm worker from https://")
        requester = swarm.internet.add_host("requester")
        key_file = swarm.add_requester("--allowance", "1eth", "--allow-code")
        swarm.run(requester, "swarm", "login", swarm.login_url, "--key-file", key_file)
        address = crawl_by_gossip(swarm, worker, requester)
        earned_wei = (SITE_PAGES + 1) * REWARD
        swarm.wait_for(lambda: paid.ether(address) == earned_wei, "the payments")
        check_sizes(machine, record_property)

        site = swarm.internet.add_host("private")
        private = {
            "invite": parse_join_link(link).invite,
            "shared invite": parse_join_link(swarm.link).invite,
            "worker's key": json.loads((worker.data / "membership.json").read_text())["api_key"],
            "requester's key": key_file.read_text().strip(),
            **crawl_with_login(swarm, requester, site),
            **call_sent_code(swarm, requester),
            **open_dashboard(swarm, requester),
        }
        streams = capture.read_streams(without=site.ipv4)
        assert sum(map(len, streams)) > len(load_wheel().content)
        assert [name for name, value in private.items() if any(value.encode() in stream for stream in streams)] == []
        owner.stop_worker()

        owner.host = server  # Hardhat listens only there
        output = owner.run(f"{owner.launcher} uninstall --rpc {hardhat.url}", code=2)
        assert f"warning: the worker's key holds {format_eth(earned_wei)}" in output
        assert machine.installation.exists()
    assert "may hold ether" in owner.run(f"{owner.launcher} uninstall --yes")
    assert (worker.data / "eth.key").exists()
    assert not (worker.data / "inputs").exists()
    assert [path.name for path in machine.list_files() if worker.data not in path.parents] == ["pip.conf"]


@pytest.mark.exhaustive
def test_line_that_an_old_worker_prints_upgrades_it(swarm, machine):
    line = start_root(swarm, swarm.internet.add_host("server"))
    owner = Owner(swarm, machine)
    worker = owner.start_worker(f"{line} {OPTIONS}")
    address = swarm.wait_for(lambda: swarm.read_listing(worker).get("address"), "the worker's entry")
    assert "still running" in owner.run(f"{owner.launcher} uninstall", code=2)
    owner.stop_worker()
    upgrade(owner, address)


@pytest.mark.exhaustive
def test_line_installs_and_restarts_a_service(swarm, machine):
    line = start_root(swarm, swarm.internet.add_host("server"))
    owner = Owner(swarm, machine)
    machine.add_program("systemctl", SYSTEMCTL)
    (machine.home / "task.py").write_text("import swarm\n\n@swarm.task\ndef one():\n    return 1\n")
    unit = machine.home / ".config/systemd/user/swarm-worker.service"

    def find_process() -> int:
        swarm.wait_for(lambda: "Joined" in (machine.home / "log").read_text(), "the service to join")
        return int((machine.home / "pid").read_text())

    try:
        output = owner.run(f"{line} --service --tasks task")
        assert "running as a service" in output
        export = re.search(r"export PATH=.*", output)[0]
        assert __version__ in owner.run(shlex.join(["sh", "-c", f"{export}; swarm-worker --version"]))
        first_pid, first_unit = find_process(), unit.read_text()
        old = make_old(machine.installation)
        assert "Restarting the service" in owner.run(line)
        assert find_process() != first_pid
        assert unit.read_text() == first_unit
        assert not old.exists()
        assert "another service uses this program" in owner.run(f"{owner.launcher} uninstall --data other", code=2)
        assert "Removed the service" in owner.run(f"{owner.launcher} uninstall")
        assert not unit.exists()
        assert not machine.installation.exists()
    finally:
        owner.run("systemctl --user disable")


@pytest.mark.exhaustive
def test_disk_that_fills_up_during_the_packages_is_freed(swarm, machine):
    line = start_root(swarm, swarm.internet.add_host("server"))
    script = 'mount -t tmpfs -o size=200m none "$0" && "$@"; echo "code $?, files: $(find "$0" -type f)."'
    command = ("sh", "-c", script, machine.home, *machine.build_user_command(line))
    process = swarm.start(swarm.internet.add_host("new"), *command)  # ip netns exec keeps the mount private
    process.wait(TEST_TIMEOUT_S)

    assert "No space left on device" in process.log.read_text()
    assert process.out.read_text().endswith("code 1, files: .\n")


def invite_trusted_worker(swarm: Deployment) -> tuple[str, str]:
    """Return a trusted worker's link and line."""
    process = swarm.start(swarm.root_host, "swarm-root", "invite", "--trusted")
    assert process.wait(TEST_TIMEOUT_S) == 0, process.tail()
    return process.out.read_text().strip(), re.search(r"(?m)^  (sh -c .*)\n", process.log.read_text())[1]


def crawl_with_login(swarm: Deployment, requester: Host, site: Host) -> dict[str, str]:
    """Crawl a page with a session cookie, and return the secrets."""
    cookie = secrets.token_hex(16)
    text = secrets.token_hex(16)
    pages = swarm.directory / "pages"
    pages.mkdir()
    (pages / "index.html").write_text(f"<h1>{text}</h1>")
    swarm.serve(site, 80, sys.executable, "-m", "http.server", "-b", site.ipv4, "-d", pages, 80, name="private")
    table = swarm.directory / "private.csv"
    options = ("-e", "title=h1::text", "--cookie", f"sid={cookie}", "-o", table)
    swarm.run(requester, "swarm", "crawl", f"http://{site.ipv4}/", *options)
    assert text in table.read_text()
    return {"cookie": cookie, "page": text}


def call_sent_code(swarm: Deployment, requester: Host) -> dict[str, str]:
    """Run a call on a worker of the checkout, which has its environment already, and return the secrets."""
    argument = secrets.token_hex(16)
    coder = swarm.start(swarm.internet.add_host("coder"), "swarm-worker", swarm.link, "--accept-code", "--crawl", "off")
    swarm.wait_for(lambda: "Joined" in coder.out.read_text(), "the worker that accepts code")
    program = swarm.directory / "project/program.py"
    program.parent.mkdir()
    program.write_text(PROGRAM)
    assert swarm.run(requester, sys.executable, program, argument).strip() == argument.upper()
    assert coder.stop() == 0
    return {"argument": argument, "result": argument.upper()}


def open_dashboard(swarm: Deployment, host: Host) -> dict[str, str]:
    """Log in from another machine as a browser does, starting at the plain URL, and return the secrets."""
    key = (swarm.root_data / "operator.key").read_text().strip()
    options = {"follow_redirects": True, "trust_env": False, "timeout": TEST_TIMEOUT_S}
    browser = httpx.Client(verify=False, **options)  # noqa: S501 -- the user's exception
    with host.entered(), browser:
        form = browser.get(f"http://{swarm.root_host.ipv4}:{API_PORT}/")
        assert "rita" in browser.post(form.url.join("login"), data={"key": key, "to": "/jobs"}).text
        (session,) = browser.cookies.values()
    return {"operator's key": key, "dashboard's cookie": session}


def crawl_by_gossip(swarm: Deployment, worker: Worker, requester: Host) -> str:
    """Run a paid crawl, and return the address of the worker."""
    site = swarm.start_site()
    swarm.wait_for_gossip()
    table = swarm.directory / "shop.csv"
    options = ("--exclude", "/missing", "--reward", f"{REWARD}wei", "--budget", "0.1eth", "-o", table)
    swarm.run(requester, "swarm", "crawl", site, "-e", "title=h1::text", *options)
    titles = {row["_url"]: row["title"] for row in csv.DictReader(table.read_text().splitlines())}
    del titles[f"{site}/"]
    assert titles == {f"{site}/item/{n}": f"Item {n}" for n in range(1, SITE_PAGES + 1)}
    job = swarm.api.call("GET", "/v1/jobs").ok()["items"][0]["id"]
    assert "offer" in {task["via"] for task in swarm.api.tasks_of(job)}  # a busy worker gets pages with its reports
    return swarm.read_listing(worker)["address"]


def check_sizes(machine: NewMachine, record_property) -> None:
    download_bytes = len(load_wheel().content) + sum(path.stat().st_size for path in machine.index.iterdir())
    (python,) = machine.installation.glob("python-*")
    disk_bytes = measure_disk(machine.installation) - measure_disk(python)
    record_property("bytes", {"download": download_bytes, "disk": disk_bytes, "python": measure_disk(python)})
    assert download_bytes <= MAX_DOWNLOAD_BYTES
    assert disk_bytes <= MAX_DISK_BYTES


def measure_disk(directory: Path) -> int:
    """Count blocks of 4 kB, so that the result does not depend on the file system."""
    return sum(-(-path.lstat().st_size // 4096) * 4096 for path in directory.rglob("*"))


def upgrade(owner: Owner, address: str) -> None:
    """Let an old worker suggest the line, and run that first with an altered package and then without an index."""
    machine = owner.machine
    old = make_old(machine.installation)
    refusal = owner.run(f"{owner.launcher} {OPTIONS}", code=4)
    line = re.search(r"To upgrade, run: (sh -c .*)\n", refusal)[1]

    (package,) = machine.index.glob("ada_url-*")
    package.write_bytes(b"altered" + package.read_bytes())
    digest = (old / "dependencies.sha256").read_text()
    (old / "dependencies.sha256").write_text("another lock")
    output = owner.run(line, code=1)
    assert "DO NOT MATCH THE HASHES" in output
    assert "The installed worker is unchanged." in output
    assert [*machine.installation.glob("packages-*"), *machine.installation.glob("tmp")] == [old]
    assert "0.0.1" in owner.run(f"{owner.launcher} --version")

    (old / "dependencies.sha256").write_text(digest)
    shutil.rmtree(machine.index)
    worker = owner.start_worker(line)
    owner.swarm.wait_for(lambda: owner.swarm.read_listing(worker).get("version") == __version__, "the new version")
    owner.swarm.wait_for(lambda: owner.swarm.read_listing(worker)["name"] == 'a "b" $c', "the same name")
    assert owner.swarm.read_listing(worker)["address"] == address
    assert "--want=off" in json.loads((worker.data / "options.json").read_text()).values()
    assert not old.exists()
    assert "The root runs" not in worker.process.out.read_text()
    owner.stop_worker()


def make_old(installation: Path) -> Path:
    """Turn the installed version into an earlier one, which is cheaper than installing one. Return its directory."""
    (packages,) = installation.glob("packages-*")
    old = packages.rename(installation / "packages-old")
    (selection,) = installation.glob("lib/*/site-packages/task-swarm.pth")
    selection.write_text(selection.read_text().replace(packages.name, old.name))
    module = old / "swarm/__init__.py"
    module.write_text(module.read_text().replace(f'"{__version__}"', '"0.0.1"'))
    return old
