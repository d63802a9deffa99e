"""Recognition of Hardhat's chain, which is empty again after each restart."""

from __future__ import annotations

from typing import Final

HARDHAT_CHAIN_ID: Final = 31337


def add_reset_hint(hint: str, chain_id: int) -> str:
    """Append the reset command to a hint if the lost chain was Hardhat's. Alerts need a single line."""
    if chain_id != HARDHAT_CHAIN_ID:
        return hint
    return f"{hint}; or, if Hardhat was restarted, stop the root and run: swarm-root contract reset --rpc URL"
