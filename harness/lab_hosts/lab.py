"""SSH hosts on one bridge, which the caller reaches only through a jump host."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from harness.network.netns import Namespace, new_namespace
from harness.patience import TEST_TIMEOUT_S
from harness.tied import tied
from swarm.content.environment import OWN_PYTHON

if TYPE_CHECKING:
    from harness.lab_hosts.cluster import Cluster

USER_ID = 61000
_PATH = "/usr/sbin:/usr/bin"
_HERE = Path(__file__).parent
_PYTHON = [sys.executable, "-I", "-S"]
_SSH_CONFIG = """
Host jump
  ProxyCommand {relay}
Host * !jump
  ProxyJump jump
Host *
  User user
  IdentityFile "{directory}/key"
  IdentitiesOnly yes
  IdentityAgent none
  HostKeyAlias lab
  UserKnownHostsFile "{directory}/known_hosts"
  UpdateHostKeys no
  KexAlgorithms curve25519-sha256
  Ciphers aes128-gcm@openssh.com
"""
_SSHD_CONFIG = "HostKey /etc/ssh/key\nAuthorizedKeysFile /etc/ssh/key.pub\nPidFile none\n"


@dataclass(frozen=True)
class Host:
    """A running host. ``pid`` is its first process, and all PIDs are those of the test's namespace."""

    name: str
    address: str
    namespace: Namespace
    pid: int

    def path(self, path: str) -> Path:
        """Return the path at which the test can read an absolute path of the host."""
        return Path(f"/proc/{self.pid}/root{path}")

    def command(self, *argv: str | Path, variables: Mapping[str, str] | None = None, cwd: str | Path = "") -> list[str]:
        """Return a command line that runs a program here as the user, without SSH and in a clean environment."""
        environment = {"PATH": "/usr/bin:/bin", "HOME": "/home/user", "USER": "user", **(variables or {})}
        enter = ["nsenter", f"--target={self.pid}", "--all", "--root", f"--setuid={USER_ID}", f"--setgid={USER_ID}"]
        assignments = [f"{name}={value}" for name, value in environment.items()]
        return [*enter, "/usr/bin/env", "-i", f"--chdir={cwd or '/home/user'}", *assignments, *map(str, argv)]

    def run(self, *argv: str | Path, **options: Any) -> subprocess.CompletedProcess[str]:
        """Run ``command`` and capture its output."""
        command = self.command(*argv, **options)
        return subprocess.run(command, input="", capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False)

    def list_processes(self) -> list[tuple[int, str]]:
        """Return the PID and command line of the user's processes, including sandboxed ones but not sshd's."""
        root = f"/proc/{self.pid}/ns/pid"
        processes = []
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                if f"\nUid:\t{USER_ID}\t" in (process / "status").read_text() and _is_below(process, root):
                    line = (process / "cmdline").read_text(errors="replace").replace("\0", " ").strip()
                    if line and not line.startswith("sshd"):
                        processes.append((int(process.name), line))
        return processes


