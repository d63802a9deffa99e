"""The two swarms on which a drop-in's job can run: other machines, and the local swarm."""

from __future__ import annotations

import codecs
import contextlib
import functools
import locale
import math
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs

from swarm.apps.functions.code.conda import find_program_environment
from swarm.apps.functions.code.packing import Project, collect_project
from swarm.apps.functions.imports import resolve_import
from swarm.apps.functions.pool.bundles import Bundle
from swarm.apps.functions.pool.disclosures import Disclosures
from swarm.apps.functions.pool.starter import Ending, Starter
from swarm.apps.functions.pool.swarms import LocalSwarm, SharedSwarm, get_connections, run_initializer
from swarm.apps.functions.privacy.listing import is_shared
from swarm.apps.programs import reasons
from swarm.apps.programs.calls import Context
from swarm.apps.programs.encoding.pickling import pickle_alone
from swarm.apps.programs.files.installed import send_installed
from swarm.apps.programs.files.rules import adapt_to_workers, add_empty_directories
from swarm.apps.programs.guest.witness import run_witnessed
from swarm.apps.programs.imitation.sources import restore_imported
from swarm.apps.programs.job.census import Census, UnsuitableWorkers, WorkerCensus
from swarm.apps.programs.job.reuse import hold_succession
from swarm.apps.programs.job.settings import LocalSettings, SentSettings
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.layers import Layer
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.placement import LAUNCH, Placement
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.apps.programs.receiving.gaps import Gaps
from swarm.apps.programs.receiving.output import OutputRelay
from swarm.apps.programs.receiving.routes import LocalPickledRoute, PickledRoute, SentPickledRoute
from swarm.client.jobs.runner import Run
from swarm.content.calls import LocalCall, SentCode
from swarm.content.dropin_format import RUNNER
from swarm.content.environment import OWN_PYTHON
from swarm.content.locations import Location
from swarm.content.machines import describe_machine
from swarm.content.manifest import ContentRef
from swarm.errors import ConfigurationError
from swarm.system.text.counts import list_names

if TYPE_CHECKING:
    from swarm.client.client import Client

#: The full names of the two classes are in the fingerprints of calls, which stored journals have.
_FINGERPRINT_MODULE: Final = "swarm.dropin.places"


