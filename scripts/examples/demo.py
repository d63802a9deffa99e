"""Run a complete swarm on this machine and verify its results and payments.

The demo starts a chain, an IPFS node, a root, three workers and a small site, then scrapes 24 pages at the default rate
and runs an unchanged ``multiprocessing`` program, all with rewards. It checks the outcome against the ledger, the block
store, the receipts and the on-chain balances, and reports what it observed on one screen.

Everything runs on loopback in a temporary directory. ``--unpaid`` skips the chain and the IPFS node.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import random
import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import FrameType
from typing import Any, TypeVar

import attrs
import demo_story as story
import httpx
import msgspec
from demo_chain import REWARD_WEI, ChainError, DemoChain, find_node, is_node_up, node_command, open_chain
from demo_kubo import api_address, create_repository, find_kubo

from rendezvous.api.operator.workers import WorkerView
from swarm.apps.functions.worker.sandbox import Sandbox
from swarm.client import Client, Result
from swarm.content.manifest import decode_manifest
from swarm.errors import ConfigurationError, SwarmError
from swarm.model import TERMINAL, RefusalCode, Status
from swarm.protocol.receipts import check_receipt
from swarm.system.process.retention import delete_tree
from swarm.system.text.ids import shorten_address
from swarm.wire import NewTask, TaskView
from swarm.worker.api.credentials import read_membership

T = TypeVar("T")

WORKERS = ("alice", "bob", "carol")
PAGE_TASKS = 24
PAGES = PAGE_TASKS - 1
PROGRAM = Path(__file__).resolve().with_name("primes.py")
#: What the program must print. Each count is one call.
PRIME_COUNTS = [25, 168, 1_229]
TASKS = len(PRIME_COUNTS) + PAGE_TASKS
EXTRACT = {"title": "h1::text", "price": ".price::text", "stock": ".stock::text"}
UPLOADED_BLOCKS = re.compile(r'swarm_uploaded_blocks_total{via="(\w+)"} (\d+)')

POLL_S = 0.5
#: The longest step takes 20 s on an idle machine. This allows for a very busy one.
STEP_TIMEOUT_S = 180.0
#: Longer than a worker's 8 s drain period.
STOP_TIMEOUT_S = 10.0
STOPPED = "\nstopped; all processes of the demo have ended"
TAIL_LINES = 5
LABEL_COLUMNS = 9


class DemoError(Exception):
    """A step of the demo failed or gave the wrong result."""


@attrs.frozen(kw_only=True)
class Program:
    """A child process and its output files."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path
    out: Path

    def read_last_errors(self) -> str:
        return "".join(f"\n  {line}" for line in self.log.read_text(errors="replace").splitlines()[-TAIL_LINES:])


