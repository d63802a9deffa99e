"""The creation of a pool's job."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import attrs

from swarm.jobs.job_options import JobOptions
from swarm.jobs.runner import Run, open_run
from swarm.pool.routing import Router
from swarm.pool.swarms import SharedSwarm
from swarm.pool.tasks import TaskBuilder
from swarm.pool.watcher import Watcher, warn_of_gas
from swarm.wire import Submission

__all__: list[str] = []


@attrs.frozen
class Session:
    """An open job, and the objects that build its tasks and explain why they wait."""

    run: Run
    tasks: TaskBuilder
    watcher: Watcher
    #: None on the local swarm.
    router: Router | None


def open_session(
    swarm: SharedSwarm, options: JobOptions, included: Sequence[Path], default_name: str | None, resources: ExitStack
) -> Session:
    """Connect, and create a job. Closing ``resources`` cancels it unless it has finished."""
    client = swarm.connect(resources)
    if options.reward_wei:
        warn_of_gas(client, options)
    submission = options.apply_to(Submission(tasks=(), name=default_name))
    run = resources.enter_context(open_run(client, lambda: submission, max_running=swarm.max_running))
    watcher = Watcher(client, run.job, options.labels, is_local=swarm.is_local)
    router = None if swarm.is_local else Router(client, run.job, options, included)
    return Session(run, TaskBuilder(client, run.job, options), watcher, router)
