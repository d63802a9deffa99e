"""The machines of ``scripts/checks/cluster``, and the commands that ``docs/cluster.md`` gives for them."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from harness.network.faults import Network
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, ChildProcess, until
from harness.services.postgres import find_binary

PAGE = PROJECT / "docs/cluster.md"


def read_commands(place: str) -> str:
    """Return the page's code block that starts with the comment ``# On PLACE``."""
    blocks = dict(re.findall(r"(?ms)^```sh\n# On ([^\n]+)\n(.*?)^```", PAGE.read_text()))
    return str(blocks[place])


class Machine:
    """A network namespace with its own ``/srv``, which other machines reach as ``NAME.example``.

    Attributes:
        srv: The directory that the machine's processes see as ``/srv``.
        env: The whole environment of its processes.
    """

    def __init__(self, name: str, network: Network, directory: Path) -> None:
        self.name, self.host, self._directory = name, network.host(name), directory
        self.srv = directory / name
        path = [Path(sys.executable).parent, find_binary("initdb").parent, "/usr/bin", "/usr/sbin", "/bin"]
        self.env = {"PATH": os.pathsep.join(map(str, path)), "HOME": "/srv", "TMPDIR": "/srv/tmp", "LANG": "C.UTF-8"}
        #: The private directory behind each path.
        self.mounts = {"/run/postgresql": "sockets", "/dev/shm": "shm", "/srv": "."}
        for private in (self.srv, *(self.srv / child for child in ("sockets", "shm", "tmp"))):
            private.mkdir()
            private.chmod(0o777)
        with (directory / "hosts").open("a") as hosts:
            hosts.write(f"{self.host.address} {name}.example\n")

    def start(self, name: str, script: str, *, user: str | None = None) -> ChildProcess:
        """Start a shell script, which stops at the first error."""
        mounts = {"/etc/hosts": self._directory / "hosts"} | {path: self.srv / to for path, to in self.mounts.items()}
        setup = [shlex.join(["mount", "--bind", str(source), path]) for path, source in mounts.items()]
        as_user = ["setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups"] if user else []
        env = ["env", "-i", *(f"{key}={value}" for key, value in self.env.items()), "PYTHONUNBUFFERED=1"]
        shell = shlex.join([*as_user, *env, "bash", "-e", "-o", "pipefail", "-c", script])
        argv = ["unshare", "--mount", "--ipc", "sh", "-ec", "; ".join([*setup, "cd /srv", f"exec {shell}"])]
        return ChildProcess(name, argv, log=self._directory / f"{self.name}-{name}.log", netns=self.host)

    def run(self, name: str, script: str, *, user: str | None = None) -> str:
        """Run a shell script, and return its output."""
        (self._directory / f"{self.name}-{name}.out").unlink(missing_ok=True)
        process = self.start(name, script, user=user)
        assert process.wait(TEST_TIMEOUT_S) == 0, process.tail()
        return process.out.read_text()

    def kill(self) -> None:
        """Kill the processes in this machine's namespace, including daemons."""

        def kill_remaining() -> bool:
            listed = subprocess.check_output(["ip", "netns", "pids", self.host.name])
            pids = {int(pid) for pid in listed.split()} - {os.getpid()}
            killed = 0
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
                    killed += 1
            return not killed

        until(kill_remaining, f"the processes on {self.name} to exit")


@contextlib.contextmanager
def open_machines(network: Network, directory: Path, *names: str) -> Iterator[dict[str, Machine]]:
    """Create machines, and kill their processes on exit."""
    (directory / "hosts").write_text("127.0.0.1 localhost\n")
    with contextlib.ExitStack() as stack:
        machines = {name: Machine(name, network, directory) for name in names}
        for machine in machines.values():
            stack.callback(machine.kill)
        yield machines
