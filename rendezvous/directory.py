"""The root's data directory.

``swarm.key`` is the Ed25519 seed that signs ``/settings`` and serves as the root's peer key. The swarm cannot be
recovered without it. Roots that share a ledger also share this key, so each has its own ``peer.key``.

Files have mode 0600 and are written atomically. Commands such as ``invite`` and ``keys`` change only the ledger, so
they can read the directory without its lock while the root is running.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shlex
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Final

import attrs
import msgspec
from msgspec import Meta

from swarm.errors import ConfigurationError, MalformedInput
from swarm.protocol.identity import lock_directory, read_private
from swarm.system.files.atomic import write_private
from swarm.wire import MAX_INT, AddressText, Count, decode

SWARM_KEY: Final = "swarm.key"
SWARM_FILE: Final = "swarm.json"
#: The ledger snapshot in a full backup. A root refuses to start in a directory that contains this file.
LEDGER_COPY: Final = "ledger.backup"
#: The file that names the directory into which a backup of this one was restored. Backups omit it.
REPLACED_FILE: Final = "ledger.replaced"
_SEED_BYTES: Final = 32
#: GossipSub's sequence numbers count up from the epoch. This allows for six years at the highest message rate.
_MAX_MESSAGES_PER_EPOCH: Final = 2**32


def ledger_url_in(path: Path) -> str:
    """Return the URL of the SQLite ledger in a data directory."""
    return f"sqlite:///{path / 'ledger.sqlite'}"


class _ChildPath:
    """A descriptor for a path inside the data directory."""

    def __init__(self, name: str) -> None:
        self._name: Final = name

    def __get__(self, directory: RootDirectory, _owner: type | None = None) -> Path:
        return directory.path / self._name


class SwarmFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """The contents of ``swarm.json``: the swarm's identity and the root's last URL, port and ledger, but no secrets."""

    network_id: str
    name: str
    url: str | None = None
    p2p_port: int | None = None
    #: The URL of the original root, if this directory was restored from a backup.
    former: str | None = None
    #: The display name of the root's last ledger, unless that was this directory's SQLite ledger.
    ledger: str | None = None
    #: True if this directory was restored with ``--inspect``, and so must not act for the swarm.
    is_inspection: bool = False
    #: The URL for commands on the root's machine, if it differs from ``url``.
    local_url: str | None = None


class ContractFile(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of ``contract.json``: the escrow contract deployed from this directory. It has no secrets."""

    chain_id: Annotated[int, Meta(ge=1, le=MAX_INT)]
    contract: AddressText
    block: Count
    payer: AddressText
    exit_delay_s: Count
    transaction: Annotated[str, Meta(max_length=128)]


