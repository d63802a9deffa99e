"""What the drop-ins tell their program. It may create many pools, so they share their notices."""

from __future__ import annotations

from typing import Final

from swarm.content.environment import Kind
from swarm.pool.notices import Notices

__all__: list[str] = []

LOCAL_HINT: Final = "To run the calls on this machine instead, use: swarm python --local"
_FILES_HINT: Final = "To share them, add --files {path} before the script's name, or files=[...]."
NOTICES: Final = Notices(
    {
        Kind.MODULE: "Import them by name in the function.",
        Kind.PATH: _FILES_HINT,
        Kind.READ_ONLY: _FILES_HINT,
        Kind.VARIABLE: "To send one, use swarm python --env NAME, or env=[NAME].",
        Kind.WRITTEN: _FILES_HINT,
    }
)
