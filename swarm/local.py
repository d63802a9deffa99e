"""A swarm of one's own on this machine, for whoever has none: a root and a worker that live as long as a command.

They are the programs that everybody runs, ``swarm-root`` and ``swarm-worker``, on a data directory of their own. So
what was begun goes on at the next command, and another machine can join. Their logs are in that directory.
"""

from __future__ import annotations

import ctypes
import importlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import IO, Any, Final, cast

import attrs
import orjson

from swarm.client import Client
from swarm.errors import ConfigurationError, DoorRefused, SwarmError
from swarm.model import JobId
from swarm.web.agent import trusted_cas
from swarm.web.environment import list_proxy_variables
from swarm.wire import JobView

__all__ = ["LocalClient", "LocalSettings", "is_there", "open_local"]

START_S: Final = 60.0
#: Longer than a worker's grace for what it is doing.
STOP_S: Final = 15.0
POLL_S: Final = 0.01
SHARED_PORT: Final = 8765
_PR_SET_PDEATHSIG: Final = 1


@attrs.frozen(kw_only=True)
class LocalSettings:
    """What the local swarm is told.

    Args:
        workers: how many are started; 0 for a command that only looks.
        rate_per_s: requests a second to one site; 0 is no limit.
        allow_private: reach this machine and its networks.
        contact: where a site's owner can reach one.
        share: let other machines join.
        site_ca_file: a PEM file of additional CA certificates to trust for sites.
    """

    workers: int = 0
    rate_per_s: float = 1.0
    allow_private: bool = False
    contact: str | None = None
    share: bool = False
    site_ca_file: Path | None = None


class Programs:
    """What was started, the root first.

    A program is told to end when the *thread* is gone that started it, so that a killed command leaves none behind.
    That thread is one of its own, which lives until ``stop``.
    """

    def __init__(self) -> None:
        self._started: list[subprocess.Popen[bytes]] = []
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="local-swarm")

    @property
    def has_lost_one(self) -> bool:
        """Whether one has ended by itself."""
        return any(program.poll() is not None for program in self._started)

    def start(
        self, log: Path, command: list[str], environment: dict[str, str], *, told: bool = False
    ) -> subprocess.Popen[bytes]:
        """Start a program of ours in a group of its own: Ctrl-C is this command's, which ends the root last.

        Args:
            log: where all that it says goes.
            command: its name and arguments.
            environment: all of it.
            told: its standard input is a pipe, which is the caller's to close.
        """
        stdin = subprocess.PIPE if told else subprocess.DEVNULL
        program = self._thread.submit(_start, log, command, environment, stdin).result()
        self._started.append(program)
        return program

    def stop(self) -> None:
        """End them, the root last; whoever doesn't go in time, or when told again, is killed."""
        while self._started:
            program = self._started.pop()
            program.terminate()
            try:
                program.wait(STOP_S)
            except (subprocess.TimeoutExpired, KeyboardInterrupt):
                program.kill()
                program.wait()
            if program.stdin is not None:
                program.stdin.close()
        self._thread.shutdown()


