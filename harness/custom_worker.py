"""A worker with any applications: ``python -m harness.custom_worker MODULE:CLASS,... LINK [OPTIONS]``.

The options are those of ``swarm-worker``. At a clean exit, it lists its modules in its data directory.
"""

from __future__ import annotations

import pkgutil
import sys
from typing import Any, Final

import click

from swarm.cli.worker.options import load_settings
from swarm.system.process.command_line import setting_option
from swarm.system.process.logs import configure
from swarm.system.process.settings import declared
from swarm.worker.settings import WorkerSettings
from swarm.worker.start import start

MODULES_FILE: Final = "modules.txt"


@click.argument("classes")
@click.argument("link")
def run_worker(classes: str, link: str, **options: Any) -> None:
    settings = load_settings(options)
    configure(level=settings.log_level)
    applications = [pkgutil.resolve_name(name)() for name in classes.split(",") if name]
    start(settings, link, applications, say=click.echo)
    (settings.data / MODULES_FILE).write_text("\n".join(sys.modules))


if __name__ == "__main__":
    for setting in declared(WorkerSettings):
        setting_option(setting)(run_worker)
    click.command(run_worker)()
