"""Checks of local data directories: running processes, key files and disk space."""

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

from swarm.cli.doctor.connectivity import REQUEST_TIMEOUT_S
from swarm.cli.doctor.eligibility import WorkerDiagnostics, check_diagnostics
from swarm.cli.doctor.finding import LOW_DISK_BYTES, Finding, from_error, ok, warning, wrong
from swarm.client.address import add_key_id
from swarm.client.http import ApiHttp, decode_data
from swarm.errors import ApiError, ApiUnreachable, ConfigurationError, MalformedInput, UntrustedSettings
from swarm.model import TERMINAL, RefusalCode
from swarm.protocol.identity import is_locked, read_address, read_private
from swarm.protocol.root_proof import RootUnproven
from swarm.protocol.signing import peer_id_from_seed, verify_settings
from swarm.system.net.certificates import ROOT_CERTIFICATE_FILE
from swarm.system.net.plain_http import secure_url
from swarm.wire import Response, decode
from swarm.wire.network import BOOTSTRAP, DHT, INBOUND, KNOWN, MDNS
from swarm.worker.api.credentials import Membership, read_membership, read_settings

ROOT_FILE: Final = "swarm.json"
LEDGER_FILE: Final = "ledger.sqlite"
LAST_START_FILE: Final = "last-start.txt"
#: Files that only their owner may read, if they exist.
ROOT_KEYS: Final = ("swarm.key", "operator.key", "peer.key", "wallet.json")
WORKER_KEYS: Final = ("eth.key", "peer.key", "instance", "membership.json")
_DISCOVERY_METHODS: Final = {
    DHT: "by the DHT",
    MDNS: "by mDNS",
    KNOWN: "from an earlier run",
    INBOUND: "by an incoming connection",
    BOOTSTRAP: "from the swarm's settings",
}
_OTHER_METHOD: Final = "in other ways"


class _RootFile(Response, frozen=True):
    """The relevant part of ``swarm.json``."""

    url: Annotated[str, Meta(max_length=2048)] | None = None
    local_url: Annotated[str, Meta(max_length=2048)] | None = None


@attrs.frozen(kw_only=True)
class Home:
    """The data directory of a root or worker.

    Args:
        is_root: True for a root, False for a worker.
        is_named: True if the user specified it. A directory at the default location may be abandoned.
        url: The root's URL, if known, with its ``#KEYID`` if it has its own certificate.
        key: The operator's or worker's API key.
        key_id: The ID of the swarm's signing key, if known.
        ca_file: Additional CA certificates to trust for the root.
        successor: The URL of the root that replaced this stopped one.
    """

    path: Path
    is_root: bool
    is_named: bool
    url: str | None
    key: str | None = attrs.field(default=None, repr=False)
    key_id: str | None = None
    ca_file: Path | None = None
    successor: str | None = None

    @property
    def is_used(self) -> bool:
        """True if the user specified the directory, or its program is running."""
        return self.is_named or is_locked(self.path)


def find_home(path: Path, *, is_named: bool) -> Home | None:
    """Inspect a path, and return None if it is not a data directory.

    Raises:
        ConfigurationError: The directory cannot be read.
    """
    try:
        if (path / ROOT_FILE).exists():
            root = decode((path / ROOT_FILE).read_bytes(), _RootFile)
            url = root.url and add_key_id(root.local_url or root.url, _find_certificate_key(path))
            return Home(path=path, is_root=True, is_named=is_named, url=url, key=_operator_key(path))
        if not (path / "eth.key").exists():
            return None
    except (OSError, MalformedInput) as exc:
        raise ConfigurationError(f"cannot read {path}: {exc}", hint="check its owner and permissions") from exc
    member = read_membership(path)
    bundle = path / "trusted.pem"
    return Home(
        path=path,
        is_root=False,
        is_named=is_named,
        url=_find_worker_url(path, member) if member is not None else None,
        key=member.api_key if member is not None else None,
        key_id=member.key_id if member is not None else None,
        ca_file=bundle if bundle.exists() else None,
    )


def _find_worker_url(path: Path, member: Membership) -> str | None:
    saved = read_settings(path, key_id=member.key_id)
    if member.url is None or saved is None or not saved[0].swarm.self_certified:
        return member.url
    return add_key_id(secure_url(member.url), member.key_id)


def _find_certificate_key(path: Path) -> str | None:
    """Return the swarm's key ID if the root last had its own certificate. The file check reports an unusable key."""
    if not (path / ROOT_CERTIFICATE_FILE).exists():
        return None
    try:
        return peer_id_from_seed(bytes.fromhex((read_private(path / "swarm.key") or b"").decode()))
    except (ConfigurationError, ValueError):
        return None


def _operator_key(path: Path) -> str | None:
    """Return the operator's key, or None if it is unusable. The file check reports why."""
    try:
        body = read_private(path / "operator.key")
    except ConfigurationError:
        return None
    return body.decode("ascii", errors="replace").strip() if body else None


