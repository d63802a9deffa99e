"""The executor that runs the calls of one ``@swarm.task`` function in a worker's child processes."""

from __future__ import annotations

from contextlib import AsyncExitStack

import msgspec

from swarm.content.calls import Call, name_kind
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.executors.base import Execution, TaskFailed, Tools
from swarm.executors.families import Family
from swarm.functions.children import Children
from swarm.functions.messages import Offered, Request
from swarm.model import Reason
from swarm.wire import TaskBody

__all__: list[str] = []


class CallExecutor:
    """An executor for one function. It applies ``max_run_s`` itself, to the time in which the function runs."""

    def __init__(self, function: Offered, children: Children) -> None:
        self.version = function.version
        self.family = Family(can_fetch=False, applies_time_limit=True, processes=children.size)
        self._children = children
        self._function = function

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Download a call's inputs, run it and store its result."""
        call = self._read_call(task)
        async with AsyncExitStack() as stack:

            async def download(ref: ContentRef, name: str) -> str:
                return str(await stack.enter_async_context(tools.open_input(ref, name)))

            files = [(file, await download(ContentRef(file.cid, file.size_bytes), file.name)) for file in call.files]
            body = b""
            arguments_path = None
            if isinstance(call.arguments, str):
                body = call.arguments.encode()
            else:
                arguments_path = await download(call.arguments, "arguments.json")
            request = Request(call.function, arguments_path, tuple(files))
            response, record = await self._children.call(request, body, version=self.version, timeout_s=task.max_run_s)
        if response.reason is not None:
            is_retryable = response.lacks_module or (response.was_raised and call.retries_errors)
            raise TaskFailed(response.reason, response.detail, retryable=is_retryable)
        return Execution(outcomes=(UrlOutcome(url="", records=await tools.store(record), record_count=1),))

    def _read_call(self, task: TaskBody) -> Call:
        name = self._function.name
        try:
            call = msgspec.convert(task.spec, Call)
        except msgspec.ValidationError as exc:
            raise TaskFailed(Reason.BAD_SPEC, f"the spec is not a call: {exc}") from exc
        if call.function != name:
            raise TaskFailed(Reason.BAD_SPEC, f"a task of kind {task.kind} can only call {name}")
        if call.is_deterministic and not self._function.is_deterministic:  # a spot check could outvote a correct result
            raise TaskFailed(Reason.BAD_SPEC, f"this worker's copy of {name} is not declared deterministic")
        return call


def build_executors(children: Children) -> dict[str, CallExecutor]:
    """Return an executor for each function of the children, by task kind."""
    return {name_kind(function.name): CallExecutor(function, children) for function in children.functions}
