"""``swarm-worker uninstall``, which removes what the one-line installer has installed. It never deletes a key."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import click

from swarm.cli.worker import service
from swarm.cli.worker.installation import find_installation
from swarm.cli.worker.installed import list_other_processes, runs_installation
from swarm.cli.worker.money import build_wallet_report
from swarm.cli.worker.options import data_option, load_settings
from swarm.errors import ConfigurationError, SwarmError
from swarm.eth.amounts import format_eth
from swarm.system.process.command_line import Command, setting_option
from swarm.system.process.settings import declared
from swarm.worker.caches import delete_caches
from swarm.worker.settings import WorkerSettings

#: Windows cannot delete a running program, nor the batch file that waits for it.
_REMOVE_LATER: Final = (
    "Wait-Process -Id $env:REMOVE_AFTER; Start-Sleep 2; Remove-Item -Recurse -Force -LiteralPath $env:REMOVE_PATH"
)


@click.command(
    cls=Command,
    examples=[("stop lending this machine, and free its disk", "swarm-worker uninstall")],
    context_settings={"help_option_names": ["-h", "--help"]},
)
@data_option
@setting_option(next(setting for setting in declared(WorkerSettings) if setting.field == "rpc"))
@click.option("--yes", is_flag=True, help="Do not ask, even if the worker's key may hold ether.")
def uninstall(yes: bool, **options: Any) -> None:
    """Remove the one-line installer's directory, and the worker's service.

    Cached inputs, results and checkpoints are deleted too. The worker's keys, vouchers and undelivered results are
    kept. If ether may belong to the keys, this asks first.
    """
    home = find_installation()
    if home is None:
        raise ConfigurationError(
            "this worker was not installed by the one-line installer",
            hint=f"remove it with the tool that installed it in {sys.prefix}",
        )
    if key := next(home.rglob("eth.key"), None):
        raise ConfigurationError(f"{key.parent} has a worker's key, so nothing was removed", hint="move that directory")
    settings = load_settings(options)
    directory = settings.data.expanduser().resolve()
    service_file = service.find_supervisor(directory).path
    _check_other_services(service_file, home)
    if warning := describe_funds(settings):
        click.echo(f"warning: {warning}", err=True)
        click.echo("         to collect it first, see: swarm-worker wallet", err=True)
        if not yes and not (sys.stdin.isatty() and click.confirm("Remove the program, and keep the key?")):
            raise ConfigurationError("nothing was removed", hint="to remove the program and keep the key, pass --yes")
    outcome = "nothing was removed"
    if runs_installation(service_file, home):
        service.remove(settings)
        outcome = "only the service was removed"
    if others := list_other_processes(home):
        raise ConfigurationError(
            f"a worker is still running, so {outcome}", hint=f"stop process {min(others)}, and try again"
        )
    _free_disk(directory)
    _remove(home)
    click.echo(f"Removed {home}")
    if directory.exists():
        click.echo(f"The worker's keys, vouchers and undelivered results remain in {directory}")
    if warning:
        click.echo("Keep that directory until you have collected the ether.")


def _free_disk(directory: Path) -> None:
    if not (directory / "eth.key").exists():  # no worker has used it
        return
    try:
        delete_caches(directory)
    except SwarmError as exc:
        click.echo(f"warning: some cached files remain: {exc}", err=True)


def _check_other_services(service_file: Path, home: Path) -> None:
    """Refuse to remove the program of another data directory's service, even if that is stopped."""
    for path in service_file.parent.glob(f"*swarm-worker*{service_file.suffix}"):
        if path != service_file and runs_installation(path, home):
            raise ConfigurationError(
                "another service uses this program, so nothing was removed",
                hint=f"run remove-service with the --data in {path}",
            )


def describe_funds(settings: WorkerSettings) -> str | None:
    """Return a warning if ether may be lost with the worker's data directory."""
    if not (settings.data.expanduser() / "eth.key").exists():
        return None
    try:
        report = build_wallet_report(settings)
    except SwarmError as exc:
        return f"the worker's key may hold ether; its balance is unknown: {exc}"
    return _describe_report(report)


def _describe_report(report: Mapping[str, Any]) -> str | None:
    channels = report["channels"]
    if "node" not in report:
        return "the worker's key may hold ether; its balance is unknown" if channels else None
    if "payout" not in report and report["ether_wei"]:
        return f"the worker's key holds {format_eth(report['ether_wei'])}"
    owed_wei = report["unpaid_wei"] + sum(one.get("due_wei", 0) + one.get("credit_wei", 0) for one in channels)
    owed_wei = max(owed_wei, report.get("earnings", {}).get("pending_wei", 0))
    return f"the worker is still owed {format_eth(owed_wei)}" if owed_wei else None


def _remove(home: Path) -> None:
    if sys.platform == "win32":
        subprocess.Popen(
            ["powershell.exe", "-NoProfile", "-Command", _REMOVE_LATER],
            env=os.environ | {"REMOVE_AFTER": str(os.getpid()), "REMOVE_PATH": str(home)},
            cwd=home.parent,
            creationflags=subprocess.CREATE_NO_WINDOW,
        )
    else:  # an interruption must not leave a damaged installation under its name
        shutil.rmtree(home.rename(home.with_name(f"{home.name}.removed-{os.getpid()}")))
