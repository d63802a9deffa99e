"""A root and its workers on the test internet, started with the documented commands."""

from __future__ import annotations

import contextlib
import json
import re
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import attrs

from harness.network.internet import Host, Internet
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, ChildProcess, RootApi, Scene, WaitTimeout, command, noop, until

T = TypeVar("T")

API_PORT = 8765
TLS = ("--tls", "on")
#: A task is offered only once. If nobody has completed it after this time, the offer was lost.
OFFER_TIMEOUT_S = 10.0
SITE_PAGES = 10
#: The address guard refuses to fetch from the test internet, because its ranges are reserved.
ALLOW_SITES = ("--allow-private", "on")


@attrs.frozen
class Worker:
    """A worker whose name is also its label."""

    name: str
    host: Host
    process: ChildProcess
    data: Path

    def read_status(self) -> dict[str, Any]:
        """Read the file that ``swarm-worker status --json`` prints, which is cheaper than running that command."""
        try:
            return dict(json.loads((self.data / "status.json").read_text()))
        except FileNotFoundError:
            return {}


class Deployment:
    """The processes of one scenario, and the goals that they must reach.

    Args:
        scene: The owner of the processes.
        internet: The network that they run in.
        limit_s: The time allowed for each goal.
        report: Called with each goal that was reached, and the seconds that it took.
    """

    def __init__(
        self,
        scene: Scene,
        internet: Internet,
        *,
        limit_s: float = TEST_TIMEOUT_S,
        report: Callable[[str, float], None] = lambda _goal, _seconds: None,
    ) -> None:
        self.scene = scene
        self.internet = internet
        self.directory = scene.directory
        self.workers: list[Worker] = []
        #: Environment variables for every process.
        self.env: dict[str, str] = {}
        self._limit_s = limit_s
        self._report = report
        self._deadline: float | None = None
        self.root: ChildProcess
        self.root_host: Host
        self.api: RootApi
        self.link: str

    @contextlib.contextmanager
    def goal(self, description: str) -> Iterator[None]:
        """Give all the waits in a block one deadline, and report how long the block took."""
        started_at = time.monotonic()
        self._deadline = started_at + self._limit_s
        yield
        elapsed_s = time.monotonic() - started_at
        self._deadline = None
        assert elapsed_s <= self._limit_s, f"{description}, but only after {elapsed_s:.0f} s"
        self._report(description, elapsed_s)

    def wait_for(self, probe: Callable[[], T | None], what: str) -> T:
        """Wait for a condition until the goal's deadline. The root and the workers must stay alive."""
        within_s = self._limit_s if self._deadline is None else self._deadline - time.monotonic()
        return until(probe, what, within_s=within_s, guard=[self.root, *(worker.process for worker in self.workers)])

    # Commands

    def start(self, host: Host, *argv: object, name: str = "", env: Mapping[str, str] | None = None) -> ChildProcess:
        """Start a command on a host, which has its own home directory."""
        home = self.get_home(host)
        home.mkdir(exist_ok=True)
        paths = {"HOME": home, "XDG_DATA_HOME": home, "SWARM_PROFILE": home / "profile.json"}
        variables = {key: str(path) for key, path in paths.items()} | self.env | dict(env or {})
        name = f"{len(self.scene.running):02}-{name or Path(str(argv[0])).name}"
        return self.scene.start(name, [*map(str, argv)], netns=host, env=variables)

    def get_home(self, host: Host) -> Path:
        return self.directory / host.name

    def run(self, host: Host, *argv: object) -> str:
        """Run a command that must succeed, and return its standard output."""
        process = self.start(host, *argv)
        assert process.wait(TEST_TIMEOUT_S) == 0, process.tail()
        return process.out.read_text()

    def serve(self, host: Host, port: int, *argv: object, name: str = "") -> ChildProcess:
        """Start a server and wait until it listens."""
        process = self.start(host, *argv, name=name)
        until(partial(host.is_listening, port), f"{process.name} to listen", guard=[process])
        return process

    def start_site(self) -> str:
        """Start the demo site on a new public host, and return its URL."""
        host = self.internet.add_host("site")
        options = ("--host", host.ipv4, "--port", 80, "--pages", SITE_PAGES)
        self.serve(host, 80, sys.executable, PROJECT / "scripts/examples/site", *options, name="site")
        return f"http://{host.ipv4}"

    # The root

    def start_root(self, host: Host, *options: str, env: Mapping[str, str] | None = None) -> None:
        """Start or restart the root, and read the join link that it prints."""
        self.root_host = host
        self.root = self.start(
            host, "swarm-root", "run", "--host-rate", "0", *ALLOW_SITES, *options, name="root", env=env
        )
        self.link = self.wait_for(self._read_link, "the root to print a join link")
        key = (self.root_data / "operator.key").read_text().strip()
        self.api = RootApi(f"http://127.0.0.1:{API_PORT}", key, netns=host)
        self.scene.closing.callback(self.api.close)

    def _read_link(self) -> str | None:
        match = re.search(r"swarm-worker '(.+)'", self.root.out.read_text())
        return match[1] if match else None

    @property
    def root_data(self) -> Path:
        return self.get_home(self.root_host) / "task-swarm/root"

    @property
    def login_url(self) -> str:
        """The argument of ``swarm login``: the root's URL, followed by ``#KEYID`` if it uses TLS."""
        url = self.link.partition("/join")[0]
        return f"{url}#{self.link.rpartition('.')[2]}" if url.startswith("https:") else url

    def add_requester(self, *options: str) -> Path:
        """Create an API key, and return the file that contains it."""
        file = self.directory / "requester.key"
        file.write_text(self.run(self.root_host, "swarm-root", "keys", "add", "requester", "rita", *options))
        return file

    # Workers

    def start_worker(
        self,
        name: str,
        host: Host,
        *,
        link: str = "",
        env: Mapping[str, str] | None = None,
        hosts_file: Path | None = None,
    ) -> Worker:
        """Start a worker that claims only the tasks that it is offered.

        Args:
            name: Its label.
            host: Its machine.
            link: The join link. Defaults to the one that the root printed.
            env: Additional environment variables.
            hosts_file: A file that this process sees as ``/etc/hosts``.
        """
        program: Sequence[object] = ["swarm-worker"]
        if hosts_file is not None:
            program = with_hosts_file(hosts_file, *command("swarm-worker"))
        data = self.directory / f"worker-{name}"
        options = ("--data", data, "--label", name, "--want", "off", *ALLOW_SITES)
        process = self.start(host, *program, link or self.link, *options, name=name, env=env)
        worker = Worker(name, host, process, data)
        self.workers.append(worker)
        return worker

    def read_listing(self, worker: Worker) -> dict[str, Any]:
        """Return a worker's entry in the root's list, or an empty dictionary."""
        return next((entry for entry in self.api.workers() if worker.name in entry["labels"]), {})

    def wait_for_root_peer(self, transport: str) -> None:
        """Wait until every worker has the root as a peer, over this transport."""
        for worker in self.workers:
            self.wait_for(
                lambda worker=worker: worker.read_status().get("root_transport") == transport,
                f"{worker.name} to have a {transport} connection to the root's peer",
            )

    def wait_for_connection(self, worker: Worker, other: Worker, transport: str) -> None:
        """Wait until a worker is connected to another, over this transport."""
        peer_id = self.wait_for(lambda: self.read_listing(other).get("peer_id"), f"{other.name} to join")
        self.wait_for(
            lambda: worker.read_status().get("transports", {}).get(peer_id) == transport,
            f"{worker.name} to have a {transport} connection to {other.name}",
        )

    def wait_for_gossip(self) -> None:
        """Wait until every worker has completed a task that only a GossipSub offer announced."""
        for worker in self.workers:
            self.wait_for(partial(self._offer_task, worker), f"{worker.name} to receive gossip")

    def _offer_task(self, worker: Worker) -> bool:
        """Submit a task for one worker, and return whether it learned of the task by gossip and completed it.

        The root names tasks through the session only to a worker that reports no gossip, or accepts unoffered tasks.
        """
        if not self._reports_gossip(worker):
            return False
        job = self.api.submit([noop(more={"requires": {"labels": [worker.name]}})])["job"]
        try:
            self.api.wait_done(job, within_s=OFFER_TIMEOUT_S)
        except WaitTimeout:
            return False
        (task,) = self.api.tasks_of(job)
        address = self.read_listing(worker)["address"]
        assert (task["status"], task["assignee"], task["via"]) == ("completed", address, "offer"), task
        return self._reports_gossip(worker)

    def _reports_gossip(self, worker: Worker) -> bool:
        listing = self.read_listing(worker)
        return bool(listing.get("session") and listing.get("gossip"))


def with_hosts_file(file: Path, *argv: str) -> list[str]:
    """Wrap a command so that it sees a file as ``/etc/hosts``. ``ip netns exec`` keeps the mount private."""
    return ["sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(file), *argv]
