"""Operator commands that call a running root's API instead of opening the ledger.

They authenticate with ``--key-file`` or with the data directory's operator key. The directory's key is only ever sent
to that directory's own root.
"""

from __future__ import annotations

import functools
import hashlib
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar
from urllib.parse import urlsplit

import click
import orjson

from rendezvous.commands.base import duration_of, find_data_directory, options, print_text
from rendezvous.settings import RootSettings
from swarm.client.address import add_key_id, is_same_root, normalize_root_url, parse_api_key
from swarm.client.references import match_job, match_task
from swarm.errors import ApiError, ApiUnreachable, ConfigurationError, SwarmError
from swarm.system.net.plain_http import to_https
from swarm.system.net.urls import is_this_machine
from swarm.system.process.command_line import Command
from swarm.system.text.durations import age
from swarm.system.text.ids import shorten_address

if TYPE_CHECKING:
    from swarm.client.http import ApiHttp

T = TypeVar("T")

#: Size limits for one import request, set below the API's limits.
MAX_IMPORT_LINES: Final = 5_000
MAX_IMPORT_BYTES: Final = 3 * 1024 * 1024


_required_reason = click.option(
    "--why", required=True, metavar="TEXT", help="Reason, shown in the audit log and by 'swarm why'."
)
_optional_reason = click.option("--why", default="", metavar="TEXT", help="Reason, shown in the audit log.")


def _command(*examples: tuple[str, str], name: str | None = None) -> Callable[[Callable[..., Any]], click.Command]:
    """Define a command that has the connection options and receives an API client as its first argument."""

    def decorate(function: Callable[..., Any]) -> click.Command:
        @options("data")
        @click.option(
            "--url", metavar="URL", help="The root's URL.  [default: the local URL of the data directory's root]"
        )
        @click.option(
            "--key-file",
            type=click.Path(path_type=Path),
            help="File that contains an operator key. Required unless the URL is that of the data directory's root.",
        )
        @functools.wraps(function, updated=())
        def run(settings: RootSettings, url: str | None, key_file: Path | None, **kwargs: Any) -> Any:
            with open_api(*_resolve_credentials(settings, url, key_file)) as api:
                return function(api, **kwargs)

        parameters: list[click.Option] = vars(run)["__click_params__"]
        parameters += getattr(function, "__click_params__", [])  # listed first in the help
        return click.command(name=name, cls=Command, examples=examples)(run)

    return decorate


def open_api(url: str, key: str) -> ApiHttp:
    """Create an API client that authenticates with an operator key."""
    from swarm.client.http import ApiHttp

    return ApiHttp(url, key, hint="check that the root is running, or pass its --url")


def _request(api: ApiHttp, method: str, path: str, body: bytes | None = None) -> dict[str, Any]:
    from swarm.client.http import decode_data

    return decode_data(api.send(method, path, body=body), dict[str, Any])


def _post_action(api: ApiHttp, action: str, **body: Any) -> dict[str, Any]:
    return _request(api, "POST", f"/v1/admin/{action}", orjson.dumps(body))


def _list(api: ApiHttp, path: str, item_type: type[T], **queries: str) -> Iterator[T]:
    import random

    from swarm.client.connection import Connection

    connection = Connection(api, patience_s=0.0, sleep=time.sleep, clock=time.monotonic, rng=random.SystemRandom())
    return connection.paginate(path, item_type, queries)


def _find_job(api: ApiHttp, reference: str | None) -> str | None:
    from swarm.wire import JobView

    return reference and (match_job(_list(api, "/v1/jobs", JobView), reference, is_change=True) or reference)


def _find_worker(api: ApiHttp, reference: str) -> str | None:
    """Return the address of the worker that has this name or short address."""
    addresses = {
        worker["address"]
        for worker in _list(api, "/v1/workers", dict[str, Any])
        if reference in (worker.get("name"), shorten_address(worker["address"]))
    }
    if len(addresses) > 1:
        hint = f"pass an address: {', '.join(sorted(addresses))}"
        raise ConfigurationError(f"{reference} matches several workers", hint=hint)
    return next(iter(addresses), None)


def _find_task(api: ApiHttp, reference: str) -> str:
    from swarm.wire import TaskView

    return match_task(functools.partial(_list, api, "/v1/tasks", TaskView), reference) or reference


