"""The options that lead a suggested ``swarm-root`` command to the right data directory and ledger.

Hints are written without these options, because clients see some of them and must not learn the root's paths. The
options are added when a hint is printed for the operator.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import MutableMapping
from typing import Any, Final

from rendezvous.settings import RootSettings
from swarm.system.process.settings import load

#: The suggested commands that take both ``--data`` and ``--ledger``.
LEDGER_COMMANDS: Final = (
    "code allow",
    "code deny",
    "code list",
    "contract deploy",
    "contract reset",
    "gc",
    "invite",
    "keys add",
    "keys allowance",
    "keys cores",
    "keys list",
    "keys revoke",
    "recovery confirm",
    "recovery release",
    "recovery resume",
    "recovery",
    "run",
    "trust list",
    "trust revoke",
    "wallet resume",
    "wallet retry",
)
#: The suggested commands that take only ``--data``.
DATA_COMMANDS: Final = ("approve-version", "dashboard", "pause", "policy", "revoke", "wallet new")
_COMMAND: Final = re.compile(rf"\bswarm-root ({'|'.join(LEDGER_COMMANDS + DATA_COMMANDS)})\b")
_PASSWORD: Final = re.compile(r"//[^/]*:.*@|password")


def add_location(settings: RootSettings, text: str) -> str:
    """Add ``--data`` and ``--ledger`` to the commands that a text suggests, unless their defaults are right."""

    def add_options(command: re.Match[str]) -> str:
        options = []
        if settings.data != _find_default_settings().data:
            options += ["--data", str(settings.data.absolute())]
        if settings.ledger and command[1] in LEDGER_COMMANDS:
            options += ["--ledger", _hide_password(settings.ledger)]
        return f"{command[0]} {shlex.join(options)}".rstrip()

    return _COMMAND.sub(add_options, text)


def add_location_to_log(settings: RootSettings) -> None:
    """Apply ``add_location`` to the remedies in the log, which must already be configured."""
    import structlog

    def process(_logger: Any, _method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        for name in ("hint", "todo"):
            if isinstance(event.get(name), str):
                event[name] = add_location(settings, event[name])
        return event

    structlog.configure(processors=[process, *structlog.get_config()["processors"]])


def name_location(settings: RootSettings) -> str:
    """Return the directory or the database that has the ledger."""
    from rendezvous.directory import ledger_url_in
    from rendezvous.ledger.db.engine import describe_other_ledger

    if settings.ledger and (other := describe_other_ledger(settings.ledger, own=ledger_url_in(settings.data))):
        return other
    return str(settings.data.absolute())


def _find_default_settings() -> RootSettings:
    """Ignore the root's own variables, which the operator's shell may lack."""
    return load(RootSettings, {}, {"XDG_DATA_HOME": os.environ.get("XDG_DATA_HOME", "")})


def _hide_password(url: str) -> str:
    return "YOUR_LEDGER_URL" if _PASSWORD.search(url) else url
