"""The worker's settings. Each is declared only here, and all are optional."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import attrs

from swarm.net.bind import Bind, parse_bind
from swarm.settings import bytes_size, choice, count, directory, duration_s, setting, switch, text

#: The prefix of the root's environment variables, which may be set alongside the worker's.
ROOT_PREFIX: Final = "SWARM_ROOT_"
DEFAULT_DATA: Final = Path("~/.local/share/task-swarm/worker")  # expanded when it is used
MAX_SLOTS: Final = 256


class _DefaultSlots(int):
    """The default of ``slots``, which must be distinguishable from an explicit 8."""


def _label(value: str) -> str:
    label = text(value)
    if len(label) > 64:
        raise ValueError("a label of at most 64 characters")
    return label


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
        "directory for keys, results and the journal, one per worker; the default follows XDG_DATA_HOME",
        default=DEFAULT_DATA,
        parse=directory,
        in_data_home=True,
    )
    payout: str | None = setting(
        "Ethereum address that receives payments, fixed at enrolment",
        default=None,
        parse=text,
        unit="the worker's address",
    )
    allow_private: bool = setting(
        "allow tasks to access this machine and private networks", default=False, parse=switch
    )
    serve_to: tuple[str, ...] = setting(
        "peer ID allowed to fetch results, in addition to the swarm's roots and stores; 'any' allows all peers",
        parse=text,
        many=True,
    )
    p2p: bool = setting("use gossip and peer discovery; if off, use only the root's API", default=True, parse=switch)
    dht: bool = setting("discover peers through the DHT", default=True, parse=switch)
    mdns: bool = setting(
        "discover peers on the local network, unless listening only on loopback", default=True, parse=switch
    )
    listen: tuple[str, ...] = setting(
        "multiaddr to listen on, such as /ip4/0.0.0.0/tcp/4001; defaults to a free port on all "
        "interfaces, or on loopback if the root is local",
        parse=text,
        many=True,
    )
    psk: Path | None = setting("file with the pre-shared key of a private network", default=None, parse=directory)
    labels: tuple[str, ...] = setting("label that tasks can require", option="label", parse=_label, many=True)
    region: str | None = setting("region of this worker, which tasks can require", default=None, parse=_label)
    max_disk_bytes: int = setting(
        "disk space limit for results", option="max-disk", default=10 * 1000**3, parse=bytes_size, unit="bytes"
    )
    max_body_bytes: int = setting(
        "size limit per page; unless it is lowered, sitemaps may be up to 50 MiB",
        option="max-body",
        default=16 * 1024**2,
        parse=bytes_size,
        unit="bytes",
    )
    fetch_timeout_s: float = setting(
        "download timeout per page", option="fetch-timeout", default=60.0, parse=duration_s, unit="seconds"
    )
    contact: str | None = setting(
        "URL or email address where site owners can reach you, sent in the User-Agent header", default=None, parse=text
    )
    rpc: str | None = setting(
        "JSON-RPC URL of a trusted Ethereum node; defaults to the node in the swarm's settings",
        default=None,
        parse=text,
        secret=True,
    )
    max_unpaid: int = setting(
        "stop requesting tasks when this many accepted tasks are waiting for a voucher",
        default=16,  # a new worker's claim budget, which the root's initial collateral covers
        parse=count(1, 100_000),
        unit="tasks",
    )
    ca_file: Path | None = setting("PEM file with CA certificates to trust for the root", default=None, parse=directory)
    site_ca_file: Path | None = setting(
        "PEM file with additional CA certificates to trust for sites", default=None, parse=directory
    )
    grace_s: float = setting(
        "time allowed for running tasks to finish after the first Ctrl-C",
        option="grace",
        default=8.0,
        parse=duration_s,
        unit="seconds",
    )
    want: bool = setting(
        "also request tasks that were not announced by gossip", default=True, parse=switch, hidden=True
    )
    metrics_bind: Bind | None = setting(
        "address to serve Prometheus metrics on, such as 127.0.0.1:9465", default=None, parse=parse_bind
    )
    log_level: str = setting("minimum log level", default="info", parse=choice("debug", "info", "warning", "error"))
    concurrency: int = setting(
        "maximum number of requests in flight across all sites",
        default=MAX_SLOTS,
        parse=count(1, MAX_SLOTS),
        unit="requests",
    )
    host_concurrency: int | None = setting(
        "maximum number of requests in flight per site, lowered while the site slows down; 16 unless --slots is set",
        default=None,
        parse=count(1, MAX_SLOTS),
        unit="requests",
    )
    keep_results: bool = setting(
        "keep a copy of accepted results, from which the root can recover lost ones", default=True, parse=switch
    )

    @property
    def fixed_slots(self) -> int | None:
        """The value of ``slots`` if it was set explicitly, otherwise None."""
        return None if isinstance(self.slots, _DefaultSlots) else self.slots