class Supervisor:
    """A context manager that starts the demo's processes and stops them all on exit."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.programs: list[Program] = []
        bin_directory = Path(sys.executable).parent
        homes = {f"XDG_{name}_HOME": str(directory / name.lower()) for name in ("CONFIG", "DATA", "STATE", "CACHE")}
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
        self.profile = directory / "profile.json"
        self.environment = {**inherited, **homes, "SWARM_PROFILE": str(self.profile), "PYTHONUNBUFFERED": "1"}
        self.environment["PATH"] = f"{bin_directory}:{self.environment.get('PATH', '')}"
        #: Signals interrupt only the main thread, so a process started on this one is always recorded.
        self._starter = ThreadPoolExecutor(1)

    def __enter__(self) -> Supervisor:
        return self

    def __exit__(self, *_: object) -> None:
        self._starter.shutdown(cancel_futures=True)
        for program in reversed(self.programs):
            program.process.terminate()
        deadline = time.monotonic() + STOP_TIMEOUT_S
        for program in reversed(self.programs):
            with contextlib.suppress(subprocess.TimeoutExpired):
                program.process.wait(max(0.1, deadline - time.monotonic()))
            program.process.kill()  # ignored if it has exited
            program.process.wait()

    def start(self, name: str, *command: str) -> Program:
        """Start a program in its own session, so that it does not receive Ctrl-C directly."""
        return self._starter.submit(self._start, name, command).result()

    def _start(self, name: str, command: Sequence[str]) -> Program:
        log, out = self.directory / f"{name}.log", self.directory / f"{name}.out"
        with log.open("wb") as stderr, out.open("wb") as stdout:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                env=self.environment,
                start_new_session=True,
            )
        program = Program(name=name, process=process, log=log, out=out)
        self.programs.append(program)
        return program

    def run(self, *command: str) -> str:
        """Run a program to completion and return its output."""
        result = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        if result.returncode:
            raise DemoError(f"{' '.join(command[:3])}: {result.stderr.strip()}")
        return result.stdout.strip()

    def wait_for(self, probe: Callable[[], T | None], timeout_s: float, description: str) -> T:
        """Poll until ``probe`` returns a true value. Fail on timeout or if a program exits."""
        deadline = time.monotonic() + timeout_s
        while True:
            if value := probe():
                return value
            for program in self.programs:
                if program.process.poll() is not None:
                    raise DemoError(
                        f"{program.name} exited with {program.process.returncode} while waiting for {description}"
                        + program.read_last_errors()
                    )
            if time.monotonic() > deadline:
                raise DemoError(f"timed out after {timeout_s:.0f} s waiting for {description}")
            time.sleep(POLL_S)


def print_section(label: str, lines: Iterable[str]) -> None:
    """Print lines in place of the progress message, with a label beside the first."""
    show_progress("")
    for index, line in enumerate(lines):
        print(f"{'' if index else label:<{LABEL_COLUMNS}}{line}", flush=True)


def show_progress(message: str) -> None:
    if sys.stdout.isatty():
        print(f"\r\033[K{message}", end="", flush=True)


# Steps


def find_programs(*, unpaid: bool) -> tuple[str | None, Path | None]:
    """Return Node.js and Kubo, unless they are not needed."""
    if unpaid:
        return None, None
    try:
        ipfs = find_kubo()
        return find_node(), ipfs
    except subprocess.CalledProcessError as exc:  # the installer has printed the cause and a remedy
        raise DemoError("the installation is incomplete") from exc


def start_site(supervisor: Supervisor) -> str:
    site = Path(__file__).parent / "site"
    program = supervisor.start("site", sys.executable, str(site), "--pages", str(PAGES))
    return supervisor.wait_for(lambda: first_line(program.out), STEP_TIMEOUT_S, "site")


def start_chain(supervisor: Supervisor, node: str) -> DemoChain:
    port = free_port()
    supervisor.environment["HARDHAT_DISABLE_TELEMETRY"] = "true"
    supervisor.start("chain", *node_command(node, port))
    return open_chain(
        port,
        root=supervisor.directory / "root",
        run=supervisor.run,
        wait_for_node=lambda http: supervisor.wait_for(lambda: is_node_up(http), STEP_TIMEOUT_S, "chain"),
    )


def start_kubo(supervisor: Supervisor, ipfs: Path) -> str:
    """Start Kubo and return the multiaddr of its API."""
    repository = supervisor.directory / "ipfs"
    supervisor.environment |= {"IPFS_PATH": str(repository), "IPFS_TELEMETRY": "off"}
    create_repository(ipfs, repository, run=supervisor.run)
    supervisor.start("kubo", str(ipfs), "--repo-dir", str(repository), "daemon", "--migrate=false")
    return supervisor.wait_for(lambda: api_address(repository), STEP_TIMEOUT_S, "Kubo")


def start_root(supervisor: Supervisor, chain: DemoChain | None, kubo: str | None) -> dict[str, Any]:
    ready = supervisor.directory / "root.ready"
    supervisor.start(
        "root",
        *("swarm-root", "run", "--data", str(supervisor.directory / "root"), "--bind", "127.0.0.1:0"),
        *("--ready-file", str(ready), "--allow-private", "on"),
        *(chain.options if chain is not None else ()),
        *(("--ipfs", kubo) if kubo is not None else ()),
    )

    def read() -> Any:
        with contextlib.suppress(FileNotFoundError, ValueError):
            return json.loads(ready.read_text())

    return dict(supervisor.wait_for(read, STEP_TIMEOUT_S, "root"))


def has_sandbox() -> bool:
    try:
        Sandbox().check()
    except ConfigurationError:
        return False
    return True


def start_workers(supervisor: Supervisor, client: Client, join_link: str, *, is_sandboxed: bool) -> None:
    """Start the workers, and wait until they receive gossip.

    They accept code only from the operator, whose key is in the demo's private directory. Even without a sandbox, no
    other user can therefore run code.
    """
    operator = client.account().owner
    functions = ("--accept-code-from", operator, "--sandbox", "on" if is_sandboxed else "off", "--processes", "1")
    for name in WORKERS:
        data = supervisor.directory / name
        options = ("--name", name, "--data", str(data), "--allow-private", "on")
        supervisor.start(name, "swarm-worker", join_link, *options, *functions)
    supervisor.run("swarm-root", "code", "allow", operator, "--data", str(supervisor.directory / "root"))

    def all_subscribed() -> bool:
        subscribed = sum(bool(worker.get("gossip")) for worker in client.workers())
        show_progress(f"{subscribed} of {len(WORKERS)} workers receive gossip")
        return subscribed == len(WORKERS)

    supervisor.wait_for(all_subscribed, STEP_TIMEOUT_S, "all workers to receive gossip")


def run_program(client: Client, supervisor: Supervisor, *, reward_wei: int) -> tuple[str, str]:
    """Run the program with ``swarm python``, and check its output. Return the job ID and that output."""
    show_progress(f"running {PROGRAM.name}")
    reward = ("--reward", f"{reward_wei}wei") if reward_wei else ()
    program = supervisor.start("program", "swarm", "python", *reward, str(PROGRAM))
    exit_code = program.process.wait(STEP_TIMEOUT_S)
    output = program.out.read_text().strip()
    expected = str(PRIME_COUNTS)
    if exit_code or output != expected:
        message = f"{PROGRAM.name} printed {output!r} and exited with {exit_code}; expected {expected}"
        raise DemoError(message + program.read_last_errors())
    supervisor.programs.remove(program)
    newest_job = next(iter(client.jobs()))
    return newest_job.id, output


def list_calls(client: Client, job: str) -> list[TaskView]:
    """Return the program's completed tasks. Without rewards, a slow call also gets a copy, which does not count."""
    completed = [task for task in client.tasks(job=job) if task.status == Status.COMPLETED]
    return completed[: len(PRIME_COUNTS)]


