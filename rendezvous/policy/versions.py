"""Version compatibility between workers and the root, and operator-approved versions.

A root accepts every earlier worker of its major version, and workers that are one minor version ahead of it. Patch
versions are ignored.

All compatible versions get tasks unless the operator pins a set of approved versions.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Set
from typing import Final

from swarm.model import Refusal, RefusalCode

#: The key for the worker program in a worker's versions. The other keys are task kinds.
WORKER: Final = "worker"

_RELEASE = re.compile(r"(\d{1,6})\.(\d{1,6})(?:\D.*)?\Z", re.DOTALL)


def check_release(theirs: str, ours: str) -> Refusal | None:
    """Reject a worker whose version is incompatible with the root's, and name the side that should upgrade."""
    root, worker = _parse_release(ours), _parse_release(theirs)
    if root is None or worker is None:
        return Refusal(
            RefusalCode.VERSION_UNSUPPORTED,
            f"{theirs!r} is not a valid task-swarm version; install {ours} to match the root",
        )
    (root_major, root_minor), (major, minor) = root, worker
    if root_major == major and minor <= root_minor + 1:
        return None
    if (major, minor) < (root_major, root_minor):
        message = f"worker version {theirs} is too old for root version {ours}; upgrade the worker"
    else:
        message = f"root version {ours} is too old for worker version {theirs}; ask the operator to upgrade the root"
    return Refusal(RefusalCode.VERSION_UNSUPPORTED, message, details={"root": ours, "worker": theirs})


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
                f"{name} {version or '(unknown version)'} is not approved; approved versions: {listed}",
                details={"name": name, "version": version, "approved": sorted(pinned)},
            )
    return None


def knows_recipients(versions: Mapping[str, str]) -> bool:
    """Return whether a worker recognises the offers that name it."""
    release = _parse_release(versions.get(WORKER, ""))
    return release is not None and release >= (0, 6)


def _parse_release(text: str) -> tuple[int, int] | None:
    match = _RELEASE.match(text)
    return (int(match[1]), int(match[2])) if match else None
