"""Checks that a root is reachable, authentic and ready.

Apart from the root, only endpoints in its settings are contacted: its other URLs, its peer port and its Ethereum node.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Iterator, Mapping
from email.utils import parsedate_to_datetime
from itertools import islice
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import httpx

from swarm import __version__
from swarm.cli.doctor.finding import Finding, from_error, ok, warning, wrong
from swarm.client.address import add_key_id
from swarm.client.http import ApiHttp
from swarm.client.peer_access import PeerAccess, probe_peer, probe_websockets
from swarm.errors import ApiError, ApiUnreachable, MalformedInput, SwarmError, UntrustedSettings
from swarm.eth.amounts import format_eth
from swarm.eth.chain_reader import open_chain_reader
from swarm.model import RefusalCode
from swarm.protocol.readiness import LEDGER_TIME_HEADER
from swarm.protocol.signing import verify_settings
from swarm.protocol.versions import is_later
from swarm.system.net.causes import Cause, Diagnosis
from swarm.system.net.diagnosis import diagnose, diagnose_error, find_scope
from swarm.system.net.error_text import is_untrusted
from swarm.system.net.interfaces import Scope
from swarm.system.net.proxy import find_proxy
from swarm.system.net.urls import is_same, is_this_machine
from swarm.system.text.durations import age
from swarm.system.text.shell import quote
from swarm.wire import EthereumSettings, Settings

REQUEST_TIMEOUT_S: Final = 5.0
#: Signed requests and certificates tolerate at least this much clock difference.
MAX_CLOCK_SKEW_S: Final = 30.0
#: A certificate this close to expiry is overdue: Let's Encrypt renews with 30 days left.
EXPIRY_WARNING_S: Final = 14 * 86_400.0
#: The limit on additional root URLs to try.
MAX_ENDPOINTS: Final = 4

_READ_LOG: Final = "see the root's log, and the ledger options in swarm-root run --help"
_UNKNOWN_ISSUER: Final = (
    "if the root runs with --share, add #KEYID to its URL; otherwise, ask the operator to renew the certificate, "
    "or trust a private CA with swarm-worker --ca-file"
)
_WRONG_KEY: Final = "another server or a proxy may be at this address; ask the operator for the current URL and key ID"


def check_connectivity(
    url: str, *, key_id: str | None = None, proxies: bool = True, ca_file: Path | None = None
) -> Iterator[Finding]:
    """Check a root without an API key.

    Args:
        url: The root's URL, with its ``#KEYID`` if it has its own certificate.
        key_id: The ID of the swarm's signing key, if known.
        proxies: Use the environment's proxy settings.
        ca_file: Additional CA certificates to trust.
    """
    with ApiHttp(url, None, timeout_s=REQUEST_TIMEOUT_S, proxies=proxies, ca_file=ca_file) as api:
        url = api.url
        started_at = time.monotonic()
        try:
            with api.stream("GET", "/settings") as response:
                expires_at = _certificate_expiry(response)
                settings, key_id = verify_settings(response.read(), key_id=key_id)
        except ApiUnreachable as exc:
            yield _diagnose_unreachable(api, exc)
            return
        except (ApiError, MalformedInput) as exc:
            yield wrong("door", f"{url} is not a swarm root: {exc}", "check the URL")
            return
        except UntrustedSettings as exc:
            yield from_error("door", exc)
            return
        took_ms = 1000 * (time.monotonic() - started_at)
        yield ok("door", f"{url} responded in {took_ms:.0f} ms (swarm {settings.swarm.name})")
        if api.key_id is not None:
            yield ok("tls", f"the certificate is signed by the swarm key {api.key_id}")
        elif expires_at is not None:
            yield _check_certificate(expires_at - time.time())
        yield _check_version(settings.swarm.versions)
        yield from _check_ready(api)
        websockets_pass = probe_websockets(api, settings.peer)
    if websockets_pass is False:
        dropped = Cause.WEBSOCKETS_DROPPED.describe()
        yield warning("websocket", dropped.explanation, dropped.next_step)
    yield from _check_admission(url, settings)
    scope = find_scope(url)
    # A URL that is more private than the one in use leads to some other machine from here.
    others = (other for other in settings.swarm.doors if not is_same(other, url) and find_scope(other) >= scope)
    certificate_key = key_id if settings.swarm.self_certified else None
    for other in islice(others, MAX_ENDPOINTS):
        yield _check_public_url(other, settings, ca_file, key_id=certificate_key, is_nearby=scope < Scope.PUBLIC)
    if settings.peer is not None:
        yield _check_peer(probe_peer(url, settings.peer, websockets_pass=websockets_pass))
    if settings.ethereum is not None and settings.ethereum.rpc is not None:
        yield _check_chain(settings.ethereum, settings.ethereum.rpc)


def _diagnose_unreachable(api: ApiHttp, error: ApiUnreachable) -> Finding:
    """Determine whether DNS, TLS or the connection failed."""
    if is_untrusted(error):
        return wrong("tls", str(error), _UNKNOWN_ISSUER if api.key_id is None else _WRONG_KEY)
    diagnosis = diagnose_error(api.url, error)
    if diagnosis is None:
        return from_error("door", error)
    check = "dns" if diagnosis.cause in {Cause.UNKNOWN_NAME, Cause.NO_DNS} else "door"
    return wrong(check, f"{error}; {diagnosis.explanation}", diagnosis.next_step)


def _certificate_expiry(response: httpx.Response) -> float | None:
    """Return the Unix time at which the server's certificate expires, or None without TLS."""
    stream = response.extensions.get("network_stream")
    tls = stream.get_extra_info("ssl_object") if stream is not None else None
    certificate = tls.getpeercert() if tls is not None else None
    return ssl.cert_time_to_seconds(str(certificate["notAfter"])) if certificate else None


