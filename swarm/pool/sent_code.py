"""The route to workers that accept a function's code, and the choice between it and the installed route."""

from __future__ import annotations

import logging
import tempfile
import time
from collections.abc import Container, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from swarm.client import Client
from swarm.content.calls import CODE_KIND, MAX_INLINE_STAMPS_BYTES, Location, SentCode, name_kind
from swarm.content.manifest import ContentRef
from swarm.errors import ApiError, ConfigurationError, SwarmError, UnsupportedValue
from swarm.formatting import shell
from swarm.formatting.counts import number_of
from swarm.formatting.sizes import format_bytes
from swarm.functions.definitions import Definition
from swarm.functions.imports import locate_script
from swarm.functions.source import list_guarded_globals
from swarm.functions.stamps import Stamps, list_stamps
from swarm.functions.state import SEPARATOR, list_globals, stamp_value
from swarm.jobs.job_options import JobOptions
from swarm.model import JobId, TaskId
from swarm.pool.calls import Draft, PendingCall
from swarm.pool.routes import InstalledRoute, Route, format_worker_command

if TYPE_CHECKING:
    from swarm.code.packing import Project

__all__: list[str] = []

#: The time between checks while no worker could run a function.
CHECK_INTERVAL_S: Final = 0.5
_MAX_LISTED_FILES: Final = 5

_log = logging.getLogger("swarm.pool")


@attrs.frozen(kw_only=True)
class SentRoute(Route):
    """The route of a function whose code travels with its calls."""

    kind: str = CODE_KIND

    def describe_no_worker(self, _definition: Definition, labels: Sequence[str], _unmet: TaskId | None) -> str:
        command = format_worker_command("--accept-code", labels)
        return f"No worker accepts your code, so {self.name}() is waiting. To start one, run:\n  {command}"

    def describe_differences(self, _worker: str) -> tuple[str, str]:
        heading = f"Results may differ, because {self.name}() sees other values of these globals:"
        return heading, "Workers import your modules again, so pass the values as arguments."


