"""The ``swarm receipt`` and ``swarm verify`` commands."""

from __future__ import annotations

import contextlib
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from swarm.cli.base import connect, expect_job, expect_task, explain_not_found, print_notice
from swarm.cli.output import print_json
from swarm.cli.references import find_task, latest_job
from swarm.cli.results.archives import DEFAULT_NODE, DEFAULT_TIMEOUT_S, explain_piped_archive, ipfs_options, is_archive
from swarm.cli.results.verification import verify_archive
from swarm.cli.tables import Short, print_pairs, print_table
from swarm.errors import ApiError, ConfigurationError, ContentMismatch, MalformedInput, SwarmError
from swarm.eth.amounts import show_wei
from swarm.model import MAX_TIMESTAMP, RefusalCode, Status
from swarm.system.files.outfile import check_outfile, open_outfile
from swarm.system.process.command_line import Command, print_error
from swarm.system.text.ids import shorten_address
from swarm.system.text.terminal import unwrap

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.wire import Receipt

#: A receipt failed verification.
EXIT_INVALID = 1


@click.command(
    cls=Command,
    short_help="Download a task's signed receipt.",
    examples=[
        ("save a receipt", "swarm receipt TASK -o receipt.json"),
        ("download and verify it", "swarm receipt TASK | swarm verify -"),
        ("verify a job's receipts and show totals per worker", "swarm receipt --job JOB | swarm verify -"),
    ],
)
@click.argument("task", required=False)
@click.option("--job", metavar="JOB", help="Download the receipts of all tasks in this job, one per line.")
@click.option("--output", "-o", type=click.Path(path_type=Path), help="Write to this file. [default: stdout]")
def receipt(task: str | None, job: str | None, output: Path | None) -> None:
    """Download the receipt of a completed TASK.

    A receipt is signed by the worker and the root, and can be verified later without either of them.
    """
    if (task is None) == (job is None):
        raise ConfigurationError(
            "specify either a task or a job", hint="swarm receipt TASK, or swarm receipt --job JOB"
        )
    if output is not None:
        check_outfile(str(output))
    with connect() as client:
        if task is None:
            assert job is not None  # noqa: S101 -- checked above
            _write_all(client, latest_job(client, job), output)
            return
        task = find_task(client, task)

        def diagnose(error: ApiError) -> SwarmError:
            client.task(task)  # the task exists, so the default hint about listing tasks would not help
            return SwarmError(str(error), hint=f"check its status with: swarm show {task}")

        with expect_task(client, task), explain_not_found(diagnose):
            signed_receipt = client.receipt(task)
    if output is None:
        print_json(signed_receipt)
        return
    with open_outfile(str(output), "wb") as file:
        file.write(msgspec.json.format(msgspec.json.encode(signed_receipt)) + b"\n")
    print_notice(f"wrote {output}")


def _write_all(client: Client, job: str, output: Path | None) -> None:
    with expect_job(client, job):
        completed = client.job(job).counts.get(Status.COMPLETED, 0)
    missing = 0
    with contextlib.ExitStack() as stack:
        file = sys.stdout.buffer if output is None else stack.enter_context(open_outfile(str(output), "wb"))
        tasks = client.tasks(job=job, status=Status.COMPLETED)
        for view in stack.enter_context(
            click.progressbar(tasks, length=completed, file=unwrap(sys.stderr), hidden=not sys.stderr.isatty())
        ):
            try:
                file.write(msgspec.json.encode(client.receipt(view.id)) + b"\n")
            except ApiError as exc:
                if exc.code != RefusalCode.NOT_FOUND:
                    raise
                missing += 1
    if output is not None:
        print_notice(f"wrote {output}")
    if missing:
        print_notice(f"{missing} of {completed} tasks have no receipt")


