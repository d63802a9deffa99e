"""The local swarm: a root and a worker that run for the duration of one command.

They are ordinary ``swarm-root`` and ``swarm-worker`` processes with a dedicated data directory, which also holds their
logs. A later command can therefore resume a job, and other machines can join.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import textwrap
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Final, cast

import attrs
import orjson

from swarm.client import Client, Receipt
from swarm.content.manifest import RENDER_LABEL
from swarm.crawler.browser.program import find_browser
from swarm.errors import ApiError, SwarmError
from swarm.model import Address, JobId
from swarm.process.children import Child, ChildProcesses, can_fork
from swarm.process.fast_import import import_lean
from swarm.web.agent import trusted_cas
from swarm.web.exposure import EXPOSURE_WARNING
from swarm.wire import JobView, NewTask

__all__ = ["LocalClient", "LocalSettings", "local_swarm_exists", "open_local"]

START_TIMEOUT_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.01
SHARED_PORT: Final = 8765
#: The free space without which the swarm does not start, and the space below which a failure is blamed on the disk.
MIN_FREE_BYTES: Final = 2 * 1024**2
LOW_DISK_BYTES: Final = 64 * 1024**2
#: The worker's limits that a user can change, although the commands have no options for them.
_WORKER_VARIABLES: Final = ("SWARM_MAX_BODY", "SWARM_MAX_FILE", "SWARM_FETCH_TIMEOUT")
#: Slow modules that both the root and the worker use. They are imported once, before the fork.
_SHARED_MODULES: Final = (
    "swarm.process.logs",
    "swarm.protocol.identity",
    "swarm.web.robots_file",
    "eth_hash.backends.pycryptodome",
)


@attrs.frozen(kw_only=True)
class LocalSettings:
    """The settings of the local swarm.

    Args:
        workers: The number of workers to start. Commands that only read data need none.
        rate_per_s: The maximum number of requests per second per site, or 0 for no limit.
        allow_private: Allow requests to localhost and private networks.
        contact: Contact details for site owners.
        share: Let other machines join.
        site_ca_file: A PEM file with additional CA certificates to trust for sites.
        concurrency: The maximum number of requests in flight across all sites. The default is the worker's.
        host_concurrency: The same for one site.
        render: Let the workers render pages, in the browser that ``SWARM_BROWSER`` names or else the installed one.
        allow_unresolved: Leave names that do not resolve on this machine to the proxy in the environment.
    """

    workers: int = 0
    rate_per_s: float = 1.0
    allow_private: bool = False
    contact: str | None = None
    share: bool = False
    site_ca_file: Path | None = None
    concurrency: int | None = None
    host_concurrency: int | None = None
    render: bool = False
    allow_unresolved: bool = False


class LocalClient(Client):
    """A client that stops the local swarm when it is closed.

    Its workers run only the jobs that this client queries. Unfinished jobs are paused on exit, because an unrelated
    command would otherwise fetch their pages with its own options.

    Args:
        programs: The processes to stop on close.
        join_link: The link for other machines, or None if there are no workers.
        is_shared: Whether other machines can join.
    """

    def __init__(
        self, url: str, key: str, programs: ChildProcesses, join_link: str | None, *, is_shared: bool = True
    ) -> None:
        super().__init__(url, key)
        self._is_shared = is_shared
        self._programs = programs
        self.join_link = join_link
        self._unfinished: set[JobId] = set()

    def submit(self, tasks: Iterable[NewTask], **options: Any) -> Receipt:
        """Submit tasks. Their credentials stay on this machine unless the swarm is shared."""
        receipt = super().submit(tasks, **options)
        if self.join_link is not None:
            receipt = attrs.evolve(receipt, warnings=(*_list_skipped_plugins(), *receipt.warnings))
        if self._is_shared:
            return receipt
        return attrs.evolve(receipt, warnings=tuple(text for text in receipt.warnings if text != EXPOSURE_WARNING))

    def job(self, job: JobId) -> JobView:
        """Return a job's status, and resume the job if this client has workers.

        Raises:
            SwarmError: The root or a worker has exited, or the disk is full.
        """
        _check_running(self._programs)
        view = super().job(job)
        if view.stalls and self.join_link is not None:
            _check_space(data_directory(os.environ), LOW_DISK_BYTES)
        awaits_repair = any(warning.is_paused for warning in view.warnings)
        if self.join_link is not None and job not in self._unfinished and not awaits_repair:
            with suppress(ApiError):  # the job was not paused
                self._connection.call("DELETE", "/v1/rules", dict[str, Any], params={"kind": "pause", "job": job})
            self._unfinished.add(job)
        return view

    def pause_others(self) -> None:
        """Pause the jobs that a killed command left running. Call this before any worker joins."""
        paused = {rule.get("job") for rule in self._connection.paginate("/v1/rules", dict[str, Any])}
        for job in self.jobs():
            if not job.done and job.id not in paused:
                self._pause(job.id)

    def close(self) -> None:
        """Pause unfinished jobs, then stop the workers, which release their tasks, and the root."""
        with suppress(SwarmError):
            if self._unfinished:  # on a full disk, the next command pauses them
                _check_space(data_directory(os.environ), MIN_FREE_BYTES)
            for job in self._unfinished:
                if not self.job(job).done:
                    self._pause(job)
        super().close()
        self._programs.stop()

    def _pause(self, job: JobId) -> None:
        reason = f"the command that ran this job was stopped; to resume: swarm watch {job}"
        pause = {"kind": "pause", "job": job, "why": reason}
        self._connection.call("POST", "/v1/rules", dict[str, Any], body=orjson.dumps(pause))


def data_directory(environment: Mapping[str, str]) -> Path:
    """Return the local swarm's data directory."""
    return Path(environment.get("XDG_DATA_HOME") or "~/.local/share").expanduser() / "task-swarm" / "local"


