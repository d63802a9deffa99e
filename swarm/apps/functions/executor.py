"""The executors that run calls in a worker's child processes: one for each task function, and one for a local pool."""

from __future__ import annotations

import base64
import math
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import attrs
import msgspec
import structlog
import trio

from swarm.apps.functions.children import MAX_WAIT_S, Children, Needs, import_functions
from swarm.apps.functions.exceptions import WorkerFault
from swarm.apps.functions.group_run import GroupRun
from swarm.apps.functions.messages import Offered, Request, Response, Setup, decode_response
from swarm.apps.functions.presence import get_activity
from swarm.apps.functions.process import STOP_WAIT_S, ChildDied, ChildProcess
from swarm.apps.functions.source import UNKNOWN_VERSION
from swarm.apps.functions.stamps import Stamps, list_differences
from swarm.content.call_reports import WORKER_FAULT, Undone, encode_report
from swarm.content.call_values import MAX_VALUE_BYTES
from swarm.content.calls import COMMAND_FUNCTION, Call, link_parts, name_kind
from swarm.content.capture import KindLost
from swarm.content.environment import Kind
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.serialization.codec import Encoding
from swarm.errors import ConfigurationError
from swarm.executors.base import Execution, TaskDeferred, TaskFailed, Tools
from swarm.executors.families import Family
from swarm.ipfs.cid import LEAF_BYTES, is_raw
from swarm.model import Reason
from swarm.wire import TaskBody

MAX_STAMPS_BYTES: Final = 10_000_000

log = structlog.get_logger()


class SourceChanged(KindLost):
    """A new child has another version of a function or a module than the worker offers."""


@attrs.frozen
class _Prepared:
    """A call whose inputs have been downloaded."""

    call: Call
    request: Request
    body: bytes


@attrs.define
class _GroupJob:
    """What each child that runs some of a group's calls needs."""

    call: Call
    tools: Tools
    needs: Needs
    inputs: AsyncExitStack
    prepared: _Prepared | None
    initializer: _Prepared | None