def _resolve_credentials(settings: RootSettings, url: str | None, key_file: Path | None) -> tuple[str, str]:
    """Return the root's URL and an operator key for it.

    Raises:
        ConfigurationError: The URL is unknown, or no key for it is available.
    """
    from rendezvous.api.tls import find_certificate_key

    url = None if url is None else normalize_root_url(url)
    if url is None or key_file is None:
        directory = find_data_directory(settings)
        key_id = find_certificate_key(directory)
        saved_urls = [
            add_key_id(saved, key_id) for saved in filter(None, (directory.swarm.local_url, directory.swarm.url))
        ]
        saved_url = next(iter(saved_urls), None)
        if url is not None and "#" not in url:
            url = add_key_id(url, key_id)
        if url is not None and not any(is_same_root(url, saved) for saved in saved_urls):
            key_owner = saved_url or "a root that has never run"
            raise ConfigurationError(
                f"no key for {url}: the key in {directory.path} is for {key_owner}; nothing was sent",
                hint="pass an operator key with --key-file; if this is the same root, use "
                f"{directory.operator_key_file}",
            )
        url = url or saved_url
        key_file = key_file or directory.operator_key_file
    if url is None:
        raise ConfigurationError("the root's URL is unknown because it has never run", hint="pass --url")
    try:
        return url.rstrip("/"), parse_api_key(key_file.read_text(errors="replace"))
    except OSError as exc:
        raise ConfigurationError(f"{key_file}: {exc.strerror}", hint="pass an operator key with --key-file") from exc


_host_option = click.option("--host", metavar="HOST", help="Apply only to this host.")
_job_option = click.option("--job", metavar="JOB", help="Apply only to this job.")


@_command(
    ("pause the whole swarm", 'swarm-root pause --why "network maintenance"'),
    ("pause one site", 'swarm-root pause --host example.com --why "requested by the site owner"'),
    ("pause one job", 'swarm-root pause --job JOB --why "wrong selector"'),
)
@_host_option
@_job_option
@_required_reason
def pause(api: ApiHttp, host: str | None, job: str | None, why: str) -> None:
    """Pause the swarm, a host or a job.

    No new tasks are granted. Workers can finish the tasks that they already hold.
    """
    response = _post_action(api, "pause", host=host, job=_find_job(api, job), why=why)
    flags = f" --{response['scope']} {response['name']}" if response.get("name") else ""
    print_text(f"paused: {_format_target(response)}; to resume, run: swarm-root resume{flags}")


@_command(
    ("resume the swarm", "swarm-root resume"),
    ("resume one site", "swarm-root resume --host example.com --why resolved"),
)
@_host_option
@_job_option
@_optional_reason
def resume(api: ApiHttp, host: str | None, job: str | None, why: str) -> None:
    """Resume the swarm, a host or a job."""
    response = _post_action(api, "resume", host=host, job=_find_job(api, job), why=why)
    print_text(f"resumed: {_format_target(response)}")


def _format_target(response: dict[str, Any]) -> str:
    return " ".join(part for part in (response["scope"], response.get("name")) if part)


@_command(
    ("quarantine a worker for 30 minutes", 'swarm-root quarantine 0x71C… example.com --why "it is being blocked"'),
    ("for a day", 'swarm-root quarantine 0x71C… example.com --for 1d --why "IP address is blocklisted"'),
)
@click.argument("worker")
@click.argument("host")
@click.option("--for", "for_", metavar="TIME", default="30m", show_default=True, help="Duration of the quarantine.")
@_required_reason
def quarantine(api: ApiHttp, worker: str, host: str, for_: str, why: str) -> None:
    """Temporarily exclude a worker from a host.

    The worker's active tasks for HOST are requeued. WORKER is an Ethereum address, or ADDRESS:INSTANCE if several
    workers share the address.
    """
    response = _post_action(api, "quarantine", worker=worker, host=host, for_s=duration_of(for_, "--for"), why=why)
    requeued = response.get("requeued", 0)
    print_text(f"{response['worker']} is quarantined from {response['host']}; tasks requeued: {requeued}")


@_command(("after the site unblocks the worker", "swarm-root unquarantine 0x71C… example.com"))
@click.argument("worker")
@click.argument("host")
@_optional_reason
def unquarantine(api: ApiHttp, worker: str, host: str, why: str) -> None:
    """Lift a worker's quarantine on a host."""
    response = _post_action(api, "unquarantine", worker=worker, host=host, why=why)
    host = response["host"]
    print_text(f"{response['worker']} is no longer quarantined from {'all sites' if host == '*' else host}")


