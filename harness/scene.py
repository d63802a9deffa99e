"""A harness that runs roots and workers as real processes.

A ``Scene`` owns the processes that it starts and kills them on exit. Tests observe the swarm only from outside, through
the commands, the API and the logs.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

import httpx

from harness.free_port import free_port
from harness.network.netns import Namespace
from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import MAIN, Process, run
from harness.tied import tied
from rendezvous.ledger.policy.recovery import RecoveryWaits

T = TypeVar("T")

POLL_S = 0.02
#: The polling interval grows to this fraction of the time waited, which leaves CPU time for the processes under test.
POLL_FRACTION = 0.1
MAX_POLL_S = 0.4
TAIL_LINES = 60
#: A worker's exit code if it cannot reach the root.
EXIT_UNREACHABLE = 3

PROJECT = Path(__file__).parents[1]

#: A grace period that ends when the last known worker has sent its statement, however slow the machine is.
AWAIT_WORKERS = RecoveryWaits(min_grace_s=0.0, max_grace_s=2 * TEST_TIMEOUT_S, max_interval_s=0.5)
#: A grace period that ends when the first worker returns, for tests in which another stays away.
AWAIT_NOBODY = RecoveryWaits(min_grace_s=0.0, max_grace_s=0.0, max_interval_s=0.5)

#: The environment of a process that may use plain HTTP beyond loopback.
PLAIN_HTTP = {"SWARM_PLAIN_HTTP": "on"}


class WaitTimeout(AssertionError):
    """A condition was not met before the deadline."""


def until(
    probe: Callable[[], T | None], what: str, *, within_s: float = TEST_TIMEOUT_S, guard: Sequence[ChildProcess] = ()
) -> T:
    """Poll until ``probe`` returns a truthy value, and return that value.

    Args:
        probe: The function to poll. Its last result is included in the error.
        what: A description of the condition.
        within_s: The timeout. Set it only if the test is about timing.
        guard: Processes that must stay alive during the wait.

    Raises:
        WaitTimeout: The deadline passed, or a guarded process exited.
    """
    started_at = time.monotonic()
    while True:
        result = probe()
        if result:
            return result
        for process in guard:
            if not process.alive:
                raise WaitTimeout(f"{process.name} exited with {process.code} while waiting for: {what}")
        waited_s = time.monotonic() - started_at
        if waited_s > within_s:
            raise WaitTimeout(f"timed out after {within_s:g} s waiting for: {what} (last: {result!r})")
        time.sleep(min(max(POLL_S, POLL_FRACTION * waited_s), MAX_POLL_S))


def command(program: str) -> list[str]:
    """Return the command line that runs one of the project's programs from this checkout."""
    return [sys.executable, "-c", f"import sys; from {MAIN[program]} import main; sys.exit(main())"]