class FunctionExecutor:
    """The steps of a call. It applies ``max_run_s`` itself, to the time in which the function runs."""

    def __init__(self, version: str, children: Children) -> None:
        self.version = version
        self.family = Family(can_fetch=False, applies_time_limit=True, resources=children.capacity)
        self._children = children

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Download a call's inputs, run it and store its result."""
        try:
            call = msgspec.convert(task.spec, Call)
        except msgspec.ValidationError as exc:
            raise TaskFailed(Reason.BAD_SPEC, f"the spec is not a call: {exc}") from exc
        self._check_call(call, task)
        with self._children.admit_job(task).run(call.function) as activity:
            if task.reward_wei is not None:
                activity.reward_wei = int(task.reward_wei)
                activity.presence.is_paid = activity.reward_wei > 0
            try:
                outcome = await self._run(call, task, tools)
            except TaskFailed:
                if activity.was_stopped:
                    await trio.sleep(STOP_WAIT_S)
                raise
            activity.presence.earned_wei += activity.reward_wei
            return Execution(outcomes=(outcome,))

    @property
    def children(self) -> Children:
        return self._children

    async def _run(self, call: Call, task: TaskBody, tools: Tools) -> UrlOutcome:
        return await self._run_in_child(call, task, tools, lambda _: None)

    async def _run_in_child(
        self, call: Call, task: TaskBody, tools: Tools, on_borrowed: Callable[[ChildProcess], None]
    ) -> UrlOutcome:
        async with AsyncExitStack() as inputs:
            needs = await self._list_needs(call, task, tools, inputs)
            if call.stamps_input is not None:
                call = msgspec.structs.replace(call, stamps=await _download_stamps(call.stamps_input, tools))
            # With one process, plain functions run in order, so a download must not let a later call pass.
            is_ordered = not call.is_task and self._children.size == 1
            prepared = None if is_ordered else await _prepare(call, tools, inputs)
            initializer = None
            if call.initializer is not None:
                initializer = await _prepare(call.initializer, tools, inputs, is_repeated=True)
            if call.group is not None:
                job = _GroupJob(call, tools, needs, inputs, prepared, initializer)
                return await self._run_group(GroupRun(call.group, task, is_compared=call.is_compared), job)
            async with JobCore(), self._borrow(needs, call, task, tools) as (child, earlier_s):
                on_borrowed(child)
                started_at = trio.current_time()
                prepared = prepared or await _prepare(call, tools, inputs)
                await self._set_up(child, call, needs, initializer, task.max_run_s)
                differences = self._compare(child, call.stamps or {})
                if not differences:
                    response, record, attachments = await _run_call(
                        child, prepared, task.max_run_s, tools, earlier_s=earlier_s
                    )
                    differences = self._compare(child, call.stamps or {})  # the call may import further modules
                output = child.take_output()
                took_s = earlier_s + trio.current_time() - started_at
        _check_differences(call, differences, output)
        undone = tuple(sorted(response.undone))
        if response.reason is not None:
            raise _build_failure(call, needs, response, output)
        return UrlOutcome(
            url="",
            records=await tools.store(record),
            record_count=1,
            took_s=round(took_s, 6),  # the root charges this time to the job
            attachments=attachments,
            output=output,
            undone=undone,
            environment=response.environment,
        )

    async def _run_group(self, group: GroupRun, job: _GroupJob) -> UrlOutcome:
        """Run a group's calls. A child that is lost or worn out is replaced for the others."""
        call = job.call
        async with JobCore():
            took_s = 0.0
            while not group.is_finished:
                async with self._children.borrow(job.needs) as child:
                    started_at = trio.current_time()
                    prepared = job.prepared = job.prepared or await _prepare(call, job.tools, job.inputs)
                    await self._set_up(child, call, job.needs, job.initializer, group.timeout_s)
                    _check_differences(call, self._compare(child, call.stamps or {}), "")
                    failure = await self._run_stretches(child, group, prepared, job)
                    took_s += trio.current_time() - started_at
                if failure is not None:
                    raise failure
                group.note_lost_child()
        records = await job.tools.store(group.encode())
        attachments = tuple(group.attachments)
        return UrlOutcome(url="", records=records, record_count=1, took_s=round(took_s, 6), attachments=attachments)

    async def _run_stretches(
        self, child: ChildProcess, group: GroupRun, prepared: _Prepared, job: _GroupJob
    ) -> TaskFailed | None:
        """Run calls for as long as a child can. A failure of the task is returned, because raising stops the child."""
        while True:
            try:
                await _run_stretch(child, group, prepared, job)
            except TaskFailed as exc:
                child.take_output()  # it does not belong to the next task
                return exc
            _check_differences(job.call, self._compare(child, job.call.stamps or {}), "")
            if group.is_finished or not child.is_running or child.is_crowded:
                return None

    async def _set_up(
        self, child: ChildProcess, call: Call, needs: Needs, initializer: _Prepared | None, timeout_s: float
    ) -> None:
        if child.owner != needs.owner:
            child.owner = needs.owner
            child.calls_left = call.max_calls_per_child or math.inf
            await self._initialize(child, initializer, timeout_s)
        await self._load(child, call)

    @asynccontextmanager
    async def _borrow(
        self, needs: Needs, call: Call, task: TaskBody, tools: Tools
    ) -> AsyncIterator[tuple[ChildProcess, float]]:
        """Yield a child, and the time for which the call has run before it was resumed."""
        checkpoints = self._children.checkpoints
        if call.away_s is None or checkpoints is None:
            async with self._children.borrow(needs) as child:
                yield child, 0.0
            return
        async with (
            checkpoints.open(task, tools.fence, call.away_s) as checkpoint,
            self._children.borrow(attrs.evolve(needs, checkpoint=checkpoint.files)) as child,
            checkpoints.track(checkpoint),
        ):
            yield child, checkpoint.earlier_s

    async def _initialize(self, child: ChildProcess, initializer: _Prepared | None, timeout_s: float) -> None:
        if initializer is None:
            return
        await self._load(child, initializer.call)
        request = msgspec.structs.replace(initializer.request, is_initializer=True)
        response, _ = await _exchange(child, request, initializer.body, timeout_s)
        if response.reason is not None:
            detail = f"the initializer {initializer.call.function}() failed with {response.detail}"
            report = encode_report(response.error, child.take_output(), environment=response.environment)
            observations = response.environment.observations if response.environment else ()
            lacks_cache = any(kind == Kind.CACHE for kind, _ in observations)  # so would any other worker
            is_retryable = initializer.call.local is None and not lacks_cache
            raise TaskFailed(Reason.SETUP_FAILED, detail, retryable=is_retryable, report=report)

    def _check_call(self, call: Call, task: TaskBody) -> None:
        """Raise ``TaskFailed`` if this executor must not run a call."""
        raise NotImplementedError

    async def _list_needs(self, call: Call, task: TaskBody, tools: Tools, held: AsyncExitStack) -> Needs:
        """Return what a call needs from a child. ``held`` is closed after the call."""
        raise NotImplementedError

    def _compare(self, child: ChildProcess, stamps: Stamps) -> tuple[str, ...]:
        """Return how a child differs from the caller."""
        return list_differences(stamps, child.stamps)

    async def _load(self, child: ChildProcess, call: Call) -> None:
        """Make sure that a child has the right version of a call's function."""
        raise NotImplementedError