@_command(
    ("set the limit", 'swarm-root apart example.com --why "requested by the site owner"'),
    ("remove the limit", 'swarm-root apart example.com --end --why "no longer needed"'),
)
@click.argument("host")
@click.option("--end", is_flag=True, help="Remove the limit.")
@_required_reason
def apart(api: ApiHttp, host: str, end: bool, why: str) -> None:
    """Limit a host to one worker per network.

    No two workers in the same IPv4 /24 or IPv6 /48 network will hold tasks for HOST at the same time (anti-affinity).
    """
    response = _post_action(api, "apart", host=host, apart=not end, why=why)
    limit = "one worker" if response["apart"] else "any number of workers"
    print_text(f"{response['host']}: {limit} per network")


@_command(("list the rules, with their authors and reasons", "swarm-root rules"))
def rules(api: ApiHttp) -> None:
    """List active operator rules.

    Rules are pauses, approved versions, per-network limits and quarantines.
    """
    for rule in _list(api, "/v1/rules", dict[str, Any]):
        targets = [rule[field] for field in ("worker", "host", "job", "name", "version") if field in rule]
        remaining = age(rule["left_s"]) if "left_s" in rule else ""
        columns = [rule["kind"], " ".join(targets) or "swarm", remaining, rule.get("who", ""), rule.get("why", "")]
        print_text("\t".join(columns))


@_command(("show the current state", "swarm-root policy"))
def policy(api: ApiHttp) -> None:
    """Show quarantines, profiles and success rates.

    Success rates are grouped by worker and executor version.
    """
    report = _request(api, "GET", "/v1/admin/policy")
    page = report
    while page.get("next") is not None:
        page = _request(api, "GET", f"/v1/admin/policy?cursor={page['next']}")
        for name in ("quarantines", "profiles", "versions"):
            report[name] += page[name]
    for entry in report["quarantines"]:
        author = entry.get("who") or "automatic"
        print_text(f"quarantine\t{entry['worker']}\t{entry['host']}\t{age(entry['left_s'])}\t{author}\t{entry['why']}")
    for entry in report["profiles"]:
        print_text(f"profile\t{entry['name']}\t{entry['worker']}\t{entry['state']}\t{entry['challenges']} challenges")
    for entry in report["versions"]:
        total = entry["done"] + entry["failed"]
        versions = f"{entry['kind']} {entry['version']}\tworker {entry['worker']}"
        print_text(f"version\t{versions}\t{entry['success_rate']:.1%} of {total}")
    automatic, second_order = report["quarantines_counted"], report["quarantines_second_order"]
    print_text(
        f"automatic quarantines\t{automatic}, including {second_order} of workers that took over another worker's tasks"
    )


@_command(
    ("allow only one worker version", 'swarm-root approve-version worker 0.9.0 --why "tested on two machines"'),
    ("allow only one executor version", 'swarm-root approve-version scrape 2 --why "audited"'),
    (
        "withdraw an approval",
        'swarm-root approve-version scrape 2 --withdraw --why "fixed"',
    ),
    name="approve-version",
)
@click.argument("name", metavar="worker|KIND")
@click.argument("version")
@click.option("--withdraw", is_flag=True, help="Withdraw the approval.")
@_required_reason
def approve_version(api: ApiHttp, name: str, version: str, withdraw: bool, why: str) -> None:
    """Grant tasks only to approved versions.

    Pass `worker` to approve a version of the worker program, or a task kind to approve a version of its executor. If no
    version is approved, all versions are allowed.
    """
    response = _post_action(api, "approve-version", name=name, version=version, approved=not withdraw, why=why)
    versions = response.get("versions", [])
    for warning in response.get("warnings", []):
        print_text(f"warning: {warning}", err=True)
    print_text(f"{name}: only {', '.join(versions)}" if versions else f"{name}: all versions")


@_command(
    ("fail a task permanently", 'swarm-root fail TASK --why "the site asked us to stop"'),
    ("fail only the current attempt", 'swarm-root fail TASK --retry --why "hangs on that worker"'),
    ("requeue a failed task", "swarm retry TASK"),
)
@click.argument("tasks", nargs=-1, required=True, metavar="TASK...")
@click.option("--retry", is_flag=True, help="Retry the task later if it has attempts left.")
@_required_reason
def fail(api: ApiHttp, tasks: tuple[str, ...], retry: bool, why: str) -> int:
    """Mark tasks as failed.

    Workers that are running them are notified immediately.
    """
    response = _post_action(api, "fail", tasks=[_find_task(api, task) for task in tasks], why=why, retry=retry)
    errors = 0
    for outcome in response["tasks"]:
        error = outcome.get("error")
        errors += error is not None
        print_text(f"{outcome['task']}\t" + (f"{error['code']}: {error['message']}" if error else outcome["status"]))
    return 1 if errors else 0


