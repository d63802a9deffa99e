"""A record of the options that a root last started with, from which ``swarm doctor`` suggests how to restart it."""

from __future__ import annotations

import contextlib
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from rendezvous.commands.base import ENV_PREFIX
from rendezvous.settings import RootSettings
from swarm.system.files.atomic import write_private
from swarm.system.process.settings import declared

#: Read by ``swarm.cli.doctor.directory``.
LAST_START_FILE: Final = "last-start.txt"


def save_options(data: Path, given: Mapping[str, Any], environment: Mapping[str, str]) -> None:
    """Save the unparsed options, by field name, and those from the environment. Secrets become placeholders."""
    options = ["--share"] if given.get("share") else []
    for setting in declared(RootSettings, prefix=ENV_PREFIX):
        values = given.get(setting.field) or environment.get(setting.variable) or ()
        if isinstance(values, str):
            values = values.split(",") if setting.many else [values]
        for value in values if setting.field != "data" else ():
            is_secret = setting.secret or re.search(r"(//|:).*@|password", value)
            options += [f"--{setting.option}", setting.option.upper() if is_secret else value]
    with contextlib.suppress(OSError):  # the root also starts on a full disk
        write_private(data.expanduser() / LAST_START_FILE, shlex.join(options).encode())