class ChildProcess:
    """A child process with captured output.

    Args:
        name: The name used in reports and log files.
        argv: The command line. Use console script names for the project's programs.
        log: The file for standard error. Standard output goes to the same path with the suffix ``.out``.
        env: Additional environment variables.
        netns: The network namespace to run in, if any.
        cold_start: Whether to start a new interpreter instead of forking a preloaded one, for benchmarks.
        source: The source tree that a new interpreter imports the project from.
        keywords: Arguments for the ``main`` function of a forked program.
    """

    def __init__(
        self,
        name: str,
        argv: Sequence[str],
        *,
        log: Path,
        env: Mapping[str, str] | None = None,
        netns: Namespace | None = None,
        cold_start: bool = False,
        source: Path = PROJECT,
        keywords: Mapping[str, object] | None = None,
    ) -> None:
        self.name = name
        self.log = log
        self.out = log.with_suffix(".out")
        env = {**os.environ, **(env or {}), "PYTHONPATH": _python_path(source, env), "PYTHONUNBUFFERED": "1"}
        self._process: subprocess.Popen[bytes] | Process
        with self.log.open("ab") as err, self.out.open("ab") as out:
            if argv[0] in MAIN and not cold_start:
                netns_name = netns.name if netns is not None else None
                self._process = Process(
                    argv[0], argv[1:], out=out.fileno(), err=err.fileno(), env=env, netns=netns_name, keywords=keywords
                )
                return
            assert not keywords, "only a forked program takes keywords"
            full_argv = [*command(argv[0]), *argv[1:]] if argv[0] in MAIN else argv
            self._process = subprocess.Popen(
                tied([*(netns.prefix if netns is not None else ()), *full_argv]),
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=err,
                cwd=source,
                env=env,
            )

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def alive(self) -> bool:
        return self._process.poll() is None

    @property
    def code(self) -> int | None:
        return self._process.poll()

    def signal(self, number: int) -> None:
        """Send a signal to the process, but not to its children."""
        if self.alive:
            self._process.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        self._process.kill()
        self._process.wait(TEST_TIMEOUT_S)

    def stop(self, *, within_s: float = TEST_TIMEOUT_S) -> int:
        """Send SIGTERM, then SIGKILL after the timeout. Return the exit code."""
        self.signal(signal.SIGCONT)
        self.signal(signal.SIGTERM)
        try:
            return self._process.wait(within_s)
        except subprocess.TimeoutExpired:
            self.kill()
            return -signal.SIGKILL

    def wait(self, within_s: float) -> int:
        """Wait for the process to exit and return its exit code."""
        return self._process.wait(within_s)

    def events(self, *names: str) -> list[dict[str, Any]]:
        """Return the JSON log entries so far, optionally filtered by event name."""
        entries = []
        for line in self.log.read_text(errors="replace").splitlines():
            with contextlib.suppress(ValueError):
                entry = json.loads(line)
                if isinstance(entry, dict) and (not names or entry.get("event") in names):
                    entries.append(entry)
        return entries

    def tail(self) -> str:
        """Return the last lines of output, for a failure report."""
        lines = [*_last_lines(self.out), *_last_lines(self.log)]
        state = "running" if self.alive else f"exited with {self.code}"
        return "\n".join([f"── {self.name} (pid {self.pid}, {state})", *lines])


def _last_lines(path: Path) -> list[str]:
    return path.read_text(errors="replace").splitlines()[-TAIL_LINES:] if path.exists() else []


def _python_path(source: Path, env: Mapping[str, str] | None) -> str:
    extra = (env or {}).get("PYTHONPATH")
    return os.pathsep.join([str(source), *([extra] if extra else [])])


class Reply:
    """An API response: a status, and either data or an error."""

    def __init__(self, response: httpx.Response) -> None:
        self.status = response.status_code
        self.raw = response.content
        body = response.json() if "json" in response.headers.get("content-type", "") else {}
        self.data: Any = body.get("data")
        self.error: dict[str, Any] = body.get("error") or {}

    @property
    def code(self) -> str | None:
        return self.error.get("code")

    def ok(self) -> Any:
        """Assert that the request succeeded and return the data."""
        assert self.status < 300, f"{self.status} {self.error or self.raw[:500]!r}"
        return self.data


