"""The workers that a program has started with ``--on``."""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from swarm.apps.functions.code.packing import Project
from swarm.apps.functions.pool.bundles import Bundle
from swarm.apps.functions.pool.processes import BROKER
from swarm.apps.functions.privacy.known import INITIAL_VARIABLES, list_secrets
from swarm.apps.functions.privacy.variables import digest_portable, list_doubtful
from swarm.apps.programs import reasons
from swarm.apps.programs.counts import POOLS
from swarm.apps.programs.encoding.pickling import pickle_alone
from swarm.apps.programs.files.offer import build_offer
from swarm.apps.programs.guest.runner import change_variables_in_place
from swarm.apps.programs.hosts.trust import read_added_hosts
from swarm.apps.programs.job.census import WorkerCensus
from swarm.apps.programs.job.settings import SentSettings, announce_withheld
from swarm.apps.programs.job.swarms import OtherMachines
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.layers import Layer
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.placement import open_hub
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.apps.programs.receiving.routes import PickledRoute
from swarm.apps.programs.resuming.records import Inherited
from swarm.client.jobs.job_options import JobOptions
from swarm.client.jobs.runner import Run
from swarm.client.results import Result
from swarm.content.calls import IN_PLACE_LABEL
from swarm.content.layout import Layout
from swarm.content.manifest import ContentRef
from swarm.errors import ConfigurationError
from swarm.system.process.retention import get_root_allowance
from swarm.system.text.counts import list_names
from swarm.wire.workers import KindSupport

if TYPE_CHECKING:
    from swarm.client.client import Client

_CHECK_INTERVAL_S: Final = 0.1
#: A pool that waits for a worker has no tasks yet, so it reports no demand. To get a worker started, it also reports
#: one task under this ID.
_WITHOUT_WORKERS: Final = "without workers"


class HubCensus(WorkerCensus):
    """The workers of the program's hub. That reports their states, so the pool does not say why calls wait."""

    def __init__(self, pool: PoolSettings, job: JobOptions, layout: Layout) -> None:
        super().__init__(pool, job, layout)
        self.hub: Final = open_hub(pool.options)

    def wait_for_processes(self, run: Run) -> int:
        self.wait_for_workers(run)
        if self.hub.check().are_all_in_place:
            self.use_only_in_place()
        return super().wait_for_processes(run)

    def wait_for_workers(self, run: Run) -> KindSupport:
        while not (support := self.count(run, self.labels)).workers:
            self.hub.check()
            self.hub.note_demand(_WITHOUT_WORKERS, 1, has_state=False)
            run.closed.sleep(_CHECK_INTERVAL_S)
        return support

    def use_only_in_place(self) -> None:
        if not self.is_in_place:
            self.is_in_place = True
            self.labels = (*self.labels, IN_PLACE_LABEL)

    def recount(self, run: Run) -> None:
        self.hub.check()
        self.check_room()
        super().recount(run)

    def check_room(self) -> None:
        if not POOLS.applied:  # the inputs may still be on their way
            return
        if get_root_allowance(self.hub.directory).has_room():
            return
        if self._placement.falls_back:
            self.is_full = True
            NOTICES.add(reasons.FULL_ROOT.explain("The rest of the program"))
        else:
            NOTICES.add(f"Calls may not run here, so hosts continue although {reasons.FULL_ROOT.cause}.")


