"""The local swarm: one root that a user's programs share, and workers that each program brings for its own jobs.

They are ordinary ``swarm-root`` and ``swarm-worker`` processes with a dedicated data directory, which also holds their
logs. A later command can therefore resume a job, and other machines can join. Workers exit with their program. The root
then pauses that program's jobs, and exits after the last program.
"""

from __future__ import annotations

import itertools
import os
import shutil
import socket
import threading
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO, Any, Final, cast

import attrs
import orjson

from swarm import __version__
from swarm.client.address import is_https
from swarm.client.client import Client, Receipt
from swarm.client.fork_server import ForkedWorker, ensure_address, start_fork_server
from swarm.content.calls import LOCAL_KIND
from swarm.content.manifest import RENDER_LABEL
from swarm.errors import ApiError, SwarmError
from swarm.model import JobId
from swarm.protocol.agent import trusted_cas
from swarm.protocol.identity import is_locked
from swarm.protocol.membership import Membership, Program, listen
from swarm.system.net.plain_http import to_https
from swarm.system.net.proxy import list_proxy_variables
from swarm.system.platform.processes import SIGNAL_BASE, supports_fork
from swarm.system.process.browser import find_browser
from swarm.system.process.children import Child, ChildProcesses, can_fork, start_detached, wait_for_exit
from swarm.system.process.fast_import import KECCAK_BACKEND, import_lean
from swarm.system.process.idle import close_idle
from swarm.system.process.lazy import import_httpx
from swarm.system.process.portable import lock_file, unlock_file
from swarm.system.process.xdg import get_xdg_home
from swarm.system.text.exits import describe_exit
from swarm.system.text.sizes import format_bytes
from swarm.wire import JobView, NewTask

