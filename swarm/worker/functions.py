"""The start of the child processes for ``--tasks``, whose functions join the worker's other executors."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

import structlog

from swarm.content.calls import LOCAL_KIND
from swarm.errors import ConfigurationError
from swarm.executors.base import Executor
from swarm.executors.registry import Executors, load_executors
from swarm.functions.children import Children, open_children, remove_secrets
from swarm.functions.executor import LocalExecutor, build_executors
from swarm.functions.messages import Privacy
from swarm.functions.watch import Limits
from swarm.process.platform import count_cores
from swarm.protocol.signing import JoinLink
from swarm.wire.enrolment import MAX_KINDS
from swarm.worker.settings import MAX_SLOTS, WorkerSettings

__all__: list[str] = []

log = structlog.get_logger()


@asynccontextmanager
async def open_executors(
    settings: WorkerSettings, link: JoinLink, extra: Mapping[str, Executor] | None, *, say: Callable[[str], None]
) -> AsyncIterator[Executors]:
    """Yield all of a worker's executors, and kill its child processes afterwards.

    Raises:
        ConfigurationError: The modules of ``settings.tasks`` cannot be used.
    """
    if isinstance(settings.tasks, str):  # an embedded worker's settings have not been parsed
        raise ConfigurationError("tasks must be a tuple of modules", hint=f"use tasks=({settings.tasks!r},)")
    size = settings.processes or min(count_cores(), MAX_SLOTS)
    targets = [os.fspath(target) for target in settings.tasks]
    environment = remove_secrets(os.environ, link.invite)
    privacy = Privacy(os.fsencode(settings.data.expanduser().resolve()), settings.send_output)
    limits = Limits(memory_bytes=settings.max_memory_bytes)
    async with open_children(targets, size, environment, privacy=privacy, limits=limits) as children:
        functions = build_executors(children)
        local = {LOCAL_KIND: LocalExecutor(children)} if settings.local_pool else {}
        executors = load_executors({**functions, **local, **(extra or {})})
        if functions:
            _check_count(len(functions), MAX_KINDS - (len(executors) - len(functions)))
            _print_functions(children, say)
        yield executors


def _check_count(count: int, limit: int) -> None:
    if count > limit:
        raise ConfigurationError(
            f"--tasks: the modules have {count} task functions, but a worker can offer at most {limit}",
            hint="divide the modules among several workers",
        )


def _print_functions(children: Children, say: Callable[[str], None]) -> None:
    versions = {function.name: function.version for function in children.functions}
    log.info("functions_offered", functions=versions, processes=children.size, gpus=children.capacity.gpus)
    say(f"Running these functions in up to {children.size} {'process' if children.size == 1 else 'processes'}:")
    for function in children.functions:
        notes = [f"version {function.version}"]
        if function.is_async:
            notes.append("async")
        if function.is_deterministic:
            notes.append("deterministic")
        say(f"  {function.name} ({', '.join(notes)})")
