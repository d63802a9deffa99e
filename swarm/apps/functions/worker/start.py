"""The start of the child processes for functions, whose executors join the worker's others."""

from __future__ import annotations

import os
import zlib
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

import structlog

from swarm.apps.functions.children import Children, open_children, remove_secrets
from swarm.apps.functions.executor import FunctionExecutor, LocalExecutor, build_executors
from swarm.apps.functions.messages import Privacy
from swarm.apps.functions.watch import Limits
from swarm.apps.functions.worker.copies import compute_max_copy_bytes
from swarm.apps.functions.worker.pythons import cache_runtime
from swarm.apps.functions.worker.sandbox import GPU, NETWORK, RESERVED, Sandbox, create_gpu_devices
from swarm.content.calls import CODE_KIND, LOCAL_KIND
from swarm.content.environment import GPU_VARIABLE
from swarm.errors import ConfigurationError
from swarm.system.platform.resources import (
    choose_cpus,
    confine_to_cpus,
    count_cores,
    read_allocated_memory,
    read_memory_limit,
)
from swarm.system.text.sizes import format_bytes
from swarm.wire.enrolment import MAX_KINDS
from swarm.worker.application import Startup
from swarm.worker.metering import CHILDREN_DIRECTORY
from swarm.worker.settings import MAX_SLOTS, WorkerSettings

#: The part of a batch job's memory that is left for the worker's own process.
OWN_MEMORY_BYTES: Final = 500_000_000

log = structlog.get_logger()


@asynccontextmanager
async def open_executors(startup: Startup) -> AsyncIterator[dict[str, FunctionExecutor]]:
    """Yield the executors for calls, and kill their child processes afterwards.

    Raises:
        ConfigurationError: The modules of ``settings.tasks`` cannot be used, or the sandbox does not work.
    """
    settings, say = startup.settings, startup.say
    if isinstance(settings.tasks, str):  # an embedded worker's settings have not been parsed
        raise ConfigurationError("tasks must be a tuple of modules", hint=f"use tasks=({settings.tasks!r},)")
    limits = _apply_limits(settings)
    size = settings.processes or min(count_cores(), settings.cores or MAX_SLOTS)
    targets = [os.fspath(target) for target in settings.tasks]
    environment = remove_secrets(os.environ, startup.link.invite)
    privacy = Privacy(os.fsencode(settings.data.expanduser().resolve()), settings.send_output)
    sandbox = _open_sandbox(settings, limits)
    if sandbox is not None and GPU not in sandbox.grants and not targets:
        environment[GPU_VARIABLE] = ""  # so that the worker offers none
    async with open_children(targets, size, environment, privacy=privacy, limits=limits) as children:
        functions = build_executors(children)
        general: dict[str, FunctionExecutor] = {LOCAL_KIND: LocalExecutor(children)} if settings.local_pool else {}
        if settings.runs_sent_code:
            from swarm.apps.functions.worker.executor import CodeExecutor  # other workers need none of its imports

            directory = settings.data.expanduser().resolve() / CHILDREN_DIRECTORY
            general[CODE_KIND] = CodeExecutor(
                children, sandbox, settings.code_senders, directory, environment, agent=settings.agent
            )
            say(_describe_consent(settings, sandbox))
            if (max_bytes := compute_max_copy_bytes(sandbox)) is not None:
                log.warning("no_overlay", max_shared=format_bytes(max_bytes))
        if functions:
            _check_count(len(functions), MAX_KINDS - len(startup.executors) - len(general))
            _print_functions(children, say)
        yield {**functions, **general}


def _apply_limits(settings: WorkerSettings) -> Limits:
    """Confine this process to the cores that are lent, and return the limits of its children."""
    seed = zlib.crc32(os.fsencode(settings.data.expanduser().resolve()))  # it spreads the workers of one host
    cpus = None if settings.cores is None else choose_cpus(settings.cores, seed)
    if cpus is not None:
        confine_to_cpus([os.getpid()], cpus)
    elif settings.cores is not None:
        log.warning("cores_not_enforced", reason="on this system, --cores limits only the number of processes")
    return Limits(memory_bytes=choose_memory_limit(settings), cpus=cpus)


def choose_memory_limit(settings: WorkerSettings) -> int | None:
    """Return the limit on the children's memory. Someone who lends a machine to others keeps half of it."""
    if settings.max_memory_bytes is not None:
        return settings.max_memory_bytes
    total_bytes = read_memory_limit()
    is_allocated = read_allocated_memory(os.environ) is not None and not settings.local_pool
    if is_allocated or settings.agent is not None:
        return max(total_bytes // 2, total_bytes - OWN_MEMORY_BYTES)
    return total_bytes // 2 if settings.runs_sent_code else None


def _open_sandbox(settings: WorkerSettings, limits: Limits) -> Sandbox | None:
    """Return a sandbox that has been tested, unless the worker needs none."""
    if not settings.runs_sent_code and (settings.grants or not settings.sandbox):
        raise ConfigurationError("--grant and --sandbox apply only to sent code", hint="add --accept-code")
    if not (settings.runs_sent_code and settings.sandbox):
        return None
    sandbox = Sandbox(
        grants=tuple(map(_resolve_grant, settings.grants)),
        data=settings.data.expanduser().resolve(),
        scratch_bytes=(limits.memory_bytes or 0) // 2,
    )
    if GPU in sandbox.grants:
        create_gpu_devices()
    cache_runtime()
    if settings.agent is None:
        return sandbox.check().add_overlay()
    # A program is waiting. Its hub has tested bubblewrap, and an overlay that works shows that Python starts there.
    sandbox = sandbox.add_overlay()
    if not sandbox.has_overlay:
        sandbox.check()
    return sandbox


def _resolve_grant(grant: str) -> str:
    if grant in (NETWORK, GPU):
        return grant
    path = os.path.abspath(os.path.expanduser(grant))
    if not os.path.isdir(path):
        raise ConfigurationError(f"--grant {grant}: there is no such directory", hint="expected network, gpu or a path")
    if any(reserved.is_relative_to(path) for reserved in RESERVED):
        raise ConfigurationError(f"--grant {grant}: the sandbox has its own {path}", hint="grant a directory within it")
    return path


def _describe_consent(settings: WorkerSettings, sandbox: Sandbox | None) -> str:
    senders = ", ".join(settings.code_senders) or "the requesters whom the operator allows"
    if sandbox is None:
        return f"Accepting code from {senders}, WITHOUT a sandbox."
    access = f"\nIt can use: {', '.join(sandbox.grants)}" if sandbox.grants else ""
    return f"Accepting code from {senders}, in a sandbox.{access}"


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