START_TIMEOUT_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.01
SHARED_PORT: Final = 8765
#: The time that running tasks get when their program ends. They are then released, and run again if it resumes.
GRACE_S: Final = 0.5
#: A fork server exits after the root, once it has stopped the workers.
EXIT_TIMEOUT_S: Final = 5.0
_READY: Final = "ready.json"
_SOCKET: Final = "root.sock"
#: The free space without which the swarm does not start, and the space below which a failure is blamed on the disk.
MIN_FREE_BYTES: Final = 2 * 1024**2
LOW_DISK_BYTES: Final = 64 * 1024**2
LARGE_DIRECTORY_BYTES: Final = 1_000_000_000
NOTICE_INTERVAL_S: Final = 24 * 3600
#: The worker's limits that a user can change, although the commands have no options for them.
_WORKER_VARIABLES: Final = ("SWARM_MAX_BODY", "SWARM_MAX_FILE", "SWARM_FETCH_TIMEOUT", "SWARM_PROCESSES")
#: Slow modules that both the root and the worker use. They are imported once, before the fork.
_SHARED_MODULES: Final = (
    "swarm.content.login",
    "swarm.eth.vouchers",
    "swarm.system.net.bind",
    "swarm.system.process.command_line",
    "swarm.system.process.logs",
    "swarm.system.process.settings",
    "swarm.protocol.identity",
    "swarm.protocol.inputs",
    "swarm.protocol.poll",
    "swarm.ipfs.blocks",
    "urllib.request",
    KECCAK_BACKEND,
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
        labels: The workers' labels.
        tasks: The modules whose ``@swarm.task`` functions the workers run.
        python_path: The directories from which the workers import those modules.
        pool_processes: The number of processes in which the workers run any function of a ``Pool``, or 0 for none.
        crawl: Let the workers fetch pages. They start faster without it, and a pool's then load no plugins.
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
    labels: tuple[str, ...] = ()
    tasks: tuple[str, ...] = ()
    python_path: tuple[str, ...] = ()
    pool_processes: int = 0
    crawl: bool = True


@attrs.frozen
class _Root:
    """The connection to the root, and its process or fork server if this program started it."""

    membership: Membership
    process: Child | None = None
    #: The workers that the fork server has started.
    workers: Sequence[ForkedWorker] = ()

    def introduce(self, program: Program, directory: Path) -> bool:
        """Wait until the root admits the program. Return False if another program's root has stopped instead."""
        response = self.membership.introduce(program)
        if response is None and self.process is not None:
            _check_space(directory, MIN_FREE_BYTES)
            log = directory / "root.log"
            lines = [line for line in log.read_text(errors="replace").splitlines() if line.strip()]
            reason = ": ".join(filter(None, (self.describe_exit(), " ".join(lines[:2])[:500])))
            raise SwarmError(f"the local swarm failed to start: {reason}", hint=f"see {log}")
        if response is not None and response.conflict:
            raise _in_use(response.conflict)
        return response is not None

    def describe_exit(self) -> str:
        """Say how the root has ended. Only the program that started it can know."""
        code = None if self.process is None else wait_for_exit(self.process, EXIT_TIMEOUT_S)
        if self.workers and code is not None:
            if code < 0:
                return f"swarm-local {describe_exit(code)}"
            if code > SIGNAL_BASE:
                code = SIGNAL_BASE - code
        return f"swarm-root {describe_exit(code)}"

    def leave(self) -> None:
        is_last = self.membership.close()
        if self.process is None:
            return
        if is_last:
            self.process.wait()
        else:
            with suppress(RuntimeError):  # the interpreter is exiting
                threading.Thread(target=self.process.wait, name="local-swarm-root", daemon=True).start()


class LocalClient(Client):
    """A client that leaves the local swarm when it is closed.

    Its workers run only the jobs that this client submits or queries. The root then pauses those that are unfinished.
    A job that another program was running when it was first queried is only followed, unless ``adopt`` is called.

    Args:
        programs: The processes to stop on close.
        join_link: The link for other machines, or None if there are no workers.
        root: The connection that keeps the root running.
        worker_log: The log of the first worker, which is configured like the others.
        directory: The swarm's data directory, if it is not the default one.
    """

    def __init__(
        self,
        url: str,
        key: str,
        programs: ChildProcesses,
        join_link: str | None,
        *,
        root: _Root | None = None,
        worker_log: Path | None = None,
        directory: Path | None = None,
    ) -> None:
        super().__init__(url, key)
        self._programs = programs
        self.join_link = join_link
        self._root = root
        self._worker_log = worker_log
        self._directory = directory or data_directory(os.environ)
        #: Whether this client's workers run each unfinished job that it has queried.
        self._is_owner: dict[JobId, bool] = {}
        self._is_for_pools = False

    def submit(self, tasks: Iterable[NewTask], **options: Any) -> Receipt:
        """Submit tasks, and let this client's workers run their job."""
        receipt = super().submit(tasks, **options)
        if self.join_link is not None and not self._is_owner.get(receipt.job):
            self._claim(receipt.job)
            receipt = attrs.evolve(receipt, warnings=(*self._list_skipped_plugins(), *receipt.warnings))
        return receipt

    def job(self, job: JobId) -> JobView:
        """Return a job's status, and resume the job if this client has workers.

        Raises:
            SwarmError: The root or a worker has exited, or the disk is full and the client is not a pool's.
        """
        self.check_running()
        view = super().job(job)
        self._resume(view)
        return view

    def open_job(self, name: str | None = None, **options: Any) -> JobId:
        """Create an empty job, and query it, because this client's workers run only the jobs that it has queried."""
        job = super().open_job(name, **options)
        self.job(job)
        return job

    def only_follows(self, job: JobId) -> bool:
        """Return whether another program was running a job when this client first queried it."""
        return self._is_owner.get(job) is False

    def adopt(self, job: JobId) -> None:
        """Let the next query resume a job that this client has only followed, if its program has left."""
        if self.only_follows(job) and self._has_program_left(job):
            self._is_owner.pop(job, None)

    def pause_others(self) -> None:
        """Pause all unfinished jobs, because a permanent swarm's workers run any job. Call this before they join."""
        for job in self.jobs():
            if not (job.done or job.is_paused):
                self.pause_job(job.id)

    def check_running(self) -> None:
        """Raise ``SwarmError`` if the root or one of this client's workers has exited."""
        ending = self._describe_ending()
        if ending is None:
            return
        _check_space(self._directory, LOW_DISK_BYTES, cause=ending)
        if failures := self._read_events("worker_failed"):
            raise SwarmError(f"the local worker stopped: {failures[-1]['error']}", hint=failures[-1]["hint"])
        hint = f"see the logs in {self._directory}; rerun this command to resume"
        raise SwarmError(f"the local swarm stopped unexpectedly: {ending}", hint=hint)

    def _describe_ending(self) -> str | None:
        """Say which process has ended, and how. The end of a root or a fork server explains that of the workers."""
        codes = [code for code in self._programs.list_exit_codes() if code is not None]
        root = self._root
        if root is not None and root.membership.is_lost:
            return root.describe_exit()
        if not codes:
            return None
        if root is not None and root.workers and root.process is not None:
            has_server_ended = wait_for_exit(root.process, 10 * POLL_INTERVAL_S) is not None
            if has_server_ended:
                return root.describe_exit()
        return f"swarm-worker {describe_exit(codes[0])}"

    def close(self) -> None:
        """Stop the workers, which release their tasks, and leave the swarm."""
        super().close()
        self._programs.stop()
        if self._root is not None:
            self._root.leave()
            self._root = None

    def _on_new_job(self, job: JobId) -> None:
        self._claim(job)

    def _claim(self, job: JobId) -> bool:
        if self.join_link is None or self._root is None:
            return False
        return self._root.membership.claim(job, ends_with_program=self._is_for_pools)

    def _has_program_left(self, job: JobId) -> bool:
        return self._root is not None and not self._root.membership.is_running(job)

    def _check_runnable(self, job: JobId) -> None:
        if self._has_program_left(job) and self._belongs_to_other_pool(job):
            raise SwarmError("the program that ran these calls has ended", hint="run that program again")

    def _belongs_to_other_pool(self, job: JobId) -> bool:
        """Return whether a job has calls that only the processes of another program's pool can run."""
        task = None if self._is_for_pools else next(self.tasks(job=job), None)
        return task is not None and task.kind == LOCAL_KIND

    def _reserve_for_pools(self) -> None:
        """Declare that this client's jobs are pools' jobs, whose calls only this program's processes can run."""
        self._is_for_pools = True

    def _resume(self, view: JobView) -> None:
        """Claim an unfinished job when it is first seen, and end its pause."""
        job = view.id
        # A command can be repeated once there is room. A pool would lose its calls, so it waits instead.
        if view.stalls and self.join_link is not None and not self._is_for_pools:
            _check_space(self._directory, LOW_DISK_BYTES)
        awaits_repair = any(warning.is_paused for warning in view.warnings)
        if not (view.done or awaits_repair or job in self._is_owner):
            # The first two conditions only save a request.
            may_claim = self.join_link is not None and (view.crawl is not None or not self._belongs_to_other_pool(job))
            self._is_owner[job] = may_claim and self._claim(job)
            if self._is_owner[job]:
                with suppress(ApiError):  # the job was not paused
                    self._connection.call("DELETE", "/v1/rules", dict[str, Any], params={"kind": "pause", "job": job})

    def _wait_to_retry(self, delay_s: float) -> None:
        if self._root is not None and self._root.membership.is_lost:  # it will not come back
            self.check_running()
        super()._wait_to_retry(delay_s)

    def _review_status(self, view: JobView) -> JobView:
        """Return the status of a job that is being followed. Raise ``SwarmError`` if no program will finish it."""
        job = view.id
        self.check_running()
        self._resume(view)
        view = super()._review_status(view)
        if view.done or self._root is None or self._root.membership.is_running(job):
            return view
        view = super()._review_status(self.job(job))  # its program may have finished it just before leaving
        if view.done or any(warning.is_paused for warning in view.warnings):
            return view
        self._check_runnable(job)
        raise SwarmError(
            f"job {job} is paused, because no command is running it",
            hint=f"to resume it, rerun its command, or run: swarm watch {job}\n"
            "repeat any local options, such as --rate or --allow-private",
        )

    def _list_skipped_plugins(self) -> list[str]:
        events = self._read_events("executor_left_out")
        return [f"the plugin for {event['kind']} tasks was skipped: {event['why']}" for event in events]

    def _read_events(self, name: str) -> list[dict[str, Any]]:
        """Return the first worker's log events of one kind. The log also has plain text, such as a module's output."""
        if self._worker_log is None:
            return []
        events = []
        with suppress(OSError), self._worker_log.open("rb") as log:
            for line in log:
                with suppress(orjson.JSONDecodeError):
                    events.append(orjson.loads(line))
        return [event for event in events if isinstance(event, dict) and event.get("event") == name]


def data_directory(environment: Mapping[str, str]) -> Path:
    """Return the local swarm's data directory."""
    return get_xdg_home("data", environment) / "task-swarm" / "local"


def local_swarm_exists(environment: Mapping[str, str]) -> bool:
    """Return whether a local swarm has ever run."""
    return (data_directory(environment) / "root" / "ledger.sqlite").exists()


def describe_large_directory(environment: Mapping[str, str]) -> str | None:
    """Return a notice if the data directory is large, at most once a day."""
    directory = data_directory(environment)
    stamp = directory / "size-notice"
    size_bytes = 0
    with suppress(OSError):  # a file may disappear
        if stamp.exists() and time.time() - stamp.stat().st_mtime < NOTICE_INTERVAL_S:
            return None
        for parent, _, names in os.walk(directory):
            size_bytes += sum(os.lstat(os.path.join(parent, name)).st_size for name in names)
    if size_bytes < LARGE_DIRECTORY_BYTES:
        return None
    stamp.touch()
    return (
        f"The local swarm keeps {format_bytes(size_bytes)} of arguments and results in\n  {directory}\n"
        "To free space, list the jobs with swarm ls, and delete them with swarm rm JOB."
    )


def open_local(settings: LocalSettings, environment: Mapping[str, str]) -> LocalClient:
    """Join the local swarm, and start its root if no other program is using it.

    Raises:
        SwarmError: The swarm failed to start, or cannot be shared with the program that is using it.
        ConfigurationError: Rendering needs a browser, and none is installed.
    """
    if settings.site_ca_file is not None:
        trusted_cas(settings.site_ca_file)  # report a bad file here instead of in a log
    if settings.workers and not settings.pool_processes:
        close_idle()  # its settings could conflict with these
    directory = data_directory(environment)
    child_env = _build_environment(settings, directory, environment)
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    if settings.workers:
        _check_space(directory, MIN_FREE_BYTES)
    deadline = time.monotonic() + START_TIMEOUT_S
    with (directory / "start.lock").open("a") as lock:
        while time.monotonic() < deadline:
            if lock_file(lock):
                try:
                    if (client := _join(settings, directory, child_env)) is not None:
                        return client
                finally:
                    unlock_file(lock)
            time.sleep(POLL_INTERVAL_S)
    raise SwarmError(f"the local swarm did not start within {START_TIMEOUT_S:.0f} s", hint=f"see {directory}/root.log")


def _build_environment(settings: LocalSettings, directory: Path, environment: Mapping[str, str]) -> dict[str, str]:
    child_env = {name: value for name, value in environment.items() if not name.startswith("SWARM_")}
    child_env |= {name: environment[name] for name in _WORKER_VARIABLES if name in environment}
    if settings.render:
        child_env |= {"SWARM_RENDER": "on", "SWARM_BROWSER": str(find_browser(environment.get("SWARM_BROWSER")))}
        child_env |= {name: environment[name] for name in ("SWARM_RENDER_TABS",) if name in environment}
    child_env["SWARM_PROFILE"] = str(directory / "root" / "profile.json")  # keep the root from logging the user in
    return child_env


def _join(settings: LocalSettings, directory: Path, environment: dict[str, str]) -> LocalClient | None:
    """Connect to the root or start it, and start the workers. Return None if the last root is still stopping."""
    _check_release(directory)
    homes = _find_unused_directories(directory, settings.workers)
    try:
        root = _Root(Membership(directory / _SOCKET, timeout_s=START_TIMEOUT_S))
    except (FileNotFoundError, ConnectionError):
        if is_locked(directory / "root"):
            return None
        root = _start_root(settings, directory, environment, homes)
    with ExitStack() as cleanup:
        cleanup.callback(root.leave)
        programs = ChildProcesses(root.workers)
        cleanup.callback(programs.stop)
        _preload("httpx", "httpcore")
        # Computing an address needs slow imports, which the fork server already has.
        known = {worker.directory: worker.read_address(START_TIMEOUT_S) for worker in root.workers}
        addresses = tuple(known.get(home) or ensure_address(home) for home in homes)
        # Workers load their modules while the root starts, then read the join link from stdin.
        workers = root.workers or _start_workers(programs, settings, homes, environment)
        import_httpx()  # while the root starts
        if not root.introduce(_describe_program(settings, addresses, environment), directory):
            return None
        info = orjson.loads((directory / _READY).read_bytes())
        if root.process is None and not _accepts_connections(info["local_url"]):
            raise _in_use("its network cannot be reached from here, as from another container")
        client = LocalClient(
            info["local_url"],
            Path(info["operator_key_file"]).read_text().strip(),
            programs,
            info["join_link"] if workers else None,
            root=root,
            worker_log=homes[0].with_suffix(".log") if homes else None,
            directory=directory,
        )
        cleanup.pop_all()
        cleanup.callback(client.close)
        if settings.share and workers:
            client.pause_others()
        for worker in workers:
            with suppress(BrokenPipeError), cast(IO[bytes], worker.stdin) as stdin:  # the worker may have exited
                stdin.write(f"{_format_local_link(info)}\n".encode())
        _wait_for_workers(client, addresses, renders=settings.render)
        cleanup.pop_all()
    return client


def _format_local_link(info: Mapping[str, str]) -> str:
    """Return the join link at the root's loopback address. The link of a shared root requires HTTPS."""
    url = to_https(info["local_url"]) if is_https(info["door"]) else info["local_url"]
    return info["join_link"].replace(info["door"], url, 1)


def _check_release(directory: Path) -> None:
    """Raise ``SwarmError`` if the running root is from another release. One that is stopping has no ready file."""
    if not is_locked(directory / "root"):
        return
    with suppress(FileNotFoundError):
        if orjson.loads((directory / _READY).read_bytes()).get("version") != __version__:
            raise _in_use(f"its version of task-swarm is not {__version__}")


def _in_use(reason: str) -> SwarmError:
    return SwarmError(
        f"another program is using the local swarm, and {reason}",
        hint="wait for it to finish, or set XDG_DATA_HOME to use a separate swarm",
    )


def _start_root(settings: LocalSettings, directory: Path, environment: dict[str, str], homes: list[Path]) -> _Root:
    (directory / _READY).unlink(missing_ok=True)
    _preload(*_SHARED_MODULES)
    command = _root_command(settings, directory)
    log = directory / "root.log"
    # A crawling worker loads plugins, whose exit handlers a fork would skip.
    uses_server = supports_fork() and homes and not (can_fork() or settings.python_path or settings.crawl)
    with ExitStack() as cleanup, listen(directory / _SOCKET) as listener:
        # Connecting first means that the root exits even if this program is killed while it starts.
        membership = Membership(directory / _SOCKET, timeout_s=START_TIMEOUT_S)
        cleanup.callback(membership.close)
        if uses_server:
            workers = {home: _worker_command(settings, home) for home in homes}
            server, forks = start_fork_server(
                log, command, environment, stdin=listener, workers=workers, modules=_SHARED_MODULES
            )
            root = _Root(membership, server, forks)
        else:
            root = _Root(membership, start_detached(log, command, environment, stdin=listener))
        cleanup.pop_all()
    return root


def _start_workers(
    programs: ChildProcesses, settings: LocalSettings, homes: list[Path], environment: dict[str, str]
) -> list[Child]:
    if settings.python_path:
        environment = environment | {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, settings.python_path))}
    return [
        programs.start(home.with_suffix(".log"), _worker_command(settings, home), environment, pipe_stdin=True)
        for home in homes
    ]


