"""What an operator may set of a root; each setting is declared here and nowhere else."""

from __future__ import annotations

import contextlib
import ipaddress
import re
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal
from urllib.parse import urlsplit

import attrs

from rendezvous.policy.alarms import AlarmRules
from rendezvous.policy.budget import NEWCOMER_BUDGET
from rendezvous.policy.hours import Hours, parse_hours
from rendezvous.policy.order import TIER_SHARES
from swarm.errors import ConfigurationError
from swarm.net.bind import Bind, parse_bind
from swarm.settings import bytes_size, choice, count, directory, duration_s, number, setting, switch, text
from swarm.urls.canonical import canonical, is_this_machine

if TYPE_CHECKING:
    from rendezvous.directory import ContractFile
    from swarm.wire import SignatureAgentForm

DEFAULT_DATA: Final = Path("~/.local/share/task-swarm/root").expanduser()
#: As ``swarm.wire.TierText``.
_TIER: Final = re.compile(r"[a-z][a-z0-9_-]{0,19}")
_ALARMS: Final = AlarmRules()

Admission = Literal["invite", "allowlist", "open"]
Finality = int | Literal["finalized"]
Mode = Literal["ask", "assign"]
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def _tier(given: str) -> tuple[str, float]:
    name, _, share = given.strip().partition("=")
    parts = number(0.001, 1_000_000.0)(share)
    if not _TIER.fullmatch(name):
        raise ValueError("a tier and its share, such as interactive=70")
    return name, parts


def _url(given: str) -> str:
    with contextlib.suppress(ValueError):  # half an IPv6 address, a port beyond 65535
        parts = urlsplit(given.strip())
        if parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0:
            return given.strip()
    raise ValueError("a URL such as https://root.example or http://127.0.0.1:8545")


def _door_url(given: str) -> str:
    url = _url(given).rstrip("/")
    if "?" in url or "#" in url:
        raise ValueError("a URL without a query, such as https://root.example")
    return url


def _domain(given: str) -> str:
    url = _door_url(given)
    if not url.startswith("https://") or canonical(url) != f"{url}/":
        raise ValueError("a domain as sites reach it by https, such as https://bots.example")
    return url


def _finality(given: str) -> Finality:
    if given.strip() == "finalized":
        return "finalized"
    if not (given.isascii() and given.isdigit() and int(given) <= 100_000):
        raise ValueError("a number of blocks, or finalized")
    return int(given)


def _network(given: str) -> Network:
    try:
        return ipaddress.ip_network(given.strip(), strict=False)
    except ValueError:
        raise ValueError("an address or a network such as 10.0.0.0/8") from None


def _name(given: str) -> str:
    name = text(given)
    if len(name) > 64 or not name.isprintable():
        raise ValueError("a name of up to 64 characters")
    return name


def _address(given: str) -> str:
    from swarm.protocol.signing import is_address

    if not is_address(given.strip()):
        raise ValueError("an Ethereum address with its EIP-55 checksum")
    return given.strip()


#: Settings that have no effect without another.
_NEEDS: Final = {
    "contract": "rpc",
    "public_rpc": "rpc",
    "chain_key": "rpc",
    "alert_secret_file": "alert_webhook",
}


