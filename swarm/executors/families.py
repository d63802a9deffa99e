"""How a worker runs each family of tasks: pages, function calls and the tasks of plugins."""

from __future__ import annotations

import os
from typing import Final

import attrs
import structlog
import trio

from swarm.executors.base import Execution, Executor, TaskFailed, Tools
from swarm.executors.plugin_results import StoredContent
from swarm.executors.tracebacks import describe_exception
from swarm.model import Reason
from swarm.system.process.exception_groups import leaf_exceptions
from swarm.wire import TaskBody
from swarm.wire.workers import Resources

log = structlog.get_logger()


@attrs.frozen(kw_only=True)
class Family:
    """What the worker provides for an executor's tasks.

    Attributes:
        can_fetch: The tasks get the tools that fetch, render and parse pages.
        is_plugin: Other people's code runs in the worker's process. It is guarded, and few such tasks run at once.
        applies_time_limit: The executor applies ``max_run_s`` itself.
        resources: What the child processes that run the tasks may use together.
        labels: Further labels of the worker.
    """

    can_fetch: bool = True
    is_plugin: bool = False
    applies_time_limit: bool = False
    resources: Resources | None = None
    labels: tuple[str, ...] = ()

    @property
    def processes(self) -> int:
        """The number of child processes."""
        return 0 if self.resources is None else self.resources.cores


PAGE: Final = Family()
PLUGIN: Final = Family(is_plugin=True)


def get_family(executor: object) -> Family:
    """Return the ``family`` attribute of an executor or its own class. Any other, even a subclass, is a plugin."""
    for owner in (executor, type(executor)):
        declared = getattr(owner, "__dict__", {}).get("family")
        if isinstance(declared, Family):
            return declared
    return PLUGIN


async def run_executor(executor: Executor, task: TaskBody, tools: Tools) -> Execution:
    """Run an executor. If it is a plugin, deliver everything that it stores, and keep it from ending the worker."""
    if not get_family(executor).is_plugin:
        return await executor.run(task, tools)
    stored = StoredContent(tools)
    try:
        execution = await executor.run(task, stored.tools)
    except (Exception, trio.Cancelled, GeneratorExit):
        raise
    except BaseException as exc:  # such as SystemExit; the worker receives Ctrl-C as a signal, not as an exception
        if isinstance(exc, BaseExceptionGroup) and not leaf_exceptions(exc):
            raise
        log.exception("executor_broke", kind=task.kind)
        raise TaskFailed(Reason.EXECUTOR_ERROR, describe_exception(exc, task, os.environ)) from exc
    return stored.attach_to(execution) if isinstance(execution, Execution) else execution
