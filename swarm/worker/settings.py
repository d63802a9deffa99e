"""The worker's settings. Each is declared only here, and all are optional."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs

from swarm.errors import ConfigurationError, MalformedInput
from swarm.system.net.bind import Bind, parse_bind
from swarm.system.process.settings import (
    amount_wei,
    bytes_size,
    choice,
    count,
    directory,
    duration_s,
    limit_bytes,
    setting,
    switch,
    text,
)
from swarm.system.process.xdg import locate_default_data_home
from swarm.system.text.hours import Hours, parse_window
from swarm.system.text.names import is_printable_name

if TYPE_CHECKING:
    from swarm.wire.workers import TaskFilter

#: The prefix of the root's environment variables, which may be set alongside the worker's.
ROOT_PREFIX: Final = "SWARM_ROOT_"
#: Less than the 10 s after which Docker kills a container that it is stopping.
DEFAULT_GRACE_S: Final = 8.0
DEFAULT_DATA: Final = Path(locate_default_data_home(), "task-swarm", "worker")  # expanded when it is used
#: The worker takes no tasks while this file is in its data directory.
PAUSE_FILE: Final = "paused"
#: With this file as well, it releases the tasks that it holds.
RELEASE_FILE: Final = "paused-now"
UPDATE_TRUST: Final = (
    "Automatic updates are on. Whoever has the swarm's key, normally its operator,\n"
    "can run new software as your user, outside any sandbox."
)
MAX_SLOTS: Final = 256
#: At a lower rate, a large page would outlast its lease.
MIN_BYTES_PER_S: Final = 10_000
#: The name becomes part of a label.
MAX_SENDER_CHARS: Final = 54


class _DefaultSlots(int):
    """The default of ``slots``, which must be distinguishable from an explicit 8."""


def _label(value: str) -> str:
    label = text(value)
    if len(label) > 64:
        raise ValueError("a label of at most 64 characters")
    return label


def _name(value: str) -> str:
    name = text(value)
    if len(name) > 64 or not is_printable_name(name):
        raise ValueError("a name of at most 64 printable characters")
    return name


def _sender(value: str) -> str:
    name = text(value)
    if len(name) > MAX_SENDER_CHARS:
        raise ValueError(f"a requester's name of at most {MAX_SENDER_CHARS} characters")
    return name


def _bandwidth(value: str) -> int:
    in_bits = re.fullmatch(r"(.+)(?:bit(?:/s)?|bps)", value.strip())
    with contextlib.suppress(ValueError):
        bytes_per_s = bytes_size(in_bits[1]) // 8 if in_bits else bytes_size(value.strip().removesuffix("/s"))
        if bytes_per_s >= MIN_BYTES_PER_S and not value.strip().removesuffix("/s").endswith("b"):  # Mb is ambiguous
            return bytes_per_s
    raise ValueError("a rate of at least 10kB/s, such as 500kB/s or 20Mbit/s")


def _host(value: str) -> str:
    from swarm.system.net.urls import host_of

    name = value.strip()
    name = f"[{name}]" if name.count(":") > 1 and not name.startswith("[") else name
    with contextlib.suppress(MalformedInput):
        if not re.search(r"[/@?#]|:\d*$", name):
            return host_of(f"http://{name}")
    raise ValueError("a host name or IP address without a port, such as example.com (subdomains are included)")


@attrs.frozen(kw_only=True)
class WorkerSettings:
    """The settings of ``swarm-worker`` and of an embedded ``Worker``."""

    slots: int = setting(
        "fixed number of concurrent tasks; the default limits only plugins, and other tasks follow --concurrency",
        default=_DefaultSlots(8),
        parse=count(1, MAX_SLOTS),
        unit="tasks",
    )
    data: Path = setting(
        "directory for keys, results and the journal, one per worker; the default follows XDG_DATA_HOME, "
        "and differs between hosts that share that",
        default=DEFAULT_DATA,
        parse=directory,
        metavar="DIRECTORY",
        in_data_home=True,
    )
    payout: str | None = setting(
        "Ethereum address that receives payments; it is remembered until you pass another",
        default=None,
        parse=text,
        metavar="ADDRESS",
        unit="the worker's address",
    )
    allow_private: bool = setting(
        "allow tasks to access this machine and private networks", default=False, parse=switch
    )
    allow_unresolved: bool = setting(
        "send host names that do not resolve locally to HTTPS_PROXY, which must then block private addresses",
        default=False,
        parse=switch,
    )
    serve_to: tuple[str, ...] = setting(
        "peer ID allowed to fetch results, in addition to the swarm's roots and stores; 'any' allows all peers",
        parse=text,
        metavar="PEER-ID|any",
        many=True,
    )
    p2p: bool = setting("use gossip and peer discovery; if off, use only the root's API", default=True, parse=switch)
    dht: bool = setting("discover peers through the DHT", default=True, parse=switch)
    mdns: bool = setting(
        "discover peers on the local network, unless listening only on loopback", default=True, parse=switch
    )
    roots_only: bool = setting(
        "connect only to roots, so that other workers do not learn this machine's address", default=False, parse=switch
    )
    listen: tuple[str, ...] = setting(
        "multiaddr to listen on, such as /ip4/0.0.0.0/tcp/4001; defaults to a free port on all "
        "interfaces, or on loopback if the root is local",
        parse=text,
        metavar="MULTIADDR",
        many=True,
    )
    psk: Path | None = setting("file with the pre-shared key of a private network", default=None, parse=directory)
    labels: tuple[str, ...] = setting("label that tasks can require", option="label", parse=_label, many=True)
    region: str | None = setting("region of this worker, which tasks can require", default=None, parse=_label)
    max_disk_bytes: int = setting(
        "disk space limit for results, inputs and the packages of sent code",
        option="max-disk",
        default=10 * 1000**3,
        parse=limit_bytes,
        unit="bytes",
    )
    max_body_bytes: int = setting(
        "size limit per page; unless it is lowered, sitemaps may be up to 50 MiB",
        option="max-body",
        default=16 * 1024**2,
        parse=bytes_size,
        unit="bytes",
    )
    max_file_bytes: int = setting(
        "size limit per downloaded file; if --max-body is lowered, that applies instead",
        option="max-file",
        default=256 * 1024**2,
        parse=bytes_size,
        unit="bytes",
    )
    fetch_timeout_s: float = setting(
        "download timeout per page", option="fetch-timeout", default=60.0, parse=duration_s, unit="seconds"
    )
    contact: str | None = setting(
        "URL or email address where site owners can reach you, sent in the User-Agent or From header",
        default=None,
        parse=text,
        metavar="URL|MAIL",
    )
    rpc: str | None = setting(
        "JSON-RPC URL of a trusted Ethereum node; defaults to the node in the swarm's settings",
        default=None,
        parse=text,
        metavar="URL",
        secret=True,
    )
    max_unpaid: int = setting(
        "stop requesting tasks when this many accepted tasks are waiting for a voucher; per-task rewards do not count",
        default=16,  # a new worker's claim budget, which the root's initial collateral covers
        parse=count(1, 100_000),
        unit="tasks",
    )
    ca_file: Path | None = setting("PEM file with CA certificates to trust for the root", default=None, parse=directory)
    site_ca_file: Path | None = setting(
        "PEM file with additional CA certificates to trust for sites", default=None, parse=directory
    )
    grace_s: float | None = setting(
        f"time allowed for running tasks to finish after Ctrl-C or SIGTERM; by default {DEFAULT_GRACE_S:g}s, "
        "except that Ctrl-C waits for function calls without a limit",
        option="grace",
        default=None,
        parse=duration_s,
    )
    want: bool = setting(
        "also request tasks that were not announced by gossip", default=True, parse=switch, hidden=True
    )
    metrics_bind: Bind | None = setting(
        "address to serve Prometheus metrics on, such as 127.0.0.1:9465",
        default=None,
        parse=parse_bind,
        metavar="HOST:PORT",
    )
    log_level: str = setting("minimum log level", default="info", parse=choice("debug", "info", "warning", "error"))
    concurrency: int = setting(
        "maximum number of requests in flight across all sites",
        default=MAX_SLOTS,
        parse=count(1, MAX_SLOTS),
        unit="requests",
    )
    host_concurrency: int | None = setting(
        "maximum number of requests in flight per site, lowered while the site slows down",
        default=None,
        parse=count(1, MAX_SLOTS),
        unit="16 unless --slots is set",
    )
    keep_results: bool = setting(
        "keep a copy of accepted results, from which the root can recover lost ones", default=True, parse=switch
    )
    name: str | None = setting(
        "name shown in the dashboard, worker lists and errors", default=None, parse=_name, unit="the host name"
    )
    credit: str | None = setting(
        "name under which the swarm's public status page lists this worker's tasks, with those of your other machines",
        default=None,
        parse=_name,
        metavar="NAME",
    )
    bandwidth_bytes_per_s: int | None = setting(
        "download rate limit for pages, inputs and packages, such as 500kB/s or 20Mbit/s",
        option="bandwidth",
        default=None,
        parse=_bandwidth,
        metavar="RATE",
    )
    monthly_traffic_bytes: int | None = setting(
        "stop taking tasks after receiving and sending this much in a calendar month, such as 50GB",
        option="monthly-traffic",
        default=None,
        parse=limit_bytes,
    )
    hours: Hours | None = setting(
        "take tasks only at these times of day, such as 22:00-07:00 or Europe/Berlin,22:00-07:00",
        default=None,
        parse=parse_window,
    )
    allow_hosts: tuple[str, ...] = setting(
        "contact only this host and its subdomains", option="allow-host", parse=_host, many=True
    )
    deny_hosts: tuple[str, ...] = setting(
        "never contact this host or its subdomains", option="deny-host", parse=_host, many=True
    )
    min_reward_wei: int | None = setting(
        "take only tasks that pay at least this much, such as 20gwei",
        option="min-reward",
        default=None,
        parse=amount_wei,
    )
    min_wage_wei: int | None = setting(
        "leave a job whose function calls pay less than this per core-hour, such as 0.001eth",
        option="min-wage",
        default=None,
        parse=amount_wei,
    )
    crawl: bool = setting(
        "take tasks that can fetch web pages, including those of plugins; if off, run only functions",
        default=True,
        parse=switch,
    )
    render: bool = setting(
        "accept jobs that need a browser, which runs the sites' JavaScript on this machine", default=False, parse=switch
    )
    browser: Path | None = setting(
        "Chromium or Chrome executable for --render", default=None, parse=directory, unit="found on PATH"
    )
    render_tabs: int = setting(
        "maximum number of pages rendered at once; each needs about 100 MB", default=4, parse=count(1, 64), unit="tabs"
    )
    check_browser: bool = setting(
        "with --render, exit at once if the browser does not start", default=True, parse=switch
    )
    journal: bool = setting(
        "save unreported results on disk, so that their tasks need not run again after a crash",
        default=True,
        parse=switch,
    )
    tasks: tuple[str, ...] = setting(
        "module or .py file whose @swarm.task functions this worker runs", parse=text, metavar="MODULE", many=True
    )
    processes: int | None = setting(
        "number of child processes that run functions",
        default=None,
        parse=count(1, MAX_SLOTS),
        unit="one per core",
    )
    max_memory_bytes: int | None = setting(
        "memory limit for all processes that run functions together, such as 4GB; above it, one is killed",
        option="max-memory",
        default=None,
        parse=limit_bytes,
    )
    send_output: bool = setting(
        "send the end of what each function prints to its caller, with secrets masked", default=False, parse=switch
    )
    accept_code: bool = setting(
        "run the code of requesters whom the operator allows to send it, in a sandbox", default=False, parse=switch
    )
    code_senders: tuple[str, ...] = setting(
        "like --accept-code, but only for this requester",
        option="accept-code-from",
        metavar="NAME",
        parse=_sender,
        many=True,
    )
    grants: tuple[str, ...] = setting(
        "let sent code read a directory, or use the 'network' or the 'gpu'",
        option="grant",
        metavar="DIR|network|gpu",
        parse=text,
        many=True,
    )
    sandbox: bool = setting(
        "run sent code in a sandbox; if off, it can do anything that this user can", default=True, parse=switch
    )
    local_pool: bool = setting(
        "run any function of the program that started this worker", default=False, parse=switch, hidden=True
    )
    cores: int | None = setting(
        "number of cores that the worker may use, with its functions and the installation of their packages",
        default=None,
        parse=count(1, MAX_SLOTS),
        unit="all",
    )
    auto_update: bool = setting(
        "install the root's later versions, if the one-line installer has installed this worker; "
        "this trusts whoever has the swarm's key with your account",
        default=False,
        parse=switch,
    )
    update_delay_s: float = setting(
        "longest random wait before an automatic update, so that workers do not all download at once",
        option="update-delay",
        default=300.0,
        parse=duration_s,
        unit="seconds",
    )
    trial: bool = setting("exit once the root has responded, without a task", default=False, parse=switch, hidden=True)
    agent: Path | None = setting(
        "directory of the agent that swarm python --on has started",
        default=None,
        parse=directory,
        metavar="DIRECTORY",
        hidden=True,
    )

    def build_filter(self) -> TaskFilter | None:
        """Return the restrictions on tasks, or None if there are none.

        Raises:
            ConfigurationError: a host is invalid, or there are too many.
        """
        from swarm.wire.workers import MAX_HOST_RULES, TaskFilter

        if max(len(self.allow_hosts), len(self.deny_hosts)) > MAX_HOST_RULES:
            raise ConfigurationError(f"--allow-host and --deny-host can each be given at most {MAX_HOST_RULES} times")
        try:  # an embedded worker's settings have not been parsed
            allow, deny = (tuple(map(_host, hosts)) for hosts in (self.allow_hosts, self.deny_hosts))
        except ValueError as exc:
            raise ConfigurationError(f"each of allow_hosts and deny_hosts must be {exc}") from None
        rules = TaskFilter(allow, deny, str(self.min_reward_wei or 0))
        return None if rules == TaskFilter() else rules

    @property
    def runs_sent_code(self) -> bool:
        return self.accept_code or bool(self.code_senders)

    @property
    def fixed_slots(self) -> int | None:
        """The value of ``slots`` if it was set explicitly, otherwise None."""
        return None if isinstance(self.slots, _DefaultSlots) else self.slots