@attrs.frozen(kw_only=True)
class RootSettings:
    """A root."""

    data: Path = setting(
        "the root's data directory: keys, ledger, blocks; below XDG_DATA_HOME where that is set",
        default=DEFAULT_DATA,
        parse=directory,
        in_data_home=True,
    )
    bind: Bind = setting(
        "where the door listens; port 0 is a free one", default=Bind(host="127.0.0.1", port=8765), parse=parse_bind
    )
    public_url: str | None = setting(
        "the URL that workers and requesters reach the door at", default=None, parse=_door_url
    )
    tls_cert: Path | None = setting("the door's certificate chain, PEM", default=None, parse=directory)
    tls_key: Path | None = setting("the certificate's key, PEM", default=None, parse=directory)
    trusted_proxy: tuple[Network, ...] = setting(
        "a proxy whose X-Forwarded-For is trusted; may be given several times", parse=_network, many=True
    )
    name: str | None = setting("what the swarm is called", default=None, parse=_name)
    admission: Admission | None = setting(
        "who may enrol; by default invite, or open on a loopback --bind without --public-url and --trusted-proxy",
        default=None,
        parse=choice("invite", "allowlist", "open"),
    )
    allow: tuple[str, ...] = setting(
        "an address that may enrol with --admission allowlist; may be given several times", parse=_address, many=True
    )
    ledger: str | None = setting(
        "the ledger's database, such as postgresql://HOST/NAME; by default SQLite in the data directory",
        default=None,
        parse=text,
    )
    host_rate: float = setting(
        "requests a second that the swarm makes to one host; 0 is no limit",
        default=1.0,
        parse=number(0.0, 100_000.0),
        unit="a second",
    )
    swarm_rate: float = setting(
        "requests a second that the whole swarm makes; 0 is no limit",
        default=0.0,
        parse=number(0.0, 1_000_000.0),
        unit="a second",
    )
    region_hours: tuple[tuple[str, Hours], ...] = setting(
        "a region, its time zone and the hours at which its workers work, such as eu=Europe/Berlin,08:00-22:00; may "
        "be given several times; others work at any time",
        parse=parse_hours,
        many=True,
    )
    newcomer_budget: int = setting(
        "how many tasks a worker may hold before any of its work was accepted; 0 is no limit, ever",
        default=NEWCOMER_BUDGET,
        parse=count(0, 10_000),
    )
    tier: tuple[tuple[str, float], ...] = setting(
        "a tier of work and its share of the grants, such as interactive=70; may be given several times; by default "
        "interactive=70 and bulk=30",
        parse=_tier,
        many=True,
    )
    intake: tuple[str, ...] = setting(
        "a Redis queue that is drained into the ledger, such as redis://127.0.0.1:6379/0?queue=pages; may be given "
        "several times",
        parse=text,
        many=True,
        secret=True,
    )
    mode: Mode = setting(
        "ask: workers ask for tasks; assign: the root pushes them over the session to whoever has least to do",
        default="ask",
        parse=choice("ask", "assign"),
    )
    pacing: str | None = setting(
        "a Redis with the buckets of hosts that other swarms and crawlers take from too, such as "
        "redis://127.0.0.1:6379/0; --host-rate gives their pace",
        default=None,
        parse=text,
        secret=True,
    )
    first_lease: float = setting(
        "the lease of a kind that has no samples yet", default=60.0, parse=duration_s, unit="seconds"
    )
    receipts: str = setting(
        "whose completions are signed, for a receipt: of tasks with a reward, or of all",
        default="paid",
        parse=choice("paid", "all"),
    )
    max_disk: int | None = setting(
        "the most that stored blocks may take, such as 500GB; by default there is no limit",
        default=None,
        parse=bytes_size,
    )
    archive_after: float = setting(
        "so long after its end a task is kept as one compressed record; 0 is never",
        default=30 * 86_400.0,
        parse=duration_s,
        unit="seconds",
    )
    ipfs: str | None = setting(
        "the multiaddr of a Kubo RPC that keeps the blocks; by default the data directory does",
        default=None,
        parse=text,
    )
    allow_private: bool = setting(
        "let the root read robots.txt on this machine and its networks", default=False, parse=switch
    )
    site_ca_file: Path | None = setting(
        "additional CA certificates to trust for robots.txt and previews, a PEM file", default=None, parse=directory
    )
    contact: str | None = setting(
        "a URL or e-mail address for owners of sites, sent in the User-Agent", default=None, parse=text
    )
    signature_agent: str | None = setting(
        "sign requests to sites, so that they can tell who asks, and publish the keys; at this domain, such as "
        "https://bots.example, sites must reach the door",
        default=None,
        parse=_domain,
    )
    signature_agent_form: SignatureAgentForm = setting(
        "how requests name that domain: as today's draft of Web Bot Auth has it, or as a bare string, which some sites "
        "still ask for",
        default="dictionary",
        parse=choice("dictionary", "string"),
    )
    p2p: bool = setting("run a libp2p peer: gossip, discovery", default=True, parse=switch)
    p2p_listen: tuple[str, ...] = setting(
        "a multiaddr that the peer listens on; may be given several times", parse=text, many=True
    )
    dht: bool = setting("meet peers by the DHT", default=True, parse=switch)
    mdns: bool = setting("meet peers by mDNS, unless only this machine reaches ours", default=True, parse=switch)
    psk: Path | None = setting(
        "the file with the pre-shared key of a closed network, as Kubo's swarm.key; workers need it too",
        default=None,
        parse=directory,
    )
    rpc: str | None = setting(
        "the JSON-RPC of an Ethereum node: rewards are funded and paid; without it there are none",
        default=None,
        parse=_url,
        secret=True,
    )
    contract: str | None = setting(
        "the address of the escrow contract; by default the one that was deployed from the data directory",
        default=None,
        parse=_address,
    )
    public_rpc: str | None = setting(
        "the JSON-RPC that workers are told to look at the chain by; by default --rpc where both it and the door are "
        "on this machine only",
        default=None,
        parse=_url,
    )
    chain_key: Path | None = setting(
        "the encrypted keystore of the key that pays; by default wallet.json in the data directory",
        default=None,
        parse=directory,
    )
    passphrase_file: Path | None = setting(
        "the file of its passphrase; without it the terminal is asked", default=None, parse=directory
    )
    finality: Finality = setting(
        "a transaction is final with so many blocks on top of its own, or, with the word `finalized`, once the chain "
        "calls its block that",
        default=12,
        parse=_finality,
        unit="blocks",
    )
    max_fee: float = setting(
        "the most that is offered for a unit of gas", default=100.0, parse=number(0.000_000_001, 1e6), unit="gwei"
    )
    alert_webhook: str | None = setting(
        "POST each alert that begins or ends to this URL, as JSON", default=None, parse=_url, secret=True
    )
    alert_secret_file: Path | None = setting(
        "the file of a secret that signs what is posted (X-Swarm-Signature)", default=None, parse=directory
    )
    alert_success: float = setting(
        "alert when less than this share of a worker's last attempts succeeded; 0 is never",
        default=_ALARMS.success,
        parse=number(0.0, 1.0),
    )
    alert_queue_age: float = setting(
        "alert when the oldest ready task has waited for so long; 0 is never",
        default=_ALARMS.queue_age_s,
        parse=duration_s,
        unit="seconds",
    )
    alert_expiries: int = setting(
        "alert when so many leases, or tasks, ran out within ten minutes; 0 is never",
        default=_ALARMS.expiries,
        parse=count(0, 1_000_000),
    )
    alert_blocks: int = setting(
        "alert when a site blocked so many requests within ten minutes; 0 is never",
        default=_ALARMS.blocks,
        parse=count(0, 1_000_000),
    )
    metrics_bind: Bind | None = setting(
        "serve /metrics there too, without a key, such as 127.0.0.1:9464", default=None, parse=parse_bind
    )
    ready_file: Path | None = setting(
        "write where the door is to this file once it serves", default=None, parse=directory
    )
    log_level: str = setting(
        "the lowest level that is logged", default="info", parse=choice("debug", "info", "warning", "error")
    )

    @property
    def tier_shares(self) -> Mapping[str, float]:
        """The share of each tier."""
        return dict(self.tier) or TIER_SHARES

    @property
    def _is_local_only(self) -> bool:
        """Whether only this machine can reach the API. A reverse proxy exposes even a loopback address."""
        return self.bind.is_loopback and self.public_url is None and not self.trusted_proxy

    @property
    def effective_admission(self) -> Admission:
        """Who may enrol."""
        return self.admission or ("open" if self._is_local_only else "invite")

    @property
    def url(self) -> str:
        """The URL that join links name."""
        return self.public_url or self.bind.url(tls=self.tls_cert is not None)

    @property
    def link_is_for_here_alone(self) -> bool:
        """Whether join links name this machine's loopback, though the door listens to other machines."""
        return not self.bind.is_loopback and is_this_machine(urlsplit(self.url).hostname or "")

    def with_contract(self, deployed: ContractFile | None) -> RootSettings:
        """The settings with the contract that was deployed from the data directory, unless another was given."""
        return self if deployed is None or self.contract is not None else attrs.evolve(self, contract=deployed.contract)

    @property
    def told_rpc(self) -> str | None:
        """The JSON-RPC that workers are told; never one with a secret in it that the operator didn't choose to tell."""
        if self.public_rpc is not None or self.rpc is None or not self.bind.is_loopback:
            return self.public_rpc
        parts = urlsplit(self.rpc)
        local = Bind(host=parts.hostname or "", port=parts.port or 0).is_loopback
        plain = not (parts.username or parts.password or parts.path.strip("/") or parts.query)
        return self.rpc if local and plain else None

    def check(self) -> None:
        """Refuse settings that contradict each other.

        Raises:
            ConfigurationError: with what to do.
        """
        if (self.tls_cert is None) != (self.tls_key is None):
            raise ConfigurationError("--tls-cert and --tls-key go together", hint="give both, or neither")
        if self.allow and self.effective_admission != "allowlist":
            raise ConfigurationError(
                f"--allow has no effect with --admission {self.effective_admission}", hint="add --admission allowlist"
            )
        for one, other in _NEEDS.items():
            if getattr(self, one) is not None and getattr(self, other) is None:
                first, second = (f"--{name.replace('_', '-')}" for name in (one, other))
                raise ConfigurationError(f"{first} has no effect without {second}", hint="give both, or neither")
        if self.first_lease <= 0:
            raise ConfigurationError("--first-lease must be above 0", hint="60 is the default")
