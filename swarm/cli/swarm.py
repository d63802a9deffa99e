"""The entry point of the ``swarm`` program."""

from __future__ import annotations

import sys
from typing import Final

import click

from swarm.cli.base import LazyGroup, run
from swarm.process.fast_import import configure_process

__all__ = ["COMMANDS", "cli", "main"]

#: Command name → import path. Commands are imported on demand.
COMMANDS: Final = {
    "try": "swarm.cli.try_pages:try_pages",
    "crawl": "swarm.cli.crawl:crawl",
    "login": "swarm.cli.login:login",
    "logout": "swarm.cli.login:logout",
    "submit": "swarm.cli.submit:submit",
    "run": "swarm.cli.run:run",
    "runspider": "swarm.cli.runspider:runspider",
    "schedule": "swarm.cli.schedule:schedule",
    "quote": "swarm.cli.quote:quote",
    "watch": "swarm.cli.watch:watch",
    "results": "swarm.cli.results:results",
    "parse": "swarm.cli.parse:parse",
    "fields": "swarm.cli.fields:fields",
    "receipt": "swarm.cli.receipt:receipt",
    "verify": "swarm.cli.receipt:verify",
    "ls": "swarm.cli.status:ls",
    "show": "swarm.cli.status:show",
    "why": "swarm.cli.status:why",
    "change": "swarm.cli.crawl_rules:change",
    "pause": "swarm.cli.pause:pause",
    "resume": "swarm.cli.pause:resume",
    "cancel": "swarm.cli.cancel_retry:cancel",
    "retry": "swarm.cli.cancel_retry:retry",
    "rm": "swarm.cli.rm:rm",
    "status": "swarm.cli.status:status",
    "workers": "swarm.cli.status:workers",
    "doctor": "swarm.cli.doctor:doctor",
}


#: Old command names that still work.
COMMAND_ALIASES: Final = {"replay": "retry"}


@click.group(
    cls=LazyGroup,
    lazy=COMMANDS,
    former=COMMAND_ALIASES,
    epilog="To get started, test a selector with 'swarm try URL -e title=h1::text', then run 'swarm crawl' with "
    "the same arguments.",
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="task-swarm", message="%(version)s")
def cli() -> None:
    """Crawl websites and extract structured data, on one machine or many."""


def main() -> None:
    configure_process()
    sys.exit(run(cli, program="swarm"))
