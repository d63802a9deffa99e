"""Workers that the line has installed follow their root's upgrades, and return to a version that works."""

from __future__ import annotations

import hashlib
import http.server
import json
import shlex
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import httpx
import psutil
import pytest

from harness.one_line import NewMachine, new_machine
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import PROJECT, ChildProcess, Root, Scene, noop, until
from harness.services.hardhat import running_hardhat
from harness.services.kubo import running_kubo
from harness.vouchers import all_have
from swarm import __version__
from swarm.installer.line import Shell, format_line
from swarm.protocol.versions import PROTOCOL_RELEASE

pytestmark = [pytest.mark.slow, pytest.mark.curl, pytest.mark.xdist_group("auto-update")]

NEW = "99.0.0"
#: A page that is held during an upgrade must outlast it.
LONG_LEASE = ("--first-lease", f"{TEST_TIMEOUT_S:g}")
LONG_FETCH = ("--fetch-timeout", f"{TEST_TIMEOUT_S:g}")
ROOT_OPTIONS = ("--p2p", "off", "--allow-private", "on", "--host-rate", "0", *LONG_LEASE)
OPTIONS = ("--p2p", "off", "--allow-private", "on", "--auto-update", "--update-delay", "1s", *LONG_FETCH)
#: Edits of a release: a file, a text in it, and its replacement.
Edit = tuple[str, str, str]
NEW_VERSION = ("swarm/__init__.py", f'"{__version__}"', f'"{NEW}"')
NEW_PROTOCOL = ("swarm/protocol/versions.py", f'Final = "{PROTOCOL_RELEASE}"', f'Final = "{NEW}"')
#: The installer is unsigned or older while the file "fault" says so. See ``set_fault``.
_SIGN = f"""    with open("fault") as file:
        fault = file.read()
    if fault == "older":
        script = script.replace(b"{NEW}", b"0.0.1", 1)
    signature = sign(bytes(32) if fault == "unsigned" else """
FAULTY = ("rendezvous/api/installer/routes.py", "    signature = sign(", _SIGN)
ALTERED = ("rendezvous/api/pages.py", "body=wheel.content", "body=wheel.content + b'x'")
_POLL = "    sessions = api.sessions\n    while True:"
BROKEN = ("swarm/worker/leasing/poll.py", _POLL, f"    raise SystemExit('this version is broken')\n{_POLL}")
CRASHES = ("swarm/worker/start.py", "    _validate_settings(settings)\n", "    raise SystemExit(1)\n")
#: The new version creates the file "trial", and waits until it is removed.
_WAIT = """    import os, time
    open("trial", "w").close()
    while os.path.exists("trial"):
        time.sleep(0.1)
"""
SLOW = (
    "swarm/cli/worker/update/run.py",
    "    if not start(watch=wait_for_trial)",
    f"{_WAIT}    if not start(watch=wait_for_trial)",
)
EDITS = (NEW_VERSION, NEW_PROTOCOL, FAULTY, ALTERED, BROKEN, CRASHES, SLOW)
#: A stand-in for systemd. As with ``Type=notify``, a start fails if the program exits before it is ready.
SYSTEMCTL = r"""PATH=/usr/bin:/bin; cd "$HOME"
is_running() { [ -e pid ] && grep -qs . "/proc/$(cat pid)/cmdline"; }
case $2 in
  start) sed -n 's/^ExecStart=://p' .config/systemd/user/*.service | sed 's/[$]/\\$/g; s/^/exec /' >run
    : >log; sh run >>log 2>&1 </dev/null & echo $! >pid
    until grep -q Joined log; do sleep 0.1; kill -0 $! || exit 1; done ;;
  disable) is_running && kill "$(cat pid)"; while is_running; do sleep 0.1; done ;;
esac; exit 0"""


def build_line(root: Root) -> str:
    script = httpx.get(root.url + Shell.SH.path, trust_env=False, timeout=TEST_TIMEOUT_S).content
    return format_line(Shell.SH, hashlib.sha256(script).hexdigest(), root.url, root.join_link)


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NewMachine]:
    """A machine on which the line has installed this version. Its home is kept as ``original``.

    ``test_installer`` has a first installation with pip.
    """
    with new_machine() as machine, Scene(tmp_path_factory.mktemp("first-root")) as scene:
        root = scene.root(*ROOT_OPTIONS)
        with machine.lend_dependencies():
            installer = scene.start("line", machine.build_command(f"{build_line(root)} --version"))
            assert installer.wait(TEST_TIMEOUT_S) == 0, installer.tail()
        root.kill()
        machine.add_program("systemctl", SYSTEMCTL)
        machine.home.rename(machine.home.with_name("original"))
        yield machine


