"""``swarm receipt`` gets receipts, ``swarm verify`` checks them, without the swarm, and says what each worker did."""

from __future__ import annotations

import contextlib
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from swarm.cli.base import Command, complain, connect, explained, named_job, named_task
from swarm.errors import ConfigurationError, DoorRefused, SwarmError
from swarm.model import RefusalCode, Status
from swarm.outputs.outfile import check_outfile, open_outfile

if TYPE_CHECKING:
    from swarm.client import Client
    from swarm.wire import Receipt

#: The receipt isn't what it claims.
EXIT_INVALID = 1
#: Of the year 9999, after which no date can be written; a root may sign any number.
LAST_SECOND = 253_402_300_799


@click.command(
    cls=Command,
    short_help="Get a task's receipt.",
    examples=[
        ("keep it", "swarm receipt TASK -o receipt.json"),
        ("check it at once", "swarm receipt TASK | swarm verify -"),
        ("those of a job, and what each worker did", "swarm receipt --job JOB | swarm verify -"),
    ],
)
@click.argument("task", required=False)
@click.option("--job", metavar="JOB", help="Get those of all tasks of this job instead, one a line.")
@click.option("--output", "-o", type=click.Path(path_type=Path), help="Write to this file. [default: stdout]")
def receipt(task: str | None, job: str | None, output: Path | None) -> None:
    """Get the receipt of a completed TASK: signed by its worker and by the root, whoever of them is gone later."""
    from swarm.cli.output import print_json

    if (task is None) == (job is None):
        raise ConfigurationError("name a task or a job", hint="swarm receipt TASK, or swarm receipt --job JOB")
    if output is not None:
        check_outfile(str(output))
    with connect() as client:
        if task is None:
            assert job is not None  # noqa: S101 -- one of them is
            _write_all(client, job, output)
            return

        def look(fault: DoorRefused) -> SwarmError:
            client.task(task)  # it is there: the door's reason is what counts, not where tasks are listed
            return SwarmError(str(fault), hint=f"swarm show {task} shows how far it is")

        with named_task(client, task), explained(look):
            found = client.receipt(task)
    if output is None:
        print_json(found)
        return
    import msgspec

    with open_outfile(str(output), "wb") as file:
        file.write(msgspec.json.format(msgspec.json.encode(found)) + b"\n")
    click.echo(f"wrote {output}", err=True)


def _write_all(client: Client, job: str, output: Path | None) -> None:
    import msgspec

    with named_job(client, job):
        completed = client.job(job).counts.get(Status.COMPLETED, 0)
    lacking = 0
    with contextlib.ExitStack() as stack:
        file = sys.stdout.buffer if output is None else stack.enter_context(open_outfile(str(output), "wb"))
        tasks = client.tasks(job=job, status=Status.COMPLETED)
        for view in stack.enter_context(
            click.progressbar(tasks, length=completed, file=sys.stderr, hidden=not sys.stderr.isatty())
        ):
            try:
                file.write(msgspec.json.encode(client.receipt(view.id)) + b"\n")
            except DoorRefused as fault:
                if fault.code != RefusalCode.NOT_FOUND:
                    raise
                lacking += 1
    if output is not None:
        click.echo(f"wrote {output}", err=True)
    if lacking:
        click.echo(f"{lacking} of {completed} tasks have no receipt", err=True)


@click.command(
    cls=Command,
    short_help="Check a receipt, offline.",
    examples=[
        ("both signatures", "swarm verify receipt.json"),
        (
            "and that a certain key accepted it",
            "swarm verify receipt.json --signer 0x71C7656EC7ab88b098defB751B7401B5f6d8976F",
        ),
        ("and the result itself", "swarm verify receipt.json --manifest manifest.json"),
        ("several, one a line, and what each worker did", "swarm verify receipts.jsonl"),
    ],
)
@click.argument("file", metavar="FILE|-")
@click.option("--signer", metavar="ADDRESS|PEER-ID", help="Who must have accepted it: the payer, or the swarm's key.")
@click.option("--manifest", type=click.Path(path_type=Path), help="The result that it must be a receipt of.")
def verify(file: str, signer: str | None, manifest: Path | None) -> int:
    """Check the signatures of a receipt; nobody is asked. Ends with 1, and the reason, where it isn't good.

    It says that this worker signed this result, and that this root accepted it for this reward. Who the root is you
    have to know: compare the signer, or name it with --signer. Whether it was paid is on the chain, under the task's id
    there.
    """
    from swarm.cli.output import print_pairs
    from swarm.content.cid import verify_block
    from swarm.errors import ContentMismatch
    from swarm.eth.amounts import show_wei
    from swarm.eth.vouchers import chain_task_id
    from swarm.protocol.receipts import read_receipt, receipt_fault

    body = sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()
    lines = body.splitlines()
    if len(lines) > 1 and lines[0].endswith(b"}"):
        if manifest is not None:
            raise ConfigurationError("--manifest is of one receipt, and these are several")
        return _verify_all(lines, signer)
    found = read_receipt(body)
    fault = receipt_fault(found, signer=signer)
    completion, acceptance = found.completion, found.acceptance
    if fault is None and manifest is not None:
        try:
            verify_block(completion.result, manifest.read_bytes())
        except ContentMismatch as mismatch:
            fault = f"{manifest} isn't the result: {mismatch}"
    if fault is not None:
        complain(f"the receipt isn't good: {fault}")
        return EXIT_INVALID
    pairs: list[tuple[str, object]] = [("task", completion.task), ("result", completion.result)]
    pairs += [("done by", completion.worker), ("paid to", completion.payout), ("accepted by", acceptance.signer)]
    if acceptance.ethereum is not None:
        pairs.append(("reward", show_wei(int(acceptance.reward_wei))))
        chain = f"{acceptance.ethereum.contract} on chain {acceptance.ethereum.chain_id}"
        pairs += [
            ("contract", chain),
            ("task there", "0x" + chain_task_id(completion.task, completion.generation).hex()),
        ]
    print_pairs(pairs)
    click.echo("good: both signatures fit", err=True)
    return 0


def _verify_all(lines: list[bytes], signer: str | None) -> int:
    """Check receipts, and print what each worker did by them."""
    from datetime import UTC, datetime

    from swarm.cli.output import print_table
    from swarm.errors import MalformedInput
    from swarm.eth.amounts import show_wei
    from swarm.protocol.receipts import accepted_work, read_receipt, receipt_fault

    def day(at: int) -> str:
        return f"{datetime.fromtimestamp(min(at, LAST_SECOND), UTC):%Y-%m-%d}"

    good: list[Receipt] = []
    for number, line in enumerate(lines, 1):
        try:
            good.append(read_receipt(line))
            fault = receipt_fault(good[-1], signer=signer)
        except MalformedInput as malformed:
            fault = str(malformed)
        if fault is not None:
            complain(f"the receipt in line {number} isn't good: {fault}")
            return EXIT_INVALID
    if signer is None and len(signers := {one.acceptance.signer for one in good}) > 1:
        complain(f"they were accepted by {', '.join(sorted(signers))}: name with --signer whom you trust")
        return EXIT_INVALID
    rows = [
        (worker, done.results, show_wei(done.reward_wei), day(done.first_at), day(done.last_at))
        for worker, done in sorted(accepted_work(good).items())
    ]
    print_table(("worker", "accepted", "rewards", "first", "last"), rows, empty="")
    click.echo(f"good: all signatures of {len(good)} receipts fit; accepted by {good[0].acceptance.signer}", err=True)
    return 0
