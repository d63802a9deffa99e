"""The payer's signing key, decrypted at startup and held only in memory.

The key never appears in logs, a ``repr``, the ledger or a command line.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import attrs

from rendezvous.chain.keystore import keystore_address, read_passphrase, unlock
from swarm.model import Address


@attrs.frozen(kw_only=True)
class SignedTransaction:
    """A raw signed transaction and its hash."""

    raw: bytes
    hash: str


class LocalSigner:
    """A signer that holds a 32-byte private key in this process."""

    def __init__(self, key: bytes) -> None:
        from eth_account import Account

        self._account: Final = Account.from_key(key)
        self.address: Address = self._account.address

    def __repr__(self) -> str:
        return f"<LocalSigner {self.address}>"

    def sign_digest(self, digest: bytes) -> str:
        """Sign a 32-byte digest and return r, s and v as one hex string."""
        return "0x" + bytes(self._account.unsafe_sign_hash(digest).signature).hex()

    def sign_transaction(self, transaction: Mapping[str, Any]) -> SignedTransaction:
        """Sign an EIP-1559 transaction: ``chainId nonce to data value gas maxFeePerGas maxPriorityFeePerGas``."""
        signed = self._account.sign_transaction(dict(transaction))
        return SignedTransaction(raw=bytes(signed.raw_transaction), hash="0x" + bytes(signed.hash).hex())


def open_signer(keystore: Path, passphrase_file: Path | None) -> LocalSigner:
    """Unlock a keystore, prompting for the passphrase if no file is given.

    Raises:
        ConfigurationError: A file cannot be read, or the passphrase is wrong.
    """
    keystore_address(keystore)  # validate the file before prompting
    return LocalSigner(unlock(keystore, read_passphrase(passphrase_file)))