@click.command(
    cls=Command,
    short_help="Verify receipts or a job archive offline.",
    examples=[
        ("verify both signatures", "swarm verify receipt.json"),
        (
            "require a specific signer",
            "swarm verify receipt.json --signer 0x71C7656EC7ab88b098defB751B7401B5f6d8976F",
        ),
        ("also verify the result", "swarm verify receipt.json --manifest manifest.json"),
        ("verify many receipts and show totals per worker", "swarm verify receipts.jsonl"),
        ("verify a job archive against a swarm's key", "swarm verify job.car --signer KEY"),
    ],
)
@click.argument("file", metavar="FILE|ipfs://CID|-")
@click.option(
    "--signer",
    metavar="ADDRESS|PEER-ID",
    help="Require this signer: the payer's address or the swarm's key. Archives are signed with the swarm's key.",
)
@click.option("--manifest", type=click.Path(path_type=Path), help="Require the receipt to match this result manifest.")
@ipfs_options
def verify(
    file: str,
    signer: str | None,
    manifest: Path | None,
    ipfs: str = DEFAULT_NODE,
    ipfs_timeout_s: float = DEFAULT_TIMEOUT_S,
) -> int:
    """Verify a receipt or a job archive without a root. Exits with code 1 if it is invalid.

    A valid receipt proves that the worker signed the result, and that its signer accepted the result for the stated
    reward. To confirm that the signer is a root you trust, compare it or pass --signer. To confirm payment, look up the
    on-chain ID in the contract.

    A valid archive is complete, and its signer vouches for each task's URLs, worker, time, pages and rows.
    """
    if is_archive(file):
        if manifest is not None:
            raise ConfigurationError("--manifest requires a receipt, but the input is an archive")
        verify_archive(file, signer, ipfs, ipfs_timeout_s)
        return 0
    from swarm.eth.vouchers import chain_task_id
    from swarm.ipfs.cid import verify_block
    from swarm.protocol.receipts import check_receipt, read_receipt

    body = _read_receipts(file)
    lines = body.splitlines()
    if len(lines) > 1 and lines[0].endswith(b"}"):
        if manifest is not None:
            raise ConfigurationError("--manifest requires a single receipt, but the input has several")
        return _verify_all(lines, signer)
    signed_receipt = read_receipt(body)
    error = check_receipt(signed_receipt, signer=signer)
    completion, acceptance = signed_receipt.completion, signed_receipt.acceptance
    if error is None and manifest is not None:
        try:
            verify_block(completion.result, manifest.read_bytes())
        except ContentMismatch as exc:
            error = f"{manifest} does not match the result: {exc}"
    if error is not None:
        print_error(f"invalid receipt: {error}")
        return EXIT_INVALID
    pairs: list[tuple[str, object]] = [("task", completion.task), ("result", completion.result)]
    pairs += [("worker", completion.worker), ("paid to", completion.payout), ("accepted by", acceptance.signer)]
    if acceptance.ethereum is not None:
        pairs.append(("reward", show_wei(int(acceptance.reward_wei))))
        chain = f"{acceptance.ethereum.contract} on chain {acceptance.ethereum.chain_id}"
        pairs += [
            ("contract", chain),
            ("on-chain ID", "0x" + chain_task_id(completion.task, completion.generation).hex()),
        ]
    print_pairs(pairs)
    print_notice("both signatures are valid")
    return 0


def _read_receipts(file: str) -> bytes:
    from swarm.ipfs.car_file import is_car_file

    body = sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()
    if is_car_file(body):
        raise explain_piped_archive()
    return body


def _verify_all(lines: list[bytes], signer: str | None) -> int:
    """Verify receipts and print the totals per worker."""
    from swarm.protocol.receipts import accepted_work, check_receipt, read_receipt

    def day(at: int) -> str:
        return f"{datetime.fromtimestamp(min(at, MAX_TIMESTAMP), UTC):%Y-%m-%d}"

    receipts: list[Receipt] = []
    for number, line in enumerate(lines, 1):
        try:
            receipts.append(read_receipt(line))
            error = check_receipt(receipts[-1], signer=signer)
        except MalformedInput as exc:
            error = str(exc)
        if error is not None:
            print_error(f"invalid receipt on line {number}: {error}")
            return EXIT_INVALID
    if signer is None and len(signers := {item.acceptance.signer for item in receipts}) > 1:
        print_error(f"the receipts have several signers ({', '.join(sorted(signers))}); choose one with --signer")
        return EXIT_INVALID
    rows = [
        (
            Short(worker, shorten_address(worker)),
            work.results,
            show_wei(work.reward_wei),
            day(work.first_at),
            day(work.last_at),
        )
        for worker, work in sorted(accepted_work(receipts).items())
    ]
    print_table(("worker", "accepted", "rewards", "first", "last"), rows, empty="")
    verdict = f"all {len(receipts)} receipts are valid; accepted by {receipts[0].acceptance.signer}"
    print_notice(verdict)
    return 0
