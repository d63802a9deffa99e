"""The function that ``input_spread.py`` calls on each worker."""

from __future__ import annotations

import hashlib
from pathlib import Path

import swarm


@swarm.task(timeout=600)
def digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