def local_swarm_exists(environment: Mapping[str, str]) -> bool:
    """Return whether a local swarm has ever run."""
    return (data_directory(environment) / "root" / "ledger.sqlite").exists()


def open_local(settings: LocalSettings, environment: Mapping[str, str]) -> LocalClient:
    """Start the local swarm, or connect to the one that another command is running.

    Raises:
        SwarmError: The swarm failed to start, or workers are needed while another command is running it.
        ConfigurationError: Rendering needs a browser, and none is installed.
    """
    if settings.site_ca_file is not None:
        trusted_cas(settings.site_ca_file)  # report a bad file here instead of in a log
    browser = find_browser(environment.get("SWARM_BROWSER")) if settings.render else None
    directory = data_directory(environment)
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    if settings.workers:
        _check_space(directory, MIN_FREE_BYTES)
    ready = directory / "ready.json"
    running = _find_running(ready)
    if running is not None:
        if settings.workers:
            raise SwarmError(
                "another command is already running the local swarm",
                hint="wait for it to finish, or run several jobs at once with swarm-root run and swarm-worker LINK",
            )
        return LocalClient(_get_local_url(running), _read_operator_key(running), ChildProcesses(), None)
    ready.unlink(missing_ok=True)
    child_env = {name: value for name, value in environment.items() if not name.startswith("SWARM_")}
    child_env |= {name: environment[name] for name in _WORKER_VARIABLES if name in environment}
    if browser is not None:
        child_env |= {"SWARM_RENDER": "on", "SWARM_BROWSER": str(browser)}
        child_env |= {name: environment[name] for name in ("SWARM_RENDER_TABS",) if name in environment}
    child_env["SWARM_PROFILE"] = str(directory / "root" / "profile.json")  # keep the root from logging the user in
    programs, client = ChildProcesses(), None
    try:
        _preload(*_SHARED_MODULES)
        names = [f"worker-{number}" for number in range(1, settings.workers + 1)]
        trusted = [f"--trusted-worker={_ensure_address(directory / name)}" for name in names]
        root = programs.start(directory / "root.log", _root_command(settings, directory, ready) + trusted, child_env)
        _preload("httpx", "httpcore")  # for the client and the workers
        # Workers load their modules while the root starts, then read the join link from stdin.
        workers = [
            programs.start(
                directory / f"{name}.log", _worker_command(settings, directory / name), child_env, pipe_stdin=True
            )
            for name in names
        ]
        info = _wait_until_ready(ready, root, directory / "root.log")
        link = info["join_link"]
        client = LocalClient(
            _get_local_url(info),
            _read_operator_key(info),
            programs,
            link if workers else None,
            is_shared=settings.share,
        )
        if workers:
            client.pause_others()
        for worker in workers:
            with suppress(BrokenPipeError), cast(IO[bytes], worker.stdin) as stdin:  # the worker may have exited
                stdin.write(f"{link.replace(info['door'], _get_local_url(info), 1)}\n".encode())
        if settings.workers:
            _wait_for_workers(client, programs, settings.workers, renders=browser is not None)
        return client
    except BaseException:
        if client is not None:
            client.close()
        programs.stop()
        raise


def _check_running(programs: ChildProcesses) -> None:
    if programs.any_exited:
        _check_space(data_directory(os.environ), LOW_DISK_BYTES)
        if error := re.search(r"(?m)^error: (.+)\n((?: +.+\n)*)\Z", _read_worker_log()):
            raise SwarmError(f"the local worker stopped: {error[1]}", hint=textwrap.dedent(error[2]).strip() or None)
        hint = f"see the logs in {data_directory(os.environ)}; rerun this command to resume"
        raise SwarmError("the local swarm stopped unexpectedly", hint=hint)


def _read_worker_log() -> str:
    """Return the log of the first worker, which is configured like the others."""
    try:
        return (data_directory(os.environ) / "worker-1.log").read_text(errors="replace")
    except OSError:
        return ""