class Lab:
    """The hosts, and the caller's link to them. Create it with ``open_lab``, and add hosts in the main thread."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self.directory = directory
        self.hosts: dict[str, Host] = {}
        self.variables = {"PATH": f"{directory}/bin:{os.environ['PATH']}"}
        self._stack = stack
        self._uplink = stack.enter_context(new_namespace("uplink"))
        self._switch = stack.enter_context(new_namespace("switch"))
        self._switch.run("sh", "-ec", "ip link add name lan type bridge; ip link set lan up")
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / "key"], check=True)
        relay = [*self._uplink.prefix, *_PYTHON, str(_HERE / "relay.py"), "10.215.0.1", str(directory / "delay")]
        files = {
            "known_hosts": "lab " + (directory / "key.pub").read_text(),
            "hosts": "127.0.0.1 localhost\n",
            "ssh_config": _SSH_CONFIG.format(relay=shlex.join(relay), directory=directory),
            "bin/ssh": f'#!/bin/sh\nexec /usr/bin/ssh -F "{directory}/ssh_config" "$@"\n',
        }
        _write_files(directory, files)
        (directory / "bin/ssh").chmod(0o755)
        self.set_round_trip(0)
        jump = self.add_host("jump", home="jump").namespace
        jump.run("ip", "link", "add", "wan", "type", "veth", "peer", "wan", "netns", self._uplink.name)
        jump.run("sh", "-ec", "ip address add 10.215.0.1/24 dev wan; ip link set wan up")
        self._uplink.run("sh", "-ec", "ip address add 10.215.0.2/24 dev wan; ip link set wan up")

    def add_host(
        self,
        name: str,
        *,
        home: str = "shared",
        has_python: bool = False,
        has_bubblewrap: bool = False,
        has_user_namespaces: bool = True,
        sees: Sequence[str | Path] = (),
        cores: int | None = None,
        password: str | None = None,
        login_script: str = "",
        home_bytes: int | None = None,
        etc: Mapping[str, str] | None = None,
        daemons: Sequence[str] = (),
    ) -> Host:
        """Start a host, and wait until it accepts connections.

        Args:
            name: The host name.
            home: Hosts with the same value share ``/home/user``.
            has_python: Keep the system's Python, and add the one that runs the tests.
            has_bubblewrap: Keep the system's bubblewrap.
            has_user_namespaces: Let the user create user namespaces.
            sees: Directories that appear at the same paths. The user owns root's files there, and can change them.
            cores: The value of ``SWARM_PROCESSES`` in SSH sessions.
            password: Require this password instead of the key.
            login_script: Shell commands that run before each SSH command.
            home_bytes: Use a home of this size, which is not shared.
            etc: Additional files, by their path below ``/etc``.
            daemons: Shell commands that root runs beside sshd.
        """
        directory = self.directory / f"host-{name}"
        home_source = self.directory / f"home-{home}"
        for path in (directory / "root", directory / "tmp", directory / "var-tmp", home_source):
            path.mkdir(parents=True, exist_ok=True)
        files = {"hostname": name, "bash.bashrc": login_script, **self._make_login_files(cores, password)}
        _write_files(directory / "etc", {**files, **(etc or {})})
        address = f"10.214.0.{len(self.hosts) + 1}"
        namespace = self._connect(name, address)
        absent = []
        if not has_python:
            absent += ["/usr/bin/python*", "/usr/local/bin/python*"]
        if not has_bubblewrap:
            absent.append("/usr/bin/bwrap")
        settings = {"sees": [os.path.abspath(path) for path in sees], "has_user_namespaces": has_user_namespaces}
        settings["daemons"] = ["/usr/sbin/sshd -D -e", *daemons]
        variables = {"PATH": _PATH, "USER_ID": str(USER_ID), "ABSENT": " ".join(absent)}
        variables |= {"HOME_SOURCE": str(home_source), "HOME_BYTES": str(home_bytes or "")}
        variables |= {"PYTHON_PREFIX": sys.base_prefix if has_python else "", "PYTHON_VERSION": OWN_PYTHON}
        unshare = ["unshare", "--mount", "--uts", "--ipc", "--pid", "--mount-proc", "--kill-child"]
        argv = tied([*namespace.prefix, *unshare, *_PYTHON, _HERE / "boot.py", json.dumps(settings)])
        log = directory / "log"
        with log.open("w") as output:
            process = subprocess.Popen(
                argv, cwd=directory, env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        wait_until(lambda: process.poll() is not None or "Server listening" in log.read_text(), log)
        assert process.poll() is None, log.read_text()
        pid = subprocess.check_output(["pgrep", "--parent", str(process.pid)])
        self.hosts[name] = Host(name, address, namespace, int(pid))
        return self.hosts[name]

    def add_cluster(self, nodes: int = 2, cores: int = 2, **options: Any) -> Cluster:
        """Start Slurm on the hosts ``login``, ``node1`` and so on. See ``start_cluster`` for the options."""
        from harness.lab_hosts.cluster import start_cluster

        return start_cluster(self, nodes, cores, **options)

    def sent_bytes(self) -> int:
        """Return the bytes that the caller has sent, including the overhead of SSH and TCP."""
        return int(self._uplink.run("cat", "/sys/class/net/wan/statistics/tx_bytes"))

    def disconnected(self) -> contextlib.AbstractContextManager[None]:
        """Silently drop the caller's packets in both directions, including those that close a connection."""
        return self._uplink.disconnected()

    def set_round_trip(self, seconds: float) -> None:
        """Delay the caller's link, also for open connections."""
        (self.directory / "delay.new").write_text(str(seconds / 2))
        (self.directory / "delay.new").replace(self.directory / "delay")

    def limit_uplink(self, bytes_per_s: float | None) -> None:
        """Limit what the caller sends over all connections together. ``None`` removes the limit."""
        queue = "pfifo" if bytes_per_s is None else f"tbf rate {bytes_per_s:.0f}bps burst 128k latency 200ms"
        self._uplink.run("tc", "qdisc", "replace", "dev", "wan", "root", *queue.split())

    def _connect(self, name: str, address: str) -> Namespace:
        namespace = self._stack.enter_context(new_namespace("host"))
        port = f"port{len(self.hosts)}"
        self._switch.run("ip", "link", "add", port, "type", "veth", "peer", "eth0", "netns", namespace.name)
        self._switch.run("ip", "link", "set", port, "master", "lan", "up")
        namespace.run("sh", "-ec", f"ip address add {address}/24 dev eth0; ip link set eth0 up")
        with (self.directory / "hosts").open("a") as hosts:
            hosts.write(f"{address} {name}\n")
        return namespace

    def _make_login_files(self, cores: int | None, password: str | None) -> dict[str, str]:
        config = _SSHD_CONFIG + f"AuthenticationMethods {'password' if password else 'publickey'}\n"
        if cores is not None:
            config += f"SetEnv SWARM_PROCESSES={cores}\n"
        digest = "*"
        if password:
            digest = subprocess.check_output(["openssl", "passwd", "-6", "-stdin"], input=password, text=True).strip()
        return {
            "passwd": "root:x:0:0::/root:/bin/sh\nsshd:x:104:65534::/run/sshd:/usr/sbin/nologin\n"
            f"user:x:{USER_ID}:{USER_ID}::/home/user:/bin/bash\n",
            "group": f"root:x:0:\ntty:x:5:\nuser:x:{USER_ID}:\n",
            "shadow": f"user:{digest}:::::::\n",
            "nsswitch.conf": "passwd: files\ngroup: files\nshadow: files\nhosts: files\n",
            "hosts": "",
            "machine-id": uuid.uuid4().hex + "\n",
            "ssh/sshd_config": config,
            **{f"ssh/{name}": (self.directory / name).read_text() for name in ("key", "key.pub")},
        }


@contextlib.contextmanager
def open_lab(directory: Path) -> Iterator[Lab]:
    """Start a lab that has only its jump host. Its files and logs go in ``directory``, which must not hold a lab."""
    directory.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        yield Lab(directory.resolve(), stack)


def wait_until(is_ready: Callable[[], bool], log: Path) -> None:
    deadline = time.monotonic() + TEST_TIMEOUT_S
    while not is_ready():
        assert time.monotonic() < deadline, log.read_text()
        time.sleep(0.02)


def _is_below(process: Path, namespace: str) -> bool:
    """Return whether a process is in a PID namespace, or descends from a process that is."""
    while process.name != "0":
        if (process / "ns/pid").samefile(namespace):
            return True
        process = process.with_name((process / "stat").read_text().rpartition(")")[2].split()[1])
    return False


def _write_files(directory: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