class CallExecutor(FunctionExecutor):
    """The executor for one function of ``--tasks``."""

    def __init__(self, function: Offered, children: Children) -> None:
        super().__init__(function.version or UNKNOWN_VERSION, children)
        self._function = function
        self._versions = {offered.name: offered.version for offered in children.functions}

    def _check_call(self, call: Call, task: TaskBody) -> None:
        name = self._function.name
        if call.function != name or call.local is not None or call.code is not None:
            raise TaskFailed(Reason.BAD_SPEC, f"a task of kind {task.kind} can only call {name}")
        if call.is_deterministic and not self._function.is_deterministic:  # a spot check could outvote a correct result
            raise TaskFailed(Reason.BAD_SPEC, f"this worker's copy of {name} is not declared deterministic")
        if call.initializer is not None and call.initializer.function not in self._versions:
            raise TaskFailed(Reason.BAD_SPEC, "the initializer is not one of this worker's task functions")

    async def _list_needs(self, call: Call, task: TaskBody, _tools: Tools, _held: AsyncExitStack) -> Needs:
        owner = task.job if call.initializer or call.max_calls_per_child else None
        return Needs(function=call.function, resources=call.resources, owner=owner)

    async def _load(self, child: ChildProcess, call: Call) -> None:
        if child.versions.get(call.function) != self._versions[call.function]:
            raise _withdraw(call.function)
        self._check_modules(child)

    def _compare(self, child: ChildProcess, stamps: Stamps) -> tuple[str, ...]:
        self._check_modules(child)
        return list_differences(stamps, self._children.stamps)

    def _check_modules(self, child: ChildProcess) -> None:
        """Raise ``SourceChanged`` if a child has imported a module of which another child has another version."""
        while child.stamps:
            name, stamp = child.stamps.popitem()
            if self._children.stamps.setdefault(name, stamp) != stamp:
                raise _withdraw(name)


class LocalExecutor(FunctionExecutor):
    """The executor for any function of the program that has started this worker."""

    def __init__(self, children: Children) -> None:
        super().__init__(UNKNOWN_VERSION, children)

    def _check_call(self, call: Call, task: TaskBody) -> None:
        if call.local is None or (call.initializer is not None and call.initializer.local is None):
            raise TaskFailed(Reason.BAD_SPEC, f"only a local pool can submit a task of kind {task.kind}")

    async def _list_needs(self, call: Call, task: TaskBody, _tools: Tools, _held: AsyncExitStack) -> Needs:
        assert call.local is not None  # noqa: S101 -- checked above
        return Needs(
            function=call.function,
            resources=call.resources,
            owner=task.job,
            starter=call.local.starter,
            is_managed=call.is_task,
            rank=None if call.is_task else call.number,
        )

    async def _load(self, child: ChildProcess, call: Call) -> None:
        assert call.local is not None  # noqa: S101 -- checked above
        if call.entry not in child.versions:
            await load_function(child, call, Setup(locations=(call.local.location,)))


def build_executors(children: Children) -> dict[str, CallExecutor]:
    """Return an executor for each function of the children, by task kind."""
    return {name_kind(function.name): CallExecutor(function, children) for function in children.functions}


