"""The rule that a file which is in use on this machine belongs here.

A worker has a copy, so it neither waits for the locks of this machine's processes, nor shares their memory.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Mapping
from typing import Final

from swarm.apps.functions.holders import Hold, Holders
from swarm.content.offered_files import Opening
from swarm.ipfs.file_archive import Action, Entry

#: The holds that keep a call here, by what it does with the file.
_EXCLUDING: Final = {
    Opening.READ: ~(Hold.READING | Hold.SHARED_LOCK),
    Opening.APPEND: ~(Hold.READING | Hold.STREAMING),
    Opening.WRITE: ~Hold.READING,
}
#: Before a file is destroyed, a survey may be older only by this multiple of the time that another would take.
_VALIDITY: Final = 2
#: The clock for files lags behind the precise one.
_TICK_NS: Final = 20_000_000


def find_opened(opened: Mapping[bytes, Opening], holders: Holders, *, only_locked: bool = False) -> str | None:
    """Return a file in use that a call has opened."""
    for raw_path, openings in opened.items():
        holds = holders.find(os.fsdecode(raw_path))
        if only_locked:
            holds &= Hold.EXCLUSIVE_LOCK
        if holds and any(holds & _EXCLUDING[opening] for opening in openings):
            return os.fsdecode(raw_path)
    return None


def find_changed(entries: Iterable[Entry], *, submitted_ns: int, arrived_ns: int) -> str | None:
    """Return a file in use that a call has changed. An append destroys nothing, so an older survey will do for it."""
    earlier = Holders(submitted_ns)
    present = Holders(arrived_ns, validity=_VALIDITY)
    for entry in entries:
        if entry.action is Action.APPEND and entry.is_certain:
            if earlier.find(entry.path) & _EXCLUDING[Opening.APPEND]:
                return entry.path
        elif entry.action is not Action.DIRECTORY and present.find(entry.path) & _EXCLUDING[Opening.WRITE]:
            return entry.path
    return None


def is_mapped(path: str, changed_ns: int) -> bool:
    """Return whether a file can change without getting new times. The first write through a mapping does set them."""
    age_ns = max(0, time.time_ns() - changed_ns - _TICK_NS)
    return Hold.MAPPED in Holders(time.monotonic_ns() - age_ns).find(path)
