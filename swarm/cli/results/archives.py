"""The ``JOB`` argument of commands that also read archives, and the options that select a Kubo node."""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from swarm.apps.crawler.links.skips import DESCRIPTIONS, HEURISTIC_SKIPS, Skip
from swarm.cli.base import Decorated, connect, print_warning
from swarm.cli.references import latest_job
from swarm.errors import ConfigurationError, MalformedInput
from swarm.model import Status
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.apps.crawler.outputs.car.reader import Archive
    from swarm.apps.crawler.outputs.car.writer import WrittenArchive
    from swarm.client.client import Client
    from swarm.ipfs.kubo_node import KuboNode
    from swarm.wire import JobView

SCHEME: Final = "ipfs://"
DEFAULT_NODE: Final = "/ip4/127.0.0.1/tcp/5001"
DEFAULT_TIMEOUT_S: Final = 60.0
TOKEN_VARIABLE: Final = "SWARM_IPFS_TOKEN"  # noqa: S105 -- a name, not a secret
_DIRECTORY_CID: Final = re.compile("bafybei[a-z2-7]{52}")


class Source(NamedTuple):
    """A job on a root or in an archive."""

    client: Client
    #: The job ID, or an archive's CID so that its export never resumes one from another source.
    job: str
    #: The ``JOB`` argument for messages.
    name: str
    archive: Archive | None = None


def ipfs_options(command: Decorated) -> Decorated:
    """Add ``--ipfs`` and ``--ipfs-timeout`` to a command."""
    node = click.option(
        "--ipfs",
        metavar="MULTIADDR",
        envvar="SWARM_IPFS",
        show_envvar=True,
        default=DEFAULT_NODE,
        show_default=True,
        help=f"The RPC API of a Kubo node, for archives. If it requires a bearer token, set {TOKEN_VARIABLE}.",
    )
    timeout = click.option(
        "--ipfs-timeout",
        "ipfs_timeout_s",
        type=click.FloatRange(0.001, 86_400),
        metavar="SECONDS",
        default=DEFAULT_TIMEOUT_S,
        help=f"How long the node may search for one block.  [default: {DEFAULT_TIMEOUT_S:g}]",
    )
    return node(timeout(command))


def is_archive(argument: str) -> bool:
    """Return whether an argument is a CID or names a CAR file."""
    if _is_on_ipfs(argument) or argument.lower().endswith(".car"):
        return True
    if not (os.path.isfile(argument) and os.access(argument, os.R_OK)):
        return False
    from swarm.ipfs.car import MAX_HEAD_BYTES
    from swarm.ipfs.car_file import is_car_file

    with open(argument, "rb") as file:
        return is_car_file(file.read(MAX_HEAD_BYTES))


def explain_piped_archive() -> ConfigurationError:
    """Return the error for an archive in a stream. Its blocks are not read in order, so it must be a file."""
    return ConfigurationError(
        "an archive cannot be read from a pipe", hint="save it to a file such as job.car, and pass that file's name"
    )


def _is_pipe(argument: str) -> bool:
    return argument == "-" or (os.path.exists(argument) and (Path(argument).is_fifo() or Path(argument).is_socket()))


def _is_on_ipfs(argument: str) -> bool:
    return argument.startswith(SCHEME) or (bool(_DIRECTORY_CID.fullmatch(argument)) and not os.path.isfile(argument))


@contextlib.contextmanager
def open_job(argument: str | None, ipfs: str, timeout_s: float) -> Iterator[Source]:
    """Resolve a ``JOB`` argument. An archive needs no root and no login."""
    if argument is None or not (is_archive(argument) or _is_pipe(argument)):
        with connect() as client:
            job = latest_job(client, argument)
            yield Source(client, job, job)
        return
    from swarm.apps.crawler.outputs.car.transport import connect_archive

    with open_archive(argument, ipfs, timeout_s) as archive, connect_archive(archive) as client:
        yield Source(client, archive.cid, argument, archive)
    report_gaps(archive.job)


@contextlib.contextmanager
def open_archive(argument: str, ipfs: str, timeout_s: float) -> Iterator[Archive]:
    """Open a CAR file, or an archive that a Kubo node can find."""
    from swarm.apps.crawler.outputs.car.reader import Archive
    from swarm.ipfs.car_file import CarFile
    from swarm.ipfs.cid import parse_cid

    if _is_pipe(argument):
        raise explain_piped_archive()
    if not _is_on_ipfs(argument):
        with contextlib.closing(CarFile(argument)) as file:
            yield Archive(argument, file.root, file.get)
        return
    cid = argument.removeprefix(SCHEME).removesuffix("/")
    try:
        parse_cid(cid)
    except MalformedInput as exc:
        raise ConfigurationError(f"{argument}: {exc}", hint="use the CID that swarm publish printed") from exc
    with open_node(ipfs, timeout_s) as node:
        yield Archive(argument, cid, node.get)


def open_node(ipfs: str, timeout_s: float) -> contextlib.closing[KuboNode]:
    from swarm.ipfs.kubo_node import KuboNode

    return contextlib.closing(KuboNode(ipfs, timeout_s=timeout_s, token=os.environ.get(TOKEN_VARIABLE)))


def report_archive(archive: WrittenArchive) -> None:
    """Print an archive's CID and its signer."""
    # A live progress bar replaces sys.stderr, to stay below such lines. click.echo bypasses that.
    print(f"archive {archive.cid}" + (f", signed by {archive.signer}" if archive.signer else ""), file=sys.stderr)
    if archive.signer is None:
        print_warning("the original archive is not signed, so swarm verify will reject this copy too")


def report_gaps(job: JobView) -> None:
    """Warn about cancelled tasks and skipped pages. An archive's reader has not seen the summary of the crawl."""
    gaps = [f"{number_of(count, 'task')} cancelled"] if (count := job.counts.get(Status.CANCELLED)) else []
    for reason, count in job.crawl.left_out.items() if job.crawl else ():
        if reason == Skip.MAX_PAGES or reason in HEURISTIC_SKIPS:
            gaps.append(f"{number_of(count, 'URL')}: {DESCRIPTIONS[reason]}")
    if gaps:
        print_warning("\n  ".join(["the job may lack pages:", *gaps]))