@pytest.fixture
def machine(installed: NewMachine) -> Iterator[NewMachine]:
    """A fresh copy of that home. Request it before ``scene``, so that the workers have ended when it is removed."""
    subprocess.run(["cp", "-al", installed.home.with_name("original"), installed.home], check=True)
    yield installed
    subprocess.run(installed.build_command("systemctl --user disable"), check=True)
    shutil.rmtree(installed.home)


class Owner:
    """The owner of a worker that runs in a terminal."""

    def __init__(self, scene: Scene, machine: NewMachine, root: Root, name: str, *options: str) -> None:
        self.scene = scene
        self.machine = machine
        self.root = root
        self.name = name
        self.data = machine.home / name
        self.options = [root.join_link, *OPTIONS, "--data", str(self.data), "--name", name, *options]
        self.start()

    def start(self) -> None:
        self.process = self.type(self.name, *self.options)

    def type(self, name: str, *arguments: str) -> ChildProcess:
        line = shlex.join(["exec", str(self.machine.installation / "swarm-worker"), *arguments])
        return self.scene.start(name, self.machine.build_command(line))

    def read_output(self) -> str:
        return self.process.out.read_text() + self.process.log.read_text()

    def wait_for(self, text: str, *, times: int = 1) -> None:
        until(lambda: self.read_output().count(text) >= times, f"{self.name} to say {text!r}", guard=[self.process])

    def wait_for_version(self, version: str) -> None:
        """Wait until the worker runs a version, and has reached the root."""

        def is_running() -> bool:
            status = read_status(self.data)
            is_trial = any("--trial=on" in command for command in list_children(self.process))
            return status.get("version") == version and status["state"] in ("idle", "working") and not is_trial

        until(is_running, f"{self.name} to run {version}", guard=[self.process])


def list_children(process: ChildProcess) -> list[list[str]]:
    return [child.as_dict(["cmdline"])["cmdline"] or [] for child in psutil.Process(process.pid).children()]


def read_status(data: Path) -> dict:
    try:
        return json.loads((data / "status.json").read_text())
    except FileNotFoundError:
        return {}


def read_installed_version(machine: NewMachine) -> str:
    command = [machine.installation / "bin/python", "-I", "-c", "import swarm; print(swarm.__version__)"]
    return subprocess.check_output(command, text=True).strip()


def upgrade(scene: Scene, root: Root, *edits: Edit, fault: str = "") -> None:
    """Replace a root with a later release of this checkout. ``fault`` applies to a release that is ``FAULTY``."""
    root.kill()
    source = scene.directory / "release"
    if not source.exists():
        for package in ("swarm", "rendezvous"):
            shutil.copytree(PROJECT / package, source / package)
    for name, _, _ in EDITS:  # undo the previous release's edits
        shutil.copy2(PROJECT / name, source / name)
    for name, old, new in (NEW_VERSION, *edits):
        text = (source / name).read_text()
        assert text.count(old) == 1, name
        (source / name).write_text(text.replace(old, new))
    set_fault(scene, fault)
    root.scene = scene.closing.enter_context(Scene(scene.directory, cold_start=True, source=source))
    root.start()


def set_fault(scene: Scene, fault: str) -> None:
    """Change the installer of a ``FAULTY`` release without restarting its root."""
    file = scene.directory / "fault"
    file.write_text(fault)
    file.replace(scene.directory / "release/fault")


def read_titles(root: Root, job: str) -> list[str]:
    """Read a job's results with the client of the root's release."""
    client = root.scene.start(f"results-{job}", ["swarm", "results", job])
    assert client.wait(TEST_TIMEOUT_S) == 0, client.tail()
    return [json.loads(row)["title"] for row in client.out.read_text().splitlines()]


def run_task(root: Root, *guard: ChildProcess) -> None:
    job = root.api.submit([noop()])["job"]
    assert root.api.wait_done(job, guard=guard)["counts"] == {"completed": 1}