@_command(
    ("revoke a requester", 'swarm-root revoke alice --why "left the team"'),
    ("disconnect a worker and requeue its tasks", 'swarm-root revoke 0x71C… --why "sends broken results"'),
)
@click.argument("owner")
@_required_reason
def revoke(api: ApiHttp, owner: str, why: str) -> None:
    """Revoke a user's or worker's access immediately.

    OWNER is the name of a requester or operator, or a worker's name or address. All of its keys are revoked. A revoked
    worker exits with code 5 and cannot enrol again until you `admit` it, and its join link admits no new workers. To
    give a user a new key, use `keys add`.
    """
    try:
        response = _post_action(api, "revoke", owner=owner, why=why)
    except ApiError as exc:
        # Workers choose their own names, so a user of the same name comes first.
        address = _find_worker(api, owner) if exc.status == HTTPStatus.NOT_FOUND else None
        if address is None:
            raise
        response = _post_action(api, "revoke", owner=address, why=why)
        print_text(f"revoked the worker {address}")
    print_text("keys revoked: {keys}; sessions closed: {sessions}; tasks requeued: {requeued}".format(**response))


@_command(("readmit a repaired worker", 'swarm-root admit 0x71C… --why "new disk"'))
@click.argument("address")
@_required_reason
def admit(api: ApiHttp, address: str, why: str) -> None:
    """Allow a revoked worker to enrol again.

    Like any new worker, it needs a join link.
    """
    _post_action(api, "admit", owner=address, why=why)
    print_text(f"{address} may enrol again")


@_command(("show recent actions", "swarm-root history"), ("show more", "swarm-root history --limit 200"))
@click.option("--limit", type=click.IntRange(1, 500), default=20, show_default=True, help="Maximum number of entries.")
def history(api: ApiHttp, limit: int) -> None:
    """Show the audit log of operator actions, newest first."""
    items = _request(api, "GET", f"/v1/admin/acts?limit={limit}")["items"]
    if not items:
        print_text("No operator actions yet.", err=True)
    for entry in items:
        print_text(f"{_format_time(entry['at'])}\t{entry['who']}\t{entry['act']}\t{entry['subject']}\t{entry['why']}")


@_command(("check for problems", "swarm-root alerts"), ("check the webhook", "swarm-root alerts --test"))
@click.option("--test", is_flag=True, help="Make the root post a test alert to its webhook, and print the response.")
def alerts(api: ApiHttp, test: bool = False) -> None:
    """List active alerts and suggested fixes.

    To be notified of alerts in Slack, Discord or another service, run the root with --alert-webhook.
    """
    if test:
        response = _request(api, "POST", "/v1/alerts/test")
        if not response["is_delivered"]:
            raise SwarmError(f"the test alert was not delivered: {response['message']}", hint="check --alert-webhook")
        print_text(f"sent a test alert; {response['message']}")
        return
    active = _request(api, "GET", "/v1/alerts")["items"]
    for alert in active:
        print_text(f"{_format_time(alert['since'])}\t{alert['code']}\t{alert.get('subject', '')}\t{alert['message']}")
        print_text(f"\t{alert['hint']}")
    if not active:
        print_text("No active alerts.", err=True)


@_command(("get a link to open in any browser", "swarm-root dashboard"))
def dashboard(api: ApiHttp) -> None:
    """Print a login link for the dashboard.

    The link works once and expires after a few minutes.
    """
    response = _request(api, "POST", "/login-links")
    link = f"{api.url}/login/{response['url'].rpartition('/')[2]}"
    click.echo(link)
    print_text(f"this link works once and expires in {response['for_s'] / 60:.0f} minutes", err=True)
    if link != response["url"] and not is_this_machine(urlsplit(response["url"]).hostname or ""):
        click.echo(f"from another machine, open: {response['url']}", err=True)
    if fingerprint := _fetch_fingerprint(api):
        print_text("if the browser warns, check that the certificate's SHA-256 fingerprint is", err=True)
        click.echo(fingerprint, err=True)


def _fetch_fingerprint(api: ApiHttp) -> str | None:
    """Return the SHA-256 digest of the root's own certificate, or None if it has none."""
    from swarm.client.http import ApiHttp
    from swarm.protocol.signing import verify_settings  # slow to import

    settings, key_id = verify_settings(api.send("GET", "/settings"), key_id=api.key_id)
    if not settings.swarm.self_certified:
        return None
    with ApiHttp(add_key_id(to_https(api.url), key_id), None) as https, https.stream("GET", "/settings") as response:
        certificate = response.extensions["network_stream"].get_extra_info("ssl_object").getpeercert(True)
    return hashlib.sha256(certificate).hexdigest()


