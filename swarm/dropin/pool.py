"""What a pool's lanes know about it."""

from __future__ import annotations

from typing import NamedTuple

from swarm.content.layout import Layout
from swarm.dropin.names import name_function
from swarm.dropin.options import Options
from swarm.dropin.placement import Placement
from swarm.dropin.recorder import Recorder
from swarm.dropin.routing import Router
from swarm.pool.processes import Processes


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
