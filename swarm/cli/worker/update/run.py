"""The life of a worker that updates itself, and that of a new version on trial."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Any, Protocol

import attrs
import click

from swarm.cli.worker.installation import require_installation
from swarm.cli.worker.options import repeat_options
from swarm.cli.worker.update.install import Updater
from swarm.cli.worker.update.watch import UpdateWatch, wait_for_trial
from swarm.errors import ApiError
from swarm.model import RefusalCode
from swarm.protocol.signing import format_join_link, parse_join_link
from swarm.system.net.plain_http import secure_url
from swarm.system.process.restart import Restart
from swarm.worker.settings import UPDATE_TRUST, WorkerSettings
from swarm.worker.start import Watch
from swarm.worker.upgrade_notice import is_upgrade


class StartWorker(Protocol):
    def __call__(self, *, watch: Watch) -> bool:
        """Run the worker, as ``swarm.worker.start.start`` does."""


def run_with_updates(
    start: StartWorker, settings: WorkerSettings, link: str, given: Mapping[str, Any], say: Callable[[str], None]
) -> None:
    """Run a worker until its owner stops it.

    Raises:
        Restart: The worker must continue in the version that is now selected.
    """
    arguments, secrets = repeat_options(given, os.environ)
    updater = Updater(
        home=require_installation(),
        arguments=arguments,
        environment={**os.environ, **secrets},
        ca_file=settings.ca_file,
        say=say,
    )
    say(UPDATE_TRUST)
    if updater.recover():
        raise Restart(updater.build_command(link.strip()), updater.environment)
    watch = UpdateWatch(
        settings=settings, say=say, is_replaced=updater.is_replaced, on_joined=updater.remove_old_versions
    )
    try:
        if not start(watch=watch.wait):
            return
        update = watch.update
    except ApiError as exc:
        if exc.code != RefusalCode.VERSION_UNSUPPORTED or not is_upgrade(str(exc.details.get("root"))):
            raise
        # An enrolled worker waits for its update. This one was refused when it tried to enrol.
        given_link = parse_join_link(link)
        update = watch.check(attrs.evolve(given_link, url=secure_url(given_link.url)), settings.data.expanduser())
        if update is None:
            raise
    if update is not None and updater.apply(update):
        raise Restart(updater.build_command(format_join_link(update.link)), updater.environment)


def run_trial(start: StartWorker) -> None:
    """Run a worker until it has joined. Anything else is an error."""
    if not start(watch=wait_for_trial):
        raise click.Abort