@_command(("summarise the queue", "swarm-root queue show"), name="show")
def show_queue(api: ApiHttp) -> None:
    """Show the queue's size, age and hosts."""
    response = _request(api, "GET", "/v1/queue")
    for name in ("pending", "waiting", "active", "oldest_ready_s"):
        if response.get(name) is not None:
            print_text(f"{name}\t{response[name]}")
    for host in response.get("hosts", []):
        print_text(f"{host['host']}\t{host['ready']}")


@_command(("export to a file", "swarm-root queue export > queue.jsonl"), name="export")
def export_queue(api: ApiHttp) -> None:
    """Write unfinished jobs to standard output as JSON Lines.

    Each line contains a task, its result if it has one, and its job's settings. Warnings name what cannot be exported,
    such as credentials. The jobs also remain on this root, so pause the swarm first.
    """
    from rendezvous.commands.queue_files import ExportSummary, split_lines

    summary = ExportSummary()
    for line in split_lines(_download_export(api)):
        summary.add(line)
        # Bytes bypass the escaping and the locale's encoding, so that a file can be imported again.
        click.echo(line.decode() if sys.stdout.isatty() else line, nl=False)
    for warning in summary.list_warnings():
        print_text(f"warning: {warning}", err=True)
    for text in summary.describe():
        print_text(text, err=True)


def _download_export(api: ApiHttp) -> Iterator[bytes]:
    import httpx

    with api.stream("GET", "/v1/queue/export") as response:
        try:
            yield from response.iter_bytes()
        except httpx.HTTPError as exc:
            hint = "check the root's log and its store (--ipfs or --store), and export again"
            raise ApiUnreachable(api.url, "the transfer stopped, so the export is incomplete", hint=hint) from exc


@_command(
    ("import another root's export", "swarm-root queue import queue.jsonl"),
    ("read from standard input", "… | swarm-root queue import -"),
    name="import",
)
@click.argument("file", type=click.File("rb"))
def import_queue(api: ApiHttp, file: Any) -> int:
    """Import jobs or tasks from a JSON Lines file.

    Jobs keep their owners, settings, results and remaining budgets. A job that lacks anything is paused. Importing a
    file twice does not create duplicates.
    """
    from rendezvous.commands.queue_files import is_cut_short, read_lines, reject_indented

    created = duplicates = rejected = offset = 0
    query = ""
    last_line = b""
    causes: dict[str, str] = {}
    reported: set[str] = set()
    for lines in _batch_lines(reject_indented(read_lines(file))):
        response = _request(api, "POST", f"/v1/queue/import{query}", b"".join(lines))
        if "job" in response:
            query = f"?job={response['job']}"
        causes |= response.get("jobs", {})
        created, duplicates = created + response["created"], duplicates + response["duplicates"]
        rejected += response["refused"]
        for error in response.get("faults", []):
            if error["message"] not in reported:
                reported.add(error["message"])
                print_text(f"line {offset + error['line']}: {error['code']}: {error['message']}", err=True)
        offset += len(lines)
        last_line = next((line for line in reversed(lines) if line.strip()), last_line)
    if not last_line:
        print_text("warning: the file is empty; check that the export succeeded", err=True)
    if is_cut_short(last_line):
        print_text("warning: the file lacks the end of its export, so whole jobs may be missing", err=True)
    for job, cause in causes.items():
        if cause:
            print_text(f"warning: job {job}: {cause}", err=True)
    print_text(f"{created} tasks created, {duplicates} already existed, {rejected} lines rejected")
    return 1 if rejected else 0


@click.group(commands=[show_queue, export_queue, import_queue])
def queue() -> None:
    """Inspect, export and import queued tasks."""


def _batch_lines(file: Iterable[bytes]) -> Iterator[list[bytes]]:
    """Yield batches of lines that each fit in one request."""
    batch: list[bytes] = []
    size_bytes = 0
    for line in file:
        if batch and (len(batch) >= MAX_IMPORT_LINES or size_bytes + len(line) > MAX_IMPORT_BYTES):
            yield batch
            batch, size_bytes = [], 0
        batch.append(line)
        size_bytes += len(line)
    if batch:
        yield batch


def _format_time(timestamp: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(timestamp))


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
