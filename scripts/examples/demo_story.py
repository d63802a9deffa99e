"""The lines in which the demo describes what it observed. Each fits 80 columns beside its label."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import urlsplit

from rendezvous.api.operator.workers import WorkerView
from rendezvous.fleet.worker import NetworkStatus
from swarm.cli.worker.display import FOUND_BY
from swarm.eth.amounts import format_eth
from swarm.eth.descriptions import describe_step
from swarm.model import Address, Wei
from swarm.system.text.counts import list_names, number_of
from swarm.system.text.ids import shorten_address, shorten_id
from swarm.wire import TaskView
from swarm.wire.network import INBOUND


def get_network(worker: WorkerView) -> NetworkStatus:
    return worker.network or NetworkStatus()


def describe_peers(workers: Sequence[WorkerView], *, root: str) -> Iterator[str]:
    """Say which peers each worker connected to, and how it found them. ``root`` is the root's peer ID."""
    names = {root: "the root"} | {worker.peer_id: worker.name or worker.address for worker in workers}
    for worker in workers:
        peers = get_network(worker).peers or {}
        found = defaultdict(list)
        for peer_id, name in names.items():
            # An inbound connection is described by the worker that opened it.
            if (method := peers.get(peer_id, [INBOUND])[0]) != INBOUND:
                found[method].append(name)
        ways = ", ".join(f"{list_names(found[method])} {FOUND_BY[method]}" for method in found)
        yield f"{worker.name} found {ways or 'no peers'}"


def describe_program(name: str, output: str, calls: Sequence[TaskView], *, is_sandboxed: bool) -> Iterator[str]:
    noun = "sandboxed worker" if is_sandboxed else "unsandboxed worker"
    yield f"swarm python {name} ran on {number_of(len({call.assignee for call in calls}), noun)}: {output}"
    if not is_sandboxed:
        yield "calls are unsandboxed, because bubblewrap is missing or cannot run"


def describe_claim(task: TaskView, names: Mapping[Address, str], *, rival: str, rejection: str) -> Iterator[str]:
    yield f"{name_task(task)} was granted to {names[task.assignee or '']}"
    yield f"a second claim, as {rival}, was rejected: {rejection}"


def describe_payment(task: TaskView, names: Mapping[Address, str]) -> Iterator[str]:
    """Describe a task's outcome, followed by each step of its payment."""
    yield f"{name_task(task)} {task.status}" + (f": {task.reason}" if task.reason else "")
    for step in task.payments:
        payee = f" to {names[step.payee]}" if step.payee else ""
        yield f"{step.step:<9} {describe_step(step)}{payee}, transaction {shorten_address(step.transaction or '')}"


def describe_earnings(
    tasks: Sequence[TaskView], names: Mapping[Address, str], balances: Mapping[Address, Wei]
) -> Iterator[str]:
    """List each worker's balance on the chain, and the calls and pages that it was paid for."""
    for address, name in names.items():
        paid = [task for task in tasks if task.assignee == address and task.paid is not None]
        pages = sum(bool(task.urls) for task in paid)
        work = f"{number_of(len(paid) - pages, 'call')} and {number_of(pages, 'page')}"
        yield f"{name:<6} {work}: {shorten_address(address)} holds exactly {format_eth(balances[address])}"


def name_task(task: TaskView) -> str:
    subject = urlsplit(task.urls[0]).path if task.urls else "a call"
    return f"task {shorten_id(task.id)} ({subject})"