def _find_unused_directories(directory: Path, count: int) -> list[Path]:
    numbered = (directory / f"worker-{number}" for number in itertools.count(1))
    return list(itertools.islice((home for home in numbered if not is_locked(home)), count))


def _describe_program(settings: LocalSettings, workers: tuple[str, ...], environment: Mapping[str, str]) -> Program:
    return Program(
        workers=workers,
        rate_per_s=settings.rate_per_s,
        allow_private=settings.allow_private,
        allow_unresolved=settings.allow_unresolved,
        contact=settings.contact,
        site_ca_file=os.path.abspath(settings.site_ca_file) if settings.site_ca_file else None,
        share=settings.share,
        proxies={name: environment[name] for name in list_proxy_variables(environment)},
    )


def _check_space(directory: Path, needed_bytes: int, *, cause: str | None = None) -> None:
    if shutil.disk_usage(directory).free < needed_bytes:
        raise SwarmError(
            f"no space left on the disk for {directory}" + (f"; {cause}" if cause else ""),
            hint=f"free up space until the disk has {format_bytes(needed_bytes)} available\n"
            "if jobs take that much, delete them: swarm ls, swarm cancel JOB, swarm rm JOB\n"
            "then rerun this command to resume; finished tasks are kept\n"
            "to start again on another disk, set XDG_DATA_HOME",
        )