class OtherMachines(SharedSwarm):
    """A permanent swarm, and the routes on which a pool's functions reach its workers.

    Attributes:
        census: The workers that can run the calls.
        settings: The program's settings when they were last read.
        is_fork: The processes already have the program's globals, and have run its initializer.
        may_pickle: Results are unpickled.
        result_keys: Those that are signed with one of these are unpickled in any case.
        witness: The arguments of ``get_witness``, if the processes must record what their calls do.
        gaps: None if calls cannot move to the own lane.
        is_sharing: The own lane runs calls too.
        has_state: Later calls may need what earlier ones have left in their processes.
    """

    __module__ = _FINGERPRINT_MODULE
    census_class = WorkerCensus
    is_fork = False
    result_keys: tuple[str, ...] = ()
    witness: tuple[bytes, int, bool] | None = None
    has_state = False
    is_drop_in = True
    settings: SentSettings

    def __init__(self, pool: PoolSettings, environment: Mapping[str, str]) -> None:
        options = pool.options
        super().__init__(pool.processes, options.client, environment)
        disclosures = Disclosures(os.getcwd(), sys.argv[:1], options.places) if options.places else None
        NOTICES.audiences.setdefault(options.places, disclosures)
        self.is_sharing = pool.placement is Placement.BOTH
        self.may_pickle: Final = options.trusts_results
        self.job_options: Final = attrs.evolve(options.job, trusted_only=options.job.trusted_only or self.may_pickle)
        self.hash_seed: Final = pool.recorder.runs.hash_seed
        self.layout = add_empty_directories(pool.layout) if self.is_sharing else pool.layout
        self.census = self.census_class(pool, self.job_options, self.layout)
        self.max_running = self.census.max_running
        self._router: Final = pool.router
        self._judge: Final = Gaps(pool.router, self.census.is_isolated, is_private=bool(options.places))
        self.gaps = self._judge if pool.placement.falls_back else None
        self._trusts_workers: Final = self.job_options.trusted_only or bool(options.places)
        self._named_variables: Final = options.variables
        self._exported: Mapping[str, str] = {}
        #: The words of the bundle's modules.
        self._words: set[str] | None = None
        self._modules: Final[set[str]] = set()
        #: The programs that have been looked up for the bundle.
        self._programs: set[str] = set()
        self._code: tuple[Project, Bundle] | None = None
        self._relay: OutputRelay | None = None
        self._is_graceful = False
        self._imitates_fork: Final = pool.processes.is_fork

    @property
    def protected_calls(self) -> int:  # type: ignore[override]
        return self.census.size + 1 if self.census.size else 0  # as in ProcessPoolExecutor

    @property
    def project(self) -> Project:
        """The code that ``find_route`` has chosen."""
        assert self._code is not None  # noqa: S101
        return self._code[0]

    def connect(self, resources: contextlib.ExitStack) -> Client:
        self.census.succession = succession = resources.enter_context(hold_succession())
        resources.callback(self._release_client)
        self._client = self._given_client or succession.connect(self._environment, is_optional=self.is_sharing)
        return self._client

    def _release_client(self) -> None:
        """Leave the client to the next pool, unless requests of this one may still be waiting for the root."""
        if not self._is_graceful:
            self.census.succession.disconnect()

    def stop_processes(self, *, is_graceful: bool) -> None:
        self._is_graceful = is_graceful

    def read_settings(self, program: Globals) -> SentSettings:
        self.settings = SentSettings(program, self._named_variables, self.layout, self._exported)
        return self.settings

    def release_variables(self, state: State) -> Layer | None:
        """Return a step that sets the variables which the code has begun to name. It must follow ``find_route``."""
        if not (self.settings.variables.private or self.settings.variables.doubtful) or self._code is None:
            return None
        if self._words is None:
            self._words = self._code[0].list_words()
        released = self.settings.variables.add_words(self._words | state.search.words)
        return Layer(pickle_alone(os.environ.update, (released,)), [], []) if released else None

    def announce(self, layer: Layer, _state: State) -> None:
        """Say what a layer has, before it is sent."""
        self.settings.announce()
        NOTICES.disclose_names("Sending these globals", layer.sent)
        NOTICES.add_names(
            "These globals cannot be pickled, so workers have them as after an import, without later changes",
            layer.changeable,
        )
        if (encoding := codecs.lookup(locale.getpreferredencoding(do_setlocale=False)).name) != "utf-8":
            self._router.refuse(reasons.ENCODING.about(encoding))

    def build_reading_route(self, context: Context) -> PickledRoute:
        """Return a route that only reads earlier results, and so needs no worker."""
        assert self._client is not None  # noqa: S101 -- the job is open
        return SentPickledRoute(
            name=context.name,
            is_task=False,
            layout=self.layout,
            relay=OutputRelay(self._client, ""),
            own_modules=context.globals.state.search.own_modules,
            lazy_imports=context.globals.state.search.lazy_imports,
            may_pickle=self.may_pickle,
            result_keys=self.result_keys,
            variables=self.settings.variables,
        )

    def find_route(self, name: str, state: State, run: Run, snapshot: ContentRef | None = None) -> PickledRoute:
        """Return a function's route. It has a new bundle if the pickles need further modules."""
        if self.settings.changes.unportable and not self.census.is_in_place:
            self._router.refuse(reasons.MACHINE_VARIABLE.about(list_names(list(self.settings.changes.unportable))))
        new = state.search.modules - self._modules
        if self._code is None or not all(_has_module(self._code[0], module) for module in new):
            project = self._collect(sorted(self._modules | new))
            if self._imitates_fork:
                project = restore_imported(project)
            self._words = None
            self._programs = set()
            upload = functools.partial(run.client.upload_input, run.job)
            self._code = project, Bundle(name, project, upload, NOTICES, functools.partial(self._prepare, run))
        for module in () if self.census.is_in_place else sorted(new & state.search.own_modules):
            if any(one.distribution is None and not self._code[0].has_module(one) for one in resolve_import(module)):
                raise NeedsThisMachine(reasons.UNSENT_MODULE.about(module))
        self._modules.update(new)
        if self._relay is None:
            self._relay = OutputRelay(run.client, run.job)
        bundle = self._code[1]
        self._add_environments(bundle, state.search.programs)
        code = SentCode(
            bundle=bundle.ref,
            location=RUNNER,
            python=OWN_PYTHON,
            needs_python=True,
            hash_seed=self.hash_seed,
            snapshot=snapshot,
            reuse_key=self.census.succession.derive_reuse_key(self.settings.variables),
        )
        code, self.census.labels = bundle.update(code, self.census.labels)
        return SentPickledRoute(
            name=name,
            is_task=False,
            code=code,
            labels=self.census.labels,
            layout=self.layout,
            max_per_worker=self.census.limit,
            relays_output=True,
            accepts_gaps=self._router.accepts_gaps,
            is_paid=self.job_options.reward_wei > 0,
            bundle=bundle,
            relay=self._relay,
            own_modules=state.search.own_modules,
            lazy_imports=state.search.lazy_imports,
            may_pickle=self.may_pickle,
            result_keys=self.result_keys,
            variables=self.settings.variables,
            gaps=self._judge,
        )

    def _collect(self, modules: Sequence[str]) -> Project:
        script = Path(getattr(sys.modules["__main__"], "__file__", "")).absolute()
        try:
            project = collect_project(
                [Location(name, "") for name in modules],
                (),
                script if script.is_file() else None,
                functools.partial(is_shared, self.layout),
                is_in_place=self.census.is_in_place,
                sends_compiled=True,
            )
        except OSError as exc:
            raise ConfigurationError(f"the code cannot be read: {exc}") from exc
        return attrs.evolve(project.add_layout(adapt_to_workers(self.layout)), trusts_workers=self._trusts_workers)

    def _add_environments(self, bundle: Bundle, programs: set[str]) -> None:
        """Add the conda environments of some programs, so that no call has to miss one first."""
        if bundle.project.may_copy and bundle.project.layout is not None:
            bundle.add_packages(set(filter(None, map(find_program_environment, programs - self._programs))))
            self._programs |= programs

    def _prepare(self, run: Run, project: Project) -> Project:
        """Upload the packages that travel as they are installed, if a worker can run compiled files."""
        machine = describe_machine()
        if machine is None or not (project.installed or project.list_compiled()):
            return project
        if not self.census.count_suitable(run, machine.label).workers:
            raise UnsuitableWorkers(
                f"no worker can run this machine's compiled files ({_name_compiled(project)})",
                hint=f"that needs Linux on {machine.processor}, and a sandbox",
            )
        return send_installed(project, run.client, run.job, NOTICES.disclose)

    def list_sent_code(self) -> Iterable[Path]:
        """Return the bundle's files, any of which a call could import. The main module may be in a package."""
        files = set() if self._code is None else set(self._code[0].files.values())
        return files - {Path(getattr(sys.modules["__main__"], "__file__", "")).absolute()}

    def poll(self) -> None:
        if self._relay is not None and not self.is_sharing:  # the output of a call that is taken back would repeat
            self._relay.poll()