class LocalClient(Client):
    """A client of the local swarm, which ends with it.

    With workers it is there for the jobs that are asked about. What they have left is kept for the next command that
    asks: another one has other options, and would fetch their pages by those.

    Args:
        programs: what was started for it, the root first.
        join_link: by which another machine joins; None for one that has no workers.
    """

    def __init__(self, url: str, key: str, programs: Programs, join_link: str | None) -> None:
        super().__init__(url, key)
        self._programs = programs
        self.join_link = join_link
        self._unfinished: set[JobId] = set()

    def job(self, job: JobId) -> JobView:
        """How far a job is.

        Raises:
            SwarmError: one of the programs that work on it has ended.
        """
        if self._programs.has_lost_one:
            where = directory_of(os.environ)
            raise SwarmError("the local swarm has ended", hint=f"the logs in {where} say why; the same command goes on")
        view = super().job(job)
        awaits_repair = any(warning.is_paused for warning in view.warnings)
        if self.join_link is not None and job not in self._unfinished and not awaits_repair:
            with suppress(DoorRefused):  # it isn't paused
                self._connection.call("DELETE", "/v1/rules", dict[str, Any], params={"kind": "pause", "job": job})
            self._unfinished.add(job)
        return view

    def pause_others(self) -> None:
        """Keep what a killed command had under way for whoever asks for it, before there is a worker."""
        paused = {rule.get("job") for rule in self._connection.paginate("/v1/rules", dict[str, Any])}
        for job in self.jobs():
            if not job.done and job.id not in paused:
                self._pause(job.id)

    def close(self) -> None:
        """Hang up, and end the worker, which gives back what it hasn't done; then the root."""
        with suppress(SwarmError):
            for job in self._unfinished:
                if not self.job(job).done:
                    self._pause(job)
        super().close()
        self._programs.stop()

    def _pause(self, job: JobId) -> None:
        why = f"the command that fetched it was stopped; swarm watch {job} goes on with it"
        pause = {"kind": "pause", "job": job, "why": why}
        self._connection.call("POST", "/v1/rules", dict[str, Any], body=orjson.dumps(pause))


def directory_of(environment: Mapping[str, str]) -> Path:
    """Where the local swarm keeps all that it has."""
    return Path(environment.get("XDG_DATA_HOME") or "~/.local/share").expanduser() / "task-swarm" / "local"


def is_there(environment: Mapping[str, str]) -> bool:
    """Whether there ever was a local swarm."""
    return (directory_of(environment) / "root" / "ledger.sqlite").exists()


def open_local(settings: LocalSettings, environment: Mapping[str, str]) -> LocalClient:
    """Start the local swarm, or look into the one that another command runs.

    Raises:
        SwarmError: it doesn't start, or another command runs it and this one needs workers of its own.
    """
    if settings.site_ca_file is not None:
        trusted_cas(settings.site_ca_file)  # report a bad file here instead of in a log
    directory = directory_of(environment)
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    ready = directory / "ready.json"
    running = _running(ready)
    if running is not None:
        if settings.workers:
            raise SwarmError(
                "another command runs the local swarm already",
                hint="wait for its end; or keep one for all of them: swarm-root run, and swarm-worker with its link",
            )
        return LocalClient(running["door"], _key(running), Programs(), None)
    ready.unlink(missing_ok=True)
    kept = {name: value for name, value in environment.items() if not name.startswith("SWARM_")}
    for name in list_proxy_variables(kept):  # with --share, the worker would reach the root through the proxy
        del kept[name]
    kept["SWARM_PROFILE"] = str(directory / "root" / "profile.json")  # nobody is logged in by it
    programs = Programs()
    try:
        root = programs.start(directory / "root.log", _root(settings, directory, ready), kept)
        names = [f"worker-{number}" for number in range(1, settings.workers + 1)]
        # They import what they need meanwhile, and are told whom to join when that one is there.
        workers = [
            programs.start(directory / f"{name}.log", _worker(settings, directory / name), kept, told=True)
            for name in names
        ]
        importlib.import_module("httpx")  # so does this command, whose client needs it
        found = _until_ready(ready, root, directory / "root.log")
        link = found["join_link"]
        client = LocalClient(found["door"], _key(found), programs, link if workers else None)
        if workers:
            client.pause_others()
        for worker in workers:
            with suppress(BrokenPipeError), cast(IO[bytes], worker.stdin) as told:  # it has ended: its log says why
                told.write(f"{link}\n".encode())
        if settings.workers:
            _until_joined(client, settings.workers)
        return client
    except BaseException:
        programs.stop()
        raise


