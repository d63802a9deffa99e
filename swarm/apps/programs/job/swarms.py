"""The two swarms on which a drop-in's job can run: other machines, and the local swarm."""

from __future__ import annotations

import codecs
import contextlib
import functools
import locale
import math
import os
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import attrs

from swarm.apps.functions.code.conda import find_program_environment
from swarm.apps.functions.code.packing import Project, collect_project
from swarm.apps.functions.imports import resolve_import
from swarm.apps.functions.pool.bundles import Bundle
from swarm.apps.functions.pool.disclosures import Disclosures
from swarm.apps.functions.pool.routes import format_worker_command
from swarm.apps.functions.pool.sent_code import CHECK_INTERVAL_S
from swarm.apps.functions.pool.starter import Ending, Starter
from swarm.apps.functions.pool.swarms import LocalSwarm, SharedSwarm, get_connections, run_initializer
from swarm.apps.functions.privacy.known import list_settings
from swarm.apps.functions.privacy.pickles import SecretCheck
from swarm.apps.functions.privacy.variables import VariableChanges, Variables, list_variables
from swarm.apps.programs import reasons
from swarm.apps.programs.calls import Context
from swarm.apps.programs.encoding.pickling import pickle_alone
from swarm.apps.programs.files.installed import send_installed
from swarm.apps.programs.files.listing import is_shared
from swarm.apps.programs.files.rules import adapt_to_workers, add_empty_directories
from swarm.apps.programs.guest.witness import run_witnessed
from swarm.apps.programs.imitation.sources import restore_imported
from swarm.apps.programs.job.reuse import Succession, hold_succession
from swarm.apps.programs.job.stragglers import Stragglers
from swarm.apps.programs.notices import LOCAL_HINT, NOTICES, VARIABLE_HINT, WAIT_HINT
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.state import Layer, State
from swarm.apps.programs.placement import LAUNCH, Placement
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.apps.programs.receiving.gaps import Gaps
from swarm.apps.programs.receiving.output import OutputRelay
from swarm.apps.programs.receiving.routes import LocalPickledRoute, PickledRoute, SentPickledRoute
from swarm.client.jobs.code_workers import ACCEPT_HINT, describe_refusing_workers
from swarm.client.jobs.runner import Run
from swarm.client.results import Result
from swarm.content.calls import CODE_KIND, ISOLATED_LABEL, LocalCall, SentCode
from swarm.content.dropin_format import RUNNER
from swarm.content.environment import OWN_PYTHON, PYTHON_LABEL_PREFIX, PYTHONS
from swarm.content.layout import LAYOUT_LABEL
from swarm.content.locations import Location
from swarm.content.machines import describe_machine
from swarm.content.manifest import ContentRef
from swarm.errors import ConfigurationError
from swarm.system.platform.resources import count_cores
from swarm.system.text import shell
from swarm.system.text.counts import list_names
from swarm.system.text.secrets import is_secret_variable
from swarm.wire import MAX_REQUIRED_LABELS
from swarm.wire.workers import KindSupport

if TYPE_CHECKING:
    from swarm.client.client import Client

#: The full names of the two classes are in the fingerprints of calls, which stored journals have.
_FINGERPRINT_MODULE: Final = "swarm.dropin.places"
_PYTHON_LABEL: Final = PYTHON_LABEL_PREFIX + OWN_PYTHON
#: A task may require labels for Python, the layout, the processor and isolation.
_OWN_LABELS: Final = 4
#: The list of all workers costs the root more than their count.
_LISTING_INTERVAL_S: Final = 5.0


class UnsuitableWorkers(ConfigurationError):
    """The workers that accept the program's code cannot run it."""


