"""Can a door be reached from here, is it the one that it should be, and can it take work?

Beside the door only what its settings name is asked: the swarm's other doors, the root's peer, the node of its chain.
"""

from __future__ import annotations

import errno
import os
import socket
import ssl
import time
from collections.abc import Iterator
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import httpx

from swarm import __version__
from swarm.api.http import DoorHttp
from swarm.doctor.finding import Finding, of_fault, ok, warning, wrong
from swarm.durations import age
from swarm.errors import DoorRefused, DoorUnreachable, MalformedInput, SwarmError, UntrustedSettings
from swarm.eth.amounts import show_wei
from swarm.eth.chain_reader import open_chain_reader
from swarm.model import RefusalCode
from swarm.net.error_text import is_untrusted, reason_of
from swarm.protocol.signing import verify_settings
from swarm.storage.ipfs import rpc_url
from swarm.urls.canonical import is_same, is_this_machine
from swarm.wire import EthereumSettings, PeerSettings, Settings

__all__ = ["ANSWER_S", "check_door"]

#: How long one answer may take.
ANSWER_S: Final = 5.0
#: How long a connection may take.
CONNECT_S: Final = 2.0
#: Clocks may differ by this much, seconds: signed requests and certificates are good for longer.
CLOCK_SKEW_S: Final = 30.0
#: A certificate that ends within this should have been renewed by now: Let's Encrypt's are at 30 days.
RENEWED_S: Final = 14 * 86_400.0
#: Other doors, and addresses of the root's peer, that are asked at most.
MAX_DOORS: Final = 4

_READ_LOG: Final = "the root's log says more; swarm-root run --help has the options of its ledger"


def check_door(
    url: str, *, key_id: str | None = None, proxies: bool = True, ca_file: Path | None = None
) -> Iterator[Finding]:
    """Look at a door as somebody without a key.

    Args:
        url: where it is.
        key_id: the swarm's key, where it is known.
        proxies: whether those of the environment are used.
        ca_file: certificates to trust it by, beside the usual.
    """
    with DoorHttp(url, None, timeout_s=ANSWER_S, proxies=proxies, ca_file=ca_file) as door:
        began = time.monotonic()
        try:
            with door.stream("GET", "/settings") as answer:
                expires_at = _certificate_ends(answer)
                settings, _ = verify_settings(answer.read(), key_id=key_id)
        except DoorUnreachable as fault:
            yield _unreachable(url, fault)
            return
        except (DoorRefused, MalformedInput) as strange:
            yield wrong("door", f"{url} isn't a swarm's door: {strange}", "is the address right?")
            return
        except UntrustedSettings as impostor:
            yield of_fault("door", impostor)
            return
        took_ms = 1000 * (time.monotonic() - began)
        yield ok("door", f"{url} answers in {took_ms:.0f} ms: the swarm {settings.swarm.name}")
        if expires_at is not None:
            yield _check_certificate(expires_at - time.time())
        yield _check_version(settings.swarm.versions.get("root", ""))
        yield from _check_ready(door)
    yield from _check_admission(url, settings)
    others = [one for one in settings.swarm.doors if not is_same(one, url)]
    for other in others[:MAX_DOORS]:
        yield _check_other(other, settings, ca_file)
    if settings.peer is not None:
        yield from _check_peer(settings.peer, is_here=is_this_machine(urlsplit(url).hostname or ""))
    if settings.ethereum is not None and settings.ethereum.rpc is not None:
        yield _check_chain(settings.ethereum, settings.ethereum.rpc)


def _unreachable(url: str, fault: DoorUnreachable) -> Finding:
    """Say which part of the way is broken."""
    host = urlsplit(url).hostname or ""
    try:
        socket.getaddrinfo(host, None)
    except OSError as unknown:
        said = f"{host} has no address: {unknown.strerror}"
        return wrong("dns", said, f"is the name right? getent hosts {host} asks this machine's resolver")
    if is_untrusted(fault):
        return wrong("tls", str(fault), "its operator renews the certificate; a worker trusts one's own by --ca-file")
    if is_this_machine(host):
        is_off = fault.reason == os.strerror(errno.ECONNREFUSED)
        step = "start it: swarm-root run" if is_off else "its log says what it is at; end it and start it again"
        return wrong("door", str(fault), step)
    return wrong("door", str(fault), fault.hint or "is a root running there, and does a firewall let its port pass?")


def _certificate_ends(answer: httpx.Response) -> float | None:
    """When the door's certificate ends, Unix seconds; None where it has none."""
    stream = answer.extensions.get("network_stream")
    tls = stream.get_extra_info("ssl_object") if stream is not None else None
    certificate = tls.getpeercert() if tls is not None else None
    return ssl.cert_time_to_seconds(str(certificate["notAfter"])) if certificate else None


