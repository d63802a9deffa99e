"""The settings and environment variables that a job's processes get, and the check for secrets."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from typing import Final

from swarm.apps.functions.privacy.known import list_settings
from swarm.apps.functions.privacy.pickles import SecretCheck
from swarm.apps.functions.privacy.variables import VariableChanges, Variables, list_variables
from swarm.apps.programs.notices import NOTICES, VARIABLE_HINT
from swarm.apps.programs.pickles.globals import Globals
from swarm.content.layout import Layout
from swarm.system.text.secrets import is_secret_variable


class LocalSettings:
    """The program's settings for the local swarm. ``values`` is the argument of ``runner.begin``."""

    def __init__(self, program: Globals) -> None:
        values = list_variables((), program.environment)
        self._variables: Final = {name: value for name, value in values.items() if not is_secret_variable(name, value)}
        self.values = program.settings | {"variables": self._variables, "directory": os.getcwd(), "path": sys.path}

    def check(self, data: bytes, subject: str) -> None:
        """Accept any pickle, because none leaves this machine."""

    def list_variables(self) -> Mapping[str, str]:
        return self._variables


class SentSettings:
    """The same for other machines. ``named`` has the variables that the user sends, and ``exported`` the hub's."""

    def __init__(self, program: Globals, named: Sequence[str], layout: Layout, exported: Mapping[str, str]) -> None:
        self._named: Final = named
        self.secrets: Final = SecretCheck(named)
        self.changes: Final = VariableChanges(named, program.environment, self.secrets, exported)
        values = list_variables(named, program.environment) | self.changes.portable
        self.variables: Final = Variables(values, named, layout.shared, list_settings(), self.secrets)
        self.values = program.settings | {"variables": self.variables.sent, "logging": program.logging}
        if withheld := sorted(self.variables.withheld):  # a needless key would change the fingerprints of later steps
            self.values["withheld"] = {name: name in self.variables.private for name in withheld}

    def check(self, data: bytes, subject: str) -> None:
        self.variables.note_data(data)
        self.secrets.check(data, subject)

    def list_variables(self) -> Mapping[str, str]:
        """Return the variables on which results depend."""
        return self.variables.eligible | self.changes.unportable

    def announce(self) -> None:
        NOTICES.disclose_names("Sending these environment variables", sorted(self.variables.sent))
        announce_withheld(self.variables.withheld)
        NOTICES.add_names("These environment variables are not set", sorted({*self._named} - {*os.environ}))


def announce_withheld(names: set[str]) -> None:
    if names:
        NOTICES.disclose_names("These environment variables may be secret, and stay here", sorted(names))
        NOTICES.disclose(VARIABLE_HINT)
