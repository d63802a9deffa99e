"""A real Kubo daemon for tests. It uses its own directory, listens on loopback and dials no peers.

A missing binary fails the test instead of skipping it.
"""

from __future__ import annotations

import base64
import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import attrs
import httpx

from harness.patience import TEST_TIMEOUT_S
from harness.services.programs import find_program
from harness.tied import tied
from swarm.errors import BlockNotFound
from swarm.ipfs.cid import SHA2_256, parse_cid
from swarm.ipfs.kubo_node import KuboNode
from swarm.ipfs.walk import FileWalk

CONFIGURATION: Final = (
    ("Addresses.Gateway", "[]"),
    ("Plugins.Plugins", '{"telemetry":{"Disabled":true,"Config":{"Mode":"off"}}}'),
    ("Version.SwarmCheckEnabled", "false"),
    ("HTTPRetrieval.Enabled", "false"),
    ("Pubsub.Enabled", "true"),
    ("Internal.Bitswap", '{"ProviderSearchDelay":"10ms"}'),
)


def find_kubo() -> Path:
    return find_program("kubo", "ipfs", installer="scripts/dev/kubo")


@attrs.define
class Kubo:
    """A daemon that keeps its blocks across restarts.

    Args:
        repository: The directory created by ``make_kubo``.
        secret: The bearer token that the RPC requires, if any.
    """

    repository: Path
    secret: str | None = None
    process: subprocess.Popen[bytes] | None = None
    port: int = 0

    @property
    def multiaddr(self) -> str:
        """The RPC multiaddr."""
        return f"/ip4/127.0.0.1/tcp/{self.port}"

    @property
    def url(self) -> str:
        """The RPC URL."""
        return f"http://127.0.0.1:{self.port}"

    def addresses(self) -> list[str]:
        """Return the daemon's libp2p addresses, including its peer ID."""
        return [str(address) for address in json.loads(self.command("id"))["Addresses"]]

    def command(self, *arguments: str) -> str:
        """Run ``ipfs`` on the repository. The daemon does not have to be running."""
        result = subprocess.run(
            [find_kubo(), *arguments], env=self._environment(), capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, f"ipfs {' '.join(arguments)}: {result.stderr}"
        return result.stdout

    def call(self, command: str, file: bytes | None = None, **options: str) -> httpx.Response:
        """Run a command through the RPC, which is faster than ``command``."""
        files = None if file is None else {"file": file}
        # Loading CA certificates would take longer than this plain HTTP request.
        url = f"{self.url}/api/v0/{command}"
        response = httpx.post(url, params=options, files=files, verify=False, timeout=TEST_TIMEOUT_S)  # noqa: S501
        assert response.is_success, f"{command}: {response.text}"
        return response

    def block_file(self, cid: str) -> Path:
        """Return the path of a block in the default datastore."""
        key = base64.b32encode(SHA2_256 + parse_cid(cid).digest).decode().rstrip("=")
        return self.repository / "blocks" / key[-3:-1] / f"{key}.data"

    def start(self, *options: str) -> None:
        """Start the daemon and wait until its RPC responds."""
        address = self.repository / "api"
        address.unlink(missing_ok=True)  # a killed daemon leaves a stale one
        with (self.repository / "log").open("ab") as log:
            self.process = subprocess.Popen(
                tied([find_kubo(), "daemon", "--migrate=false", *options]),
                env=self._environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        deadline = time.monotonic() + TEST_TIMEOUT_S
        while not self._is_ready(address):
            log_text = (self.repository / "log").read_text()
            assert self.process.poll() is None, f"the daemon exited: {log_text}"
            assert time.monotonic() < deadline, f"the daemon did not respond: {log_text}"
            time.sleep(0.01)

    def stop(self) -> None:
        """Stop the daemon if it is running."""
        if self.process is None:
            return
        process, self.process = self.process, None
        process.terminate()
        try:
            process.wait(TEST_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspend the daemon, so that connections are accepted but never answered."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def _is_ready(self, address: Path) -> bool:
        try:
            self.port = int(address.read_text().rsplit("/", 1)[1])
            headers = {} if self.secret is None else {"Authorization": f"Bearer {self.secret}"}
            url = f"{self.url}/api/v0/id"
            return httpx.post(url, headers=headers, verify=False, timeout=TEST_TIMEOUT_S).is_success  # noqa: S501
        except (OSError, IndexError, ValueError, httpx.TransportError):  # not written yet, or not listening yet
            return False

    def _environment(self) -> dict[str, str]:
        return {
            "PATH": os.environ["PATH"],
            "HOME": str(self.repository),
            "IPFS_PATH": str(self.repository),
            "IPFS_TELEMETRY": "off",
        }


def make_kubo(repository: Path, *, routing: str = "none", configuration: Mapping[str, str] | None = None) -> Kubo:
    """Initialise a repository without starting the daemon.

    Args:
        repository: An empty or nonexistent directory.
        routing: Kubo's ``Routing.Type``: "none", or "dhtserver" to join a DHT on private addresses.
        configuration: Additional settings, with JSON values.
    """
    kubo = Kubo(repository)
    kubo.command("init", "--profile=test,unixfs-v1-2025")
    settings = {
        **dict(CONFIGURATION),
        "Routing": f'{{"Type":"{routing}","LoopbackAddressesOnLanDHT":true,"DelegatedRouters":[]}}',
        **(configuration or {}),
    }
    file = repository / "config"
    config = json.loads(file.read_text())
    for name, value in settings.items():  # like `ipfs config --json`, without one process per setting
        *sections, key = name.split(".")
        section = config
        for part in sections:
            section = section.setdefault(part, {})
        section[key] = json.loads(value)
    file.write_text(json.dumps(config))
    return kubo


@contextlib.contextmanager
def running_kubo(
    repository: Path,
    *,
    routing: str = "none",
    configuration: Mapping[str, str] | None = None,
    secret: str | None = None,
) -> Iterator[Kubo]:
    """Run a daemon until the context exits. See ``make_kubo`` and ``Kubo``."""
    kubo = make_kubo(repository, routing=routing, configuration=configuration)
    kubo.secret = secret
    try:
        kubo.start()
        yield kubo
    finally:
        kubo.stop()


def read_block(multiaddr: str, cid: str, *, token: str | None = None, timeout_s: float = 20) -> bytes | None:
    """Return a block from Kubo or from a root's IPFS API, or None if it is missing."""
    with contextlib.closing(KuboNode(multiaddr, timeout_s=timeout_s, token=token)) as node:
        try:
            return node.get(cid)
        except BlockNotFound:
            return None


def read_file(multiaddr: str, cid: str, max_bytes: int, *, token: str | None = None) -> bytes:
    """Return a file, which is assembled from its blocks."""
    walk = FileWalk(cid, max_bytes=max_bytes)
    parts = []
    while walk.wanted is not None:
        parts.append(walk.feed(read_block(multiaddr, walk.wanted, token=token)))
    return b"".join(parts)
