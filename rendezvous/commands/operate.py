"""The commands of ``swarm-root`` that ask the running root: pause, quarantine, pin, fail, revoke, and their undoing.

Each is one call of the door with the operator's key of the data directory, or with that of ``--key-file`` where the
root runs elsewhere: the directory's key goes to the directory's door alone. Nothing here opens the ledger.
"""

from __future__ import annotations

import functools
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
import orjson

from rendezvous.commands.base import duration_of, find, options
from rendezvous.commands.help import Command
from rendezvous.settings import RootSettings
from swarm.api.address import door_address, key_line
from swarm.durations import age
from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from swarm.api.http import DoorHttp

#: What one import carries at most: below the door's own caps.
PIECE_LINES: Final = 5_000
PIECE_BYTES: Final = 3 * 1024 * 1024


_why = click.option("--why", required=True, metavar="TEXT", help="the reason, kept in the history and shown by why")
_reason = click.option("--why", default="", metavar="TEXT", help="the reason, kept in the history")


def _command(*examples: tuple[str, str], name: str | None = None) -> Callable[[Callable[..., Any]], click.Command]:
    """A command that is called with the root's door, and has the options that say which root, and whose key."""

    def decorate(function: Callable[..., Any]) -> click.Command:
        @options("data")
        @click.option("--url", help="the door's URL; by default where this data directory's root ran last")
        @click.option(
            "--key-file",
            type=click.Path(path_type=Path),
            help="an operator's key; by default the data directory's, for its own door",
        )
        @functools.wraps(function, updated=())
        def run(settings: RootSettings, url: str | None, key_file: Path | None, **given: Any) -> Any:
            with open_door(*_door_of(settings, url, key_file)) as door:
                return function(door, **given)

        parameters: list[click.Option] = vars(run)["__click_params__"]
        parameters += getattr(function, "__click_params__", [])  # the command's own come first in its help
        return click.command(name=name, cls=Command, examples=examples)(run)

    return decorate


def open_door(url: str, key: str) -> DoorHttp:
    """A root's door, by an operator's key."""
    from swarm.api.http import DoorHttp

    return DoorHttp(url, key, hint="is the root running? --url says where else it is")


def _ask(door: DoorHttp, method: str, path: str, body: bytes | None = None) -> dict[str, Any]:
    from swarm.api.http import data_of

    return data_of(door.send(method, path, body=body), dict[str, Any])


def _get(door: DoorHttp, path: str) -> dict[str, Any]:
    return _ask(door, "GET", path)


def _do(door: DoorHttp, action: str, **body: Any) -> dict[str, Any]:
    """Have an operator's action done."""
    return _ask(door, "POST", f"/v1/admin/{action}", orjson.dumps(body))


def _door_of(settings: RootSettings, url: str | None, key_file: Path | None) -> tuple[str, str]:
    """A door's URL and an operator's key for it.

    Raises:
        ConfigurationError: there is no root or key where one was looked for.
    """
    from swarm.urls.canonical import is_same

    url = None if url is None else door_address(url)
    if url is None or key_file is None:
        directory = find(settings)
        its_door = directory.swarm.url
        if url is not None and (its_door is None or not is_same(url, its_door)):
            whose = its_door or "a root that never ran"
            raise ConfigurationError(
                f"no key for {url} was given: the one in {directory.path} is for {whose}; nothing was sent",
                hint=f"--key-file names an operator's key; where it is one root: {directory.operator_key_file}",
            )
        url = url or its_door
        key_file = key_file or directory.operator_key_file
    if url is None:
        raise ConfigurationError("the root never ran, so where its door is isn't known", hint="give --url")
    try:
        return url.rstrip("/"), key_line(key_file.read_text(errors="replace"))
    except OSError as fault:
        raise ConfigurationError(f"{key_file}: {fault.strerror}", hint="--key-file names an operator's key") from fault


_host = click.option("--host", help="only the tasks of this site")
_job = click.option("--job", help="only the tasks of this job")


