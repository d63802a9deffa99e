"""The ``swarm publish`` command."""

from __future__ import annotations

import contextlib
import os
import sys
import tempfile
from typing import IO, TYPE_CHECKING

import click

from swarm.apps.crawler.outputs.spool import spool_directory
from swarm.cli.base import expect_job, print_notice, print_warning
from swarm.cli.output import counts_text
from swarm.cli.results.archives import Source, ipfs_options, open_job, open_node, report_archive, report_gaps
from swarm.cli.results.fields import print_warnings
from swarm.cli.results.verdicts import print_budget_stop
from swarm.cli.results.verification import check_rebuilt
from swarm.errors import ConfigurationError, SwarmError
from swarm.system.files.outfile import translate_write_errors
from swarm.system.process.command_line import Command
from swarm.system.text import shell
from swarm.system.text.counts import number_of
from swarm.system.text.sizes import format_bytes

if TYPE_CHECKING:
    from swarm.apps.crawler.outputs.car.writer import WrittenArchive
    from swarm.client.results import Result


@click.command(
    cls=Command,
    short_help="Pin a finished job on IPFS and print its CID.",
    examples=[
        ("publish a job through the local Kubo node", "swarm publish JOB"),
        ("publish a saved archive through another node", "swarm publish job.car --ipfs /dns4/ipfs.example/tcp/5001"),
    ],
)
@click.argument("job")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--allow-secrets", is_flag=True, help="Publish a job that has credentials, a list's columns or possible secrets."
)
@ipfs_options
def publish(*, job: str, yes: bool, allow_secrets: bool, ipfs: str, ipfs_timeout_s: float) -> None:
    """Pin a finished job's archive on a Kubo node, and print its CID. JOB may also be FILE.car.

    This cannot be undone: anyone who can reach the node can copy the job's URLs, metadata, pages and rows. Request
    options and cookies are never included. Nothing is sent to the node before you confirm.
    """
    if not yes and not sys.stdin.isatty():
        raise ConfigurationError(
            "cannot ask for confirmation without a terminal", hint="pass --yes; nothing was published"
        )
    directory = spool_directory(os.environ)
    with open_node(ipfs, ipfs_timeout_s) as node, tempfile.TemporaryFile(dir=directory) as file:
        node.check()
        with open_job(job, ipfs, ipfs_timeout_s) as source, translate_write_errors(f"a temporary file in {directory}"):
            archive, findings = _write(source, file)
        if findings and not allow_secrets:
            raise ConfigurationError(
                "\n  ".join([f"{source.name} may contain secrets or private data:", *findings]),
                hint="nothing was published; to publish it anyway, pass --allow-secrets",
            )
        size = format_bytes(os.fstat(file.fileno()).st_size)
        contents = f"{number_of(archive.pages, 'page')}, {number_of(archive.rows, 'row')}, {size}"
        print_notice(f"job {archive.job.name or archive.job.id}: {counts_text(archive.job)}; {contents}")
        report_archive(archive)
        print_warnings(archive.job.warnings)
        print_budget_stop(archive.job)
        if source.archive is None:  # open_job reports those of an archive
            report_gaps(archive.job)
        for finding in findings:
            print_warning(finding)
        if not yes:
            click.confirm(f"Publish it through {ipfs}? This cannot be undone.", abort=True, err=True)
        node.pin(file, archive.cid)
    click.echo(archive.cid)
    print_notice(f"pinned; read it with: swarm results ipfs://{archive.cid}")


def _write(source: Source, file: IO[bytes]) -> tuple[WrittenArchive, list[str]]:
    """Write a job's archive, and return it with the possible secrets in it."""
    from swarm.apps.crawler.outputs.car.saving import wait_until_final
    from swarm.apps.crawler.outputs.car.writer import write_archive
    from swarm.cli.results.secret_scan import SecretScan
    from swarm.ipfs.car_file import CarWriter

    def reject_unreadable(result: Result) -> None:
        if result.problem is not None:
            raise SwarmError(f"task {result.task} ({result.subject}): {result.problem}", hint="nothing was published")

    with expect_job(source.client, source.job):
        if not source.client.job(source.job).done:
            watch = shell.join(["swarm", "watch", source.name])
            raise SwarmError(f"job {source.name} has not finished", hint=f"wait for it with: {watch}")
    wait_until_final(source.client, source.job)
    scan = SecretScan()
    with contextlib.closing(CarWriter(file)) as car:
        archive = write_archive(source.client, source.job, car.put, each=reject_unreadable, inspect=scan.inspect_task)
        car.finish(archive.cid)
    if source.archive is not None:
        check_rebuilt(source.archive, archive)
    return archive, scan.describe(archive.job)