class RootApi:
    """A synchronous client for the root's API."""

    def __init__(
        self, url: str, key: str | None, *, netns: Namespace | None = None, timeout_s: float = 30.0, verify: bool = True
    ) -> None:
        self.url = url
        self.netns = netns
        headers = {"Authorization": f"Bearer {key}"} if key else {}
        verify = verify and url.startswith("https:")  # loading the CA certificates is slow
        self._http = httpx.Client(base_url=url, headers=headers, timeout=timeout_s, trust_env=False, verify=verify)

    def close(self) -> None:
        self._http.close()

    def call(
        self, method: str, path: str, body: Any = None, *, headers: Mapping[str, str] | None = None, **params: Any
    ) -> Reply:
        """Send a request from inside the root's network namespace."""
        with self.netns.entered() if self.netns else contextlib.nullcontext():
            return Reply(self._http.request(method, path, json=body, params=params or None, headers=headers))

    def read_page(self, path: str) -> str:
        """Log in to the dashboard and return a page's HTML."""
        with self.netns.entered() if self.netns else contextlib.nullcontext():
            if not self._http.cookies:
                self._http.post("/login", data={"key": self._http.headers["Authorization"].removeprefix("Bearer ")})
            return self._http.get(path).raise_for_status().text

    def up(self) -> bool:
        """Return whether the API is responding."""
        try:
            return self.call("GET", "/settings").status == 200
        except httpx.TransportError:
            return False

    def submit(self, tasks: Sequence[dict[str, Any]], *, key: str | None = None, **fields: object) -> Any:
        """Submit tasks and return ``Submitted`` as a dict."""
        body = {"tasks": list(tasks)} | {name: value for name, value in fields.items() if value}
        return self.call("POST", "/v1/tasks", body, headers={"Idempotency-Key": key or uuid.uuid4().hex}).ok()

    def task(self, task: str) -> dict[str, Any]:
        view: dict[str, Any] = self.call("GET", f"/v1/tasks/{task}").ok()
        return view

    def history(self, task: str) -> list[dict[str, Any]]:
        """Return a task's events, oldest first."""
        data = self.call("GET", f"/v1/tasks/{task}/events").ok()
        return list(data["items"] if isinstance(data, dict) else data)

    def job(self, job: str) -> dict[str, Any]:
        view: dict[str, Any] = self.call("GET", f"/v1/jobs/{job}").ok()
        return view

    def workers(self) -> list[dict[str, Any]]:
        data = self.call("GET", "/v1/workers").ok()
        return list(data["items"] if isinstance(data, dict) else data)

    def count_credit(self) -> int:
        return sum(worker["credit"]["tasks"] for worker in self.workers())

    def tasks_of(self, job: str) -> Iterator[dict[str, Any]]:
        """Yield all tasks of a job."""
        cursor: str | None = None
        while True:
            page = self.call("GET", "/v1/tasks", job=job, limit=500, **({"cursor": cursor} if cursor else {})).ok()
            yield from page["items"]
            cursor = page.get("next")
            if not cursor:
                return

    def wait_done(
        self, job: str, *, within_s: float = TEST_TIMEOUT_S, guard: Sequence[ChildProcess] = ()
    ) -> dict[str, Any]:
        """Wait for a job to finish, tolerating restarts of the root."""

        def done() -> dict[str, Any] | None:
            try:
                view = self.job(job)
            except httpx.TransportError:
                return None
            return view if view["done"] else None

        try:
            return until(done, f"job {job} to be done", within_s=within_s, guard=guard)
        except WaitTimeout as exc:
            unfinished = [
                (task["id"], task["status"], task.get("assignee"), self.call("GET", f"/v1/tasks/{task['id']}/why").data)
                for task in self.tasks_of(job)
                if task["status"] not in {"completed", "failed", "cancelled"}
            ]
            raise WaitTimeout(f"{exc}; {len(unfinished)} left, such as {unfinished[:3]}") from None


_urls = itertools.count(1)


def noop(*, host: str = "noop.invalid", more: Mapping[str, Any] | None = None, **spec: Any) -> dict[str, Any]:
    """Build a task that makes no requests. Its URL is unique, so it is never deduplicated.

    Args:
        host: The host of the task's URL.
        more: Additional ``NewTask`` fields.
        spec: Options for the executor: ``sleep_s``, ``size`` or ``fail``.
    """
    return {"kind": "noop", "urls": [f"http://{host}/{next(_urls)}"], "spec": spec, **(more or {})}