def _preload(*modules: str) -> None:
    if can_fork():
        import_lean(*modules)


def _root_command(settings: LocalSettings, directory: Path) -> list[str]:
    command = ["swarm-root", "run", "--data", str(directory / "root"), "--ready-file", str(directory / _READY)]
    command += ["--local", "on"]
    command += ["--host-rate", f"{settings.rate_per_s:g}", "--allow-private", _on(settings.allow_private)]
    if settings.share:
        command += ["--bind", f"0.0.0.0:{_free_port()}", "--share"]
    else:
        command += ["--bind", "127.0.0.1:0", "--p2p", "off", "--newcomer-budget", "0"]
    return command + _site_options(settings)


def _worker_command(settings: LocalSettings, directory: Path) -> list[str]:
    command = ["swarm-worker", "-", "--data", str(directory), "--allow-private", _on(settings.allow_private)]
    command += ["--p2p", "off", "--keep-results", "off", "--journal", "off"]  # the root is on this machine
    command += ["--log-level", "warning"]  # the ledger already has the history of each task
    command += ["--check-browser", "off"]  # a crawl may never need it, and reports its errors
    command += ["--grace", str(GRACE_S), "--crawl", _on(settings.crawl)]
    command += [f"--label={label}" for label in settings.labels]
    command += [f"--tasks={module}" for module in settings.tasks]
    if settings.pool_processes:
        command += ["--local-pool", "on", f"--processes={settings.pool_processes}"]
    limits = {"--concurrency": settings.concurrency, "--host-concurrency": settings.host_concurrency}
    command += [f"{name}={value}" for name, value in limits.items() if value is not None]
    return command + _site_options(settings)