def scrape(client: Client, supervisor: Supervisor, site: str, *, reward_wei: int) -> str:
    """Submit the tasks, wait for them to finish and return the job ID."""
    # The dead link is last, so its reward reaches the chain long before it fails and is refunded.
    urls = [*(f"{site}/item/{number}" for number in range(1, PAGES + 1)), f"{site}/missing"]
    tasks = [NewTask(kind="scrape", urls=(url,), spec={"extract": EXTRACT}, reward_wei=str(reward_wei)) for url in urls]
    job = client.submit(tasks, name="demo").job

    def done() -> bool:
        view = client.job(job)
        show_progress(f"{sum(view.counts.get(status, 0) for status in TERMINAL)} of {PAGE_TASKS} pages finished")
        return view.done

    supervisor.wait_for(done, STEP_TIMEOUT_S, "the tasks to finish")
    return job


def wait_reported(client: Client, supervisor: Supervisor) -> list[WorkerView]:
    """Wait until the workers have found each other and reported all their tasks, which they do every few seconds."""

    def reported() -> list[WorkerView] | None:
        workers = sorted(
            msgspec.convert(list(client.workers()), list[WorkerView]), key=lambda worker: worker.name or ""
        )
        networks = [story.get_network(worker) for worker in workers]
        peer_ids = {worker.peer_id for worker in workers}
        have_met = all(peer_ids.intersection(network.peers or ()) for network in networks)
        granted = sum(network.arrivals.total for network in networks)
        return workers if have_met and all(worker.name for worker in workers) and granted >= PAGE_TASKS else None

    show_progress("waiting for the workers to report their peers and tasks")
    return supervisor.wait_for(reported, STEP_TIMEOUT_S, "the workers to report their peers and tasks")


def wait_settled(client: Client, supervisor: Supervisor, job: str) -> list[TaskView]:
    """Wait until every task's payment or refund is final on chain, and return the tasks."""

    def settled() -> list[TaskView] | None:
        tasks = list(client.tasks(job=job))
        show_progress(f"{sum(task.paid is not None for task in tasks)} of {len(tasks)} tasks are paid")
        return tasks if all(task.paid or task.refunded for task in tasks) else None

    return supervisor.wait_for(settled, STEP_TIMEOUT_S, "payment of the tasks")


# Verification


def verify_gossip(workers: Sequence[WorkerView]) -> str:
    """Describe the share of pages that arrived by gossip. Only the workers know, because offers can also be direct.

    Any share but zero passes, because the root notifies a worker directly if gossip is late on a busy machine.
    """
    arrivals = [story.get_network(worker).arrivals for worker in workers]
    by_gossip = sum(entry.by_gossip for entry in arrivals)
    if not by_gossip:
        raise DemoError("no page arrived by gossip")
    return f"{by_gossip} of {sum(entry.total for entry in arrivals)} pages reached their workers over GossipSub"


