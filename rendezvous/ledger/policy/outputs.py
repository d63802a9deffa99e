"""The locations to which schedules may write.

A requester names an output exactly as for ``swarm results -o``, but without credentials. It is accepted only if it lies
inside a location that the operator allows.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import Final
from urllib.parse import urlsplit

import attrs

from swarm.errors import MalformedInput

#: Stands for the requester's name in an allowed location.
OWNER: Final = "{owner}"
#: One component of a path or an S3 key. It cannot be ``..`` or a hidden file.
_COMPONENT: Final = re.compile(r"\w[\w.=+@ -]*")
_BUCKET: Final = re.compile(r"s3://[\w.-]+(/[^/?#]+)*")
#: An unescaped ``/``, ``?`` or ``@`` in the password would make part of it look like the host or database.
_DATABASE: Final = re.compile(r"postgres(ql)?://([^/?#@]*@)?[^/?#@]*/[^/?#@]+(\?[^#@]*)?")


@attrs.frozen
class AllowedOutput:
    """A directory, S3 prefix or PostgreSQL database. ``location`` may contain credentials."""

    location: str = attrs.field(repr=False)

    @property
    def is_directory(self) -> bool:
        return self.location.startswith("/")

    @property
    def is_database(self) -> bool:
        return self.location.startswith("postgres")

    @property
    def name(self) -> str:
        """The location as requesters see it: without a user name, password or connection options."""
        if not self.is_database:
            return f"{self.location}/"
        parts = urlsplit(self.location)
        return f"postgresql://{parts.netloc.rpartition('@')[2]}{parts.path}"

    @property
    def base_directory(self) -> str:
        """The part of a directory's path that all requesters share. It must exist; subdirectories are created."""
        shared, has_owner, _ = self.location.partition(OWNER)
        return os.path.dirname(shared) if has_owner else shared

    def contains(self, output: str) -> bool:
        """Return whether an output, with its placeholders expanded, lies inside this location."""
        if self.is_database:
            return output == self.name
        components = output.removeprefix(self.name).split("/")
        return output.startswith(self.name) and all(map(_COMPONENT.fullmatch, components))


def parse_allowed_output(value: str) -> AllowedOutput:
    """Parse a value of ``--allow-output``."""
    location = value.strip()
    if _DATABASE.fullmatch(location):
        return AllowedOutput(location)
    if _BUCKET.fullmatch(location.rstrip("/")):
        return AllowedOutput(location.rstrip("/"))
    if not location or "://" in location:
        raise ValueError("a directory, s3://BUCKET/PREFIX or postgresql://USER@HOST/DATABASE")
    return AllowedOutput(os.path.abspath(os.path.expanduser(location)))


def find_allowed_output(allowed: Iterable[AllowedOutput], output: str, *, owner: str) -> AllowedOutput:
    """Return the allowed location that contains one of ``owner``'s outputs.

    Raises:
        MalformedInput: There is none. The message lists the alternatives.
    """
    names = []
    for entry in allowed:
        if OWNER in entry.location and not _COMPONENT.fullmatch(owner):
            continue
        own = AllowedOutput(entry.location.replace(OWNER, owner))
        if own.contains(output):
            return entry
        names.append(own.name if own.is_database else f"{own.name}FILE")
    if not names:
        raise MalformedInput("this root does not allow any outputs; its operator can add one with --allow-output")
    raise MalformedInput(f"the root writes this output, so it must be one that the operator allows: {', '.join(names)}")