class Router:
    """The chooser of each function's route on a shared swarm. Only the pool's sending thread prepares calls.

    Args:
        included: The data files and directories that are sent with the code.
    """

    def __init__(self, client: Client, job: JobId, options: JobOptions, included: Sequence[Path]) -> None:
        self._client: Final = client
        self._job: Final = job
        self._options: Final = options
        self._included: Final = included
        support = client.kind_support(CODE_KIND)
        self._is_root_current: Final = support is not None
        self._may_send: Final = support is not None and support.may_send_code
        #: The route of each function, followed by that of the initializer, if any.
        self._routes: Final[dict[int, list[Route] | SwarmError]] = {}
        self._next_checks: Final[dict[int, float]] = {}
        self._announced: Final[set[str]] = set()

    def check_allowed(self, draft: Draft) -> None:
        """Raise ``ConfigurationError`` if a call needs its code to be sent, which the operator does not allow."""
        plain = next((one for one in _list_definitions(draft) if not one.is_task), None)
        if plain is not None and not self._may_send:
            raise ConfigurationError(
                f"the operator has not allowed you to send code, and {plain.location.name} is not a task function",
                hint=f"ask the operator to run: swarm-root code allow {shell.quote(self._client.account().owner)}\n"
                "for workers that have the module, make @swarm.task the first decorator\n"
                "to run any function on this machine instead, run: swarm logout",
            )

    def prepare(self, call: PendingCall, draft: Draft) -> bool:
        """Add a route to a call, or return False if it must wait because no worker could run it either way.

        Raises:
            ConfigurationError: The code cannot be sent.
        """
        key = id(draft.definition.function)  # a module that is reloaded has new functions
        if key not in self._routes and time.monotonic() >= self._next_checks.get(key, 0):
            try:
                if (chosen := self._choose(draft)) is None:
                    self._postpone(key, draft.definition)
                else:
                    self._routes[key] = chosen
            except (ApiError, ConfigurationError, UnsupportedValue) as exc:  # the other calls need not repeat the work
                self._routes[key] = exc
        if (routes := self._routes.get(key)) is None:
            return False
        if isinstance(routes, SwarmError):
            raise routes.with_traceback(None)
        call.route = draft.route = routes[0]
        if draft.initializer is not None:
            draft.initializer = attrs.evolve(draft.initializer, route=routes[1])
        return True

    def _postpone(self, key: int, definition: Definition) -> None:
        if key not in self._next_checks:
            route = SentRoute.for_function(definition)
            _log.warning("%s", route.describe_no_worker(definition, self._options.labels, None))
        self._next_checks[key] = time.monotonic() + CHECK_INTERVAL_S

    def _choose(self, draft: Draft) -> list[Route] | None:
        """Return the routes that reach more workers, or None if there are none."""
        self.check_allowed(draft)
        definitions = _list_definitions(draft)
        if not self._may_send:
            return self._compare_modules(definitions)
        accepting, offering = self._count_workers(definitions)
        if not (accepting or offering):
            return None
        if accepting >= offering:
            try:
                return self._send_code(definitions)
            except ConfigurationError as exc:
                if not offering:
                    raise
                _log.warning("Only workers that have %s() will run it, because %s", draft.definition.name, exc)
        return self._compare_modules(definitions)

    def _count_workers(self, definitions: Sequence[Definition]) -> tuple[int, int]:
        """Return the numbers of workers that accept the code, and that offer the function."""

        def count(kind: str, version: str | None) -> int:
            labels, trusted = self._options.labels, self._options.trusted_only
            support = self._client.kind_support(kind, labels=labels, version=version, trusted=trusted)
            return 0 if support is None else support.workers

        if not all(definition.is_task for definition in definitions):
            return count(CODE_KIND, None), 0
        return count(CODE_KIND, None), count(name_kind(definitions[0].name), definitions[0].version)

    def _compare_modules(self, definitions: Sequence[Definition]) -> list[Route]:
        stamps = list_stamps([definition.location for definition in definitions]) if self._is_root_current else {}
        return self._add_stamps([InstalledRoute.for_function(definition) for definition in definitions], stamps)

    def _add_stamps(self, routes: Sequence[Route], stamps: Stamps) -> list[Route]:
        data = msgspec.json.encode(stamps)
        sent = self._client.upload_input(self._job, data) if len(data) > MAX_INLINE_STAMPS_BYTES else stamps or None
        return [attrs.evolve(routes[0], stamps=sent), *routes[1:]]

    def _send_code(self, definitions: Sequence[Definition]) -> list[Route]:
        from swarm.code.packing import collect_project  # other pools need none of its imports

        try:
            project = collect_project([definition.location for definition in definitions], self._included)
            with tempfile.TemporaryDirectory(prefix="swarm-bundle-") as directory:
                project.write(Path(directory))
                bundle = self._client.upload_input(self._job, Path(directory))
        except OSError as exc:
            raise ConfigurationError(f"the code cannot be read: {exc}") from exc
        for message in (_describe_bundle(project, bundle), *project.warnings):
            if message not in self._announced:
                self._announced.add(message)
                _log.warning("%s", message)
        routes = [SentRoute.for_function(one, code=_describe_code(one, bundle)) for one in definitions]
        return self._add_stamps(routes, _stamp_globals(definitions, project.modules))


def _list_definitions(draft: Draft) -> list[Definition]:
    return [one.definition for one in (draft, draft.initializer) if one is not None]


def _stamp_globals(definitions: Sequence[Definition], modules: Container[str]) -> Stamps:
    """Stamp a function's globals, except those that its initializer may set, or of which the pool has warned."""
    first, *initializers = definitions
    skipped = {key for initializer in initializers for key in list_globals(initializer.function, modules)}
    skipped.update(first.location.module + SEPARATOR + name for name in list_guarded_globals(first.function))
    values = list_globals(first.function, modules)
    return {key: stamp_value(value) for key, value in values.items() if key not in skipped}


def _describe_code(definition: Definition, bundle: ContentRef) -> SentCode:
    location = definition.location
    main_file = locate_script(location).path.name if location.is_script else None
    in_bundle = Location(location.module, location.name, main_file, location.is_script)
    return SentCode(bundle=bundle, location=in_bundle, version=definition.version)


def _describe_bundle(project: Project, bundle: ContentRef) -> str:
    paths = sorted(map(str, project.files))
    listed = ", ".join(paths[:_MAX_LISTED_FILES])
    if len(paths) > _MAX_LISTED_FILES:
        listed += f" and {len(paths) - _MAX_LISTED_FILES} more"
    lines = [f"Sending code to the workers ({format_bytes(bundle.size_bytes)}):"]
    if paths:
        lines.append(f"{number_of(len(paths), 'file')}: {listed}")
    if names := {package.name for package in project.lock.packages}:
        lines.append(f"a list of {number_of(len(names), 'package')}, from {project.lock_source}")
    if project.argv:
        lines.append("the command line, which the code reads")
    return "\n  ".join([*lines, f"version {bundle.cid}"])
