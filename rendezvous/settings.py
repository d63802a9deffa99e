"""The root's settings."""

from __future__ import annotations

import contextlib
import ipaddress
import re
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal
from urllib.parse import urlsplit

import attrs

from rendezvous.ledger.policy.alarms import AlarmRules
from rendezvous.ledger.policy.budget import NEWCOMER_BUDGET
from rendezvous.ledger.policy.hours import parse_hours
from rendezvous.ledger.policy.order import TIER_SHARES
from rendezvous.ledger.policy.outputs import AllowedOutput, parse_allowed_output
from rendezvous.ledger.policy.recovery import RecoveryWaits
from swarm.errors import ConfigurationError
from swarm.system.net.bind import ALL_IPV4, ALL_IPV6, Bind, find_lan_address, parse_bind
from swarm.system.net.plain_http import PLAIN_HTTP_VARIABLE, allows_plain_http, secure_url, to_https
from swarm.system.net.urls import canonical, is_this_machine
from swarm.system.process.settings import (
    amount_wei,
    choice,
    count,
    directory,
    duration_s,
    limit_bytes,
    number,
    setting,
    switch,
    text,
)
from swarm.system.text.hours import Hours

if TYPE_CHECKING:
    from rendezvous.directory import ContractFile
    from swarm.wire import SignatureAgentForm

DEFAULT_DATA: Final = Path("~/.local/share/task-swarm/root").expanduser()
#: Must match ``swarm.wire.TierText``.
_TIER: Final = re.compile(r"[a-z][a-z0-9_-]{0,19}")
_ALARMS: Final = AlarmRules()

Admission = Literal["invite", "allowlist", "open"]
Finality = int | Literal["finalized"]
Mode = Literal["ask", "assign"]
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def _tier(value: str) -> tuple[str, float]:
    name, _, share = value.strip().partition("=")
    weight = number(0.001, 1_000_000.0)(share)
    if not _TIER.fullmatch(name):
        raise ValueError("a tier and its share, such as interactive=70")
    return name, weight


def _url(value: str) -> str:
    with contextlib.suppress(ValueError):  # a malformed IPv6 address or an out-of-range port
        parts = urlsplit(value.strip())
        if parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0:
            return value.strip()
    raise ValueError("a URL such as https://root.example or http://127.0.0.1:8545")


def _bucket_url(value: str) -> str:
    url = value.strip().rstrip("/")
    if not re.fullmatch(r"s3://[\w.-]+(/[^/?#]+)*", url):
        raise ValueError("an S3 location such as s3://bucket/prefix")
    return url


def _root_url(value: str) -> str:
    url = _url(value).rstrip("/")
    if "?" in url or "#" in url:
        raise ValueError("a URL without a query, such as https://root.example")
    return url


def _domain(value: str) -> str:
    url = _root_url(value)
    origin = url.removesuffix("/.well-known/http-message-signatures-directory")
    if not origin.startswith("https://") or canonical(origin) != f"{origin}/" or origin.count("/") != 2:
        raise ValueError("an HTTPS origin such as https://bots.example, or the URL of its key directory")
    return url


def _finality(value: str) -> Finality:
    if value.strip() == "finalized":
        return "finalized"
    if not (value.isascii() and value.isdigit() and int(value) <= 100_000):
        raise ValueError("a number of blocks, or finalized")
    return int(value)


def _network(value: str) -> Network:
    try:
        return ipaddress.ip_network(value.strip(), strict=False)
    except ValueError:
        raise ValueError("an IP address or a network such as 10.0.0.0/8") from None


def _name(value: str) -> str:
    name = text(value)
    if len(name) > 64 or not name.isprintable():
        raise ValueError("a name of up to 64 characters")
    return name


def _address(value: str) -> str:
    from swarm.eth.abi import is_address

    if not is_address(value.strip()):
        raise ValueError("an Ethereum address with an EIP-55 checksum")
    return value.strip()