@_command(
    ("everything", 'swarm-root pause --why "the network is being repaired"'),
    ("one site", 'swarm-root pause --host example.com --why "its owner called"'),
    ("one job", 'swarm-root pause --job JOB --why "wrong selector"'),
)
@_host
@_job
@_why
def pause(door: DoorHttp, host: str | None, job: str | None, why: str) -> None:
    """Grant nothing any more: of the swarm, a host or a job. What workers hold already they may finish."""
    answer = _do(door, "pause", host=host, job=job, why=why)
    ending = f" --{answer['scope']} {answer['name']}" if answer.get("name") else ""
    click.echo(f"paused: {_named(answer)}; swarm-root resume{ending} ends it")


@_command(("everything", "swarm-root resume"), ("one site", "swarm-root resume --host example.com --why solved"))
@_host
@_job
@_reason
def resume(door: DoorHttp, host: str | None, job: str | None, why: str) -> None:
    """End a pause of the swarm, a host or a job."""
    answer = _do(door, "resume", host=host, job=job, why=why)
    click.echo(f"resumed: {_named(answer)}")


def _named(answer: dict[str, Any]) -> str:
    return " ".join(part for part in (answer["scope"], answer.get("name")) if part)


@_command(
    ("for the usual half hour", 'swarm-root quarantine 0x71C… example.com --why "it is being blocked"'),
    ("for a day", 'swarm-root quarantine 0x71C… example.com --for 1d --why "its address is listed"'),
)
@click.argument("worker")
@click.argument("host")
@click.option("--for", "for_", default="30m", show_default=True, help="how long")
@_why
def quarantine(door: DoorHttp, worker: str, host: str, for_: str, why: str) -> None:
    """Keep WORKER off HOST for a while. What it holds of it goes back.

    WORKER is an address, or ADDRESS:INSTANCE where it has several workers.
    """
    answer = _do(door, "quarantine", worker=worker, host=host, for_s=duration_of(for_, "--for"), why=why)
    requeued = answer.get("requeued", 0)
    click.echo(f"{answer['worker']} gets nothing of {answer['host']}; tasks that wait again: {requeued}")


@_command(("a worker that a site takes again", "swarm-root unquarantine 0x71C… example.com"))
@click.argument("worker")
@click.argument("host")
@_reason
def unquarantine(door: DoorHttp, worker: str, host: str, why: str) -> None:
    """End the quarantine of WORKER on HOST."""
    answer = _do(door, "unquarantine", worker=worker, host=host, why=why)
    host = answer["host"]
    click.echo(f"{answer['worker']} may have tasks of {'all sites' if host == '*' else host} again")


@_command(
    ("one worker of a network at a time", 'swarm-root apart example.com --why "its owner asked"'),
    ("as many as there are again", 'swarm-root apart example.com --end --why "its owner allows it"'),
)
@click.argument("host")
@click.option("--end", is_flag=True, help="let them together again")
@_why
def apart(door: DoorHttp, host: str, end: bool, why: str) -> None:
    """One worker of a network (/24, /48) at a time for HOST."""
    answer = _do(door, "apart", host=host, apart=not end, why=why)
    said = "are kept apart" if answer["apart"] else "may work together"
    click.echo(f"workers of one network {said} on {answer['host']}")


@_command(("what holds now, by whom and why", "swarm-root rules"))
def rules(door: DoorHttp) -> None:
    """List what operators ordered that holds.

    That is pauses, pinned versions, hosts whose workers are kept apart, and quarantines.
    """
    cursor: str | None = ""
    while cursor is not None:
        page = _get(door, f"/v1/rules{cursor}")
        for one in page["items"]:
            named = [one[field] for field in ("worker", "host", "job", "name", "version") if field in one]
            left = age(one["left_s"]) if "left_s" in one else ""
            told = [one["kind"], " ".join(named) or "swarm", left, one.get("who", ""), one.get("why", "")]
            click.echo("\t".join(told))
        cursor = f"?cursor={page['next']}" if "next" in page else None


