"""The commands of the ``swarm`` program."""

from __future__ import annotations

from typing import Final

import click

from swarm import __version__
from swarm.cli.base import LazyGroup

#: Command name → import path. Commands are imported on demand.
COMMANDS: Final = {
    "python": "swarm.cli.jobs.python:python",
    "each": "swarm.cli.jobs.each:each",
    "hosts": "swarm.cli.network.hosts:hosts",
    "try": "swarm.cli.crawling.try_pages:try_pages",
    "crawl": "swarm.cli.crawling.crawl:crawl",
    "login": "swarm.cli.network.login:login",
    "logout": "swarm.cli.network.login:logout",
    "submit": "swarm.cli.crawling.submit:submit",
    "run": "swarm.cli.crawling.run:run",
    "runspider": "swarm.cli.crawling.runspider:runspider",
    "schedule": "swarm.cli.crawling.schedule:schedule",
    "mcp": "swarm.cli.crawling.mcp:mcp",
    "quote": "swarm.cli.payments.quote:quote",
    "watch": "swarm.cli.jobs.watch:watch",
    "results": "swarm.cli.results.export:results",
    "parse": "swarm.cli.results.parse:parse",
    "publish": "swarm.cli.results.publish:publish",
    "fields": "swarm.cli.results.fields:fields",
    "receipt": "swarm.cli.payments.receipt:receipt",
    "verify": "swarm.cli.payments.receipt:verify",
    "ls": "swarm.cli.jobs.show:ls",
    "show": "swarm.cli.jobs.show:show",
    "search": "swarm.cli.jobs.search:search",
    "why": "swarm.cli.jobs.show:why",
    "change": "swarm.cli.jobs.change:change",
    "pause": "swarm.cli.jobs.pause:pause",
    "resume": "swarm.cli.jobs.pause:resume",
    "cancel": "swarm.cli.jobs.cancel_retry:cancel",
    "retry": "swarm.cli.jobs.cancel_retry:retry",
    "rm": "swarm.cli.jobs.rm:rm",
    "status": "swarm.cli.network.status:status",
    "workers": "swarm.cli.network.status:workers",
    "doctor": "swarm.cli.network.doctor:doctor",
}


@click.group(cls=LazyGroup, lazy=COMMANDS, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, message="%(version)s")
def cli() -> None:
    """Run Python programs and web crawls on a peer-to-peer task swarm.

    To run a program that uses multiprocessing, concurrent.futures or joblib, use 'swarm python SCRIPT'. To run a
    shell command for each of many files, use 'swarm each'.

    To use machines that you can log in to, run 'swarm hosts add HOST' once, and then 'swarm python --on HOST SCRIPT'.
    To share machines with other people, run 'swarm-root run --share' on one, and the 'swarm-worker LINK --accept-code'
    command that it prints on the others.

    To crawl a site, test a selector with 'swarm try URL -e title=h1::text', then run 'swarm crawl' with the same
    arguments.
    """