@attrs.frozen(kw_only=True)
class RootDirectory:
    """A validated data directory.

    Args:
        seed: The swarm's secret 32-byte Ed25519 seed.
    """

    path: Path
    seed: bytes = attrs.field(repr=False)
    swarm: SwarmFile

    blocks = _ChildPath("blocks")
    known_peers = _ChildPath("peers.json")
    #: Progress of copying inline manifests to Kubo.
    copies = _ChildPath("copies.json")
    #: Origins whose robots.txt is unavailable, with the start of each outage.
    outages = _ChildPath("robots.sqlite")
    #: The encrypted keystore of the payer key, if there is one.
    wallet = _ChildPath("wallet.json")
    contract_file = _ChildPath("contract.json")
    operator_key_file = _ChildPath("operator.key")
    #: This root's own peer seed, used if several roots share the swarm key.
    peer_key = _ChildPath("peer.key")

    #: The gossip epoch of the last start.
    epoch_file = _ChildPath("gossip.epoch")

    @property
    def ledger_url(self) -> str:
        """The URL of this directory's SQLite ledger."""
        return ledger_url_in(self.path)

    @property
    def has_ledger(self) -> bool:
        """True if a root has opened a ledger, in any location. A start that failed before then does not count."""
        return self.operator_key_file.exists() or self.swarm.former is not None

    def ledger_location(self, given: str | None) -> str:
        """Return the value of ``--ledger``, or by default the URL of this directory's SQLite ledger.

        Raises:
            ConfigurationError: No value is given, and the root last used another ledger.
        """
        if not given and self.swarm.ledger is not None:
            raise ConfigurationError(
                f"this root's ledger is not in {self.path}; it last used {self.swarm.ledger}",
                hint="pass the same --ledger as the root uses, or set SWARM_ROOT_LEDGER\n"
                f"to switch to SQLite without its jobs, start the root once with --ledger {self.ledger_url}",
            )
        return given or self.ledger_url

    def save_ledger(self, location: str) -> RootDirectory:
        """Record which ledger the root uses, without its password."""
        from rendezvous.ledger.db.engine import describe_other_ledger

        other = describe_other_ledger(location, own=self.ledger_url)
        return self._save(msgspec.structs.replace(self.swarm, ledger=other))

    def contract(self) -> ContractFile | None:
        """Return the contract deployed from this directory, if any.

        Raises:
            ConfigurationError: The file is damaged.
        """
        body = read_private(self.contract_file)
        if body is None:
            return None
        try:
            return decode(body, ContractFile)
        except MalformedInput as exc:
            raise ConfigurationError(
                f"{self.contract_file} is damaged: {exc}", hint="restore it from a backup, or pass --contract"
            ) from exc

    def save_contract(self, deployed: ContractFile) -> None:
        write_private(self.contract_file, msgspec.json.format(msgspec.json.encode(deployed)) + b"\n")

    def own_seed(self) -> bytes:
        """Return this root's secret 32-byte Ed25519 seed, creating it on first use.

        Roots that share the swarm key each need their own seed, because peer IDs must be unique.

        Raises:
            ConfigurationError: The file is damaged or readable by other users.
        """
        body = read_private(self.peer_key)
        if body is None:
            body = secrets.token_hex(_SEED_BYTES).encode() + b"\n"
            write_private(self.peer_key, body)
        try:
            seed = bytes.fromhex(body.decode().strip())
        except ValueError:
            seed = b""
        if len(seed) != _SEED_BYTES:
            raise ConfigurationError(f"{self.peer_key} is damaged", hint="delete it to generate a new key")
        return seed

    def start_epoch(self, *, now_ns: int) -> int:
        """Return a gossip epoch above that of every earlier start, even if the clock has been set back since."""
        epoch = now_ns
        with contextlib.suppress(OSError, ValueError):  # it is missing or damaged
            following = int(self.epoch_file.read_bytes()) + _MAX_MESSAGES_PER_EPOCH
            if now_ns < following <= MAX_INT:
                epoch = following
        with contextlib.suppress(OSError):  # a root must be able to start on a full disk
            write_private(self.epoch_file, b"%d\n" % epoch)
        return epoch

    def operator_key(self) -> str | None:
        """Return the operator's API key, or None if it has not been created yet.

        Raises:
            ConfigurationError: The file is damaged.
        """
        body = read_private(self.operator_key_file)
        if body is None:
            return None
        key = body.decode("ascii", errors="replace").strip()
        if not key or not key.isascii() or not key.isprintable():
            raise ConfigurationError(
                f"{self.operator_key_file} is damaged", hint="delete it to generate a new key at the next start"
            )
        return key

    def save_operator_key(self, key: str) -> None:
        write_private(self.operator_key_file, key.encode() + b"\n")

    def save(self, *, url: str, name: str | None, p2p_port: int | None) -> RootDirectory:
        """Save the root's URL, the swarm's name and the peer's port for the next start."""
        return self._save(
            msgspec.structs.replace(
                self.swarm, url=url, name=name or self.swarm.name, p2p_port=p2p_port or self.swarm.p2p_port
            )
        )

    def save_urls(self, url: str, *, local_url: str) -> RootDirectory:
        """Save the URL for join links, and the one for commands on this machine."""
        return self._save(
            msgspec.structs.replace(self.swarm, url=url, local_url=None if local_url == url else local_url)
        )

    def mark_restored(self) -> None:
        """Record the saved URL as that of the original root, after a restore."""
        self._save(msgspec.structs.replace(self.swarm, former=self.swarm.url, is_inspection=False, local_url=None))

    def mark_inspection(self) -> None:
        """Record that this directory is a copy for inspection."""
        self._save(msgspec.structs.replace(self.swarm, former=None, is_inspection=True, local_url=None))

    def _save(self, swarm: SwarmFile) -> RootDirectory:
        if swarm != self.swarm:
            write_private(self.path / SWARM_FILE, msgspec.json.format(msgspec.json.encode(swarm)) + b"\n")
        return attrs.evolve(self, swarm=swarm)