class ThisMachine(LocalSwarm):
    """The local swarm. Its processes are forks of the program, or else new interpreters that get its globals."""

    __module__ = _FINGERPRINT_MODULE
    may_pickle = True
    is_drop_in = True
    gaps = None

    def __init__(self, pool: PoolSettings, environment: Mapping[str, str]) -> None:
        processes = pool.processes
        options = pool.options
        if options.job.reward_wei:
            raise ConfigurationError("the local swarm cannot pay rewards", hint="omit reward, or run: swarm login URL")
        super().__init__(processes, options.job.labels, environment)
        get_connections().has_login(environment)  # the last row then names this machine
        self.job_options: Final = attrs.evolve(options.job, trusted_only=False)
        self.census: Final = Census(self._size)
        self.protected_calls = self._size + 1  # as in ProcessPoolExecutor
        self.is_fork: Final = processes.is_fork
        self.hash_seed: Final = pool.recorder.runs.hash_seed
        self.layout: Final = pool.layout
        self.witness: Final = pool.recorder.witness
        initializer = processes.initializer
        if initializer is not None:
            if self.witness is not None:
                initializer = functools.partial(run_witnessed, self.witness, initializer)
            initializer = functools.partial(run_initializer, initializer, processes.initargs)
        context = processes.context if self.is_fork else None
        self._starter = Starter(context, initializer, self._size, math.inf, LAUNCH.variables)
        self._local: Final = LocalCall(starter=self._starter.address, location=RUNNER)

    def stop_processes(self, *, is_graceful: bool) -> None:
        if self._starter is not None:  # the standard pools also terminate their processes without an exception
            self._starter.close(Ending.EXIT if is_graceful else Ending.KILL)

    def read_settings(self, program: Globals) -> LocalSettings:
        return LocalSettings(program)

    def announce(self, layer: Layer, state: State) -> None:
        """Say nothing, but prevent reuse if a global cannot be pickled, because it may stand for any file."""
        for name in layer.imported:
            state.add_fingerprint(f"the global {name}", os.urandom(16))

    def list_sent_code(self) -> Iterable[Path]:
        return ()

    def find_route(self, name: str, _state: State, _run: Run, _snapshot: ContentRef | None = None) -> PickledRoute:
        return LocalPickledRoute(name=name, is_task=False, local=self._local)

    def build_reading_route(self, context: Context) -> PickledRoute:
        return LocalPickledRoute(name=context.name, is_task=False, local=self._local)


def _has_module(project: Project, name: str) -> bool:
    for module in resolve_import(name):
        if module.distribution is None and module.name not in project.modules:
            return False
        if module.distribution and not project.is_in_place and module.distribution.name not in project.package_names:
            return False
    return True


def _name_compiled(project: Project) -> str:
    installed = project.installed
    names = [one.name for one in installed.environments] + [one.name for one in installed.distributions]
    return list_names(sorted(names or (path.name for path in project.list_compiled())))