class OwnHosts(OtherMachines):
    """The swarm of the program's hub.

    Any worker can run an ordinary task, and one whose host shares the program's files then ignores its packages and
    files. Those are not even prepared if all hosts share them, or if that fails and some do.
    """

    __module__ = "swarm.dropin.lanes.own_hosts"  # the fingerprints of calls have this name

    census_class = HubCensus
    census: HubCensus
    reports_waits = False

    def __init__(self, pool: PoolSettings, environment: Mapping[str, str]) -> None:
        super().__init__(pool, environment)
        self._runs: Final = pool.recorder.runs
        witness = pool.recorder.witness
        self._journal: Final = None if witness is None else os.fsdecode(witness[0])
        # The hub needs the calls' records even without a journal.
        self.witness = witness or (os.fsencode(os.devnull), time.time_ns(), False)
        self._hub: Final = self.census.hub
        #: A scheduler that starts here passes on all variables by itself.
        self._passes_variables: Final = all(place.is_queued_here for place in pool.options.places)
        self._id: Final = os.urandom(8).hex()
        self._exported = self._hub.variables

    def connect(self, resources: contextlib.ExitStack) -> Client:
        resources.callback(self._hub.close_pool, self._id)
        if BROKER:
            BROKER[0]().wake()  # it starts beside the root
        self._environment = self._hub.log_in(self._journal, self._id)
        root_key = self._hub.result_key
        self.result_keys = (root_key, *(host.derive_key(root_key) for host in read_added_hosts().values()))
        with contextlib.suppress(ConfigurationError):  # earlier results can be read even if every place has failed
            if self._hub.check().has_added:
                self._runs.journal.add(Inherited(digest_portable()))
                self._offer_files()
        self.census.check_room()
        client = super().connect(resources)
        if client is not self._given_client:
            client._trust_own_root()
        return client

    def _offer_files(self) -> None:
        """Let added hosts fetch files, unless the user has named some."""
        if self.layout.shared or self.layout.directory == "/":
            return
        offer = build_offer(self.layout.directory)
        secrets = {value.hex(): origin for value, origin in list_secrets().items()}
        self._hub.offer_files(msgspec.structs.asdict(offer), secrets)
        paths = (*offer.paths, *offer.caches)
        NOTICES.is_fetching = self._hub.check().are_all_added
        if not NOTICES.is_fetching:
            paths = paths[:1]  # all hosts get the layout, and the others must not learn the command line
            self._judge.exclude_worker = self._exclude_others
        else:
            self._judge.may_share_temporary = offer.has_temporary_directory()
        self.layout = msgspec.structs.replace(self.layout, offered=paths)

    def _exclude_others(self, result: Result, bundle: Bundle) -> bool:
        """Leave the job to added hosts if another one has lacked something, and return whether it has."""
        worker = result.worker if result.manifest is None else result.manifest.worker
        if worker is None or self._hub.is_added(worker):
            return False
        assert self.census.run is not None  # noqa: S101 -- a task has finished
        label = self._hub.added_label
        if label not in bundle.labels:
            if not self.census.count(self.census.run, [label]).workers:
                return False
            NOTICES.add("Calls need files, so only added hosts get them. To add the others, use: swarm hosts add PLACE")
            POOLS.needs_added_hosts = True
            bundle.labels = (label,)
            bundle.renew()
            self.census.labels = tuple(dict.fromkeys((*self.census.labels, label)))
        return True

    def read_settings(self, program: Globals) -> SentSettings:
        settings = super().read_settings(program)
        settings.variables.doubtful.update(list_doubtful(program.environment) - settings.variables.values.keys())
        return settings

    def pickle_variables(self) -> bytes:
        """Return the step that completes the environment of calls on hosts that have inherited the program's."""
        inherited = self._exported or INITIAL_VARIABLES
        names = sorted(self.settings.variables.withheld & inherited.keys())
        # If a new value is withheld, calls must not use the old one instead.
        outdated = {name: None for name in names if inherited[name] != self.settings.variables.values[name]}
        return pickle_alone(change_variables_in_place, (self.settings.changes.in_place | outdated,))

    def keep_in_place(self, reason: Exception) -> bool:
        """Give up the workers that would need files or packages, and return whether that has left any others."""
        if self.census.is_in_place or self.census.run is None:
            return False
        self.census.wait_for_workers(self.census.run)  # they may have been released
        if not self.census.count(self.census.run, [IN_PLACE_LABEL]).workers:
            return False
        POOLS.needs_hosts_in_place = True
        NOTICES.add(f"Only the hosts that work in place get calls, because the others cannot:\n\t{reason}")
        self.census.use_only_in_place()
        self._code = None
        return True

    def note_demand(self, tasks: int) -> None:
        """Report the number of tasks that workers could be running."""
        self._hub.note_demand(self._id, min(tasks, self.max_running or tasks), has_state=self.has_state)

    def announce(self, layer: Layer, state: State) -> None:
        if layer.imported and self._imitates_fork and self._hub.check().may_run_in_place:
            raise ConfigurationError(  # the statements could overwrite the program's real files
                f"{list_names(layer.imported)} cannot be pickled, and a host would have to run the script again",
                hint="create such objects in the pool's initializer",
            )
        if self.layout.offered and not self.census.is_in_place:
            NOTICES.disclose("Added hosts get the files that calls open, apart from keys and hidden files.")
        inherits = not self._passes_variables if self.census.is_in_place else self._hub.check().has_added
        if inherits:  # nothing observes the lookups of compiled code
            announce_withheld(self.settings.variables.doubtful)
        if not self.census.is_in_place:
            super().announce(layer, state)

    def find_route(self, name: str, state: State, run: Run, snapshot: ContentRef | None = None) -> PickledRoute:
        try:
            return super().find_route(name, state, run, snapshot)
        except (ConfigurationError, NeedsThisMachine) as exc:
            if not self.keep_in_place(exc):
                raise
        return super().find_route(name, state, run)

    def _collect(self, modules: Sequence[str]) -> Project:
        project = super()._collect(modules)
        if project.layout is None:
            return project
        layout = msgspec.structs.replace(project.layout, search_path=tuple(map(os.path.abspath, sys.path)))
        return attrs.evolve(project, layout=layout)

    def _prepare(self, run: Run, project: Project) -> Project:
        self.census.wait_for_workers(run)  # they may have been released
        releases = project.dependencies.releases
        self._hub.allow_wheels([(one.name, wheel.url, wheel.sha256) for one in releases for wheel in one.wheels])
        return super()._prepare(run, project)
