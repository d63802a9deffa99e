"""The executor for calls that bring their code."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Collection, Mapping
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import attrs
import msgspec
import structlog
import trio
from cachetools import LRUCache

from swarm.apps.functions.children import Children, Needs
from swarm.apps.functions.code.bundle import LOCK_FILE, MAX_BUNDLE_BYTES, MAX_LOCK_BYTES, Lock
from swarm.apps.functions.executor import FunctionExecutor, load_function
from swarm.apps.functions.guest import CODE_DIRECTORY
from swarm.apps.functions.process import ChildDied, ChildProcess
from swarm.apps.functions.renewal import KEEPER_VARIABLES
from swarm.apps.functions.source import UNKNOWN_VERSION
from swarm.apps.functions.worker.commands import Commands, build_error
from swarm.apps.functions.worker.copies import CopyLimit, compute_max_copy_bytes
from swarm.apps.functions.worker.environments import Environment, Environments, Plan, list_requirements
from swarm.apps.functions.worker.fetching import Fetcher
from swarm.apps.functions.worker.in_place import InPlaceProcess, forbid_repetition, read_inherited, read_program
from swarm.apps.functions.worker.installed import InstalledPackages, Unpacked
from swarm.apps.functions.worker.process import (
    GuestProcess,
    SandboxedProcess,
    create_directory,
    create_layers,
    link_layers,
)
from swarm.apps.functions.worker.python_downloads import PythonDownloads, list_downloadable
from swarm.apps.functions.worker.pythons import BASE_PYTHON, Python, list_installed_versions
from swarm.apps.functions.worker.relay import Relay, RelayCapture, send_live_output
from swarm.apps.functions.worker.sandbox import GPU, NETWORK, Sandbox, can_supervise_without_sandbox
from swarm.content.call_reports import WORKER_FAULT
from swarm.content.calls import IN_PLACE_LABEL, ISOLATED_LABEL, SUPERVISED_LABEL, Call, SentCode
from swarm.content.environment import GPU_VARIABLE, OWN_PYTHON, PYTHON_LABEL_PREFIX, THREAD_VARIABLES
from swarm.content.installed import Installation, read_installation
from swarm.content.layout import LAYOUT_LABEL, Layout, read_layout
from swarm.content.machines import describe_machine
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.transcripts import NewOutput
from swarm.errors import ApiError, ApiUnreachable, MalformedInput
from swarm.executors.base import TaskDeferred, TaskFailed, Tools
from swarm.installer.python import Build
from swarm.model import Cid, JobId, Reason
from swarm.system.text.sizes import format_bytes
from swarm.wire import TaskBody
from swarm.worker.api.client import ApiClient
from swarm.worker.inputs.cache import InputCache
from swarm.worker.inputs.trees import measure_tree
from swarm.worker.metering import CHECK_INTERVAL_S, Meter, delete_files
from swarm.worker.preparations import Preparations
from swarm.worker.traffic import Traffic

_BUNDLE_NAME: Final = "bundle"
_SNAPSHOT_NAME: Final = "files"
#: A pool limits the files. The lock, the directories and the archive's headers need some more.
_MAX_STORED_BYTES: Final = MAX_BUNDLE_BYTES * 11 // 10
#: An idle child that has more on disk, such as the outputs of its last call, is ended to free that.
_MAX_IDLE_BYTES: Final = 10_000_000

_T = TypeVar("_T")

log = structlog.get_logger()


class CodeExecutor(FunctionExecutor):
    """The executor for any function of a bundle. Each child runs one bundle for one job at a time.

    Args:
        sandbox: None if the owner has waived it.
        senders: The requesters whose code the owner accepts, or none for all that the operator allows.
        directory: The parent of the children's directories.
        variables: The owner's environment variables.
        agent: The directory of the agent that has started this worker for its own user, if one has.
    """

    def __init__(
        self,
        children: Children,
        sandbox: Sandbox | None,
        senders: Collection[str],
        directory: Path,
        variables: Mapping[str, str],
        *,
        agent: Path | None = None,
    ) -> None:
        super().__init__(UNKNOWN_VERSION, children)
        self._program: Final = None if agent is None else read_program(agent)
        self._inherited: Final = read_inherited(agent)
        versions, self._builds = _list_pythons(variables) if agent is None else ([OWN_PYTHON], {})
        labels = tuple(PYTHON_LABEL_PREFIX + version for version in versions)
        if agent is None and (can_supervise_without_sandbox() if sandbox is None else sandbox.can_supervise):
            labels += (SUPERVISED_LABEL,)
        if self._program is not None:
            labels += (IN_PLACE_LABEL,)
        if sandbox is not None or agent is not None:
            labels += (LAYOUT_LABEL,)
        if sandbox is not None and NETWORK not in sandbox.grants:
            labels += (ISOLATED_LABEL,)
        if (sandbox is not None or self._program is not None) and (machine := describe_machine()):
            labels += (machine.label,)
        self.family = attrs.evolve(self.family, labels=labels)
        self._sandbox: Final = sandbox
        self._senders: Final = senders
        self._directory: Final = directory
        self._variables: Final = variables
        self._environments: Environments | None = None
        self._installed: InstalledPackages | None = None
        self._api: ApiClient | None = None
        self._address: str | None = None
        self._traffic: Traffic | None = None
        self._preparations = Preparations()
        self._plans: Final[LRUCache[tuple[str | None, str, Cid, str | None], Plan]] = LRUCache(100)
        self._installations: Final[LRUCache[tuple[str | None, Cid], Installation | None]] = LRUCache(100)
        self._logged: Final[LRUCache[tuple[JobId, Cid], None]] = LRUCache(100)
        delete_files(directory)  # a crash may have left some

    def start(
        self,
        cache: InputCache,
        withdraw_label: Callable[[str], None],
        api: ApiClient,
        address: str,
        *,
        meter: Meter,
        traffic: Traffic | None,
        on_received: Callable[[int], object],
        start_soon: Callable[..., None],
        preparations: Preparations,
        fetcher: Fetcher | None = None,
    ) -> None:
        """Provide what exists only after the worker has announced its executors."""
        self._api = api
        self._meter = meter
        self._start_soon = start_soon
        self._fetcher = fetcher if self._inherited else None  # only an added host gets files
        self._address = address
        self._traffic = traffic
        self._preparations = preparations
        self._installed = InstalledPackages(cache)
        cache.holders = self._children
        self._copies = CopyLimit(compute_max_copy_bytes(self._sandbox), cache)
        commands = Commands(self._variables, cache.max_bytes, traffic, on_received, self._children.watch)
        self._environments = Environments(
            cache,
            commands,
            lambda version: withdraw_label(PYTHON_LABEL_PREFIX + version),
            start_soon,
            preparations,
            downloads=PythonDownloads(self._builds, api, commands),
        )

    async def _run(self, call: Call, task: TaskBody, tools: Tools) -> UrlOutcome:
        assert self._api is not None  # noqa: S101 -- the worker has started
        if not call.relays_output:
            return await self._run_in_child(call, task, tools, partial(_attach_tail, self._api, task))
        relay = Relay(self._api, task.id, self._traffic)
        try:
            outcome = await self._run_in_child(call, task, tools, partial(_attach_relay, relay))
        except TaskFailed as exc:
            if self._program is not None:
                forbid_repetition(exc)
            exc.report = await relay.add_to_report(exc.report)
            raise
        return msgspec.structs.replace(outcome, relayed=await relay.store(tools))

    def _check_call(self, call: Call, task: TaskBody) -> None:
        if task.code_sender is None:
            raise TaskFailed(Reason.BAD_SPEC, "the root has not confirmed that this requester may send code")
        if self._senders and task.code_sender not in self._senders:
            raise TaskFailed(Reason.WORKER_DECLINED, "this worker does not accept your code", retryable=True)
        if self._address in call.avoids:
            raise TaskFailed(Reason.WORKER_DECLINED, "this copy of a call is for a faster worker", retryable=True)
        if any(one.code is None or one.local is not None for one in filter(None, (call, call.initializer))):
            raise TaskFailed(Reason.BAD_SPEC, f"a task of kind {task.kind} must have code")
        if _get_code(call).snapshot is not None and LAYOUT_LABEL not in self.family.labels:
            raise TaskFailed(Reason.WORKER_DECLINED, "shared files need a worker with a sandbox", retryable=True)
        if call.resources and call.resources.gpus and self._sandbox and GPU not in self._sandbox.grants:
            raise TaskFailed(Reason.WORKER_DECLINED, "this worker grants sent code no GPU", retryable=True)

    async def _list_needs(self, call: Call, task: TaskBody, tools: Tools, held: AsyncExitStack) -> Needs:
        code = _get_code(call)
        self._preparations.unstarted.pop(task.id, None)
        if self._program is not None:
            owner = f"{task.job} {code.bundle.cid}"
            start = partial(self._start_child, call, task, None, None, tools)
            return Needs(function=call.function, resources=call.resources, owner=owner, start_guest=start)
        installed = await self._open_installed(code, str(task.code_sender), tools, held)
        snapshot = None
        if code.snapshot is not None:
            self._copies.check(code.snapshot)  # this may save the download
            snapshot = await held.enter_async_context(tools.open_directory(code.snapshot, _SNAPSHOT_NAME))
            self._copies.check(code.snapshot)
        try:
            environment = await self._open_environment(call, task, tools, held)
        except TaskDeferred:
            self._preparations.unstarted[task.id] = None
            raise
        if installed is not None:
            environment = attrs.evolve(environment, installed=installed)
        setup = f"{code.bundle.cid} {snapshot} {code.installed} {environment.build_id} {call.relays_output}"
        reuse_key = None
        if self._is_renewable(code):
            reuse_key = repr((task.code_sender, code.reuse_key, code.hash_seed, call.entry, setup))
        return Needs(
            function=call.function,
            resources=call.resources,
            owner=f"{task.job} {setup} {code.is_on_disk}",
            start_guest=partial(self._start_child, call, task, environment, snapshot, tools),
            reuse_key=reuse_key,
            entry=call.entry,
        )

    def _is_renewable(self, code: SentCode) -> bool:
        """Return whether a later job may take over a child. Only a sandbox in memory confines what calls leave."""
        return code.reuse_key is not None and self._sandbox is not None and not code.is_on_disk

    async def _open_installed(self, code: SentCode, sender: str, tools: Tools, held: AsyncExitStack) -> Unpacked | None:
        """Open the compiled files that come from the caller's machine, if there are any, and if they can run here."""
        assert self._installed is not None  # noqa: S101 -- the worker has started
        key = (sender, code.bundle.cid)
        if key not in self._installations:
            self._installations[key] = await _read_bundle(code.bundle, read_installation, tools)
        if (installation := self._installations[key]) is None:
            return None
        machine = describe_machine()
        if self._sandbox is None or machine is None:
            raise build_error("the caller's compiled code needs a sandbox, and Linux with glibc")
        if lack := machine.describe_lack(installation.machine):
            raise build_error(f"the caller's compiled code cannot run, because {lack}")
        return await held.enter_async_context(self._installed.open(installation, code.installed, sender, tools))

    async def _open_environment(self, call: Call, task: TaskBody, tools: Tools, held: AsyncExitStack) -> Environment:
        """Open a call's environment. Unless the task requires the caller's Python, the worker's own may replace it."""
        assert self._environments is not None  # noqa: S101 -- the worker has started
        code = _get_code(call)
        key = (task.code_sender, code.reuse_key or task.job, code.bundle.cid, code.python)
        if (plan := self._plans.get(key)) is None:
            try:
                python = await self._environments.find_python(code.python or OWN_PYTHON)
            except TaskFailed:
                if code.needs_python:
                    raise
                python = None
            plan = self._plans[key] = await _read_plan(code.bundle, python or BASE_PYTHON, tools)
        if (task.job, code.bundle.cid) not in self._logged:
            self._logged[task.job, code.bundle.cid] = None
            log.info(
                "code_accepted",
                requester=task.code_sender,
                function=call.function,
                job=task.job,
                version=code.bundle.cid,
            )
        if code.needs_python and not plan.python.version.startswith(f"{code.python}."):
            raise TaskFailed(Reason.WORKER_DECLINED, f"this worker cannot get Python {code.python}", retryable=True)
        try:
            return await held.enter_async_context(self._environments.open(plan))
        except TaskFailed as exc:
            if code.needs_python or plan.python == BASE_PYTHON or exc.reason != Reason.SETUP_FAILED:
                raise
        plan = await _read_plan(code.bundle, BASE_PYTHON, tools)  # a package may have no wheel for the other version
        environment = await held.enter_async_context(self._environments.open(plan))
        self._plans[key] = plan
        return environment

    async def _start_child(  # noqa: PLR0917 -- its callers bind all but the last
        self,
        call: Call,
        task: TaskBody,
        environment: Environment | None,
        snapshot: Path | None,
        tools: Tools,
        variables: Mapping[str, str],
    ) -> ChildProcess:
        variables = self._add_variables(_get_code(call), variables)
        is_on_disk = _get_code(call).is_on_disk
        async with tools.open_directory(_get_code(call).bundle, _BUNDLE_NAME) as tree:
            layout = await trio.to_thread.run_sync(read_layout, tree)
            if layout is not None and is_on_disk:
                raise TaskFailed(Reason.BAD_SPEC, "a call on disk cannot have a layout")
            directory = await trio.to_thread.run_sync(create_directory, self._directory, tree)
        if layout is not None and self._fetcher is None:
            layout = msgspec.structs.replace(layout, offered=())
        capture = RelayCapture() if call.relays_output else None
        pid_seed = zlib.crc32(task.job.encode()) + tools.fence  # a new root repeats the fences of an earlier one
        try:
            child = await self._create_child(
                directory, layout, environment, snapshot, variables, capture, pid_seed, is_on_disk=is_on_disk
            )
        except BaseException:
            delete_files(directory)
            raise
        child.held.update(filter(None, (tree, snapshot)))
        if environment is not None:
            child.held.update(environment.list_directories())
        self._children.watch.add(child)
        if child.metered is not None:
            self._start_soon(self._limit_files, child, child.metered)
        try:
            if self._fetcher is not None and layout is not None and layout.offered:
                child.fetching = self._fetcher.listen(directory)
            await child.start()
        except BaseException as exc:
            output = child.take_output()
            await child.aclose()
            if isinstance(exc, ChildDied):
                detail = f"the function's process {child.describe_exit()} while it started: {output[-300:]}"
                raise TaskFailed(Reason.SETUP_FAILED, detail, retryable=True) from None
            raise
        return child

    async def _limit_files(self, child: ChildProcess, directory: Path) -> None:
        """Meter a child's files for as long as it runs. Its calls never wait for that."""
        watch = self._children.watch
        self._meter.add(directory)
        try:
            await trio.sleep(CHECK_INTERVAL_S)
            while child.is_running:
                delay_s = await self._meter.check(directory, list(watch.trees[child].processes))
                if self._meter.sizes[directory] > _MAX_IDLE_BYTES and child in self._children.list_idle():
                    await self._children.end_idle([child])
                    return
                await trio.sleep(delay_s)
        except TaskFailed as exc:
            if child.is_running:  # otherwise, its files were being deleted
                if exc.reason != WORKER_FAULT:  # an earlier call may have left the directory that is unreadable
                    exc.retryable = True
                child.failure = exc
                watch.kill_offender(child, exc.detail)
                await self._children.end_idle([child])
        finally:
            self._meter.remove(directory)

    def _add_variables(self, code: SentCode, reserved: Mapping[str, str]) -> dict[str, str]:
        variables = {
            name: self._variables[name] for name in (*THREAD_VARIABLES, GPU_VARIABLE) if name in self._variables
        }
        variables.update(reserved)
        if code.hash_seed is not None:
            variables["PYTHONHASHSEED"] = str(code.hash_seed)
        if self._is_renewable(code):
            variables.update(KEEPER_VARIABLES)
        return variables

    async def _create_child(  # noqa: PLR0917 -- it is a part of _start_child
        self,
        directory: Path,
        layout: Layout | None,
        environment: Environment | None,
        snapshot: Path | None,
        variables: Mapping[str, str],
        capture: RelayCapture | None,
        pid_seed: int,
        *,
        is_on_disk: bool,
    ) -> GuestProcess:
        if self._program is not None and layout is not None:
            return InPlaceProcess(self._program, layout, directory, variables, capture)
        if environment is None:
            raise TaskFailed(Reason.SETUP_FAILED, "calls cannot run in place in a directory that workers reserve")
        variables = {**self._inherited, **variables}
        layers = None
        if layout is not None and LAYOUT_LABEL in self.family.labels:
            layers = await trio.to_thread.run_sync(create_layers, directory, layout, snapshot)
        if self._sandbox is not None:
            return SandboxedProcess(
                self._sandbox,
                directory,
                environment,
                variables,
                capture,
                layers=layers,
                pid_seed=pid_seed,
                is_on_disk=is_on_disk,
            )
        if layers is not None:
            variables = {**variables, **link_layers(layers)}
        return GuestProcess(directory, environment, variables, capture, is_on_disk=is_on_disk)

    async def _load(self, child: ChildProcess, call: Call) -> None:
        assert isinstance(child, GuestProcess)  # noqa: S101 -- see _list_needs
        if call.entry not in child.versions:
            await load_function(child, call, child.build_setup(_get_code(call), call.stamps or ()))