#: Settings that have no effect without another.
_REQUIRES: Final = {
    "contract": "rpc",
    "public_rpc": "rpc",
    "chain_key": "rpc",
    "ipfs_auth_file": "ipfs",
    "alert_secret_file": "alert_webhook",
}


@attrs.frozen(kw_only=True)
class RootSettings:
    """The options of ``swarm-root run``."""

    data: Path = setting(
        "directory for keys, the ledger and results; the default follows XDG_DATA_HOME",
        default=DEFAULT_DATA,
        parse=directory,
        metavar="DIRECTORY",
        in_data_home=True,
    )
    bind: Bind = setting(
        "host and port of the API and dashboard; [::]:PORT accepts IPv4 and IPv6, and port 0 picks a free port",
        default=Bind(host="127.0.0.1", port=8765),
        parse=parse_bind,
        metavar="HOST:PORT",
    )
    public_url: str | None = setting(
        "URL at which workers and requesters reach the root", default=None, parse=_root_url
    )
    tls: bool | None = setting(
        "use the swarm's own certificate even on loopback, and let --share use global IPv6 addresses; "
        "beyond loopback, that certificate is the default",
        default=None,
        parse=switch,
    )
    tls_cert: Path | None = setting("PEM file with the TLS certificate chain", default=None, parse=directory)
    tls_key: Path | None = setting("PEM file with the TLS private key", default=None, parse=directory)
    trusted_proxy: tuple[Network, ...] = setting(
        "IP address or network of a proxy whose X-Forwarded-For header is trusted; can be repeated",
        parse=_network,
        metavar="IP|NETWORK",
        many=True,
    )
    name: str | None = setting("name of the swarm; defaults to the host name", default=None, parse=_name)
    admission: Admission | None = setting(
        "admission policy for workers; defaults to invite, which also admits the root's own user on its machine",
        default=None,
        parse=choice("invite", "allowlist", "open"),
    )
    allow: tuple[str, ...] = setting(
        "Ethereum address of a worker to accept with --admission allowlist; can be repeated",
        parse=_address,
        metavar="ADDRESS",
        many=True,
    )
    about: Path | None = setting(
        "plain text file that describes the project on the join page and the public status page",
        default=None,
        parse=directory,
        metavar="FILE",
    )
    public_status: bool = setting(
        "let anyone see the swarm's progress and its contributors at /status", default=False, parse=switch
    )
    ledger: str | None = setting(
        "database URL, such as postgresql://HOST/NAME; defaults to SQLite in the data directory",
        default=None,
        parse=text,
        metavar="URL",
    )
    host_rate: float = setting(
        "request rate limit per host, shared by all workers; 0 means no limit",
        default=1.0,
        parse=number(0.0, 100_000.0),
        unit="per second",
    )
    swarm_rate: float = setting(
        "request rate limit for the whole swarm; 0 means no limit",
        default=0.0,
        parse=number(0.0, 1_000_000.0),
        unit="per second",
    )
    region_hours: tuple[tuple[str, Hours], ...] = setting(
        "time zone and working hours for the workers in a region, such as eu=Europe/Berlin,08:00-22:00; "
        "other regions are unrestricted; can be repeated",
        parse=parse_hours,
        metavar="REGION=HOURS",
        many=True,
    )
    newcomer_budget: int = setting(
        "number of tasks that a worker may hold before its first accepted result; 0 disables budgets for all workers",
        default=NEWCOMER_BUDGET,
        parse=count(0, 10_000),
    )
    tier: tuple[tuple[str, float], ...] = setting(
        "a tier and its share of granted tasks, as NAME=SHARE; defaults to interactive=70 and bulk=30; can be repeated",
        parse=_tier,
        metavar="NAME=SHARE",
        many=True,
    )
    intake: tuple[str, ...] = setting(
        "Redis queue to import tasks from, such as redis://127.0.0.1:6379/0?queue=pages; can be repeated",
        parse=text,
        metavar="URL",
        many=True,
        secret=True,
    )
    mode: Mode = setting(
        "task distribution: with ask, workers claim tasks; with assign, the root pushes them to the least busy worker",
        default="ask",
        parse=choice("ask", "assign"),
    )
    pacing: str | None = setting(
        "Redis URL for sharing per-host rate limits with other swarms and crawlers, such as "
        "redis://127.0.0.1:6379/0; --host-rate sets the rate",
        default=None,
        parse=text,
        metavar="URL",
        secret=True,
    )
    first_lease: float = setting(
        "lease duration for a task kind until its run times have been measured",
        default=60.0,
        parse=duration_s,
        unit="seconds",
    )
    receipts: str = setting(
        "tasks that get signed receipts: only those with a reward, or all",
        default="paid",
        parse=choice("paid", "all"),
    )
    max_disk: int | None = setting(
        "disk space limit for stored results, such as 500GB; unlimited by default",
        default=None,
        parse=limit_bytes,
    )
    archive_after: float = setting(
        "time after which a finished task is compressed into an archive record; 0 disables archiving",
        default=30 * 86_400.0,
        parse=duration_s,
        unit="seconds",
    )
    retention: float = setting(
        "time after which a finished job and its results are deleted; 0 keeps them forever",
        default=0.0,
        parse=duration_s,
        unit="seconds",
    )
    drop_in_timeout: float = setting(
        "time after which a drop-in's job is closed if its program has gone; 0 leaves it open",
        default=86_400.0,
        parse=duration_s,
        unit="seconds",
    )
    drop_in_retention: float = setting(
        "time after which a drop-in's finished job is deleted; 0 leaves that to --retention",
        default=7 * 86_400.0,
        parse=duration_s,
        unit="seconds",
    )
    store: str | None = setting(
        "S3 location that stores results instead of the data directory, such as s3://bucket/prefix",
        default=None,
        parse=_bucket_url,
        metavar="URL",
    )
    ipfs: str | None = setting(
        "multiaddr of a Kubo RPC API that stores results instead of the data directory; results are public unless Kubo "
        "is closed (see docs/storage.md)",
        default=None,
        parse=text,
        metavar="MULTIADDR",
    )
    ipfs_auth_file: Path | None = setting(
        "file with the credential for --ipfs: bearer:TOKEN or basic:USER:PASSWORD", default=None, parse=directory
    )
    allow_private: bool = setting(
        "allow robots.txt requests and previews to access this machine and private networks",
        default=False,
        parse=switch,
    )
    allow_unresolved: bool = setting(
        "let robots.txt requests, logins and previews send host names that do not resolve locally to HTTPS_PROXY",
        default=False,
        parse=switch,
    )
    site_ca_file: Path | None = setting(
        "PEM file with additional CA certificates to trust for robots.txt and previews", default=None, parse=directory
    )
    contact: str | None = setting(
        "contact URL or email address for site owners, sent in the User-Agent header",
        default=None,
        parse=text,
        metavar="URL|MAIL",
    )
    signature_agent: str | None = setting(
        "sign requests with Web Bot Auth and publish the keys at this origin, such as "
        "https://bots.example; sites must be able to reach the root there",
        default=None,
        parse=_domain,
        metavar="URL",
    )
    signature_agent_form: SignatureAgentForm = setting(
        "format of the Signature-Agent header: dictionary follows the current Web Bot Auth draft, but "
        "some sites still require string",
        default="dictionary",
        parse=choice("dictionary", "string"),
    )
    p2p: bool = setting("run a libp2p peer for gossip and discovery", default=True, parse=switch)
    p2p_listen: tuple[str, ...] = setting(
        "multiaddr for the peer to listen on; can be repeated", parse=text, metavar="MULTIADDR", many=True
    )
    dht: bool = setting("discover peers through the DHT", default=True, parse=switch)
    mdns: bool = setting(
        "discover peers on the local network, unless listening only on loopback", default=True, parse=switch
    )
    psk: Path | None = setting(
        "file with the pre-shared key of a private network, in Kubo's swarm.key format; workers need the same key",
        default=None,
        parse=directory,
    )
    rpc: str | None = setting(
        "JSON-RPC URL of an Ethereum node; required for payments",
        default=None,
        parse=_url,
        metavar="URL",
        secret=True,
    )
    contract: str | None = setting(
        "address of the escrow contract; defaults to the one deployed from the data directory",
        default=None,
        parse=_address,
        metavar="ADDRESS",
    )
    public_rpc: str | None = setting(
        "JSON-RPC URL advertised to workers; defaults to --rpc if both the node and the root are on loopback",
        default=None,
        parse=_url,
        metavar="URL",
    )
    chain_key: Path | None = setting(
        "encrypted keystore of the payer key; defaults to wallet.json in the data directory",
        default=None,
        parse=directory,
    )
    passphrase_file: Path | None = setting(
        "file with the keystore's passphrase; if omitted, you are prompted", default=None, parse=directory
    )
    finality: Finality = setting(
        "number of later blocks, and of seconds, after which a transaction is final, or `finalized` to use the chain's "
        "own finality",
        default=12,
        parse=_finality,
        metavar="N|finalized",
        unit="blocks",
    )
    max_fee: float = setting(
        "maximum fee per unit of gas", default=100.0, parse=number(0.000_000_001, 1e6), metavar="GWEI", unit="gwei"
    )
    max_gas_per_transaction: int | None = setting(
        "pause sending while one transaction's gas could cost more than this; the default, 0.05eth, applies only to "
        "transactions whose gas costs more than their rewards",
        default=None,
        parse=amount_wei,
    )
    max_gas_per_day: int | None = setting(
        "pause sending while gas could cost more than this in 24 hours; the default, 0.1eth, applies only to "
        "transactions whose gas costs more than their rewards",
        default=None,
        parse=amount_wei,
    )
    rpc_interval: float = setting(
        "time between checks of the chain while no payment is pending; a check takes up to five RPC calls",
        default=60.0,
        parse=duration_s,
        unit="seconds",
    )
    alert_webhook: str | None = setting(
        "Slack, Discord or other webhook URL that is notified when an alert starts or ends",
        default=None,
        parse=_url,
        metavar="URL",
        secret=True,
    )
    alert_secret_file: Path | None = setting(
        "file with the secret that signs webhook requests (X-Swarm-Signature)", default=None, parse=directory
    )
    alert_success: float = setting(
        "alert if a worker's recent success rate falls below this fraction; 0 disables the alert",
        default=_ALARMS.success,
        parse=number(0.0, 1.0),
        metavar="FRACTION",
    )
    alert_queue_age: float = setting(
        "alert if the oldest ready task has waited this long; 0 disables the alert",
        default=_ALARMS.queue_age_s,
        parse=duration_s,
        unit="seconds",
    )
    alert_expiries: int = setting(
        "alert if this many leases or tasks expire within ten minutes; 0 disables the alert",
        default=_ALARMS.expiries,
        parse=count(0, 1_000_000),
    )
    alert_blocks: int = setting(
        "alert if a site blocks this many requests within ten minutes; 0 disables the alert",
        default=_ALARMS.blocks,
        parse=count(0, 1_000_000),
    )
    metrics_bind: Bind | None = setting(
        "also serve /metrics without authentication on this host and port, such as 127.0.0.1:9464",
        default=None,
        parse=parse_bind,
        metavar="HOST:PORT",
    )
    ready_file: Path | None = setting(
        "write the root's URL and join link to this JSON file once it is ready", default=None, parse=directory
    )
    allow_output: tuple[AllowedOutput, ...] = setting(
        "directory, s3://BUCKET/PREFIX or postgresql://USER@HOST/DATABASE to which schedules may write their results; "
        "{owner} stands for the requester's name; can be repeated",
        parse=parse_allowed_output,
        metavar="DIRECTORY|URL",
        many=True,
        secret=True,
    )
    trusted_worker: tuple[str, ...] = setting(
        "Ethereum address of a worker that may run private jobs and settle spot checks; can be repeated",
        parse=_address,
        metavar="ADDRESS",
        many=True,
    )
    log_level: str = setting("minimum log level", default="info", parse=choice("debug", "info", "warning", "error"))
    local: bool = setting(
        "run only while a program is connected to the socket on stdin", default=False, parse=switch, hidden=True
    )
    #: Not an option: only the program that starts the root can set it.
    recovery_waits: RecoveryWaits = attrs.field(factory=RecoveryWaits)
    #: Not an option: True for the root that a program runs for its own hosts.
    is_private: bool = False
    #: Set by ``with_sharing``: the root listens on all interfaces because of ``--share``.
    is_shared: bool = False
    #: Set by ``with_sharing``: ``public_url`` is this machine's address at start-up, which may change.
    follows_address: bool = False
    #: Set by ``claim_bind``: the hosts of the other IP version on which the API listens too.
    extra_hosts: tuple[str, ...] = ()

    @property
    def tier_shares(self) -> Mapping[str, float]:
        """The share of each tier."""
        return dict(self.tier) or TIER_SHARES

    @property
    def effective_admission(self) -> Admission:
        """The admission policy, with the default applied."""
        return self.admission or "invite"  # even on loopback, which a reverse proxy or tunnel may expose

    @property
    def is_self_certified(self) -> bool:
        """True if the root serves the certificate that the swarm's key signs."""
        if self.tls:
            return True
        if self.tls_cert is not None or allows_plain_http():
            return False
        has_plain_link = self.public_url is not None and secure_url(self.public_url) != self.public_url
        return has_plain_link or not self.bind.is_loopback

    @property
    def uses_tls(self) -> bool:
        """True if the root itself serves HTTPS."""
        return self.is_self_certified or self.tls_cert is not None

    @property
    def local_urls(self) -> frozenset[str]:
        """The URLs that lead to this root from its own machine."""
        binds = [self.bind]
        if self.bind.is_loopback or self.bind.is_wildcard:  # for HTTPS, and for workers that do not resolve the name
            binds.append(attrs.evolve(self.bind, host="localhost"))
        if self.bind.host in {ALL_IPV6, "localhost"} or {ALL_IPV6, "::1"} & set(self.extra_hosts):
            binds += [attrs.evolve(self.bind, host=host) for host in ("127.0.0.1", "::1")]
        urls = (self.url, *(bind.url(tls=tls) for bind in binds for tls in (False, self.uses_tls)))
        return frozenset(url for url in urls if is_this_machine(urlsplit(url).hostname or ""))

    @property
    def url(self) -> str:
        """The root's URL, as used in join links."""
        url = self.public_url or self.bind.url(tls=self.uses_tls)
        return to_https(url) if self.is_self_certified else url

    @property
    def local_url(self) -> str:
        """The URL for commands on the root's machine, which depends on neither a router nor a changing address."""
        if self.tls_cert is not None:  # the certificate is valid only for the public name
            return self.url
        if self.bind.is_loopback or self.bind.is_wildcard:
            return self.bind.url(tls=bool(self.tls))
        return self.bind.url(tls=self.uses_tls)

    @property
    def fixed_public_url(self) -> str | None:
        """The public URL, unless ``--share`` derived it from this machine's address."""
        return None if self.follows_address else self.public_url

    def url_at(self, host: str) -> str:
        """Return the root's URL at one of this machine's addresses."""
        return attrs.evolve(self.bind, host=host).url(tls=self.uses_tls)

    @property
    def listens_on_global_ipv6(self) -> bool:
        """True if the root listens on all IPv6 addresses. No NAT shields these, so ``--share`` alone omits them."""
        return self.bind.host == ALL_IPV6 or (self.is_shared and bool(self.tls or self.tls_cert))

    @property
    def shares_unique_local_ipv6(self) -> bool:
        """True if the root listens on each IPv6 address that cannot be reached from the internet, and on no other."""
        return self.is_shared and not self.listens_on_global_ipv6

    @property
    def lacks_public_url(self) -> bool:
        """True if join links contain a loopback URL although the root accepts remote connections."""
        return not self.bind.is_loopback and is_this_machine(urlsplit(self.url).hostname or "")

    def with_sharing(self) -> RootSettings:
        """Return settings with which other machines on the local network can reach the root.

        Raises:
            ConfigurationError: The URL cannot be determined.
        """
        bind = attrs.evolve(self.bind, host=ALL_IPV4) if self.bind.is_loopback else self.bind
        shared = attrs.evolve(self, bind=bind, is_shared=bind.is_wildcard)
        if self.public_url is not None or not bind.is_wildcard:
            return shared
        if bind.port == 0:
            raise ConfigurationError("--share needs a fixed port", hint="omit --bind, or give it a port other than 0")
        address = find_lan_address(global_ipv6=shared.listens_on_global_ipv6)
        return attrs.evolve(shared, public_url=shared.url_at(address), follows_address=True)

    def with_contract(self, deployed: ContractFile | None) -> RootSettings:
        """Return settings that use the deployed contract, unless ``contract`` is already set."""
        return self if deployed is None or self.contract is not None else attrs.evolve(self, contract=deployed.contract)

    @property
    def advertised_rpc(self) -> str | None:
        """The JSON-RPC URL advertised to workers. It never defaults to a URL that might contain a secret."""
        is_local = self.bind.is_loopback and is_this_machine(urlsplit(self.url).hostname or "")
        if self.public_rpc is not None or self.rpc is None or not is_local:
            return self.public_rpc
        parts = urlsplit(self.rpc)
        local = Bind(host=parts.hostname or "", port=parts.port or 0).is_loopback
        plain = not (parts.username or parts.password or parts.path.strip("/") or parts.query)
        return self.rpc if local and plain else None

    def _check_tls(self) -> None:
        if self.tls and (self.tls_cert or self.tls_key):
            raise ConfigurationError(
                "--tls cannot be used with --tls-cert or --tls-key", hint="omit --tls to serve your own certificate"
            )
        if self.is_self_certified and not self.tls and (self.tls is False or self.trusted_proxy):
            option = "--trusted-proxy" if self.trusted_proxy else "--tls off"
            raise ConfigurationError(
                f"{option} needs plain HTTP, which is off beyond loopback",
                hint=f"if you trust the network, first run: export {PLAIN_HTTP_VARIABLE}=on",
            )
        if (self.tls_cert is None) != (self.tls_key is None):
            raise ConfigurationError("--tls-cert and --tls-key must be used together", hint="set both or neither")

    def check(self) -> None:
        """Check that the settings are consistent.

        Raises:
            ConfigurationError: Settings conflict or are incomplete.
        """
        self._check_tls()
        if self.allow and self.effective_admission != "allowlist":
            raise ConfigurationError(
                f"--allow has no effect with --admission {self.effective_admission}", hint="add --admission allowlist"
            )
        for dependent, required in _REQUIRES.items():
            if getattr(self, dependent) is not None and getattr(self, required) is None:
                first, second = (f"--{name.replace('_', '-')}" for name in (dependent, required))
                raise ConfigurationError(f"{first} has no effect without {second}", hint="set both or neither")
        if self.first_lease <= 0:
            raise ConfigurationError("--first-lease must be greater than 0", hint="the default is 60 seconds")