def _root(settings: LocalSettings, directory: Path, ready: Path) -> list[str]:
    command = ["swarm-root", "run", "--data", str(directory / "root"), "--ready-file", str(ready)]
    command += ["--host-rate", f"{settings.rate_per_s:g}", "--allow-private", _on(settings.allow_private)]
    if settings.share:
        port = _free_port()
        command += ["--bind", f"0.0.0.0:{port}", "--public-url", f"http://{_own_address()}:{port}"]
    else:
        command += ["--bind", "127.0.0.1:0", "--p2p", "off"]
    return command + _site_options(settings)


def _worker(settings: LocalSettings, directory: Path) -> list[str]:
    command = ["swarm-worker", "-", "--data", str(directory), "--allow-private", _on(settings.allow_private)]
    command += ["--p2p", "off"]  # the root is at hand
    return command + _site_options(settings)


def _site_options(settings: LocalSettings) -> list[str]:
    options = {"--contact": settings.contact, "--site-ca-file": settings.site_ca_file}
    return [f"{name}={value}" for name, value in options.items() if value]


def _on(is_on: bool) -> str:
    return "on" if is_on else "off"


def _start(log: Path, command: list[str], environment: dict[str, str], stdin: int) -> subprocess.Popen[bytes]:
    program, *arguments = command
    with log.open("wb") as file:
        return subprocess.Popen(
            [str(Path(sys.executable).parent / program), *arguments],
            stdin=stdin,
            stdout=file,
            stderr=file,
            env=environment,
            process_group=0,
            preexec_fn=_end_with_parent if sys.platform == "linux" else None,  # noqa: PLW1509 -- it takes no lock
        )


def _end_with_parent() -> None:
    """Be told to end when the command is gone, however it went."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


def _until_ready(ready: Path, root: subprocess.Popen[bytes], log: Path) -> dict[str, Any]:
    deadline = time.monotonic() + START_S
    while time.monotonic() < deadline:
        if ready.exists():
            found: dict[str, Any] = orjson.loads(ready.read_bytes())
            return found
        if root.poll() is not None:
            said = [line for line in log.read_text(errors="replace").splitlines() if line.strip()]
            raise SwarmError(f"the local swarm doesn't start: {' '.join(said[:2])[:500]}", hint=f"{log} has more")
        time.sleep(POLL_S)
    raise SwarmError(f"the local swarm didn't start within {START_S:.0f} s", hint=f"{log} says more")


def _until_joined(client: LocalClient, workers: int) -> None:
    """Wait for the workers, so that nobody is told that none is there; the door also knows earlier ones."""
    deadline = time.monotonic() + START_S
    while time.monotonic() < deadline:
        if sum(1 for worker in client.workers() if worker.get("session") and worker.get("kinds")) >= workers:
            return
        time.sleep(5 * POLL_S)


def _running(ready: Path) -> dict[str, Any] | None:
    """Where the local swarm's door is, if it is open."""
    try:
        found: dict[str, Any] = orjson.loads(ready.read_bytes())
        host, _, port = str(found["door"]).rpartition("://")[2].rpartition(":")
        with socket.create_connection((host, int(port)), timeout=1.0):
            return found
    except (OSError, ValueError, KeyError):
        return None


def _key(ready: Mapping[str, Any]) -> str:
    return Path(ready["operator_key_file"]).read_text().strip()


def _free_port() -> int:
    """The port by which firewalls may know us, else any."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("", SHARED_PORT))
        except OSError:
            probe.bind(("", 0))
        return int(probe.getsockname()[1])


def _own_address() -> str:
    """This machine's address in its network: of the interface that leads out, else of any. No packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe, suppress(OSError):
        probe.connect(("192.0.2.1", 9))  # reserved for documentation
        return str(probe.getsockname()[0])
    import ifaddr

    found = (ip_address(one.ip) for card in ifaddr.get_adapters() for one in card.ips if isinstance(one.ip, str))
    for address in found:
        if not (address.is_loopback or address.is_link_local):
            return str(address)
    raise ConfigurationError("--share: this machine is in no network", hint="connect it to one, or leave --share out")
