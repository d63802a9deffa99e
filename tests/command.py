"""Types for running the ``swarm`` command in the test process."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import attrs

__all__ = ["CommandResult", "Swarm"]


@attrs.frozen(kw_only=True)
class CommandResult:
    code: int
    out: str
    err: str

    @property
    def rows(self) -> list[dict[str, Any]]:
        """The printed rows, without their ID columns."""
        rows = [json.loads(line) for line in self.out.splitlines()]
        return [{name: cell for name, cell in row.items() if name not in {"_task", "_cid"}} for row in rows]


Swarm = Callable[..., CommandResult]