@_command(("who is kept off what, and how versions fare", "swarm-root policy"))
def policy(door: DoorHttp) -> None:
    """Show quarantines, profiles, and success by version."""
    found = _get(door, "/v1/admin/policy")
    page = found
    while page.get("next") is not None:
        page = _get(door, f"/v1/admin/policy?cursor={page['next']}")
        for name in ("quarantines", "profiles", "versions"):
            found[name] += page[name]
    for one in found["quarantines"]:
        by = one.get("who") or "the count"
        click.echo(f"quarantine\t{one['worker']}\t{one['host']}\t{age(one['left_s'])}\t{by}\t{one['why']}")
    for one in found["profiles"]:
        click.echo(f"profile\t{one['name']}\t{one['worker']}\t{one['state']}\t{one['challenges']} challenges")
    for one in found["versions"]:
        of = one["done"] + one["failed"]
        ran = f"{one['kind']} {one['version']}\tworker {one['worker']}"
        click.echo(f"version\t{ran}\t{one['success_rate']:.1%} of {of}")
    counted, second = found["quarantines_counted"], found["quarantines_second_order"]
    click.echo(
        f"quarantines after blocks so far\t{counted}, {second} of them of workers that had taken over another's tasks"
    )


@_command(
    ("only workers of this version get tasks", 'swarm-root approve-version worker 0.1.0 --why "0.2.0 leaks"'),
    ("only this version of an executor", 'swarm-root approve-version scrape 2 --why "the audited one"'),
    (
        "take it off; with none left every version may",
        'swarm-root approve-version scrape 2 --withdraw --why "fixed"',
    ),
    name="approve-version",
)
@click.argument("name", metavar="worker|KIND")
@click.argument("version")
@click.option("--withdraw", is_flag=True, help="take the version off the pinned ones")
@_why
def approve_version(door: DoorHttp, name: str, version: str, withdraw: bool, why: str) -> None:
    """Grant tasks to pinned versions only.

    That is a version of the worker program, or of a kind's executor: workers with another one get no such tasks.
    """
    answer = _do(door, "approve-version", name=name, version=version, approved=not withdraw, why=why)
    versions = answer.get("versions", [])
    for warning in answer.get("warnings", []):
        click.echo(f"warning: {warning}", err=True)
    click.echo(f"{name}: only {', '.join(versions)}" if versions else f"{name}: every version")


@_command(
    ("a task that can't end well: a dead letter at once", 'swarm-root fail TASK --why "the site asked us to stop"'),
    ("count an attempt as failed and try again later", 'swarm-root fail TASK --retry --why "hangs on that worker"'),
    ("queue it again later", "swarm retry TASK"),
)
@click.argument("tasks", nargs=-1, required=True, metavar="TASK...")
@click.option("--retry", is_flag=True, help="let it wait for its next attempt, where it has one left")
@_why
def fail(door: DoorHttp, tasks: tuple[str, ...], retry: bool, why: str) -> int:
    """Fail tasks by hand; whoever works on one is told at once."""
    answer = _do(door, "fail", tasks=tasks, why=why, retry=retry)
    faults = 0
    for one in answer["tasks"]:
        error = one.get("error")
        faults += error is not None
        click.echo(f"{one['task']}\t" + (f"{error['code']}: {error['message']}" if error else one["status"]))
    return 1 if faults else 0


@_command(
    ("a requester", 'swarm-root revoke alice --why "left the team"'),
    ("a worker: its session ends, its tasks wait again", 'swarm-root revoke 0x71C… --why "sends broken results"'),
)
@click.argument("owner")
@_why
def revoke(door: DoorHttp, owner: str, why: str) -> None:
    """Shut OWNER out, at once.

    All keys of it are revoked: of a requester's or operator's name, or of a worker's address. A revoked worker ends
    with exit code 5 and isn't enrolled again (see admit); a name may get a new key (keys add).
    """
    answer = _do(door, "revoke", owner=owner, why=why)
    click.echo("keys revoked: {keys}; sessions ended: {sessions}; tasks that wait again: {requeued}".format(**answer))


@_command(("a worker that was repaired", 'swarm-root admit 0x71C… --why "new disk"'))
@click.argument("address")
@_why
def admit(door: DoorHttp, address: str, why: str) -> None:
    """Let a revoked worker enrol again. It needs a join link, as any newcomer."""
    _do(door, "admit", owner=address, why=why)
    click.echo(f"{address} may enrol again")