def check_root(home: Home) -> Iterator[Finding]:
    """Check a root's data directory."""
    if is_locked(home.path):
        yield ok("root", f"running in {home.path}")
    elif home.successor is not None:
        message = f"{home.path} is an outdated copy: the root was restored and now runs at {home.successor}"
        yield warning("root", message, "do not start it; delete it when you no longer need its data")
    else:
        yield _stopped(home, "root", f"swarm-root run {_read_last_options(home.path)}".strip())
        yield from _check_ledger(home.path / LEDGER_FILE)
    yield from _check_files(home.path, ROOT_KEYS)
    yield from _check_peers(home.path)


def check_worker(home: Home) -> Iterator[Finding]:
    """Check a worker's data directory, and whether the root accepts its key."""
    is_running = is_locked(home.path)
    if is_running:
        yield ok("worker", f"running in {home.path}")
    else:
        yield _stopped(home, "worker", "swarm-worker LINK")
    yield from _check_files(home.path, WORKER_KEYS)
    yield from _check_peers(home.path)
    if home.url is None or home.key is None:
        yield wrong("key", "this worker has not joined a swarm", f"swarm-worker LINK --data {home.path}")
        return
    try:
        with ApiHttp(home.url, None, timeout_s=REQUEST_TIMEOUT_S, ca_file=home.ca_file) as api:
            if _is_other_swarm(api, home.key_id):
                report = wrong if home.is_used else warning
                message = f"the worker in {home.path} joined a different swarm, which used to be at {api.url}"
                yield report("key", message, f"to join the current one: swarm-worker LINK --data {home.path}")
                return
        with ApiHttp(home.url, home.key, timeout_s=REQUEST_TIMEOUT_S, ca_file=home.ca_file) as api:
            diagnostics = decode_data(api.send("GET", "/v1/standing"), WorkerDiagnostics)
    except RootUnproven as exc:
        yield from_error("key", exc)
        return
    except ApiUnreachable:
        return  # reported by the connectivity check
    except ApiError as exc:
        if exc.status in {401, 403}:
            address = read_address(home.path)
            yield from_error("key", exc, f"the operator can readmit it with: swarm-root admit {address}")
        elif exc.code != RefusalCode.VERSION_UNSUPPORTED:  # the connectivity check reports that too
            yield from_error("key", exc)
        return
    yield ok("key", f"{home.url} accepts this worker's key")
    if is_running:
        yield from check_diagnostics(diagnostics)


def _is_other_swarm(api: ApiHttp, key_id: str | None) -> bool:
    """Return whether a root's settings are validly signed by another key. The connectivity check reports errors."""
    try:
        _, signer = verify_settings(api.send("GET", "/settings"), key_id=None)
    except (ApiError, MalformedInput, UntrustedSettings):
        return False
    return key_id not in (None, signer)


def _read_last_options(path: Path) -> str:
    try:
        return (path / LAST_START_FILE).read_text(errors="replace")
    except OSError:
        return ""


def _check_ledger(file: Path) -> Iterator[Finding]:
    """Report a stopped root's unfinished tasks. Only SQLite ledgers are read."""
    if not file.exists():
        return
    try:
        with closing(sqlite3.connect(f"{file.absolute().as_uri()}?mode=ro", uri=True)) as ledger:
            counts = dict(ledger.execute("SELECT status, tasks FROM status_counts WHERE tasks > 0"))
    except sqlite3.Error as exc:
        message = f"cannot read {file}: {exc}"
        yield wrong("ledger", message, "restore a backup into a new directory with swarm-root restore")
        return
    unfinished = sum(tasks for status, tasks in counts.items() if status not in TERMINAL)
    yield ok("ledger", f"{unfinished} unfinished and {sum(counts.values()) - unfinished} finished tasks")


def _check_peers(path: Path) -> Iterator[Finding]:
    """Report how the known peers were last discovered. The list is saved at least every 30 seconds."""
    from swarm.peer.known import KnownPeers

    known = list(KnownPeers(path / "peers.json"))
    if known:
        methods = Counter(_DISCOVERY_METHODS.get(peer.found_by or "", _OTHER_METHOD) for peer in known)
        yield ok(
            "peers",
            f"{len(known)} discovered: {', '.join(f'{count} {method}' for method, count in methods.most_common())}",
        )


def _stopped(home: Home, program: str, command: str) -> Finding:
    report = wrong if home.is_named else warning
    return report(program, f"not running in {home.path}", f"{command} --data {home.path}")


def _check_files(path: Path, keys: tuple[str, ...]) -> Iterator[Finding]:
    """Check key file permissions and free disk space."""
    for name in keys:
        try:
            read_private(path / name)
        except ConfigurationError as exc:
            yield from_error("files", exc, f"make {path / name} owned by the user who runs the program")
    free = shutil.disk_usage(path).free
    message = f"{free / 1000**3:.1f} GB free for {path}"
    yield (
        ok("disk", message)
        if free >= LOW_DISK_BYTES
        else wrong("disk", message, "free some space, or move the directory")
    )
