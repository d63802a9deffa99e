"""A node's keys on disk: an Ethereum key that identifies the worker, and a libp2p key for its peer.

Each data directory is one *instance*. It is locked while in use, so that two processes never hold leases under the same
identity. Only their owner has access to the directory and its files, which are written atomically. Secrets are excluded
from ``repr``.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import attrs
import msgspec

from swarm.errors import ConfigurationError, DirectoryLocked
from swarm.model import Address
from swarm.protocol.signing import address_of, peer_id_from_seed
from swarm.system.files.atomic import write_private
from swarm.system.process.portable import (
    OPEN_EXACTLY,
    advise_if_exposed,
    lock_file,
    make_directory_private,
)

LOCK_FILE: Final = "lock"
ETH_FILE: Final = "eth.key"
PEER_FILE: Final = "peer.key"
INSTANCE_FILE: Final = "instance"
#: Any of these marks a worker's or root's data directory, even one that was copied without its lock file.
OUR_FILES: Final = (LOCK_FILE, ETH_FILE, PEER_FILE, INSTANCE_FILE, "swarm.key", "swarm.json")

_PRIVATE_FILE: Final = 0o600
_PRIVATE_DIRECTORY: Final = 0o700
_KEY_BYTES: Final = 32


@attrs.frozen(kw_only=True)
class Identity:
    """The keys and IDs stored in a data directory.

    Args:
        directory: The locked data directory.
        address: The EIP-55 address of ``eth_key``.
        eth_key: The 32-byte Ethereum private key.
        peer_seed: The secret 32-byte Ed25519 seed of the libp2p key.
        peer_id: The peer ID for ``peer_seed``.
        instance: Distinguishes this data directory from others with the same address.
    """

    directory: Path
    address: Address
    eth_key: bytes = attrs.field(repr=False)
    peer_seed: bytes = attrs.field(repr=False)
    peer_id: str
    instance: str


class _EthKeyFile(msgspec.Struct, frozen=True):
    """The format of ``eth.key``. Storing the address avoids half a second of elliptic-curve code at start-up."""

    address: str
    private_key: str


@contextlib.contextmanager
def open_identity(directory: Path) -> Iterator[Identity]:
    """Lock a data directory and load its identity, creating both on first use.

    The lock is released when the context or the process exits.

    Raises:
        DirectoryLocked: Another process is using the directory.
        ConfigurationError: The directory is unusable, or a key is damaged or readable by other users.
    """
    with lock_directory(directory):
        yield load_identity(directory)


@contextlib.contextmanager
def lock_directory(directory: Path) -> Iterator[Path]:
    """Lock a data directory, creating it if necessary.

    Raises:
        DirectoryLocked: Another process holds the lock.
        ConfigurationError: The directory cannot be created or is not a data directory.
    """
    _prepare_directory(directory)
    path = directory / LOCK_FILE
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | OPEN_EXACTLY, _PRIVATE_FILE)
    try:
        if not lock_file(descriptor):
            holder = os.read(descriptor, 32).decode(errors="replace").strip()
            raise DirectoryLocked(
                f"{directory} is used by another process" + (f" (pid {holder})" if holder else ""),
                hint="stop that process, or choose another directory with --data",
            )
        os.ftruncate(descriptor, 0)
        with contextlib.suppress(OSError):  # the PID is only used in the message above, and the disk may be full
            os.write(descriptor, f"{os.getpid()}\n".encode())
        yield directory
    finally:
        os.close(descriptor)


def is_locked(directory: Path) -> bool:
    """Return whether a process is using a data directory."""
    try:
        descriptor = os.open(directory / LOCK_FILE, os.O_RDONLY | OPEN_EXACTLY)
    except FileNotFoundError:
        return False
    try:
        return not lock_file(descriptor, is_shared=True)
    finally:
        os.close(descriptor)


def _prepare_directory(directory: Path) -> None:
    try:
        if not directory.exists():
            directory.mkdir(parents=True, mode=_PRIVATE_DIRECTORY)
        is_usable = any((directory / name).exists() for name in OUR_FILES) or not any(directory.iterdir())
        if not is_usable:
            raise ConfigurationError(
                f"{directory} is not empty and is not a swarm data directory",
                hint="choose an empty or new directory with --data",
            )
        make_directory_private(directory)
    except OSError as exc:
        raise ConfigurationError(
            f"cannot use the data directory {directory}: {exc.strerror}", hint="choose another one with --data"
        ) from exc


def load_identity(directory: Path) -> Identity:
    """Load the keys from a locked directory, generating any that are missing.

    Raises:
        ConfigurationError: A key is damaged or readable by other users.
    """
    address, eth_key = _ensure_eth_key(directory / ETH_FILE)
    seed = _ensure_peer_seed(directory / PEER_FILE)
    return Identity(
        directory=directory,
        address=address,
        eth_key=eth_key,
        peer_seed=seed,
        peer_id=peer_id_from_seed(seed),
        instance=_ensure_instance_id(directory / INSTANCE_FILE),
    )


def read_address(directory: Path) -> Address:
    """Return a worker's Ethereum address without locking or changing its data directory.

    Raises:
        ConfigurationError: The key is missing, damaged or readable by other users.
    """
    return _read_eth_key(directory)[0]


def read_eth_key(directory: Path) -> bytes:
    """Return a worker's 32-byte Ethereum private key without locking or changing its data directory.

    Raises:
        ConfigurationError: The key is missing, damaged or readable by other users.
    """
    return _read_eth_key(directory)[1]


def _read_eth_key(directory: Path) -> tuple[Address, bytes]:
    if read_private(directory / ETH_FILE) is None:
        raise ConfigurationError(f"no worker key found in {directory}", hint="set the data directory with --data")
    return _ensure_eth_key(directory / ETH_FILE)


def parse_private_key(text: str, *, place: Path) -> bytes:
    """Parse a private key of 64 hex digits, with or without ``0x``.

    Raises:
        ConfigurationError: The key is invalid. The message does not include it.
    """
    try:
        key = bytes.fromhex(text.strip().removeprefix("0x"))
    except ValueError:
        key = b""
    if len(key) != _KEY_BYTES or not any(key):
        raise ConfigurationError(f"{place} contains no private key", hint="expected 64 hex digits, with or without 0x")
    return key


def _ensure_eth_key(path: Path) -> tuple[Address, bytes]:
    body = read_private(path)
    if body is None:
        key = secrets.token_bytes(_KEY_BYTES)
        new_file = _EthKeyFile(address=address_of(key), private_key=key.hex())
        write_private(path, msgspec.json.encode(new_file))
        return new_file.address, key
    try:
        key_file = msgspec.json.decode(body, type=_EthKeyFile)
        key = bytes.fromhex(key_file.private_key)
    except (msgspec.MsgspecError, ValueError) as exc:
        raise _damaged_file_error(path) from exc
    if len(key) != _KEY_BYTES:
        raise _damaged_file_error(path)
    return key_file.address, key


def _ensure_peer_seed(path: Path) -> bytes:
    body = read_private(path)
    if body is None:
        body = secrets.token_hex(_KEY_BYTES).encode()
        write_private(path, body)
    try:
        seed = bytes.fromhex(body.decode())
    except ValueError as exc:
        raise _damaged_file_error(path) from exc
    if len(seed) != _KEY_BYTES:
        raise _damaged_file_error(path)
    return seed


def _ensure_instance_id(path: Path) -> str:
    body = read_private(path)
    if body is None:
        body = uuid.uuid4().hex.encode()
        write_private(path, body)
    try:
        return uuid.UUID(body.decode().strip()).hex
    except ValueError as exc:
        raise _damaged_file_error(path) from exc


def _damaged_file_error(path: Path) -> ConfigurationError:
    return ConfigurationError(
        f"{path} is damaged", hint="restore it from a backup, or delete it to join the swarm with a new identity"
    )


def read_private(path: Path) -> bytes | None:
    """Read a file that only its owner may access. Return None if it does not exist.

    Raises:
        ConfigurationError: The file cannot be read, or other users have access to it.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | OPEN_EXACTLY)
    except FileNotFoundError:
        return None
    except OSError as exc:
        raise ConfigurationError(f"cannot read {path}: {exc.strerror}") from exc
    with open(descriptor, "rb") as file:
        if remedy := advise_if_exposed(path, descriptor):
            raise ConfigurationError(f"{path} is readable by others", hint=remedy)
        return file.read()
