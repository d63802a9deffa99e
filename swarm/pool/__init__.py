"""``swarm.Pool``, the requester's side of ``@swarm.task`` functions. The worker's side is ``swarm.functions``."""

__all__: list[str] = []
