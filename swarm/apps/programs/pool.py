"""What a pool's lanes know about it."""

from __future__ import annotations

from typing import NamedTuple

from swarm.apps.functions.pool.processes import Processes
from swarm.apps.programs.names import name_function
from swarm.apps.programs.options import Options
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.recorder import Recorder
from swarm.apps.programs.routing import Router
from swarm.content.layout import Layout


class PoolSettings(NamedTuple):
    """A pool's arguments, and its ``layout`` and ``umask`` as they were when the pool was created."""

    processes: Processes
    options: Options
    placement: Placement
    layout: Layout
    recorder: Recorder
    router: Router
    umask: int | None = None

    @property
    def initializer_name(self) -> str:
        return name_function(self.processes.initializer)