def _site_options(settings: LocalSettings) -> list[str]:
    options = {"--contact": settings.contact, "--site-ca-file": settings.site_ca_file}
    options["--allow-unresolved"] = _on(settings.allow_unresolved)
    return [f"{name}={value}" for name, value in options.items() if value]


def _on(is_on: bool) -> str:
    return "on" if is_on else "off"


def _wait_for_workers(client: LocalClient, addresses: Collection[str], *, renders: bool) -> None:
    """Wait for the workers' first polls, to avoid a "no workers" warning."""

    def is_ready(worker: Mapping[str, Any]) -> bool:
        # Until a worker polls, the root lists the capabilities that it had in a past run.
        is_capable = worker.get("kinds") and (not renders or RENDER_LABEL in worker.get("labels", ()))
        is_online = worker.get("session") and worker.get("status") != "offline"
        return bool(worker["address"] in addresses and is_online and is_capable)

    deadline = time.monotonic() + START_TIMEOUT_S
    while addresses and time.monotonic() < deadline:
        if sum(map(is_ready, client.workers())) >= len(addresses):
            return
        client.check_running()
        time.sleep(2 * POLL_INTERVAL_S)


def _accepts_connections(url: str) -> bool:
    host, _, port = url.rpartition("://")[2].rpartition(":")
    try:
        socket.create_connection((host, int(port)), timeout=1.0).close()
    except OSError:
        return False
    return True


def _free_port() -> int:
    """Return the standard port, which firewalls may already allow, or else any free one."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("", SHARED_PORT))
        except OSError:
            probe.bind(("", 0))
        return int(probe.getsockname()[1])
