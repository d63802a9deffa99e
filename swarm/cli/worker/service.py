"""The installation and removal of the service that runs a worker for the current user."""

from __future__ import annotations

import fnmatch
import hashlib
import math
import os
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click

from swarm.apps.table import list_worker_applications
from swarm.cli.worker.display import describe_worker_event
from swarm.cli.worker.installation import require_installation
from swarm.cli.worker.link import last_swarm
from swarm.cli.worker.options import describe_options, repeat_options, suggest_command
from swarm.content.environment import GPU_VARIABLE, THREAD_VARIABLES
from swarm.errors import ConfigurationError
from swarm.system.files.atomic import write_private
from swarm.system.net.plain_http import PLAIN_HTTP_VARIABLE
from swarm.system.process.logs import configure, configure_screen
from swarm.system.process.screen import open_screen
from swarm.system.process.services import POLL_INTERVAL_S, Launchd, Service, Supervisor
from swarm.system.process.settings import ENVIRONMENT_PREFIX, load
from swarm.system.process.supervisors import choose_supervisor
from swarm.worker.directory import describe_host, is_private
from swarm.worker.settings import DEFAULT_GRACE_S, UPDATE_TRUST, WorkerSettings
from swarm.worker.start import start
from swarm.worker.status import STATUS_FILE, read_status

#: A service does not inherit the shell's environment. These variables change what a worker finds or may use.
KEPT_VARIABLES: Final = (
    *("PATH", "PYTHONPATH", "LD_LIBRARY_PATH", "XDG_*_HOME", "TZ", "UV_*", "PIP_*"),
    *("*_PROXY", "*_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR", "CURL_HOME", "WGETRC"),
    PLAIN_HTTP_VARIABLE,
    GPU_VARIABLE,
    *THREAD_VARIABLES,
)
#: The time that a worker gets to exit after its grace period.
EXIT_TIMEOUT_S: Final = 20
#: The time in which a started worker must reach the root. It imports the modules of --tasks first.
CONNECT_TIMEOUT_S: Final = 180.0
_LOCAL_NETWORK_HINT: Final = (
    "if the root is in your local network, the service may lack the Local Network permission; "
    "see System Settings > Privacy & Security, or run the worker in Terminal instead"
)


def install(
    settings: WorkerSettings, link: str | None, given: Mapping[str, Any], final_exit_codes: Sequence[int]
) -> None:
    """Join the swarm, and install or replace the service.

    Joining first shows any error in the terminal, and uses up the invite, which therefore is not saved anywhere.
    """
    if settings.auto_update:
        require_installation()
    directory = settings.data.expanduser().resolve()
    service = build_service(settings, given, os.environ, final_exit_codes)
    supervisor = find_supervisor(directory)
    supervisor.check_available()
    is_replaced = supervisor.path.exists()
    if is_replaced:
        click.echo("Stopping the installed service…")
        supervisor.disable()
    try:
        _join(settings, link, given)
    except BaseException:
        if is_replaced:
            click.echo("Restarting the installed service, which is unchanged…")
            supervisor.enable()
        raise
    click.echo("Starting the service…")
    supervisor.path.parent.mkdir(parents=True, exist_ok=True)
    write_private(supervisor.path, supervisor.render(service))  # its variables can hold passwords
    try:
        start_service(supervisor, directory)
    except BaseException:
        _uninstall(supervisor)
        click.echo("The service does not work, and was removed.")
        raise
    click.echo(f"The worker is running as a service: {supervisor.path}")
    click.echo(supervisor.describe_start())
    if settings.auto_update:
        click.echo(UPDATE_TRUST)
    click.echo(f"  status     {suggest_command('status', given['data'])}")
    click.echo(f"  log        {supervisor.log_command}")
    click.echo(f"  remove     {suggest_command('remove-service', given['data'])}")


