"""The payer's signing key, decrypted at startup and held only in memory.

The key never appears in logs, a ``repr``, the ledger or a command line.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from rendezvous.chain.keystore import keystore_address, read_passphrase, unlock
from swarm.eth.transactions import SignedTransaction, sign_transaction
from swarm.model import Address
from swarm.protocol.signing import address_of, sign_digest


class LocalSigner:
    """A signer that holds a 32-byte private key in this process."""

    def __init__(self, key: bytes) -> None:
        self._key: Final = key
        self.address: Address = address_of(key)

    def __repr__(self) -> str:
        return f"<LocalSigner {self.address}>"

    def sign_digest(self, digest: bytes) -> str:
        """Sign a 32-byte digest and return r, s and v as one hex string."""
        return sign_digest(self._key, digest)

    def sign_transaction(self, transaction: Mapping[str, Any]) -> SignedTransaction:
        return sign_transaction(self._key, transaction)


def open_signer(keystore: Path, passphrase_file: Path | None) -> LocalSigner:
    """Unlock a keystore, prompting for the passphrase if no file is given.

    Raises:
        ConfigurationError: A file cannot be read, or the passphrase is wrong.
    """
    keystore_address(keystore)  # validate the file before prompting
    return LocalSigner(unlock(keystore, read_passphrase(passphrase_file)))