class OtherMachines(SharedSwarm):
    """The workers of a permanent swarm. A pool's count of processes describes one machine.

    Attributes:
        is_fork: The processes already have the program's globals, and have run its initializer.
        may_pickle: Results are unpickled.
        result_keys: Those that are signed with one of these are unpickled in any case.
        witness: The arguments of ``get_witness``, if the processes must record what their calls do.
        size: The number of calls that can run at once, or 0 until that is known.
        round_trip_s: The time of the quickest request to the root.
        stragglers: None if calls are never copied.
        variables: The program's variables when its settings were last read.
        gaps: None if calls cannot move to the own lane.
        is_sharing: The own lane runs calls too.
        are_isolated: All suitable workers isolate their calls.
        is_in_place: Only workers that use the program's own files and environment get its tasks.
        is_full: The root may store nothing more, so further calls run on the own lane.
        lacks_python: The workers have found out that they cannot download this version of Python.
        has_state: Later calls may need what earlier ones have left in their processes.
    """

    __module__ = _FINGERPRINT_MODULE
    is_fork = False
    is_in_place = False
    result_keys: tuple[str, ...] = ()
    witness: tuple[bytes, int, bool] | None = None
    size = 0
    round_trip_s = math.inf
    is_full = False
    lacks_python = False
    has_state = False
    is_drop_in = True
    variables: Variables
    _changes: VariableChanges

    def __init__(self, pool: PoolSettings, environment: Mapping[str, str]) -> None:
        options = pool.options
        super().__init__(pool.processes, options.client, environment)
        disclosures = Disclosures(os.getcwd(), sys.argv[:1], options.places) if options.places else None
        NOTICES.audiences.setdefault(options.places, disclosures)
        count = pool.processes.max_workers
        self.is_sharing = pool.placement is Placement.BOTH
        self._router: Final = pool.router
        self.are_isolated = False
        self._judge: Final = Gaps(pool.router, self._is_isolated, is_private=bool(options.places))
        self.gaps = self._judge if pool.placement.falls_back else None
        #: Whether each worker isolates its calls, by its address.
        self._isolation: Final[dict[str, bool]] = {}
        self._run: Run | None = None
        self.max_running = 1 if count == 1 else None
        self.may_pickle: Final = options.trusts_results
        self.job_options: Final = attrs.evolve(options.job, trusted_only=options.job.trusted_only or self.may_pickle)
        may_copy = (
            count != 1 and not options.job.reward_wei and len(options.job.labels) + _OWN_LABELS <= MAX_REQUIRED_LABELS
        )
        self.stragglers: Final = Stragglers() if may_copy else None
        self._limit: Final = count if count is not None and 1 < count < count_cores() else None
        self.hash_seed: Final = pool.recorder.runs.hash_seed
        self.layout = add_empty_directories(pool.layout) if self.is_sharing else pool.layout
        self._labels: tuple[str, ...] = (_PYTHON_LABEL, LAYOUT_LABEL) if self.layout.shared else (_PYTHON_LABEL,)
        self._trusts_workers: Final = self.job_options.trusted_only or bool(options.places)
        self._named_variables: Final = options.variables
        self._secrets = SecretCheck(options.variables)
        self._exported: Mapping[str, str] = {}
        #: The words of the bundle's modules.
        self._words: set[str] | None = None
        self._modules: Final[set[str]] = set()
        #: The programs that have been looked up for the bundle.
        self._programs: set[str] = set()
        #: The instances of the workers that could last run the calls.
        self._suitable: set[str] = set()
        self._code: tuple[Project, Bundle] | None = None
        self._relay: OutputRelay | None = None
        self._succession = Succession()
        self._is_graceful = False
        self._imitates_fork: Final = pool.processes.is_fork

    @property
    def project(self) -> Project:
        """The code that ``find_route`` has chosen."""
        assert self._code is not None  # noqa: S101
        return self._code[0]

    def connect(self, resources: contextlib.ExitStack) -> Client:
        self._succession = resources.enter_context(hold_succession())
        resources.callback(self._release_client)
        self._client = self._given_client or self._succession.connect(self._environment, is_optional=self.is_sharing)
        return self._client

    def _release_client(self) -> None:
        """Leave the client to the next pool, unless requests of this one may still be waiting for the root."""
        if not self._is_graceful:
            self._succession.disconnect()

    def stop_processes(self, *, is_graceful: bool) -> None:
        self._is_graceful = is_graceful

    def check(self, data: bytes, subject: str) -> None:
        self.variables.note_data(data)
        self._secrets.check(data, subject)

    def has_secret(self, data: bytes) -> bool:
        return self._secrets.has_secret(data)

    def read_settings(self, program: Globals) -> dict[str, Any]:
        named = self._named_variables
        self._secrets = SecretCheck(named)
        self._changes = VariableChanges(named, program.environment, self._secrets, self._exported)
        values = list_variables(named, program.environment) | self._changes.portable
        self.variables = Variables(values, named, self.layout.shared, list_settings(), self._secrets)
        settings = program.settings | {"variables": self.variables.sent, "logging": program.logging}
        if withheld := sorted(self.variables.withheld):  # a needless key would change the fingerprints of later steps
            settings["withheld"] = {name: name in self.variables.private for name in withheld}
        return settings

    def list_variables(self, _settings: Mapping[str, Any]) -> Mapping[str, str]:
        """Return the variables on which results depend."""
        return self.variables.eligible | self._changes.unportable

    def release_variables(self, state: State) -> Layer | None:
        """Return a step that sets the variables which the code has begun to name. It must follow ``find_route``."""
        if not (self.variables.private or self.variables.doubtful) or self._code is None:
            return None
        if self._words is None:
            self._words = self._code[0].list_words()
        released = self.variables.add_words(self._words | state.words)
        return Layer(pickle_alone(os.environ.update, (released,)), [], []) if released else None

    def announce(self, layer: Layer, _state: State) -> None:
        """Say what a layer has, before it is sent."""
        NOTICES.disclose_names("Sending these environment variables", sorted(self.variables.sent))
        self._announce_withheld(self.variables.withheld)
        NOTICES.add_names("These environment variables are not set", sorted({*self._named_variables} - {*os.environ}))
        NOTICES.disclose_names("Sending these globals", layer.sent)
        NOTICES.add_names(
            "These globals cannot be pickled, so workers have them as after an import, without later changes",
            layer.imported,
        )
        if (encoding := codecs.lookup(locale.getpreferredencoding(do_setlocale=False)).name) != "utf-8":
            self._router.refuse(reasons.ENCODING.about(encoding))

    def _announce_withheld(self, names: set[str]) -> None:
        if names:
            NOTICES.disclose_names("These environment variables may be secret, and stay here", sorted(names))
            NOTICES.disclose(VARIABLE_HINT)

    def wait_for_processes(self, run: Run) -> int:
        """Return the number of calls that can run at once.

        Raises:
            ConfigurationError: The operator does not allow sent code, or the workers that accept it are unsuitable.
        """
        self._run = run
        support = self._count_suitable(run)
        if not support.workers:
            support = self._wait_for_workers(run)
        self._record_workers(support, functools.partial(self._succession.count_workers, run.client))
        return self.size

    def _wait_for_workers(self, run: Run) -> KindSupport:
        labels = self.job_options.labels
        listed_at = -math.inf
        while not self._count(run, labels).workers:
            command = format_worker_command("--accept-code", labels)
            if self.is_sharing:
                NOTICES.add(f"No worker that accepts your code is online yet. To start one, run:\n  {command}")
            else:
                NOTICES.add(
                    f"Waiting for a worker that accepts your code. To start one, run:\n  {command}\n{WAIT_HINT}"
                )
            if time.monotonic() - listed_at > _LISTING_INTERVAL_S:
                listed_at = time.monotonic()
                _name_refusing_workers(run)
            run.closed.sleep(CHECK_INTERVAL_S)
        is_trusted = self.job_options.trusted_only
        if is_trusted and not self._count(run, labels, trusted=True).workers:
            raise ConfigurationError(
                "this job runs only on trusted workers, but none of those accepts your code",
                hint="ask the operator to add a worker with the link from: swarm-root invite --trusted",
            )
        support = self._count(run, (*labels, _PYTHON_LABEL), trusted=is_trusted)
        if not support.workers:
            raise self.build_python_error(run)
        if self.layout.shared and not (support := self._count_suitable(run)).workers:
            raise UnsuitableWorkers(
                "--read and --files need a worker with a sandbox, but all have --sandbox off", hint=LOCAL_HINT
            )
        return support

    def _advise_on_python(self, run: Run) -> str:
        """Return the remedy for workers that lack this version of Python."""
        count = functools.partial(run.client.kind_support, CODE_KIND, trusted=self.job_options.trusted_only)
        labels = self.job_options.labels
        versions = [one for one in PYTHONS if count(labels=(*labels, PYTHON_LABEL_PREFIX + one)).workers]
        if not versions:
            return f"A worker's owner can install Python {OWN_PYTHON}, and restart the worker."
        choice = "that version" if len(versions) == 1 else "one of those"
        return f"The workers have Python {', '.join(versions)}. Run your program with {choice}."

    def build_python_error(self, run: Run) -> UnsuitableWorkers:
        message = f"no worker that accepts your code can get Python {OWN_PYTHON}"
        return UnsuitableWorkers(message, hint=self._advise_on_python(run))

    def note_demand(self, tasks: int) -> None:
        """Report the number of tasks that workers could be running. A permanent swarm has no use for it."""

    def recount(self, run: Run) -> None:
        labels = (*self.job_options.labels, *self._labels)
        count = functools.partial(run.client.kind_support, CODE_KIND, trusted=self.job_options.trusted_only)
        support = count(labels=labels)
        if support.workers:
            self.lacks_python = False
            self._record_workers(support, count)
            return
        wider = [label for label in labels if label != _PYTHON_LABEL]
        others = count(labels=wider)
        if self.gaps is None:
            # The calls would fail, so a worker that is only offline, or has just returned, must not count.
            are_online = bool(self._suitable) and self._suitable <= {*others.instances}
            self.lacks_python = are_online and not count(labels=labels).workers
        else:
            # A worker that drops the label between two counts seems not to be isolated, so count those again.
            isolated = others if self.are_isolated else count(labels=[*wider, ISOLATED_LABEL])
            self.lacks_python = 0 < others.workers == isolated.workers

    def _record_workers(self, support: KindSupport, count: Callable[..., KindSupport]) -> None:
        self._suitable = {*support.instances}
        labels = (*self.job_options.labels, *self._labels, ISOLATED_LABEL)
        self._record_isolation(support, count(labels=labels, trusted=self.job_options.trusted_only))
        self.size = self.max_running or max(1, sum(min(cores, self._limit or cores) for cores in support.cores))
        self.protected_calls = self.size + 1  # as in ProcessPoolExecutor

    def _record_isolation(self, support: KindSupport, isolated: KindSupport) -> None:
        if self.stragglers is not None:
            self.stragglers.record_workers(support, isolated)
        others = {*support.instances} - {*isolated.instances}
        self.are_isolated = not others and bool(isolated.workers)
        self._isolation.update({one.partition("/")[0]: True for one in isolated.instances})
        self._isolation.update({one.partition("/")[0]: False for one in others})

    def _is_isolated(self, result: Result) -> bool:
        worker = result.worker if result.manifest is None else result.manifest.worker
        if worker not in self._isolation and self._run is not None:  # it has only just joined
            self.recount(self._run)
        return self._isolation.get(worker or "", self.are_isolated and worker is None)

    def build_reading_route(self, context: Context) -> PickledRoute:
        """Return a route that only reads earlier results, and so needs no worker."""
        assert self._client is not None  # noqa: S101 -- the job is open
        return SentPickledRoute(
            name=context.name,
            is_task=False,
            layout=self.layout,
            relay=OutputRelay(self._client, ""),
            own_modules=context.globals.state.own_modules,
            may_pickle=self.may_pickle,
            result_keys=self.result_keys,
            variables=self.variables,
        )

    def find_route(self, name: str, state: State, run: Run, snapshot: ContentRef | None = None) -> PickledRoute:
        """Return a function's route. It has a new bundle if the pickles need further modules."""
        if self._changes.unportable and not self.is_in_place:
            self._router.refuse(reasons.MACHINE_VARIABLE.about(list_names(list(self._changes.unportable))))
        new = state.modules - self._modules
        if self._code is None or not all(_has_module(self._code[0], module) for module in new):
            project = self._collect(sorted(self._modules | new))
            if self._imitates_fork:
                project = restore_imported(project)
            self._words = None
            self._programs = set()
            upload = functools.partial(run.client.upload_input, run.job)
            self._code = project, Bundle(name, project, upload, NOTICES, functools.partial(self._prepare, run))
        for module in () if self.is_in_place else sorted(new & state.own_modules):
            if any(one.distribution is None and not self._code[0].has_module(one) for one in resolve_import(module)):
                raise NeedsThisMachine(reasons.UNSENT_MODULE.about(module))
        self._modules.update(new)
        if self._relay is None:
            self._relay = OutputRelay(run.client, run.job)
        bundle = self._code[1]
        self._add_environments(bundle, state.programs)
        code = SentCode(
            bundle=bundle.ref,
            location=RUNNER,
            python=OWN_PYTHON,
            needs_python=True,
            hash_seed=self.hash_seed,
            snapshot=snapshot,
            reuse_key=self._succession.derive_reuse_key(self.variables),
        )
        code, self._labels = bundle.update(code, self._labels)
        return SentPickledRoute(
            name=name,
            is_task=False,
            code=code,
            labels=self._labels,
            layout=self.layout,
            max_per_worker=self._limit,
            relays_output=True,
            bundle=bundle,
            relay=self._relay,
            own_modules=state.own_modules,
            may_pickle=self.may_pickle,
            result_keys=self.result_keys,
            variables=self.variables,
            gaps=self._judge,
        )

    def keep_in_place(self, reason: Exception) -> bool:
        """Give up the workers that would need files or packages, and return whether that has left any others."""
        return False

    def _collect(self, modules: Sequence[str]) -> Project:
        script = Path(getattr(sys.modules["__main__"], "__file__", "")).absolute()
        try:
            project = collect_project(
                [Location(name, "") for name in modules],
                (),
                script if script.is_file() else None,
                functools.partial(is_shared, self.layout),
                is_in_place=self.is_in_place,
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
        if not self._count_suitable(run, machine.label).workers:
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

    def _count_suitable(self, run: Run, *labels: str) -> KindSupport:
        return self._count(
            run, (*self.job_options.labels, *self._labels, *labels), trusted=self.job_options.trusted_only
        )

    def _count(self, run: Run, labels: Sequence[str], *, trusted: bool = False) -> KindSupport:
        support = self._succession.count_workers(run.client, labels, trusted=trusted)
        self.round_trip_s = self._succession.round_trip_s
        if not support.may_send_code:
            owner = shell.quote(run.client.account().owner)
            hint = f"ask the operator to run: swarm-root code allow {owner}\n{LOCAL_HINT}"
            raise ConfigurationError("the operator has not allowed you to send code", hint=hint)
        return support


class ThisMachine(LocalSwarm):
    """The local swarm. Its processes are forks of the program, or else new interpreters that get its globals."""

    __module__ = _FINGERPRINT_MODULE
    may_pickle = True
    round_trip_s = 0.0
    is_drop_in = True
    stragglers = None
    gaps = None
    is_in_place = False
    is_full = False
    lacks_python = False
    are_isolated = False

    def __init__(self, pool: PoolSettings, environment: Mapping[str, str]) -> None:
        processes = pool.processes
        options = pool.options
        if options.job.reward_wei:
            raise ConfigurationError("the local swarm cannot pay rewards", hint="omit reward, or run: swarm login URL")
        super().__init__(processes, options.job.labels, environment)
        get_connections().has_login(environment)  # the last row then names this machine
        self.job_options: Final = attrs.evolve(options.job, trusted_only=False)
        self.size: Final = self._size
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

    def keep_in_place(self, reason: Exception) -> bool:
        return False

    def check(self, data: bytes, subject: str) -> None:
        """Accept any pickle, because none leaves this machine."""

    def read_settings(self, program: Globals) -> dict[str, Any]:
        values = list_variables((), program.environment)
        variables = {name: value for name, value in values.items() if not is_secret_variable(name, value)}
        return program.settings | {"variables": variables, "directory": os.getcwd(), "path": sys.path}

    def list_variables(self, settings: Mapping[str, Any]) -> Mapping[str, str]:
        return dict(settings["variables"])

    def release_variables(self, _state: State) -> Layer | None:
        """Return no step, because the processes inherit all variables."""

    def announce(self, layer: Layer, state: State) -> None:
        """Say nothing, but prevent reuse if a global cannot be pickled, because it may stand for any file."""
        for name in layer.imported:
            state.add_fingerprint(f"the global {name}", os.urandom(16))

    def list_sent_code(self) -> Iterable[Path]:
        return ()

    def wait_for_processes(self, _run: Run) -> int:
        return self._size

    def recount(self, run: Run) -> None:
        pass

    def find_route(self, name: str, _state: State, _run: Run, _snapshot: ContentRef | None = None) -> PickledRoute:
        return LocalPickledRoute(name=name, is_task=False, local=self._local)

    def build_reading_route(self, context: Context) -> PickledRoute:
        return LocalPickledRoute(name=context.name, is_task=False, local=self._local)


def _name_refusing_workers(run: Run) -> None:
    if refusal := describe_refusing_workers(run.client.workers(), run.client.account().owner):
        NOTICES.add(f"{refusal}.\n{ACCEPT_HINT.capitalize()}.")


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
