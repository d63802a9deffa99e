"""The versions that the operator has approved.

All versions that the root admits get tasks unless the operator pins a set of approved versions.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from typing import Final

from swarm.model import Refusal, RefusalCode

#: The key for the worker program in a worker's versions. The other keys are task kinds.
WORKER: Final = "worker"


def check_approved(kind: str, versions: Mapping[str, str], approved: Mapping[str, Set[str]]) -> Refusal | None:
    """Reject a worker if its own version, or that of its executor for this kind, is not approved.

    A component without pinned versions is unrestricted.
    """
    for name in (WORKER, kind):
        pinned = approved.get(name)
        version = versions.get(name)
        if pinned and version not in pinned:
            listed = ", ".join(sorted(pinned))
            return Refusal(
                RefusalCode.VERSION_NOT_APPROVED,
                f"{name} {version or '(unknown version)'} is not approved; approved versions: {listed}"
                " (see swarm-root approve-version)",
                details={"name": name, "version": version, "approved": sorted(pinned)},
            )
    return None
