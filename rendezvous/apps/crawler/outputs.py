"""Validation of a schedule's output, when it is set and again before each write."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

import msgspec

from rendezvous.ledger.policy.outputs import OWNER, AllowedOutput, find_allowed_output
from swarm.errors import ConfigurationError, MalformedInput
from swarm.protocol.deliveries import ScheduleOutput, expand_placeholders

#: An unqualified name keeps a requester in the operator's default schema, and out of the system catalogues.
_TABLE: Final = re.compile(r"(?!pg_|sqlite_)[a-z_][a-z0-9_]*", re.IGNORECASE | re.ASCII)


def check_output(allowed: Sequence[AllowedOutput], output: ScheduleOutput, *, owner: str) -> None:
    """Check that a schedule may use an output, and that this root supports its format. Blocks on the file system.

    Raises:
        MalformedInput: It is not allowed, or cannot be written.
    """
    from swarm.apps.crawler.outputs.target import DATABASES, EXTENSIONS, FORMAT_NAMES, read_target

    location = expand_placeholders(output.location, datetime.now(UTC))
    if "{" in location:
        raise MalformedInput("an output's name can only contain the placeholders {date} and {time}")
    entry = find_allowed_output(allowed, location, owner=owner)
    # Other files, such as scripts, must not be created or replaced with scraped text.
    extensions = (*(f".{name}" for name in FORMAT_NAMES if name != "excel"), *EXTENSIONS)
    if not (entry.is_database or location.lower().endswith(extensions)):
        raise MalformedInput(f"an output's name must end with one of: {', '.join(extensions)}")
    if output.format not in (None, *FORMAT_NAMES):
        raise MalformedInput(f"the output format must be one of: {', '.join(FORMAT_NAMES)}")
    if not _TABLE.fullmatch(output.table):
        raise MalformedInput("a table name must consist of letters, digits and _, and not start with pg_ or sqlite_")
    if entry.is_directory:  # subdirectories are created only when a run is written
        directory, name = os.path.split(location)
        while directory != entry.base_directory and not os.path.exists(directory):
            directory = os.path.dirname(directory)
        location = os.path.join(directory, name)
    try:
        target = read_target(location, output.format)
    except ConfigurationError as exc:
        raise MalformedInput(f"the root cannot write this output: {exc}") from exc
    except OSError as exc:
        raise MalformedInput(f"the root cannot write {output.location}: {exc.strerror}") from exc
    if output.no_ids and target.format in DATABASES:
        raise MalformedInput("the ID columns cannot be omitted, because a database needs them to avoid duplicate rows")


def prepare_output(allowed: Sequence[AllowedOutput], output: ScheduleOutput, *, owner: str) -> ScheduleOutput:
    """Return a run's output with the operator's credentials, and create its directory. Blocks on the file system.

    Raises:
        MalformedInput: It is no longer allowed, or a symbolic link leads out of the allowed directory.
        OSError: The allowed directory is missing, or the subdirectory cannot be created.
    """
    entry = find_allowed_output(allowed, output.location, owner=owner)
    location = entry.location.replace(OWNER, owner)
    if entry.is_database:
        return msgspec.structs.replace(output, location=location)
    if entry.is_directory:
        os.stat(entry.base_directory)  # creating it would hide a volume that is not mounted
        path = os.path.realpath(output.location)
        is_special = os.path.exists(path) and not os.path.isfile(path)
        if is_special or not path.startswith(os.path.join(os.path.realpath(location), "")):
            raise MalformedInput(f"{output.location} is not a regular file inside {location}")
        os.makedirs(os.path.dirname(path), exist_ok=True)
    return output