def _list_pythons(variables: Mapping[str, str]) -> tuple[list[str], dict[str, Build]]:
    """Return the versions that this worker offers, and the builds of those that it would have to download."""
    installed = list_installed_versions(variables)
    builds = {version: build for version, build in list_downloadable(variables).items() if version not in installed}
    return sorted([*installed, *builds]), builds


def _attach_tail(api: ApiClient, task: TaskBody, child: ChildProcess) -> None:
    async def send(tail: str) -> None:
        with suppress(ApiError, ApiUnreachable):  # the report has the output too
            await send_live_output(api, task.id, NewOutput(tail=tail))

    assert isinstance(child, GuestProcess)  # noqa: S101 -- see _list_needs
    child.output.send_tail = send


def _attach_relay(relay: Relay, child: ChildProcess) -> None:
    assert isinstance(child, GuestProcess)  # noqa: S101 -- see _list_needs
    assert child.capture is not None  # noqa: S101 -- see _start_child
    child.capture.relay = relay


def _get_code(call: Call) -> SentCode:
    assert call.code is not None  # noqa: S101 -- see _check_call
    return call.code


async def _read_plan(bundle: ContentRef, python: Python, tools: Tools) -> Plan:
    """Return what a bundle's lock requires on this machine."""
    return await _read_bundle(bundle, partial(_read_lock, python=python), tools)