class Scene:
    """A context manager that owns one test's processes and working directory."""

    def __init__(self, directory: Path, *, cold_start: bool = False, source: Path = PROJECT) -> None:
        self.directory = directory
        self._cold_start = cold_start
        self._source = source
        self.running: list[ChildProcess] = []
        self.closing = contextlib.ExitStack()

    def __enter__(self) -> Scene:
        return self

    def __exit__(self, *_: object) -> None:
        """Kill the remaining processes. Tests of graceful shutdown stop theirs explicitly."""
        for process in self.running:
            process.signal(signal.SIGKILL)
        for process in self.running:
            process.wait(TEST_TIMEOUT_S)
        self.closing.close()

    def start(self, name: str, argv: Sequence[str], **kwargs: Any) -> ChildProcess:
        """Start a process that logs to the scene's directory."""
        # A root writes a login profile at start-up. Keep it away from the developer's own profile.
        env = {"SWARM_PROFILE": str(self.directory / "profile.json"), **(kwargs.pop("env", None) or {})}
        log = self.directory / f"{name}.log"
        process = ChildProcess(name, argv, log=log, env=env, cold_start=self._cold_start, source=self._source, **kwargs)
        self.running.append(process)
        return process

    def root(
        self,
        *options: str,
        netns: Namespace | None = None,
        host: str = "127.0.0.1",
        port: int | None = None,
        name: str = "root",
        env: Mapping[str, str] | None = None,
        waits: RecoveryWaits | None = None,
        applications: Sequence[str] | None = None,
    ) -> Root:
        """Start a root and wait until it is ready. ``applications`` is as for ``worker``."""
        root = Root(self, options, netns=netns, host=host, port=port or free_port(), name=name, env=env, waits=waits)
        if applications is not None:
            root.program = [sys.executable, "-m", "harness.custom_root", ",".join(applications)]
        root.start()
        return root

    def worker(
        self,
        root: Root,
        *options: str,
        name: str,
        link: str | None = None,
        netns: Namespace | None = None,
        env: Mapping[str, str] | None = None,
        wait: bool = True,
        applications: Sequence[str] | None = None,
    ) -> Worker:
        """Start a worker and, by default, wait until the root lists it.

        ``applications`` replaces the table with any classes, each named as ``module:Class``.
        """
        worker = Worker(self, root, options, name=name, link=link or root.join_link, netns=netns, env=env)
        if applications is not None:
            worker.program = [sys.executable, "-m", "harness.custom_worker", ",".join(applications)]
        worker.start()
        if wait:
            worker.wait_listed()
        return worker

    def workers(self, root: Root, *options: str, names: Sequence[str], **kwargs: Any) -> list[Worker]:
        """Start several workers concurrently and wait until the root lists them all."""
        workers = [self.worker(root, *options, name=name, wait=False, **kwargs) for name in names]
        for worker in workers:
            worker.wait_listed()
        return workers

    def site(self, *options: str) -> str:
        """Start the demo site and return its URL."""
        site = self.start("site", [sys.executable, str(PROJECT / "scripts/examples/site"), *options])
        return until(lambda: site.out.read_text().partition("\n")[0], "the site's URL", guard=[site])

    def swarm(self, *arguments: str, code: int = 0) -> str:
        """Run ``swarm`` with the profile that the root wrote, check its exit code, and return its standard output."""
        result = run("swarm", *arguments, env={"SWARM_PROFILE": str(self.directory / "profile.json")})
        assert result.returncode == code, f"swarm {' '.join(arguments)}: {result.returncode}: {result.stderr}"
        return result.stdout

    def tails(self) -> str:
        """Return the last lines of output of every process."""
        return "\n".join(process.tail() for process in self.running)


def _default_mdns_off(options: Sequence[str]) -> list[str]:
    """Disable mDNS unless the options set it, so that concurrent tests do not discover each other."""
    return [*options] if "--mdns" in options else [*options, "--mdns", "off"]


