"""The format of a bundle.

It is a directory input (``swarm.ipfs.trees``) with a lock, and the files that ``swarm.apps.functions.guest`` reads.
A bundle comes from a requester, so its lock is only data: it can name no URL, path or option.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

LOCK_FILE: Final = "lock.json"
#: The limit on the disk space of an unpacked bundle.
MAX_BUNDLE_BYTES: Final = 50_000_000
MAX_LOCK_BYTES: Final = 5_000_000

_Name = Annotated[str, Meta(pattern=r"^[a-z0-9]([a-z0-9-]{0,126}[a-z0-9])?\Z")]
_Version = Annotated[str, Meta(pattern=r"^[0-9][0-9a-z.+!]{0,63}\Z")]
_Sha256 = Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
_Condition = Annotated[str, Meta(max_length=4096)]


class Package(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A release of a distribution, and the hashes of its wheels for all platforms."""

    name: _Name
    version: _Version
    hashes: tuple[_Sha256, ...]
    #: The environment marker that selects the machines that need it.
    marker: _Condition | None = None


class Lock(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    packages: tuple[Package, ...] = ()
    requires_python: _Condition | None = None
    #: The dependency groups that markers can name (PEP 751).
    groups: tuple[str, ...] = ()