async def load_function(child: ChildProcess, call: Call, setup: Setup) -> None:
    """Have a child import the function of a local pool or a bundle, or raise ``TaskFailed``."""

    def fail(detail: str, hint: str) -> TaskFailed:
        report = encode_report(None, hint, environment=child.environment)
        return TaskFailed(Reason.SETUP_FAILED, detail, retryable=call.local is None, report=report)

    try:
        await import_functions(child, setup)
    except ConfigurationError as exc:
        raise fail(str(exc), exc.hint or "") from None
    except ChildDied:
        output = child.take_output()
        await child.aclose()
        raise fail(f"a process {child.describe_exit()} while it started", output) from None
    origin = call.local or call.code
    if origin is not None and child.versions[call.entry] not in (origin.version, UNKNOWN_VERSION, None):
        detail = f"the file of {call.function}() has changed since the program imported it"
        raise fail(detail, "after an edit, reload the module and create a new pool")


def _withdraw(name: str) -> SourceChanged:
    reason = f"{name} has changed since the worker started"
    log.warning("function_withdrawn", reason=reason, todo="restart the worker to offer the new version")
    return SourceChanged(reason, retry_after_s=0.0, site_held=True)


def _check_differences(call: Call, differences: tuple[str, ...], output: str) -> None:
    """Fail a call whose worker differs from its caller. With sent code, any other worker would too."""
    if differences:
        detail = f"the worker differs from the caller: {', '.join(differences)}"
        report = encode_report(None, output, differences=differences)
        raise TaskFailed(Reason.SETUP_FAILED, detail, retryable=call.code is None, report=report)


def _build_failure(call: Call, needs: Needs, response: Response, output: str) -> TaskFailed:
    assert response.reason is not None  # noqa: S101 -- the call has failed
    if response.error is not None and (WorkerFault.__module__, WorkerFault.__name__) in response.error.classes:
        remedy = "make room in ~/.cache and TMPDIR" if call.local else "fix that on the worker, or add another worker"
        detail = f"{response.error.message}; {remedy}"
        return TaskFailed(WORKER_FAULT, detail, retryable=True, report=encode_report(None, output))
    is_retryable = response.lacks_module or (response.error is not None and call.retries_errors)
    directory = needs.starter and os.path.dirname(needs.starter)
    undone = tuple(sorted(response.undone))
    report = encode_report(response.error, output, directory=directory, undone=undone, environment=response.environment)
    detail = response.detail
    if response.lacks_module and response.error is not None and call.function == COMMAND_FUNCTION:
        # While the command waits for another worker, its run shows only the detail.
        detail = f"{response.error.message}; install it on the workers, or activate a conda environment that has it"
    return TaskFailed(response.reason, detail, retryable=is_retryable, report=report)


async def _download_stamps(ref: ContentRef, tools: Tools) -> Stamps:
    if ref.size_bytes > MAX_STAMPS_BYTES:
        raise TaskFailed(Reason.BAD_SPEC, "the list of the caller's modules is too large")
    async with tools.open_input(ref, "stamps") as path:
        return msgspec.json.decode(path.read_bytes(), type=Stamps)


async def _prepare(call: Call, tools: Tools, inputs: AsyncExitStack, *, is_repeated: bool = False) -> _Prepared:
    async def download(ref: ContentRef, name: str, *, is_directory: bool = False) -> bytes:
        open_input = tools.open_directory if is_directory else tools.open_input
        return os.fsencode(await inputs.enter_async_context(open_input(ref, name)))

    files = [
        (file, await download(ContentRef(file.cid, file.size_bytes), file.name, is_directory=file.is_directory))
        for file in call.files
    ]
    body = b""
    parts = []
    if isinstance(call.arguments, ContentRef):
        if call.parts and (link_parts(call.parts)[0] != call.arguments or call.arguments.size_bytes > MAX_VALUE_BYTES):
            raise TaskFailed(Reason.BAD_SPEC, "the parts of the arguments are too large, or do not match them")
        for part in call.list_parts():
            is_small = is_raw(part.content.cid) and len(body) + part.content.size_bytes <= LEAF_BYTES
            if is_repeated or part.is_cached or tools.read_input is None or not is_small:
                parts.append((len(body), await download(part.content, "arguments")))
            else:
                body += await tools.read_input(part.content)
    elif call.is_base64:
        try:
            body = base64.b64decode(call.arguments, validate=True)
        except ValueError as exc:
            raise TaskFailed(Reason.BAD_SPEC, f"the arguments cannot be decoded: {exc}") from exc
    else:
        body = call.arguments.encode()
    request = Request(
        function=call.entry,
        parts=tuple(parts),
        files=tuple(files),
        encoding=Encoding.JSON_IF_POSSIBLE if call.is_compared else Encoding.JSON_IF_SMALL,
        keeps_tuples=call.keeps_tuples,
        signature=call.signature,
        rejects_gaps=call.rejects_gaps,
    )
    return _Prepared(call, request, body)