@_command(("the latest", "swarm-root history"), ("more", "swarm-root history --limit 200"))
@click.option("--limit", type=click.IntRange(1, 500), default=20, show_default=True, help="how many at most")
def history(door: DoorHttp, limit: int) -> None:
    """List what operators did, and why. The newest comes first."""
    items = _get(door, f"/v1/admin/acts?limit={limit}")["items"]
    if not items:
        click.echo("no operator did anything by hand yet", err=True)
    for one in items:
        click.echo(f"{_clock(one['at'])}\t{one['who']}\t{one['act']}\t{one['subject']}\t{one['why']}")


@_command(("what is wrong now", "swarm-root alerts"))
def alerts(door: DoorHttp) -> None:
    """List what is wrong now, and what to do. --alert-webhook posts it."""
    found = _get(door, "/v1/alerts")["items"]
    for alert in found:
        click.echo(f"{_clock(alert['since'])}\t{alert['code']}\t{alert.get('subject', '')}\t{alert['message']}")
        click.echo(f"\t{alert['hint']}")
    if not found:
        click.echo("no alert lasts", err=True)


@_command(("a link for this browser, or one on a telephone", "swarm-root dashboard"))
def dashboard(door: DoorHttp) -> None:
    """Print a link that opens the dashboard, logged in. It serves once, within some minutes."""
    answer = _ask(door, "POST", "/login-links")
    click.echo(answer["url"])
    click.echo(f"this link logs in once, within {answer['for_s'] / 60:.0f} minutes", err=True)


@click.group()
def queue() -> None:
    """Look at what waits, write it to a file, take a file in."""


@_command(("what waits, and for which sites", "swarm-root queue show"), name="show")
def show_queue(door: DoorHttp) -> None:
    """Show how many tasks wait, for how long, and for which hosts."""
    answer = _get(door, "/v1/queue")
    for name in ("pending", "waiting", "active", "oldest_ready_s"):
        if answer.get(name) is not None:
            click.echo(f"{name}\t{answer[name]}")
    for host in answer.get("hosts", []):
        click.echo(f"{host['host']}\t{host['ready']}")


@_command(("to a file", "swarm-root queue export > queue.jsonl"), name="export")
def export_queue(door: DoorHttp) -> None:
    """Write the waiting tasks to standard output: JSON lines, each a task with its id, job and owner."""
    with door.stream("GET", "/v1/queue/export") as answer:
        for chunk in answer.iter_bytes():
            sys.stdout.buffer.write(chunk)


@_command(
    ("what another root exported", "swarm-root queue import queue.jsonl"),
    ("from a queue in Redis", "… | swarm-root queue import -"),
    name="import",
)
@click.argument("file", type=click.File("rb"))
def import_queue(door: DoorHttp, file: Any) -> int:
    """Submit the tasks of FILE, JSON lines. Owners and jobs stay; taking a file in twice makes nothing twice."""
    created = duplicates = refused = before = 0
    for lines in _pieces(file):
        answer = _ask(door, "POST", "/v1/queue/import", b"".join(lines))
        created, duplicates = created + answer["created"], duplicates + answer["duplicates"]
        refused += answer["refused"]
        for fault in answer.get("faults", []):
            click.echo(f"line {before + fault['line']}: {fault['code']}: {fault['message']}", err=True)
        before += len(lines)
    click.echo(f"{created} tasks created, {duplicates} were there already, {refused} lines refused")
    return 1 if refused else 0


for _command in (show_queue, export_queue, import_queue):
    queue.add_command(_command)


def _pieces(file: Iterable[bytes]) -> Iterator[list[bytes]]:
    """A file's lines, as many together as one call may carry."""
    piece: list[bytes] = []
    size_bytes = 0
    for line in file:
        if piece and (len(piece) >= PIECE_LINES or size_bytes + len(line) > PIECE_BYTES):
            yield piece
            piece, size_bytes = [], 0
        piece.append(line)
        size_bytes += len(line)
    if piece:
        yield piece


def _clock(at: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at))


COMMANDS: Final = (
    pause,
    resume,
    quarantine,
    unquarantine,
    apart,
    rules,
    policy,
    approve_version,
    fail,
    revoke,
    admit,
    history,
    alerts,
    dashboard,
    queue,
)