class Root:
    """A root process that keeps its port and data directory across restarts."""

    def __init__(
        self,
        scene: Scene,
        options: Sequence[str],
        *,
        netns: Namespace | None,
        host: str,
        port: int,
        name: str,
        env: Mapping[str, str] | None = None,
        waits: RecoveryWaits | None = None,
    ) -> None:
        self.env = env
        self.waits = waits
        self.program = ["swarm-root"]
        self.scene = scene
        self.options = options
        self.netns = netns
        self.name = name
        self.host = host
        self.data = scene.directory / f"{name}-data"
        self.port = port
        self._ready_file = scene.directory / f"{name}.ready"
        self.process: ChildProcess

    def start(self, *options: str) -> None:
        """Start or restart the root with any extra options, and wait until it is ready."""
        self._ready_file.unlink(missing_ok=True)
        self.process = self.scene.start(
            self.name,
            [
                *(*self.program, "run"),
                *("--data", str(self.data)),
                *("--bind", f"{self.host}:{self.port}"),
                *("--ready-file", str(self._ready_file)),
                *_default_mdns_off([*self.options, *options]),
            ],
            netns=self.netns,
            env=self.env,
            keywords={"recovery_waits": self.waits} if self.waits else None,
        )
        self.ready = until(self._read_ready, f"{self.name} to be ready", guard=[self.process])
        self.url: str = self.ready["door"]
        self.join_link: str = self.ready["join_link"]
        is_self_certified = ".tls." in self.join_link
        #: The URL for clients, with the key ID that verifies the root's own certificate.
        self.login_url = f"{self.url}#{self.join_link.rpartition('.')[2]}" if is_self_certified else self.url
        self.operator_key = Path(self.ready["operator_key_file"]).read_text().strip()
        self.api = RootApi(self.url, self.operator_key, netns=self.netns, verify=not is_self_certified)
        self.scene.closing.callback(self.api.close)

    def _read_ready(self) -> dict[str, Any] | None:
        try:
            info: dict[str, Any] = json.loads(self._ready_file.read_text())
        except (FileNotFoundError, ValueError):
            return None
        return info

    def kill(self) -> None:
        self.process.kill()


class Worker:
    """A worker process that keeps its data directory, and therefore its identity, across restarts."""

    def __init__(
        self,
        scene: Scene,
        root: Root,
        options: Sequence[str],
        *,
        name: str,
        link: str,
        netns: Namespace | None,
        env: Mapping[str, str] | None,
    ) -> None:
        self.scene = scene
        self.root = root
        self.options = options
        self.name = name
        self.link = link
        self.netns = netns
        self.env = env
        self.data = scene.directory / f"worker-{name}"
        self.program = ["swarm-worker"]
        self.process: ChildProcess

    def argv(self) -> list[str]:
        return [*self.program, self.link, "--data", str(self.data), *_default_mdns_off(self.options)]

    def start(self) -> None:
        self.process = self.scene.start(self.name, self.argv(), netns=self.netns, env=self.env)

    def kill(self) -> None:
        self.process.kill()

    def wait_listed(self) -> dict[str, Any]:
        """Wait until the root lists this worker, and return its entry."""
        return until(self._check_joined, f"the root to list {self.name}")

    def _check_joined(self) -> dict[str, Any] | None:
        """Return the worker's entry, if any. Restart the worker if it gave up on an overloaded root."""
        if self.process.code == EXIT_UNREACHABLE:
            self.start()
        elif not self.process.alive:
            raise WaitTimeout(f"{self.name} exited with {self.process.code} before the root listed it")
        with contextlib.suppress(httpx.TransportError):
            return self.listing()
        return None

    def listing(self) -> dict[str, Any] | None:
        """Return this worker's entry in the root's worker list, if any."""
        address = self.address
        return next((entry for entry in self.root.api.workers() if entry["address"] == address), None)

    @property
    def address(self) -> str | None:
        """The worker's Ethereum address, or None until it has generated its keys."""
        try:
            return str(json.loads((self.data / "eth.key").read_text())["address"])
        except (FileNotFoundError, ValueError):
            return None