class GatedSite(http.server.ThreadingHTTPServer):
    """A site whose pages respond once ``gate`` is set. Each has its path as its title."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), GatedPage)
        self.gate = threading.Event()
        self.visits: list[str] = []

    def build_task(self, path: str, **fields: object) -> dict:
        url = f"http://127.0.0.1:{self.server_port}{path}"
        return {"kind": "scrape", "urls": [url], "spec": {"extract": {"title": "h1::text"}}, **fields}


class GatedPage(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/robots.txt":
            self.send_error(404)
            return
        self.server.visits.append(self.path)
        self.server.gate.wait(TEST_TIMEOUT_S)
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(f"<h1>{self.path}</h1>".encode())

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def site() -> Iterator[GatedSite]:
    with GatedSite() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.gate.set()
        server.shutdown()


@pytest.mark.hardhat
@pytest.mark.kubo
def test_two_workers_follow_a_new_protocol_during_a_paid_job(machine, scene, site):
    hardhat = scene.closing.enter_context(running_hardhat())
    paid = scene.closing.enter_context(paying_on(hardhat, scene.directory))
    kubo = scene.closing.enter_context(running_kubo(scene.directory / "kubo"))
    root = scene.root(*paid.options, *ROOT_OPTIONS, "--ipfs", kubo.multiaddr)
    secret = f"{hardhat.url}/?token=very-secret"
    names = ("ada", "bob")
    owners = [Owner(scene, machine, root, name, "--label", name, "--rpc", secret) for name in names]
    processes = [owner.process for owner in owners]
    (old,) = machine.installation.glob("packages-*")
    for owner in owners:
        owner.wait_for_version(__version__)
    # Each worker holds one page during the upgrade, and can take three more only after that page.
    reward = {"reward_wei": str(REWARD)}
    held = [site.build_task(f"/{name}/0", requires={"labels": [name]}, **reward) for name in names]
    first = root.api.submit(held)
    until(lambda: len(site.visits) == 2, "the first pages", guard=processes)

    upgrade(scene, root, NEW_PROTOCOL)
    for owner in owners:
        owner.wait_for(f"Updating to version {NEW} once the running tasks have finished.")
    assert read_status(owners[0].data)["reason"] == f"the root runs version {NEW}, and no longer admits {__version__}"
    assert read_installed_version(machine) == __version__
    rest = [site.build_task(f"/{name}/{n}", requires={"labels": [name]}, **reward) for name in names for n in (1, 2, 3)]
    second = root.api.submit(rest)
    site.gate.set()

    tasks = [task["id"] for task in first["tasks"] + second["tasks"]]
    until(lambda: all_have(root, tasks, "paid"), "the payments", guard=processes)
    paths = [f"/{name}/{n}" for name in names for n in range(4)]
    assert sorted(read_titles(root, first["job"]) + read_titles(root, second["job"])) == paths
    assert sorted(site.visits) == paths
    workers = root.api.workers()
    assert sorted((worker["name"], worker["version"]) for worker in workers) == [(name, NEW) for name in names]
    assert [paid.ether(worker["address"]) for worker in workers] == [4 * REWARD] * 2
    assert sum(owner.read_output().count("Installing version") for owner in owners) == 1
    for owner in owners:
        assert "Whoever has the swarm's key" in owner.read_output()
        assert owner.process.events("update_failed", "options_missing") == []
        assert psutil.Process(owner.process.pid).environ()["SWARM_RPC"] == secret
        assert "very-secret" not in " ".join(psutil.Process(owner.process.pid).cmdline())
    until(lambda: not old.exists(), "the removal of the old version", guard=processes)
    assert [process.stop() for process in processes] == [0, 0]


def test_old_version_stays_if_the_update_is_unsigned_older_altered_or_broken(machine, scene):
    root = scene.root(*ROOT_OPTIONS)
    owner = Owner(scene, machine, root, "ada")
    owner.wait_for_version(__version__)

    def check_old_version_stays(reason: str) -> None:
        owner.wait_for(reason)
        owner.wait_for_version(__version__)
        run_task(root, owner.process)
        assert read_installed_version(machine) == __version__

    upgrade(scene, root, FAULTY, ALTERED, fault="unsigned")
    check_old_version_stays("the root's installer is not signed by the swarm's key")
    set_fault(scene, "older")
    check_old_version_stays(f"the root's installer has version 0.0.1, which is not later than {__version__}")
    set_fault(scene, "")
    check_old_version_stays(f"version {NEW} was not installed: the download of the worker was altered or damaged")
    upgrade(scene, root, BROKEN)
    reason = f"version {NEW} could not join: this version is broken"
    check_old_version_stays(reason)
    status = owner.type("status", "status", "--data", str(owner.data))
    assert status.wait(TEST_TIMEOUT_S) == 0
    assert reason in status.log.read_text()
    assert "tries again in a day" in status.log.read_text()

    # A corrected release is installed at once, even for a worker that the root refuses from its start.
    assert owner.process.stop() == 0
    assert owner.read_output().count("Installing version") == 2
    upgrade(scene, root, NEW_PROTOCOL)
    owner.start()
    owner.wait_for_version(NEW)
    run_task(root, owner.process)


def test_trial_passes_while_the_swarm_is_paused_and_the_version_is_unapproved(scene):
    """An operator who follows the guide to upgrading leaves the root in this state."""
    root = scene.root(*ROOT_OPTIONS)
    for command in (("pause",), ("approve-version", "worker", "0.0.1")):
        run("swarm-root", *command, "--why", "upgrade", "--data", str(root.data)).check_returncode()
    options = ("--p2p", "off", "--data", str(scene.directory / "worker"), "--trial=on")

    trial = scene.start("trial", ["swarm-worker", root.join_link, *options])

    assert trial.wait(TEST_TIMEOUT_S) == 0, trial.tail()


def test_update_is_undone_after_a_stop_a_kill_or_an_outage_and_then_repeated(machine, scene):
    root = scene.root(*ROOT_OPTIONS)
    upgrade(scene, root, NEW_PROTOCOL, SLOW)
    owner = Owner(scene, machine, root, "ada")  # it has not enrolled yet
    trial = machine.home / "trial"

    def wait_for_trial() -> None:
        until(trial.exists, "the trial", guard=[owner.process])

    for number in (signal.SIGINT, signal.SIGTERM):
        wait_for_trial()
        assert read_installed_version(machine) == NEW
        owner.process.signal(number)
        assert owner.process.wait(TEST_TIMEOUT_S) == 0
        assert read_installed_version(machine) == __version__
        trial.unlink()
        owner.start()

    wait_for_trial()
    for process in (psutil.Process(owner.process.pid), *psutil.Process(owner.process.pid).children()):
        process.kill()
    trial.unlink()
    owner.start()
    wait_for_trial()
    assert owner.read_output().count("Installing version") == 4  # only the old version would install it again

    root.kill()
    trial.unlink()
    assert owner.process.wait(TEST_TIMEOUT_S) == 3  # a worker that has never joined does not wait for a root
    assert "the root stopped responding" in owner.read_output()
    assert read_installed_version(machine) == __version__
    root.start()
    owner.start()
    wait_for_trial()
    trial.unlink()
    owner.wait_for_version(NEW)


def test_service_returns_from_a_broken_line_and_later_updates_itself(machine, scene, site):
    root = scene.root(*ROOT_OPTIONS)
    data = machine.installation.with_name("worker")
    launcher = shlex.quote(str(machine.installation / "swarm-worker"))

    def type_line(line: str, *, code: int = 0) -> str:
        process = scene.start("owner", machine.build_command(line))
        assert process.wait(TEST_TIMEOUT_S) == code, process.tail()
        return process.out.read_text()

    type_line(f"{launcher} install-service {shlex.quote(root.join_link)} --p2p off")
    upgrade(scene, root, CRASHES)
    assert "The new version does not work. Restarting the previous one" in type_line(build_line(root), code=2)
    assert read_installed_version(machine) == __version__
    run_task(root)
    assert read_status(data)["version"] == __version__

    upgrade(scene, root, FAULTY, fault="unsigned")
    assert "Whoever has the swarm's key" in type_line(f"{launcher} install-service {shlex.join(OPTIONS)}")
    service = psutil.Process(int((machine.home / "pid").read_text()))
    job = root.api.submit([site.build_task("/tea")])["job"]
    until(lambda: site.visits, "the request for the page")
    set_fault(scene, "")
    until(lambda: "Updating to version" in (machine.home / "log").read_text(), "the notice")
    site.gate.set()
    until(lambda: "swarm.cli.worker.installed" in service.cmdline(), "the restart")
    run_task(root)
    assert [worker["version"] for worker in root.api.workers()] == [NEW]
    assert (read_titles(root, job), site.visits) == (["/tea"], ["/tea"])