@contextlib.contextmanager
def open_directory(path: Path, *, name: str | None = None) -> Iterator[RootDirectory]:
    """Lock the data directory for the duration of the context, creating it and its key on first use.

    Raises:
        DirectoryLocked: Another root is using the directory.
        ConfigurationError: The directory is unusable, or a file is damaged or readable by other users.
    """
    with lock_directory(path):
        if (path / LEDGER_COPY).exists():
            raise ConfigurationError(
                f"{path} is a backup or an incomplete restore",
                hint="start or resume a restore with: swarm-root restore BACKUP --data DIR",
            )
        if (path / SWARM_KEY).exists() != (path / SWARM_FILE).exists():
            missing = SWARM_KEY if (path / SWARM_FILE).exists() else SWARM_FILE
            raise ConfigurationError(
                f"{missing} is missing from {path}",
                hint="restore it from a backup; a new file would create a different swarm",
            )
        if not (path / SWARM_KEY).exists():
            write_private(path / SWARM_KEY, secrets.token_hex(_SEED_BYTES).encode() + b"\n")
            swarm = SwarmFile(network_id=secrets.token_hex(8), name=name or socket.gethostname()[:64] or "swarm")
            write_private(path / SWARM_FILE, msgspec.json.format(msgspec.json.encode(swarm)) + b"\n")
        yield find_directory(path)


def check_not_replaced(path: Path) -> None:
    """Raise ``ConfigurationError`` if a backup of this directory was restored to another, which still exists."""
    marker = read_private(path / REPLACED_FILE)
    if marker is None:
        return
    successor = Path(os.fsdecode(marker))
    if (successor / SWARM_KEY).exists() and not successor.samefile(path):
        raise ConfigurationError(
            f"a restore has replaced {path}; nothing was changed",
            hint=f"repeat the command with: --data {shlex.quote(str(successor))}\n"
            f"if the old root is still the one in use, delete {path / REPLACED_FILE}",
        )


def adopt_swarm(path: Path, source: Path) -> None:
    """Create a data directory for an additional root of an existing swarm.

    Args:
        path: The new directory.
        source: A directory that contains the swarm's swarm.key and swarm.json.

    Raises:
        DirectoryLocked: A root is using the new directory.
        ConfigurationError: The source is invalid, or the new directory already belongs to a swarm.
    """
    if not (source / SWARM_KEY).exists():
        raise ConfigurationError(
            f"there is no {SWARM_KEY} in {source}",
            hint=f"pass the first root's data directory, or one with copies of its {SWARM_KEY} and {SWARM_FILE}",
        )
    first = find_directory(source)
    with lock_directory(path):
        if (path / SWARM_KEY).exists() or (path / SWARM_FILE).exists():
            raise ConfigurationError(f"{path} already belongs to a swarm", hint="choose a new directory with --data")
        write_private(path / SWARM_KEY, first.seed.hex().encode() + b"\n")
        swarm = SwarmFile(network_id=first.swarm.network_id, name=first.swarm.name)
        write_private(path / SWARM_FILE, msgspec.json.format(msgspec.json.encode(swarm)) + b"\n")


def find_directory(path: Path) -> RootDirectory:
    """Read an existing data directory without locking it.

    Raises:
        ConfigurationError: The directory is not initialised, or a file is damaged or readable by other users.
    """
    seed_text, body = read_private(path / SWARM_KEY), read_private(path / SWARM_FILE)
    if seed_text is None or body is None:
        raise ConfigurationError(
            f"{path} is not a root's data directory",
            hint="check --data, or create one with: swarm-root init --data DIR",
        )
    try:
        seed = bytes.fromhex(seed_text.decode().strip())
        swarm = msgspec.json.decode(body, type=SwarmFile)
    except (ValueError, msgspec.MsgspecError) as exc:
        raise ConfigurationError(f"a file in {path} is damaged: {exc}", hint="restore it from a backup") from exc
    if len(seed) != _SEED_BYTES:
        raise ConfigurationError(f"{path / SWARM_KEY} is damaged", hint="restore it from a backup")
    return RootDirectory(path=path, seed=seed, swarm=swarm)
