"""The choice of a pool's swarm: the one that the user is logged in to, or else the local one."""

from __future__ import annotations

import logging
import math
import sys
import time
from collections.abc import Mapping
from typing import Final

import attrs

from swarm.api.connection import MAX_RETRY_DELAY_S
from swarm.api.profile import has_login, read_profile, roots_path
from swarm.client import Client
from swarm.errors import ConfigurationError
from swarm.functions.definitions import Definition, list_definitions, list_task_modules, name_module
from swarm.functions.modules import IMPORTING_VARIABLE
from swarm.jobs.job_options import JobOptions
from swarm.local import LocalSettings, open_local

__all__: list[str] = []

#: The time between warnings while the root is unavailable.
WARNING_INTERVAL_S: Final = 300.0

_log = logging.getLogger("swarm.pool")


@attrs.frozen
class LocalFunctions:
    """The functions of the local worker: the version of each, by name."""

    versions: Mapping[str, str]

    def check(self, definition: Definition) -> None:
        """Raise ``ConfigurationError`` if the worker does not have a function."""
        if self.versions.get(definition.name) != definition.version:
            raise ConfigurationError(
                f"{definition.name}() was imported or changed after this pool started its local worker",
                hint="import it before the pool is first used, or create a new pool",
            )


class _PatientClient(Client):
    """A client that never gives up, which would lose the futures of a job that continues when the root is back."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        profile = read_profile(environment)
        super().__init__(profile.url, profile.key, patience_s=math.inf, roots_file=roots_path(environment))
        self._warned_at = -math.inf

    def _wait_to_retry(self, delay_s: float) -> None:
        if delay_s >= MAX_RETRY_DELAY_S and time.monotonic() - self._warned_at > WARNING_INTERVAL_S:
            self._warned_at = time.monotonic()
            _log.warning("The root at %s is unavailable or busy. The pool will wait for it.", self.url)
        super()._wait_to_retry(delay_s)


def check_not_importing(environment: Mapping[str, str]) -> None:
    """Raise ``ConfigurationError`` if a worker is importing the module that creates a pool."""
    if environment.get(IMPORTING_VARIABLE):
        raise ConfigurationError(
            "a module with task functions creates a pool when it is imported",
            hint='move that code under: if __name__ == "__main__":',
        )


def open_swarm(options: JobOptions, environment: Mapping[str, str]) -> tuple[Client, LocalFunctions | None]:
    """Return a client, and the functions of its worker if the swarm is local."""
    if has_login(environment):
        return _PatientClient(environment), None
    if options.reward_wei:
        raise ConfigurationError("the local swarm cannot pay rewards", hint="omit reward, or run: swarm login URL")
    targets = []
    versions: dict[str, str] = {}
    for module in list_task_modules():
        name = name_module(module)
        definitions = list_definitions(module)
        if name is not None and definitions:
            is_script = getattr(module, "__spec__", None) is None and module.__file__ is not None
            targets.append(str(module.__file__) if is_script else name)
            versions |= {definition.name: definition.version for definition in definitions}
    settings = LocalSettings(workers=1, labels=options.labels, tasks=tuple(targets), python_path=tuple(sys.path))
    return open_local(settings, environment), LocalFunctions(versions)
