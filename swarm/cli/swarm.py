"""The entry point of the ``swarm`` program."""

from __future__ import annotations

import sys


def main() -> None:
    if sys.argv[1:2] == ["python"] and sys.platform != "win32":
        from swarm.cli.jobs.python_options import start_without_click

        start_without_click(sys.argv[2:])

    from swarm.cli.base import run
    from swarm.cli.commands import cli
    from swarm.system.process.fast_import import configure_process

    configure_process()
    sys.exit(run(cli, program="swarm"))