async def _read_bundle(bundle: ContentRef, read: Callable[[Path], _T], tools: Tools) -> _T:
    """Check a bundle's size, and apply a function to its directory."""
    try:
        _check_size(bundle.size_bytes)
        async with tools.open_input(bundle, _BUNDLE_NAME) as archive:
            _check_size(await trio.to_thread.run_sync(measure_tree, archive))
        async with tools.open_directory(bundle, _BUNDLE_NAME) as tree:
            return await trio.to_thread.run_sync(read, tree)
    except (MalformedInput, msgspec.DecodeError) as exc:
        raise TaskFailed(Reason.BAD_SPEC, f"the bundle is invalid: {exc}") from exc


def _check_size(size_bytes: int) -> None:
    if size_bytes > _MAX_STORED_BYTES:
        raise MalformedInput(f"it takes {format_bytes(size_bytes)}, and the limit is {format_bytes(_MAX_STORED_BYTES)}")


def _read_lock(tree: Path, python: Python) -> Plan:
    file = tree / LOCK_FILE
    if not (file.is_file() and (tree / CODE_DIRECTORY).is_dir()):
        raise MalformedInput(f"it must have the file {LOCK_FILE} and the directory {CODE_DIRECTORY}")
    if file.stat().st_size > MAX_LOCK_BYTES:
        raise MalformedInput(f"its lock exceeds {format_bytes(MAX_LOCK_BYTES)}")
    read_layout(tree)  # raises if it is invalid
    return Plan(python, list_requirements(msgspec.json.decode(file.read_bytes(), type=Lock), python.version))