def _check_certificate(left_s: float) -> Finding:
    if left_s > EXPIRY_WARNING_S:
        return ok("tls", f"the certificate is valid for {age(left_s)}")
    return warning("tls", f"the certificate expires in {age(left_s)}", "renew the root's certificate")


def _check_version(versions: Mapping[str, str]) -> Finding:
    root_version = versions.get("root", "an unknown version")
    message = f"the root runs {root_version}, this machine {__version__}"
    if is_later(__version__, root_version):
        return wrong("version", message, "ask the operator to upgrade the root")
    if is_later(versions.get("protocol", ""), __version__):
        return wrong("version", message, "upgrade this machine, because the root no longer admits its version")
    return ok("version", message)


def _check_admission(url: str, settings: Settings) -> Iterator[Finding]:
    """Warn if other machines can reach a root that admits any worker."""
    public = [
        candidate
        for candidate in (url, *settings.swarm.doors)
        if not is_this_machine(urlsplit(candidate).hostname or "")
    ]
    if public and settings.swarm.admission == "open":
        yield warning(
            "admission",
            f"anyone who can reach {public[0]} can join as a worker and receive the cookies and headers of jobs",
            "restart the root with --admission invite",
        )


def _check_ready(api: ApiHttp) -> Iterator[Finding]:
    """Check readiness, and compare clocks using the response's ``Date``, which is never cached."""
    try:
        with api.stream("GET", "/readyz") as response:
            date = response.headers.get("Date")
            ledger_time = response.headers.get(LEDGER_TIME_HEADER, "")
        yield ok("ledger", "the root is ready")
    except ApiError as exc:
        if exc.code == RefusalCode.SHUTTING_DOWN:
            yield wrong("ledger", str(exc), "wait for the root to restart")
        else:
            yield wrong("ledger", f"the root is not ready: {exc}", _READ_LOG)
        return
    except ApiUnreachable as exc:
        yield from_error("ledger", exc)
        return
    if date is not None:
        yield _check_clock(date, ledger_time)


def _check_clock(date: str, ledger_time: str) -> Finding:
    try:
        ahead_s = time.time() - parsedate_to_datetime(date).timestamp()
    except ValueError:
        return warning("clock", "the root's Date header is invalid", "compare the clocks manually with: date")
    if abs(ahead_s) <= MAX_CLOCK_SKEW_S:
        return _check_ledger_time(ledger_time)
    direction = "ahead of" if ahead_s > 0 else "behind"
    message = f"this machine's clock is {age(abs(ahead_s))} {direction} the root's"
    return wrong("clock", message, "enable NTP on the machine with the wrong time: timedatectl set-ntp true")


def _check_ledger_time(header: str) -> Finding:
    """Compare ledger time with this machine's clock. A proxy may have removed the header."""
    if not header.isdecimal():
        return ok("clock", "in sync with the root")
    ahead_s = float(header) - time.time()
    if abs(ahead_s) <= MAX_CLOCK_SKEW_S:
        return ok("clock", "in sync with the root and its ledger")
    direction = "ahead of" if ahead_s > 0 else "behind"
    message = f"the ledger's time is {age(abs(ahead_s))} {direction} this machine's clock"
    return wrong("clock", message, "enable NTP on the machine that stores the ledger: timedatectl set-ntp true")