def verify_uploads(url: str, key: str) -> str:
    """Describe the share of blocks that the root received at its IPFS API. A worker with a backlog sends bundles."""
    headers = {"Authorization": f"Bearer {key}"}
    response = httpx.get(f"{url}/metrics", headers=headers, timeout=STEP_TIMEOUT_S, trust_env=False).raise_for_status()
    blocks = {via: int(count) for via, count in UPLOADED_BLOCKS.findall(response.text)}
    if not blocks.get("ipfs"):
        raise DemoError("no block was uploaded through the IPFS HTTP API")
    return f"{blocks['ipfs']} of {sum(blocks.values())} blocks were uploaded with ipfshttpclient"


def verify_results(client: Client, job: str) -> list[TaskView]:
    """Return the job's tasks, after checking that only the dead link failed and that every result is right."""
    tasks = list(client.tasks(job=job))
    results = {result.task: result for result in client.results(job)}
    for task in tasks:
        if task.status == Status.COMPLETED:
            verify(client, task, results[task.id])
        elif task.reason != "http_4xx":
            raise DemoError(f"{task.urls[0]} is {task.status}: {task.reason}")
    return tasks


def verify(client: Client, task: TaskView, result: Result) -> None:
    """Check a result's CID, content and records, and that its task was completed exactly once."""
    if result.problem or result.manifest is None or result.cid != task.result:
        raise DemoError(f"cannot verify the result of {task.urls[0]}: {result.problem or 'no result'}")
    for content in result.manifest.content_refs():
        if len(client.content(content.cid)) != content.size_bytes:
            raise DemoError(f"{content.cid} is not {content.size_bytes} bytes long")
    number = task.urls[0].rsplit("/", 1)[1]
    (record,) = result.records
    if record["title"] != f"Item {number}" or not record["price"].startswith("€ "):
        raise DemoError(f"unexpected record from {task.urls[0]}: {record}")
    completions = [event for event in client.history(task.id) if event.to == Status.COMPLETED]
    if len(completions) != 1 or completions[0].fence != task.fence:
        raise DemoError(f"{task.urls[0]} was completed {len(completions)} times")


def claim_again(url: str, task: TaskView, data: Path) -> str:
    """Claim an assigned task as the worker with this data directory, and describe the root's rejection."""
    membership = read_membership(data)
    assert membership is not None
    headers = {"Authorization": f"Bearer {membership.api_key}"}
    response = httpx.post(f"{url}/v1/tasks/{task.id}/claim", headers=headers, timeout=STEP_TIMEOUT_S, trust_env=False)
    code = (response.json().get("error") or {}).get("code")
    if code != RefusalCode.INVALID_ASSIGNEE:
        raise DemoError(f"a second claim for {story.name_task(task)} got HTTP {response.status_code}: {response.text}")
    return f"HTTP {response.status_code} {code}"


def read_result(client: Client, supervisor: Supervisor, task: TaskView, ipfs: Path | None) -> list[str]:
    """Read a task's rows by their CID, from Kubo if it is running. Return the source and the rows as lines."""
    assert task.result is not None
    (outcome,) = decode_manifest(client.content(task.result)).outcomes
    assert outcome.records is not None
    cid = outcome.records.cid
    rows = client.content(cid).decode().strip()
    if ipfs is None:
        return [f"read back {cid}", rows]
    if supervisor.run(str(ipfs), "cat", f"--timeout={STEP_TIMEOUT_S}s", cid) != rows:
        raise DemoError(f"Kubo and the root return different content for {cid}")
    return [f"ipfs cat {cid}", rows]


def verify_payments(client: Client, chain: DemoChain, tasks: list[TaskView]) -> None:
    """Check that the ledger, receipts and chain agree."""
    payouts = Counter[str]()
    for task in (task for task in tasks if task.status == Status.COMPLETED):
        receipt = client.receipt(task.id)
        if error := check_receipt(receipt, signer=chain.payer):
            raise DemoError(f"the receipt of {story.name_task(task)} is invalid: {error}")
        if (receipt.completion.result, receipt.acceptance.reward_wei) != (task.result, str(REWARD_WEI)):
            raise DemoError(f"the receipt of {story.name_task(task)} has the wrong result or reward")
        payouts[receipt.completion.payout] += 1
    chain.check(tasks, payouts)


