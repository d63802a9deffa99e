"""The options of a worker's last run. A start that lacks some of them gets a warning."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarm.system.files.atomic import write_private

OPTIONS_FILE: Final = "options.json"

log = structlog.get_logger()


def read_options(directory: Path) -> dict[str, str]:
    try:
        return msgspec.json.decode((directory / OPTIONS_FILE).read_bytes(), type=dict[str, str])
    except (OSError, ValueError):  # the first start, or a damaged file
        return {}


def record_options(directory: Path, options: Mapping[str, str]) -> None:
    """Warn about the last run's options that are missing now, and save these for the next start.

    Args:
        directory: The locked data directory.
        options: The text that restores each given option, or an empty string if it does not need restoring.
    """
    previous = read_options(directory)
    missing = [text for option, text in previous.items() if text and option not in options]
    if missing:
        todo = "if you still want these options, pass them again"
        log.warning("options_missing", options=" ".join(missing), todo=todo)
    if options != previous:
        with contextlib.suppress(OSError):  # a full disk is reported elsewhere
            write_private(directory / OPTIONS_FILE, msgspec.json.encode(options))
