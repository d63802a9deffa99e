"""The data directories of this machine: whose they are, whether somebody works in them, their keys, and their disk."""

from __future__ import annotations

import shutil
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Annotated, Final

import attrs
from msgspec import Meta

from swarm.api.credentials import read_membership
from swarm.api.http import DoorHttp, data_of
from swarm.doctor.connectivity import ANSWER_S
from swarm.doctor.eligibility import Standing, check_standing
from swarm.doctor.finding import LOW_DISK_BYTES, Finding, of_fault, ok, warning, wrong
from swarm.errors import ConfigurationError, DoorRefused, DoorUnreachable, MalformedInput
from swarm.model import TERMINAL
from swarm.protocol.identity import is_locked, read_address, read_private
from swarm.wire import Answer, decode

__all__ = ["Home", "check_root", "check_worker", "find_home"]

ROOT_FILE: Final = "swarm.json"
LEDGER_FILE: Final = "ledger.sqlite"
#: What only their owner may read, by what is there.
ROOT_KEYS: Final = ("swarm.key", "operator.key", "peer.key", "wallet.json")
WORKER_KEYS: Final = ("eth.key", "peer.key", "instance", "membership.json")
#: How a peer was found.
_WAYS: Final = {"dht": "by the DHT", "mdns": "by mDNS"}
_OTHER_WAY: Final = "in other ways"


class _RootFile(Answer, frozen=True):
    """``swarm.json``, as far as it is needed here."""

    url: Annotated[str, Meta(max_length=2048)] | None = None


@attrs.frozen(kw_only=True)
class Home:
    """A data directory.

    Args:
        is_root: a root's; else a worker's.
        is_named: somebody asks about it; else it is just there, and may be one that nobody uses any more.
        url: the door that belongs to it, where that is known.
        key: to that door: the operator's or the worker's.
        key_id: the swarm's key, where it is known.
        ca_file: what its owner trusts the door by, beside the usual.
        successor: the door of the root that took the place of this one, which is stopped.
    """

    path: Path
    is_root: bool
    is_named: bool
    url: str | None
    key: str | None = attrs.field(default=None, repr=False)
    key_id: str | None = None
    ca_file: Path | None = None
    successor: str | None = None


def find_home(path: Path, *, is_named: bool) -> Home | None:
    """Whose data directory this is; None where it is none.

    Raises:
        ConfigurationError: it can't be read.
    """
    try:
        if (path / ROOT_FILE).exists():
            root = decode((path / ROOT_FILE).read_bytes(), _RootFile)
            return Home(path=path, is_root=True, is_named=is_named, url=root.url, key=_operator_key(path))
        if not (path / "eth.key").exists():
            return None
    except (OSError, MalformedInput) as fault:
        raise ConfigurationError(f"{path} can't be read: {fault}", hint="are you its owner?") from fault
    member = read_membership(path)
    bundle = path / "trusted.pem"
    return Home(
        path=path,
        is_root=False,
        is_named=is_named,
        url=member.url if member is not None else None,
        key=member.api_key if member is not None else None,
        key_id=member.key_id if member is not None else None,
        ca_file=bundle if bundle.exists() else None,
    )


def _operator_key(path: Path) -> str | None:
    """The operator's key; None where there is none that can be used, which the check of the files explains."""
    try:
        body = read_private(path / "operator.key")
    except ConfigurationError:
        return None
    return body.decode("ascii", errors="replace").strip() if body else None


def check_root(home: Home) -> Iterator[Finding]:
    """Look at a root's data directory."""
    if is_locked(home.path):
        yield ok("root", f"runs on {home.path}")
    elif home.successor is not None:
        said = f"{home.path} is an old copy: the root was restored elsewhere, and is at {home.successor} now"
        yield warning("root", said, "don't start it; delete it once nothing in it is needed any more")
    else:
        yield _stopped(home, "root", "swarm-root run")
        yield from _check_ledger(home.path / LEDGER_FILE)
    yield from _check_files(home.path, ROOT_KEYS)
    yield from _check_peers(home.path)


def check_worker(home: Home) -> Iterator[Finding]:
    """Look at a worker's data directory, and ask its door whether it takes the worker's key."""
    runs = is_locked(home.path)
    if runs:
        yield ok("worker", f"runs on {home.path}")
    else:
        yield _stopped(home, "worker", "swarm-worker LINK")
    yield from _check_files(home.path, WORKER_KEYS)
    yield from _check_peers(home.path)
    if home.url is None or home.key is None:
        yield wrong("key", "this worker has joined no swarm", f"swarm-worker LINK --data {home.path}")
        return
    standing = None
    try:
        with DoorHttp(home.url, home.key, timeout_s=ANSWER_S, ca_file=home.ca_file) as door:
            standing = data_of(door.send("GET", "/v1/standing"), Standing)
    except DoorUnreachable:
        return  # the check of the door says so
    except DoorRefused as refused:  # earlier roots don't know the call, and took the key
        if refused.status in {401, 403}:
            address = read_address(home.path)
            yield of_fault("key", refused, f"its operator may let it in again: swarm-root admit {address}")
            return
    yield ok("key", f"{home.url} takes this worker's key")
    if runs and standing is not None:
        yield from check_standing(standing)


def _check_ledger(file: Path) -> Iterator[Finding]:
    """What waits for a root that is stopped; a ledger on PostgreSQL is for a root to read."""
    if not file.exists():
        return
    try:
        with closing(sqlite3.connect(f"{file.absolute().as_uri()}?mode=ro", uri=True)) as ledger:
            counts = dict(ledger.execute("SELECT status, tasks FROM status_counts WHERE tasks > 0"))
    except sqlite3.Error as fault:
        said = f"{file} can't be read: {fault}"
        yield wrong("ledger", said, "swarm-root restore makes a new directory of a backup")
        return
    left = sum(tasks for status, tasks in counts.items() if status not in TERMINAL)
    yield ok("ledger", f"{left} tasks wait for this root, {sum(counts.values()) - left} have ended")


def _check_peers(path: Path) -> Iterator[Finding]:
    """Say how the peers were found whom the program met; it writes that down every half a minute."""
    try:
        from swarm.peer.known import KnownPeers  # refuses another libp2p than it is written for
    except ConfigurationError as fault:
        yield of_fault("libp2p", fault)
        return
    known = list(KnownPeers(path / "peers.json"))
    if known:
        ways = Counter(_WAYS.get(peer.found_by or "", _OTHER_WAY) for peer in known)
        yield ok("peers", f"{len(known)} met: {', '.join(f'{count} {way}' for way, count in ways.most_common())}")


def _stopped(home: Home, what: str, command: str) -> Finding:
    say = wrong if home.is_named else warning
    return say(what, f"none runs on {home.path}", f"{command} --data {home.path}")


def _check_files(path: Path, keys: tuple[str, ...]) -> Iterator[Finding]:
    """Whether keys are their owner's alone, and whether there is room."""
    for name in keys:
        try:
            read_private(path / name)
        except ConfigurationError as fault:
            yield of_fault("files", fault, f"chown it to whoever runs the program: {path / name}")
    free = shutil.disk_usage(path).free
    said = f"{free / 1000**3:.1f} GB free for {path}"
    yield ok("disk", said) if free >= LOW_DISK_BYTES else wrong("disk", said, "free some space, or move the directory")
