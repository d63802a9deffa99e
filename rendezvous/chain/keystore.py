"""Encrypted keystore files (Web3 Secret Storage v3, as written by geth) and their passphrases.

Keys and passphrases come from a file or a prompt, never from the command line, which other users can read. They never
appear in error messages. The address is stored unencrypted and can be read without the passphrase.
"""

from __future__ import annotations

import os
import secrets
import stat
import sys
from pathlib import Path
from typing import Any, Final

import msgspec

from swarm.errors import ConfigurationError
from swarm.model import Address
from swarm.system.files.atomic import write_private

_KEY_BYTES: Final = 32
#: The order of secp256k1. A valid key is strictly between zero and this.
_ORDER: Final = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
MAX_PASSPHRASE_CHARS: Final = 1_024


def make_keystore(path: Path, passphrase: str, *, key: bytes | None = None) -> Address:
    """Encrypt ``key``, or a newly generated key, and write it with mode 0600.

    Raises:
        ConfigurationError: The file cannot be written, or already exists. It is never overwritten.
    """
    from eth_account import Account

    if path.exists():
        raise ConfigurationError(
            f"{path} already exists", hint="it may hold funds; move it, or choose another file with --chain-key"
        )
    account = Account.from_key(key if key is not None else secrets.token_bytes(_KEY_BYTES))
    encrypted = Account.encrypt(account.key, passphrase)
    try:
        write_private(path, msgspec.json.format(msgspec.json.encode(encrypted)) + b"\n")
    except OSError as exc:
        raise ConfigurationError(f"cannot write {path}: {exc.strerror}") from exc
    address: Address = account.address
    return address


def keystore_address(path: Path) -> Address:
    """Return the address of a keystore's key.

    Raises:
        ConfigurationError: The file is unreadable or has no address.
    """
    from eth_utils.address import is_address, to_checksum_address

    address = "0x" + str(_read(path).get("address", "")).removeprefix("0x")
    if not is_address(address):
        raise ConfigurationError(f"{path} contains no valid address", hint="expected a v3 keystore JSON file")
    return to_checksum_address(address)


def unlock(path: Path, passphrase: str) -> bytes:
    """Decrypt a keystore and return its 32-byte private key.

    Raises:
        ConfigurationError: The file cannot be read, or the passphrase is wrong.
    """
    from eth_account import Account

    encrypted = _read(path)
    try:
        return bytes(Account.decrypt(encrypted, passphrase))
    except (ValueError, TypeError, KeyError, NotImplementedError) as exc:
        # The library's message may contain file contents, so report only the exception type.
        raise ConfigurationError(f"cannot unlock {path} ({type(exc).__name__})", hint="check the passphrase") from None


def _read(path: Path) -> dict[str, Any]:
    try:
        keystore = msgspec.json.decode(path.read_bytes())
    except FileNotFoundError as exc:
        raise ConfigurationError(
            f"there is no wallet at {path}",
            hint="create one with swarm-root wallet new, or choose another file with --chain-key",
        ) from exc
    except OSError as exc:
        raise ConfigurationError(f"cannot read {path}: {exc.strerror}") from exc
    except msgspec.MsgspecError:
        keystore = None
    if not isinstance(keystore, dict):
        raise ConfigurationError(f"{path} is not a keystore", hint="expected a v3 keystore JSON file")
    return keystore


# ── secrets ───────────────────────────────────────────────────────────────────────────────────────────────────────


def parse_key(text: str) -> bytes:
    """Parse a private key of 64 hex digits, with or without ``0x``.

    Raises:
        ConfigurationError: The key is invalid. The message does not include the input.
    """
    try:
        key = bytes.fromhex(text.strip().removeprefix("0x"))
    except ValueError:
        key = b""
    if len(key) != _KEY_BYTES or not 0 < int.from_bytes(key) < _ORDER:
        raise ConfigurationError("invalid private key", hint="expected 64 hex digits, with or without 0x")
    return key


def read_passphrase(file: Path | None, *, confirm: bool = False) -> str:
    """Read a keystore passphrase from a private file or from the terminal.

    Args:
        file: A file whose first line is the passphrase, or None to prompt.
        confirm: Prompt twice, as for a new passphrase.

    Raises:
        ConfigurationError: The file is unreadable, empty or readable by others, or there is no terminal.
    """
    import click

    if file is not None:
        passphrase = read_secret(file)
    elif sys.stdin.isatty():
        passphrase = click.prompt("Wallet passphrase", hide_input=True, confirmation_prompt=confirm, err=True)
    else:
        raise ConfigurationError(
            "cannot prompt for the wallet passphrase without a terminal",
            hint="pass --passphrase-file, or set SWARM_ROOT_PASSPHRASE_FILE",
        )
    if not 0 < len(passphrase) <= MAX_PASSPHRASE_CHARS:
        raise ConfigurationError(f"the passphrase must have 1 to {MAX_PASSPHRASE_CHARS} characters")
    return passphrase


def read_secret(file: Path) -> str:
    """Return the first line of a private file.

    Raises:
        ConfigurationError: The file cannot be read, or other users have access to it.
    """
    try:
        with file.open("rb") as stream:
            if stat.S_IMODE(os.fstat(stream.fileno()).st_mode) & 0o077:
                raise ConfigurationError(f"{file} is readable by others", hint=f"chmod 600 {file}")
            return stream.read().decode().partition("\n")[0].removesuffix("\r")
    except OSError as exc:
        raise ConfigurationError(f"cannot read {file}: {exc.strerror}") from exc
    except UnicodeDecodeError:
        raise ConfigurationError(f"{file} is not a UTF-8 text file") from None