# Entry point


def run_demo(supervisor: Supervisor, node: str | None, ipfs: Path | None, *, keep: bool) -> str:
    """Run the demo and return its summary line."""
    started_at = time.monotonic()
    site = start_site(supervisor)
    print_section("Site", [f"{PAGES} items and one dead link at {site}"])
    chain = None if node is None else start_chain(supervisor, node)
    if chain is not None:
        print_section("Chain", [f"Hardhat at {chain.url}, escrow contract {shorten_address(chain.contract)}"])
    kubo = None if ipfs is None else start_kubo(supervisor, ipfs)
    ready = start_root(supervisor, chain, kubo)
    key = Path(ready["operator_key_file"]).read_text().strip()
    store = "in Kubo" if kubo else "on disk"
    print_section("Root", [f"root listening at {ready['door']}, storing results {store}"])
    with Client(ready["door"], key) as client:
        is_sandboxed = has_sandbox()
        start_workers(supervisor, client, ready["join_link"], is_sandboxed=is_sandboxed)
        reward_wei = 0 if chain is None else REWARD_WEI
        page_job = scrape(client, supervisor, site, reward_wei=reward_wei)
        workers = wait_reported(client, supervisor)
        names = {worker.address: worker.name or "" for worker in workers}
        print_section("Peers", story.describe_peers(workers, root=ready["peer_id"]))
        print_section("Gossip", [verify_gossip(workers)])
        if kubo is not None:
            print_section("Uploads", [verify_uploads(ready["door"], key)])
        pages = verify_results(client, page_job)
        print_section("Page", read_result(client, supervisor, pages[0], ipfs))
        call_job, output = run_program(client, supervisor, reward_wei=reward_wei)
        calls = list_calls(client, call_job)
        print_section("Program", story.describe_program(PROGRAM.name, output, calls, is_sandboxed=is_sandboxed))
        tasks = [*calls, *pages]
        first = tasks[0]
        rival = next(name for address, name in names.items() if address != first.assignee)
        rejection = claim_again(ready["door"], first, supervisor.directory / rival)
        print_section("Claim", story.describe_claim(first, names, rival=rival, rejection=rejection))
        outcome = "1 dead link"
        if chain is not None:
            tasks = [*wait_settled(client, supervisor, call_job), *wait_settled(client, supervisor, page_job)]
            verify_payments(client, chain, tasks)
            paid, refunded = sum(bool(task.paid) for task in tasks), sum(bool(task.refunded) for task in tasks)
            if (paid, refunded) != (TASKS - 1, 1):
                raise DemoError(f"{paid} tasks are paid and {refunded} refunded; expected {TASKS - 1} and 1")
            outcome = f"{paid} paid, {refunded} refunded"
            for label, task in (("Payment", first), ("Refund", next(task for task in tasks if task.refunded))):
                print_section(label, story.describe_payment(client.task(task.id), names))
            balances = {address: chain.read_balance(address) for address in names}
            print_section("Earned", story.describe_earnings(tasks, names, balances))
    elapsed_s = time.monotonic() - started_at
    statuses = [task.status for task in tasks]
    completed, failed = statuses.count(Status.COMPLETED), statuses.count(Status.FAILED)
    if (len(tasks), completed, failed) != (TASKS, TASKS - 1, 1):
        raise DemoError(
            f"{len(tasks)} tasks, {completed} completed, {failed} failed; expected {TASKS}, {TASKS - 1} and 1"
        )
    summary = f"demo ok: {len(tasks)} tasks, {completed} completed and verified, {outcome}, {elapsed_s:.0f} s"
    if keep:
        print(summary)
        link, cid = ready["join_link"], pages[0].result if kubo else None
        commands = suggest_commands(site=site, is_paid=chain is not None, cid=cid)
        environment = write_environment(supervisor, chain, ipfs, join_link=link)
        keep_running(supervisor, link, [f"source {shlex.quote(str(environment))}", *commands])
    return summary