def remove(settings: WorkerSettings) -> None:
    directory = settings.data.expanduser().resolve()
    supervisor = find_supervisor(directory)
    if not supervisor.path.exists():
        raise ConfigurationError(
            f"no service is installed for the worker in {directory}", hint="if you installed it with --data, pass that"
        )
    _uninstall(supervisor)
    click.echo(f"Removed the service. The worker's keys and earnings remain in {directory}")


def build_service(
    settings: WorkerSettings, given: Mapping[str, Any], environment: Mapping[str, str], final_exit_codes: Sequence[int]
) -> Service:
    """Describe a worker that rejoins its swarm with the same options, in the current directory."""
    command = [sys.executable, "-P", "-m", "swarm.cli.worker", f"--data={settings.data.expanduser().resolve()}"]
    variables = {
        name: value
        for name, value in environment.items()
        if name.isidentifier()
        and not name.startswith(ENVIRONMENT_PREFIX)
        and any(fnmatch.fnmatchcase(name, pattern) for pattern in KEPT_VARIABLES)
    }
    arguments, secrets = repeat_options(given, environment, without="data")
    grace_s = DEFAULT_GRACE_S if settings.grace_s is None else settings.grace_s
    return Service(
        description="Task swarm: worker",
        command=(*command, *arguments),
        directory=Path.cwd(),
        environment=variables | secrets,
        stop_timeout_s=math.ceil(grace_s) + EXIT_TIMEOUT_S,
        final_exit_codes=tuple(final_exit_codes),
        host=None if is_private(settings.data.expanduser()) else describe_host().name,
    )


def find_supervisor(directory: Path) -> Supervisor:
    """Each data directory has its own service. That of the default one has the plain name."""
    environment = {"XDG_DATA_HOME": os.environ.get("XDG_DATA_HOME", "")}
    if directory == load(WorkerSettings, {}, environment).data.expanduser().resolve():
        return choose_supervisor("swarm-worker")
    return choose_supervisor(f"swarm-worker-{hashlib.sha256(os.fsencode(directory)).hexdigest()[:8]}")


def _join(settings: WorkerSettings, link: str | None, given: Mapping[str, Any]) -> None:
    options = describe_options(settings, given, os.environ)
    if link is None:
        settings, link = last_swarm(settings, echo=lambda _: None)
    elif link == "-":
        link = sys.stdin.readline()
    has_joined = threading.Event()
    with open_screen(sys.stdout) as screen:
        if screen is None:
            configure(level="warning")
        else:
            configure_screen(screen, describe_worker_event, level=settings.log_level)
        start(
            settings,
            link,
            list_worker_applications(settings),
            say=click.echo,
            options=options,
            on_joined=has_joined.set,
        )
    if not has_joined.is_set():  # a signal stopped it
        raise click.Abort


def start_service(supervisor: Supervisor, directory: Path, *, timeout_s: float = CONNECT_TIMEOUT_S) -> None:
    """Start the service, and wait until its worker has reached the root. A service can lack a terminal's access."""
    (directory / STATUS_FILE).unlink(missing_ok=True)  # a killed worker leaves its last state there
    supervisor.enable()
    deadline = time.monotonic() + timeout_s
    while not _has_reached_root(directory):
        if time.monotonic() > deadline:
            raise _explain_failed_start(supervisor, directory)
        time.sleep(POLL_INTERVAL_S)


def _has_reached_root(directory: Path) -> bool:
    saved = read_status(directory)
    return saved is not None and saved[0].state in ("working", "idle", "paused")


def _explain_failed_start(supervisor: Supervisor, directory: Path) -> ConfigurationError:
    hint = f"for the cause, run: {supervisor.log_command}"
    if read_status(directory) is None:
        return ConfigurationError("the worker did not start", hint=hint)
    if isinstance(supervisor, Launchd):
        hint += f"\n{_LOCAL_NETWORK_HINT}"
    return ConfigurationError("the service started, but did not reach the root", hint=hint)


def _uninstall(supervisor: Supervisor) -> None:
    supervisor.disable()
    supervisor.path.unlink()
    supervisor.forget()
