"""The route to workers that accept a function's code, and the choice between it and the installed route."""

from __future__ import annotations

import os
import time
from collections.abc import Container, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self

import attrs
import msgspec

from swarm.apps.functions.definitions import Definition
from swarm.apps.functions.imports import locate_script
from swarm.apps.functions.library_options import LIBRARY_NAMES, list_used
from swarm.apps.functions.pool.calls import Draft, PendingCall
from swarm.apps.functions.pool.gaps import build_difference_error
from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.functions.pool.notices import Notices
from swarm.apps.functions.pool.routes import InstalledRoute, Route, format_worker_command
from swarm.apps.functions.privacy.known import list_secrets
from swarm.apps.functions.privacy.search import search_data
from swarm.apps.functions.stamps import Stamps, list_stamps
from swarm.apps.functions.state import SEPARATOR, list_globals, stamp_value
from swarm.apps.functions.zones import read_zone
from swarm.client.jobs.job_options import JobOptions
from swarm.client.results import Result, split_group
from swarm.content.call_reports import decode_report
from swarm.content.calls import CODE_KIND, MAX_INLINE_STAMPS_BYTES, SentCode, name_kind
from swarm.content.environment import OWN_PYTHON, PYTHON_LABEL_PREFIX, PYTHONS
from swarm.content.locations import Location
from swarm.content.manifest import ContentRef
from swarm.errors import ApiError, ConfigurationError, GapError, SwarmError, UnsupportedValue
from swarm.model import JobId, Status, TaskId
from swarm.system.text import shell
from swarm.wire import MAX_REQUIRED_LABELS

if TYPE_CHECKING:
    from swarm.apps.functions.code.packing import Project
    from swarm.apps.functions.pool.bundles import Bundle
    from swarm.client.client import Client

#: The time between checks while no worker could run a function.
CHECK_INTERVAL_S: Final = 0.5


@attrs.frozen(kw_only=True)
class SentRoute(Route):
    """The route of a function whose code travels with its calls."""

    kind: str = CODE_KIND
    #: None for the calls of another pool.
    bundle: Bundle | None = None
    #: The job of another pool's calls.
    job: str = ""

    def refresh(self) -> Self:
        if self.bundle is None or self.code is None or self.code.bundle == self.bundle.ref:
            return self
        code, labels = self.bundle.update(self.code, self.labels)
        return attrs.evolve(self, code=code, labels=labels)

    def review(self, result: Result) -> bool:
        if self.bundle is None or self.code is None:
            return False
        reviews = [self.bundle.review(first, self.code.bundle, self.name) for first, _ in split_group(result)]
        return any(reviews)

    def describe_no_worker(self, _definition: Definition, labels: Sequence[str], _unmet: TaskId | None) -> str:
        command = format_worker_command("--accept-code", labels)
        if self.labels and self.code is not None:
            return (
                f"No worker with Python {self.code.python} accepts your code, so {self.name}() is waiting.\n"
                f"To start one, run:\n  {command}\n"
                "Or run your program with a version that the workers have."
            )
        return f"No worker accepts your code, so {self.name}() is waiting. To start one, run:\n  {command}"

    def find_gap_error(self, result: Result) -> GapError | None:
        from swarm.apps.functions.code.differences import compare_without_code  # other pools need none of their imports
        from swarm.apps.functions.pool.bundles import read_environment

        if (error := super().find_gap_error(result)) or (report := read_environment(result)) is None:
            return error
        if self.bundle is None or self.code is None:
            differences = compare_without_code(report.observations, self.job)
        else:
            differences = self.bundle.list_gaps(report, self.code.bundle)
        # A dotenv file matters only through its variables, which are compared one by one.
        return build_difference_error(self.name, (one for one in differences if not one.is_dotenv))

    def _describe_stamps(self, result: Result) -> tuple[str, str]:
        cause = f"Workers import your modules again, so {self.name}() would see other values of:"
        if any(name.partition(".")[0] in LIBRARY_NAMES for name in decode_report(result.report).differences):
            return "Set these at the top level of the module, or in Pool(initializer=...).", cause
        return "Pass the values of these globals as arguments.", cause


