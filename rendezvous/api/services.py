"""The services of the applications in a running root, and the parts of the core that they are built from."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, TypeVar, cast

import attrs

from rendezvous.alerts.board import Alerts
from rendezvous.api.bootstrap import RootIdentity
from rendezvous.api.families.base import Family
from rendezvous.api.metrics import Metrics
from rendezvous.directory import RootDirectory
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.policy.families import FamilyRules
from rendezvous.settings import RootSettings
from rendezvous.store.inputs import InputStore
from rendezvous.store.port import RootStore
from swarm.model import JobId
from swarm.protocol.deliveries import ScheduleOutput
from swarm.protocol.membership import Program
from swarm.wire import TaskView


@attrs.frozen(kw_only=True)
class RootParts:
    """The parts of a root that exist before its API server."""

    settings: RootSettings
    directory: RootDirectory
    identity: RootIdentity
    ledger: Ledger
    store: RootStore
    inputs: InputStore
    fleet: Fleet
    metrics: Metrics
    alerts: Alerts


class ApplicationServices:
    """An application's state in a running root, and the hooks that the core calls. By default, they do nothing."""

    #: Identifies the application to the dashboard, which must not import one that the root does not run.
    name = ""

    def find_family(self, _rules: FamilyRules, /) -> Family | None:
        """Return the steps for the tasks that have these rules, if they are this application's."""
        return None

    async def prepare_results(self, _job: JobId, _owner: str | None, /) -> bool:
        """Finish any change to a job's results before they are listed. Return False if it is still in progress."""
        return True

    def get_recent_output(self, _task: TaskView, /) -> str:
        """Return the end of what a running task has printed."""
        return ""

    async def accept_output(self, _output: ScheduleOutput, _owner: str, /) -> bool:
        """Return whether the application writes the runs of schedules. Raise ``MalformedInput`` for a bad output."""
        return False

    def add_program(self, _program: Program, /) -> None:
        """Apply a further program's settings to its workers in a local swarm."""

    def clear_caches(self) -> None:
        """Forget what has been written to the ledger, because a recovery has begun."""

    async def aclose(self) -> None:
        """Release the application's resources, after its background tasks have stopped."""


S = TypeVar("S", bound=ApplicationServices)


class RunningApplications:
    """The services of a root's applications."""

    def __init__(self, services: Sequence[ApplicationServices] = ()) -> None:
        self._by_type: Final = {type(one): one for one in services}
        self.names: Final = frozenset(one.name for one in services)

    def __iter__(self) -> Iterator[ApplicationServices]:
        return iter(self._by_type.values())

    def get(self, services_type: type[S]) -> S:
        """Return an application's services by their class."""
        return cast(S, self._by_type[services_type])
