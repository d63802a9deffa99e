"""A real redis-server on loopback that tests can kill and restart."""

from __future__ import annotations

import contextlib
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from redis import Redis
from redis.exceptions import RedisError

from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from harness.tied import tied


class RedisServer:
    """A Redis process. Every write is synced, so the data survives ``kill``.

    Raises:
        RuntimeError: redis-server is not installed.
    """

    def __init__(self, directory: Path, *options: str) -> None:
        program = shutil.which("redis-server")
        if program is None:
            raise RuntimeError("redis-server is missing: apt-get install redis-server")
        self.port = free_port()
        self.url = f"redis://127.0.0.1:{self.port}/0"
        self.client = Redis(port=self.port)
        self._log = directory / "redis.log"
        self._argv = [
            *(program, "--port", str(self.port), "--bind", "127.0.0.1", "--dir", str(directory)),
            *("--save", "", "--appendonly", "yes", "--appendfsync", "always"),
            *options,
        ]
        self.start()

    def start(self) -> None:
        """Start or restart the server, and wait until it responds."""
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(tied(self._argv), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        until(self._is_ready, "redis-server to respond")

    def _is_ready(self) -> bool | None:
        if self._process.poll() is not None:
            raise RuntimeError(f"redis-server exited: {self._log.read_text()}")
        with contextlib.suppress(RedisError):
            return bool(self.client.ping())
        return None

    def kill(self) -> None:
        self._process.kill()
        self._process.wait(TEST_TIMEOUT_S)

    def freeze(self) -> None:
        """Suspend the process until ``thaw``. Connections are accepted but get no response."""
        self._process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        self.client.close()
        self.thaw()
        self.kill()


@contextlib.contextmanager
def running_redis(directory: Path, *options: str) -> Iterator[RedisServer]:
    server = RedisServer(directory, *options)
    try:
        yield server
    finally:
        server.close()