class Router:
    """The chooser of each function's route on a permanent swarm. Only the pool's sending thread prepares calls.

    Args:
        included: The data files and directories that are sent with the code.
    """

    def __init__(
        self, client: Client, job: JobId, options: JobOptions, included: Sequence[Path], *, accepts_gaps: bool
    ) -> None:
        self._accepts_gaps: Final = accepts_gaps
        self._client: Final = client
        self._job: Final = job
        self._options: Final = options
        self._included: Final = included
        self._may_send: Final = client.kind_support(CODE_KIND).may_send_code
        #: The route of each function, followed by that of the initializer, if any.
        self._routes: Final[dict[int, list[Route] | SwarmError]] = {}
        self._next_checks: Final[dict[int, float]] = {}
        self._notices: Final = Notices()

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
                    self._routes[key] = [attrs.evolve(one, is_paid=self._options.reward_wei > 0) for one in chosen]
            except (ApiError, ConfigurationError, UnsupportedValue) as exc:  # the other calls need not repeat the work
                self._routes[key] = exc
        if (routes := self._routes.get(key)) is None:
            return False
        if isinstance(routes, SwarmError):
            raise routes.with_traceback(None)
        call.route = draft.route = routes[0].refresh()
        if draft.initializer is not None:
            draft.initializer = attrs.evolve(draft.initializer, route=routes[1])
        return True

    def withdraw_stranded(self, calls: Sequence[PendingCall]) -> None:
        """Have calls repeated on any worker, if none has the version of Python that was chosen for them any more."""
        for labels in {call.route.labels for call in calls} - {()}:
            if self._count(CODE_KIND, labels=labels) or not self._count(CODE_KIND):
                continue
            waiting = {task.id for task in self._client.tasks(job=self._job, status=Status.PENDING)}
            stranded = [call for call in calls if call.route.labels == labels and call.task_id in waiting]
            for call in stranded:
                call.route = attrs.evolve(call.route, labels=())
                call.withdrawn = call.task_id
            self._client.cancel_tasks([str(call.task_id) for call in stranded])

    def _postpone(self, key: int, definition: Definition) -> None:
        if key not in self._next_checks:
            route = SentRoute.for_function(definition)
            POOL_LOG.warning("%s", route.describe_no_worker(definition, self._options.labels, None))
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
                return self._send_code(definitions, draft.settings or {})
            except ConfigurationError as exc:
                if not offering:
                    raise
                POOL_LOG.warning("Only workers that have %s() will run it, because %s", draft.definition.name, exc)
        return self._compare_modules(definitions)

    def _count_workers(self, definitions: Sequence[Definition]) -> tuple[int, int]:
        """Return the numbers of workers that accept the code, and that offer the function."""
        if not all(definition.is_task for definition in definitions):
            return self._count(CODE_KIND), 0
        return self._count(CODE_KIND), self._count(name_kind(definitions[0].name), definitions[0].version)

    def _count(self, kind: str, version: str | None = None, labels: Sequence[str] = ()) -> int:
        labels = (*self._options.labels, *labels)
        support = self._client.kind_support(kind, labels=labels, version=version, trusted=self._options.trusted_only)
        return support.workers

    def _choose_python(self, allowed: Sequence[str]) -> tuple[str, tuple[str, ...]]:
        """Return the version to ask for, and its label if that keeps calls from workers that the project excludes."""
        if allowed == PYTHONS or OWN_PYTHON not in allowed or len(self._options.labels) == MAX_REQUIRED_LABELS:
            return OWN_PYTHON, ()
        for version in dict.fromkeys((OWN_PYTHON, *allowed)):
            labels = (PYTHON_LABEL_PREFIX + version,)
            if matching := self._count(CODE_KIND, labels=labels):
                return version, labels if matching < self._count(CODE_KIND) else ()
        return OWN_PYTHON, ()

    def _compare_modules(self, definitions: Sequence[Definition]) -> list[Route]:
        stamps = list_stamps([definition.location for definition in definitions])
        return self._add_stamps([InstalledRoute.for_function(definition) for definition in definitions], stamps)

    def _add_stamps(self, routes: Sequence[Route], stamps: Stamps) -> list[Route]:
        if self._accepts_gaps:
            return [attrs.evolve(route, accepts_gaps=True) for route in routes]
        data = msgspec.json.encode(stamps)
        sent = self._client.upload_input(self._job, data) if len(data) > MAX_INLINE_STAMPS_BYTES else stamps or None
        return [attrs.evolve(routes[0], stamps=sent), *routes[1:]]

    def _send_code(self, definitions: Sequence[Definition], settings: Mapping[str, str]) -> list[Route]:
        from swarm.apps.functions.code.packing import collect_project  # other pools need none of their imports
        from swarm.apps.functions.pool.bundles import Bundle

        try:
            project = collect_project([definition.location for definition in definitions], self._included)
            project = attrs.evolve(project, zone=read_zone())
            _check_command_line(project.argv)
            bundle = Bundle(definitions[0].name, project, partial(self._client.upload_input, self._job), self._notices)
        except OSError as exc:
            raise ConfigurationError(f"the code cannot be read: {exc}") from exc
        python, labels = self._choose_python(project.dependencies.pythons)
        routes = [
            SentRoute.for_function(one, code=_describe_code(one, bundle.ref, python), bundle=bundle, labels=labels)
            for one in definitions
        ]
        return self._add_stamps(
            routes, _stamp_globals(definitions, project.modules) | _select_settings(settings, project)
        )


def _check_command_line(argv: Sequence[str]) -> None:
    if finding := next(search_data(os.fsencode("\n".join(argv)), list_secrets()), None):
        raise ConfigurationError(
            f"the function's modules read the command line, which has {finding}",
            hint="read it only below if __name__ == '__main__', and pass calls what they need",
        )


def _list_definitions(draft: Draft) -> list[Definition]:
    return [one.definition for one in (draft, draft.initializer) if one is not None]


def _stamp_globals(definitions: Sequence[Definition], modules: Container[str]) -> Stamps:
    """Stamp a function's globals, except those that its initializer may set."""
    first, *initializers = definitions
    skipped = {key for initializer in initializers for key in list_globals(initializer.function, modules)}
    values = list_globals(first.function, modules)
    return {key: stamp_value(value) for key, value in values.items() if key not in skipped}


def _select_settings(settings: Mapping[str, str], project: Project) -> Stamps:
    """Keep the settings of the libraries that the code imports. Any argument may be a ``Decimal``."""
    if not settings:
        return {}
    packages = {file.partition("/")[0] for one in project.imported for file in one.list_files()}
    used = {"decimal", *list_used(LIBRARY_NAMES - {"decimal"}, packages)}
    return {key: stamp for key, stamp in settings.items() if key.partition(SEPARATOR)[0] in used}


def _describe_code(definition: Definition, bundle: ContentRef, python: str) -> SentCode:
    location = definition.location
    main_file = locate_script(location).path.name if location.is_script else None
    in_bundle = Location(location.module, location.name, main_file, location.is_script)
    return SentCode(bundle=bundle, location=in_bundle, version=definition.version, python=python)