async def _run_stretch(child: ChildProcess, group: GroupRun, prepared: _Prepared, job: _GroupJob) -> None:
    """Run the next calls of a group, up to one that needs attention."""
    prepared = attrs.evolve(prepared, request=group.build_request(prepared.request))
    try:
        response, record, attachments = await _run_call(child, prepared, group.timeout_s, job.tools, group=group)
    except TaskFailed as exc:
        await child.aclose()  # it may still be running the call
        if child.was_stopped:
            await trio.sleep(STOP_WAIT_S)
        group.add_failure(exc)
    else:
        if response.reason is None:
            group.add_result(response, record, attachments)
        else:
            output = child.take_output() if group.is_at_start else ""
            group.add_failure(_build_failure(job.call, job.needs, response, output))
    group.add_output(child.take_output())


async def _run_call(
    child: ChildProcess,
    prepared: _Prepared,
    timeout_s: float,
    tools: Tools,
    *,
    group: GroupRun | None = None,
    earlier_s: float = 0.0,
) -> tuple[Response, bytes, tuple[ContentRef, ...]]:
    """Run a call, and store the files that it returns before another call can change them."""
    request = prepared.request
    is_plain_local = prepared.call.local is not None and not prepared.call.is_task  # it keeps the program's directory
    directory = None if is_plain_local else child.prepare_directory()
    if directory is not None:
        request = msgspec.structs.replace(request, temporary_path=os.fsencode(directory))
    response, record = await _exchange(child, request, prepared.body, timeout_s, group=group, earlier_s=earlier_s)
    await child.finish_call(response, tools)
    files = [Path(os.fsdecode(path)) for path in response.files]
    attachments = []
    for file in files:
        with child.open_returned(file) as readable:
            attachments.append(await tools.store_file(readable))
    for file in files:
        if directory in file.parents:
            file.unlink(missing_ok=True)
            with suppress(OSError):  # it has other files
                file.parent.rmdir()
    if await child.release_directory(request.function) and directory and os.fsencode(directory.name) in record:
        response = msgspec.structs.replace(response, undone=response.undone | {Undone.FILE})
    return response, record, tuple(attachments)


async def _exchange(
    child: ChildProcess,
    request: Request,
    body: bytes,
    timeout_s: float,
    *,
    group: GroupRun | None = None,
    earlier_s: float = 0.0,
) -> tuple[Response, bytes]:
    """Send a request, and return its last response. A group takes the earlier ones, and its output."""

    def report_output() -> str:
        return encode_report(None, child.take_output() if group is None or group.is_at_start else "")

    child.take_output()  # it belongs to no call
    if request.stretch is not None:
        child.keep_output(request.stretch.stop)
    try:
        await child.send(await child.share(request), body)
        answer = None
        while answer is None:
            if not await child.wait_for_output(max(0.0, timeout_s - earlier_s)):
                detail = f"the call did not finish within {timeout_s:g} s"
                raise TaskFailed(Reason.RUN_TOO_LONG, detail, retryable=True, report=report_output())
            answer = await (_receive(child) if group is None else group.receive(child))
    except ChildDied:
        await child.aclose()
        detail = f"the function's process {child.describe_exit()}"
        raise child.failure or TaskFailed(child.crash_reason, detail, report=report_output()) from None
    if child.failure is not None:  # it has answered while its descendants were being killed
        raise child.failure
    response, record = answer
    if response.traceback:
        child.log_traceback(response.traceback)
    child.stamps |= response.stamps
    return response, record


async def _receive(child: ChildProcess) -> tuple[Response, bytes]:
    head, record = await child.receive()
    return decode_response(head), record


class JobCore:
    """A context in which a call has one of its job's cores. It raises ``TaskDeferred`` if those stay busy."""

    def __init__(self) -> None:
        self._share = get_activity().presence.share

    async def __aenter__(self) -> None:
        if self._share.available_tokens > 0:
            self._share.acquire_nowait()
            return
        with trio.move_on_after(MAX_WAIT_S):
            await self._share.acquire()
            return
        raise TaskDeferred("all of the job's cores are busy", retry_after_s=0.0, site_held=True)

    async def __aexit__(self, *_: object) -> None:
        self._share.release()
