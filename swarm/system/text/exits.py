"""Descriptions of how processes have ended."""

from __future__ import annotations

import signal


def describe_exit(code: int | None) -> str:
    """Describe a return code of ``subprocess``, such as ``exited with code 3``. None means that it is unknown."""
    if code is None:
        return "ended"
    if code >= 0:
        return f"exited with code {code}"
    name = {member.value: member.name for member in signal.Signals}.get(-code, f"signal {-code}")
    if name == "SIGKILL":
        return "was killed by SIGKILL, possibly because it ran out of memory"
    return f"was killed by {name}"