def _check_public_url(
    url: str, settings: Settings, ca_file: Path | None, *, key_id: str | None, is_nearby: bool
) -> Finding:
    """Check that another URL in the swarm's settings is reachable, as it must be for workers.

    ``is_nearby`` means that this machine is in the root's network.
    """
    address = add_key_id(url, key_id)
    diagnosis = diagnose(url) if find_proxy(url) is None else None
    if diagnosis is not None:
        return _explain_public_url(address, diagnosis, is_nearby=is_nearby)
    try:
        with ApiHttp(address, None, timeout_s=REQUEST_TIMEOUT_S, ca_file=ca_file) as api:
            remote, _ = verify_settings(api.send("GET", "/settings"), key_id=None)
            websockets_pass = probe_websockets(api, remote.peer)
    except SwarmError as exc:
        return wrong(
            "public door",
            f"{url} is listed in the swarm's settings, but is unusable from this machine: {exc}",
            "workers connect to this URL; make it reachable, or change swarm-root run --public-url",
        )
    if remote.swarm.network_id != settings.swarm.network_id:
        message = f"{url} is listed in the swarm's settings, but belongs to another swarm, {remote.swarm.name}"
        return wrong("public door", message, "pass the correct --public-url to swarm-root run")
    if websockets_pass is False:
        access = None if remote.peer is None else probe_peer(url, remote.peer, websockets_pass=False)
        problem = (access and access.find_obstacle()) or Cause.WEBSOCKETS_DROPPED.describe()
        return warning("public door", f"{url} is reachable, but {problem.explanation}", problem.next_step)
    return ok("public door", f"{url} is also reachable")


def _explain_public_url(url: str, diagnosis: Diagnosis, *, is_nearby: bool) -> Finding:
    """Report an unreachable URL. It is only a warning if it may work from other networks."""
    if is_nearby and diagnosis.may_be_nat_loopback:
        message = (
            f"{url} is unreachable from the root's own network, but {Cause.NO_NAT_LOOPBACK.describe().explanation}"
        )
        return warning("public door", message, f"test it from another network: swarm doctor --url {quote(url)}")
    if diagnosis.cause in {Cause.NO_IPV4, Cause.NO_IPV6}:  # this machine has reached the root at another URL
        return ok("public door", f"{url} was not checked: {diagnosis.explanation}")
    message = f"{url} is listed in the swarm's settings, but {diagnosis.explanation}"
    return wrong("public door", message, f"{diagnosis.next_step}; if the URL is wrong, change the root's --public-url")


def _check_peer(access: PeerAccess) -> Finding:
    """Check that workers can reach the root's peer, on its own port or through a WebSocket."""
    needs = " to workers with the network's --psk" if access.peer.closed else ""
    if access.open_port is not None:
        return ok("peer port", f"{access.open_port} is open: gossip is available{needs}")
    obstacle = access.find_obstacle()
    if obstacle is None:
        untested = "" if access.websockets_pass else ", which could not be tested from here"
        return ok("peer port", f"not needed: gossip is available{needs} through a WebSocket on the API port{untested}")
    ports = ", ".join(f"{endpoint}: {state.value}" for endpoint, state in access.ports.items())
    message = f"no gossip: {obstacle.explanation} ({ports or 'it has only loopback or private addresses'})"
    return warning("peer port", message, f"{obstacle.next_step}; until then, workers get tasks through the API")


def _check_chain(ethereum: EthereumSettings, rpc: str) -> Finding:
    """Check that the Ethereum node responds, is on the right chain, and that the payer has ether for gas."""
    try:
        with open_chain_reader(rpc) as node:
            node.check_chain(ethereum.chain_id)
            left_wei = node.ether(ethereum.payer) if ethereum.payer is not None else None
    except SwarmError as exc:
        return wrong(
            "chain", str(exc), "check that the node is running; the operator sets it with swarm-root run --rpc"
        )
    if left_wei == 0:
        return wrong(
            "chain", f"{ethereum.payer} has no ether for gas", "the operator must fund it; see swarm-root wallet"
        )
    money = f"; {format_eth(left_wei)} for gas" if left_wei is not None else ""
    return ok("chain", f"{node.display_url} is on chain {ethereum.chain_id}{money}")