def _check_certificate(left_s: float) -> Finding:
    said = f"its certificate is good for {age(left_s)}"
    return (
        ok("tls", said) if left_s > RENEWED_S else warning("tls", f"{said} only", "renew it where the door is served")
    )


def _check_version(theirs: str) -> Finding:
    said = f"the root runs {theirs or 'an unknown version'}, this machine {__version__}"
    if theirs.split(".")[:2] == __version__.split(".")[:2]:
        return ok("version", said)
    return warning("version", said, "upgrade the older one: releases next to each other work together, others don't")


def _check_admission(url: str, settings: Settings) -> Iterator[Finding]:
    """Warn if other machines can reach a root that admits any worker."""
    public = [one for one in (url, *settings.swarm.doors) if not is_this_machine(urlsplit(one).hostname or "")]
    if public and settings.swarm.admission == "open":
        yield warning(
            "admission",
            f"anyone who can reach {public[0]} can join as a worker and receive the cookies and headers of jobs",
            "restart the root with --admission invite",
        )


def _check_ready(door: DoorHttp) -> Iterator[Finding]:
    """Whether it can take work; nobody keeps this answer, so that its date is that of now."""
    try:
        with door.stream("GET", "/readyz") as answer:
            date = answer.headers.get("Date")
        yield ok("ledger", "the root can take work")
    except DoorRefused as refused:
        if refused.code == RefusalCode.SHUTTING_DOWN:
            yield wrong("ledger", str(refused), "wait for its next start")
        else:
            yield wrong("ledger", f"the root can't take work: {refused}", _READ_LOG)
        return
    except DoorUnreachable as fault:
        yield of_fault("ledger", fault)
        return
    if date is not None:
        yield _check_clock(date)


def _check_clock(date: str) -> Finding:
    try:
        ahead_s = time.time() - parsedate_to_datetime(date).timestamp()
    except ValueError:
        return warning("clock", "the door's answers have no date that can be read", "compare the clocks by hand: date")
    if abs(ahead_s) <= CLOCK_SKEW_S:
        return ok("clock", "as the root's")
    way = "ahead of" if ahead_s > 0 else "behind"
    said = f"this machine's is {age(abs(ahead_s))} {way} the root's"
    return wrong("clock", said, "set the wrong one by NTP: timedatectl set-ntp true")


def _check_other(url: str, settings: Settings, ca_file: Path | None) -> Finding:
    """Whether another of the swarm's doors is open to here, as it has to be for workers; they use no proxy."""
    try:
        with DoorHttp(url, None, timeout_s=ANSWER_S, ca_file=ca_file) as door:
            found, _ = verify_settings(door.send("GET", "/settings"), key_id=None)
    except SwarmError as fault:
        return wrong(
            "public door",
            f"{url}, which the swarm's settings name, can't be used from here: {fault}",
            "workers are sent there: open it, or give swarm-root run another --public-url",
        )
    if found.swarm.network_id != settings.swarm.network_id:
        said = f"{url}, which the swarm's settings name, is the door of another swarm, {found.swarm.name}"
        return wrong("public door", said, "give swarm-root run the right --public-url")
    return ok("public door", f"{url} answers, too")


def _check_peer(peer: PeerSettings, *, is_here: bool) -> Iterator[Finding]:
    """Whether the port of the root's peer is open to here; one address is enough."""
    faults: list[str] = []
    for address in peer.addrs:
        parts = urlsplit(rpc_url(address.partition("/p2p/")[0]))  # of the same form
        host, port = parts.hostname or "", parts.port or 0
        if (is_this_machine(host) and not is_here) or len(faults) == MAX_DOORS:
            continue
        try:
            with socket.create_connection((host, port), timeout=CONNECT_S):
                needs = ", by workers with the network's --psk" if peer.closed else ""
                yield ok("peer port", f"{host}:{port} is open: gossip can be heard from here{needs}")
                return
        except OSError as fault:
            faults.append(f"{host}:{port} ({reason_of(fault)})")
    said = f"the root's peer can't be reached from here: {', '.join(faults) or 'it listens on its own machine alone'}"
    yield warning("peer port", said, "open its port (--p2p-listen); tasks come from the door meanwhile")


def _check_chain(ethereum: EthereumSettings, rpc: str) -> Finding:
    """Whether the node that the settings name answers, is of their chain, and shows money for gas."""
    try:
        with open_chain_reader(rpc) as node:
            node.check_chain(ethereum.chain_id)
            left_wei = node.ether(ethereum.payer) if ethereum.payer is not None else None
    except SwarmError as fault:
        return wrong("chain", str(fault), "is it up? the operator names a node by swarm-root run --rpc")
    if left_wei == 0:
        return wrong("chain", f"{ethereum.payer} has no ether for gas", "the operator sends it some: swarm-root wallet")
    money = f"; {show_wei(left_wei)} for gas" if left_wei is not None else ""
    return ok("chain", f"{node.shown} answers for chain {ethereum.chain_id}{money}")
