"""The rule that an incomplete run must not replace a complete output with fewer rows.

Outputs have no place for a verdict, so this machine keeps a marker for each output that an incomplete run wrote. Any
other output is assumed to be complete.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.crawler.outputs.spool import spool_directory
from swarm.crawler.outputs.target import DATABASES
from swarm.errors import BadRun
from swarm.formatting.counts import number_of

if TYPE_CHECKING:
    from swarm.crawler.outputs.target import Target
    from swarm.crawler.outputs.verdict import Verdict

__all__: list[str] = []


def may_shrink(target: Target, verdict: Verdict) -> bool:
    """Return whether a run may replace an output with fewer rows."""
    # A table keeps the rows of pages that failed.
    if all(gap.is_failure and target.format in DATABASES for gap in verdict.gaps):
        return True
    return is_marked_incomplete(target)


def is_marked_incomplete(target: Target) -> bool:
    """Return whether an incomplete run wrote an output's current content."""
    try:
        return _locate_marker(target).read_text() == _identify_content(target)
    except OSError:
        return False


def check_size(target: Target, before: int, after: int, noun: str) -> None:
    """Raise ``BadRun`` if an output that must not shrink would do so."""
    if after < before:
        change = f"it would replace {number_of(before, noun)} with {after}"
        raise BadRun(f"{target.name} was not changed because this run is incomplete, and {change}")


def record_verdict(target: Target, verdict: Verdict) -> None:
    """Remember whether an output that has just been written is complete."""
    with contextlib.suppress(OSError):  # the state directory may be read-only, and an unmarked output is protected
        if verdict.is_complete:
            _locate_marker(target).unlink()
        else:
            _locate_marker(target).write_text(_identify_content(target))


def _locate_marker(target: Target) -> Path:
    location = target.location if "://" in target.location else os.path.realpath(target.location)
    digest = hashlib.sha256(repr([location, target.table]).encode()).hexdigest()
    return spool_directory(os.environ) / f"{digest[:32]}.incomplete"


def _identify_content(target: Target) -> str:
    """Return a value that changes if a local file is replaced, for example from a backup."""
    return str(os.path.getsize(target.location)) if target.has_content else ""