def write_environment(supervisor: Supervisor, chain: DemoChain | None, ipfs: Path | None, *, join_link: str) -> Path:
    """Write a shell script that points ``swarm``, ``swarm-root`` and ``ipfs`` at the demo."""
    variables = {"SWARM_PROFILE": str(supervisor.profile), "SWARM_ROOT_DATA": str(supervisor.directory / "root")}
    variables |= {"DEMO": str(supervisor.directory), "LINK": join_link}
    programs = [str(Path(sys.executable).parent)]
    if chain is not None:
        variables |= {"SWARM_ROOT_RPC": chain.url, "SWARM_ROOT_CONTRACT": chain.contract}
    if ipfs is not None:
        variables["IPFS_PATH"] = supervisor.environment["IPFS_PATH"]
        programs.append(str(ipfs.parent))
    lines = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
    lines.append(f'export PATH={shlex.quote(":".join(programs))}:"$PATH"')
    file = supervisor.directory / "env"
    file.write_text("\n".join(lines) + "\n")
    return file


def suggest_commands(*, site: str, is_paid: bool, cid: str | None) -> Iterator[str]:
    """Yield commands to try, each after a comment. ``cid`` is a result that Kubo has, if Kubo is running."""
    crawl = f"swarm crawl {site}/ -e title=h1::text --no-ids"
    yield from ("# show the swarm's parts and workers", "swarm status")
    yield from ("# print a login link for the dashboard", "swarm-root dashboard")
    if is_paid:
        yield "# crawl the site, and pay the workers with vouchers"
        yield from (f"{crawl} \\", "    --reward 0.001eth --budget 0.1eth --settle channel")
        yield from ("# show a worker's earnings", f'swarm-worker wallet --data "$DEMO/{WORKERS[0]}"')
        yield from ("# pay out all vouchers in one transaction", "swarm-root channel pay --all --yes")
        yield from ("# show the root's balances", "swarm-root wallet show")
    else:
        yield from ("# crawl the site", crawl)
    if cid is not None:
        yield from ("# read a result from IPFS", f"ipfs cat {cid}")
    yield "# add a worker"
    yield 'swarm-worker "$LINK" --name dave --data "$DEMO/dave" --allow-private'


def keep_running(supervisor: Supervisor, join_link: str, commands: Iterable[str]) -> None:
    """Print the join link and the commands to try, and wait for Ctrl-C."""
    print(f"\nThe swarm is still running. Its join link works only on this machine:\n\n    {join_link}\n")
    print("Try these in another terminal:\n", *(f"    {line}" for line in commands), sep="\n")
    print(f"\nLogs and data are in {supervisor.directory}.\nPress Ctrl-C to stop and delete them.", flush=True)
    try:
        supervisor.wait_for(lambda: None, float("inf"), "Ctrl-C")
    except (KeyboardInterrupt, SystemExit) as exc:
        print("\nstopping the demo …", flush=True)
        if isinstance(exc, SystemExit):
            raise


def free_port() -> int:
    """Find a free port below the ephemeral range, so that no outgoing connection can take it first."""
    while True:
        port = random.randrange(20_000, 32_000)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port


def first_line(path: Path) -> str | None:
    line, newline, _ = path.read_text().partition("\n")
    return line if newline else None


@contextlib.contextmanager
def temporary_directory() -> Iterator[Path]:
    """Create a temporary directory, and keep it only if the demo fails."""
    directory = Path(tempfile.mkdtemp(prefix="swarm-demo-"))
    try:
        yield directory
    except DemoError as exc:
        raise DemoError(f"{exc}\ndata and logs are kept in {directory}") from exc
    except BaseException:
        delete_tree(directory)
        raise
    delete_tree(directory)


def exit_on_signal(number: int, _: FrameType | None) -> None:
    """Exit through an exception, so that the child processes are stopped."""
    raise SystemExit(128 + number)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/demo", description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument(
        "--keep", action="store_true", help="leave the swarm running; print its join link and commands to try"
    )
    parser.add_argument("--unpaid", action="store_true", help="run without payments, Hardhat or Kubo")
    options = parser.parse_args()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, exit_on_signal)
    try:
        node, ipfs = find_programs(unpaid=options.unpaid)
        with temporary_directory() as directory, Supervisor(directory) as supervisor:
            try:
                last_line = run_demo(supervisor, node, ipfs, keep=options.keep)
            except (DemoError, ChainError, SwarmError, OSError, httpx.HTTPError, subprocess.SubprocessError) as cause:
                raise DemoError(str(cause)) from cause
    except DemoError as exc:
        print(f"demo failed: {exc}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print(STOPPED, file=sys.stderr)
        return 130
    except SystemExit:
        print(STOPPED, file=sys.stderr)
        raise
    if not options.keep:  # with --keep, the summary was already printed
        print(last_line)
    return 0


if __name__ == "__main__":
    sys.exit(main())