def _list_skipped_plugins() -> list[str]:
    events = map(orjson.loads, re.findall(r'(?m)^\{.*"event": ?"executor_left_out".*\}$', _read_worker_log()))
    return [f"the plugin for {event['kind']} tasks was skipped: {event['why']}" for event in events]


def _check_space(directory: Path, needed_bytes: int) -> None:
    if shutil.disk_usage(directory).free < needed_bytes:
        raise SwarmError(
            f"no space left on the disk for {directory}",
            hint="free up space and rerun this command to resume; finished pages are kept\n"
            "to start again on another disk, set XDG_DATA_HOME",
        )


def _preload(*modules: str) -> None:
    if can_fork():
        import_lean(*modules)


def _ensure_address(directory: Path) -> Address:
    """Return the address of a local worker, creating its keys on first use."""
    from swarm.protocol.identity import ETH_FILE, open_identity, read_address

    if (directory / ETH_FILE).exists():  # the worker of a killed command may still hold the lock
        return read_address(directory)
    with open_identity(directory) as identity:
        return identity.address


def _root_command(settings: LocalSettings, directory: Path, ready: Path) -> list[str]:
    command = ["swarm-root", "run", "--data", str(directory / "root"), "--ready-file", str(ready)]
    command += ["--host-rate", f"{settings.rate_per_s:g}", "--allow-private", _on(settings.allow_private)]
    if settings.share:
        command += ["--bind", f"0.0.0.0:{_free_port()}", "--share"]
    else:
        command += ["--bind", "127.0.0.1:0", "--p2p", "off", "--newcomer-budget", "0", "--lazy-dashboard", "on"]
    return command + _site_options(settings)


def _worker_command(settings: LocalSettings, directory: Path) -> list[str]:
    command = ["swarm-worker", "-", "--data", str(directory), "--allow-private", _on(settings.allow_private)]
    command += ["--p2p", "off", "--keep-results", "off", "--journal", "off"]  # the root is on this machine
    command += ["--log-level", "warning"]  # the ledger already has the history of each task
    command += ["--check-browser", "off"]  # a crawl may never need it, and reports its errors
    limits = {"--concurrency": settings.concurrency, "--host-concurrency": settings.host_concurrency}
    command += [f"{name}={value}" for name, value in limits.items() if value is not None]
    return command + _site_options(settings)


def _site_options(settings: LocalSettings) -> list[str]:
    options = {"--contact": settings.contact, "--site-ca-file": settings.site_ca_file}
    options["--allow-unresolved"] = _on(settings.allow_unresolved)
    return [f"{name}={value}" for name, value in options.items() if value]


def _on(is_on: bool) -> str:
    return "on" if is_on else "off"


def _wait_until_ready(ready: Path, root: Child, log: Path) -> dict[str, Any]:
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        if ready.exists():
            info: dict[str, Any] = orjson.loads(ready.read_bytes())
            return info
        if root.poll() is not None:
            lines = [line for line in log.read_text(errors="replace").splitlines() if line.strip()]
            raise SwarmError(f"the local swarm failed to start: {' '.join(lines[:2])[:500]}", hint=f"see {log}")
        time.sleep(POLL_INTERVAL_S)
    raise SwarmError(f"the local swarm did not start within {START_TIMEOUT_S:.0f} s", hint=f"see {log}")


def _wait_for_workers(client: LocalClient, programs: ChildProcesses, workers: int, *, renders: bool) -> None:
    """Wait for the workers' first polls, to avoid a "no workers" warning."""

    def is_ready(worker: Mapping[str, Any]) -> bool:
        # Until a worker polls, the root lists the capabilities that it had in a past run.
        is_capable = worker.get("kinds") and (not renders or RENDER_LABEL in worker.get("labels", ()))
        return bool(worker.get("session") and worker.get("status") != "offline" and is_capable)

    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        if sum(map(is_ready, client.workers())) >= workers:
            return
        _check_running(programs)
        time.sleep(2 * POLL_INTERVAL_S)


def _find_running(ready: Path) -> dict[str, Any] | None:
    """Return the contents of the ready file if its root accepts connections."""
    try:
        info: dict[str, Any] = orjson.loads(ready.read_bytes())
        host, _, port = _get_local_url(info).rpartition("://")[2].rpartition(":")
        with socket.create_connection((host, int(port)), timeout=1.0):
            return info
    except (OSError, ValueError, KeyError):
        return None


def _get_local_url(ready: Mapping[str, Any]) -> str:
    return str(ready.get("local_url") or ready["door"])  # an older root has only the latter


def _read_operator_key(ready: Mapping[str, Any]) -> str:
    return Path(ready["operator_key_file"]).read_text().strip()


def _free_port() -> int:
    """Return the standard port, which firewalls may already allow, or else any free one."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("", SHARED_PORT))
        except OSError:
            probe.bind(("", 0))
        return int(probe.getsockname()[1])
