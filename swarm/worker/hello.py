"""The description of its capabilities that a worker sends to the root."""

from __future__ import annotations

import socket
from collections.abc import Sequence

import msgspec

import swarm
from swarm.content.calls import SENDER_LABEL_PREFIX
from swarm.executors.families import get_family
from swarm.executors.registry import Executors
from swarm.protocol.identity import Identity
from swarm.wire import MAX_LABELS, Hello
from swarm.wire.tasks import PUBLIC_ONLY_LABEL
from swarm.wire.workers import to_line
from swarm.worker.application import WorkerApplication
from swarm.worker.leasing.concurrency import resolve_concurrency
from swarm.worker.settings import WorkerSettings


def hello_of(
    settings: WorkerSettings, identity: Identity, executors: Executors, applications: Sequence[WorkerApplication]
) -> Hello:
    """Build the description of the worker's capabilities."""
    return Hello(
        version=swarm.__version__,
        kinds=dict(executors.kinds()),
        slots=settings.fixed_slots or resolve_concurrency(settings, executors).requests,
        labels=(
            *(SENDER_LABEL_PREFIX + name for name in settings.code_senders),
            *settings.labels,
            *(() if settings.allow_private or settings.allow_unresolved else (PUBLIC_ONLY_LABEL,)),
            *(label for application in applications for label in application.labels),
            *(label for kind in executors for label in get_family(executors.get(kind)).labels),
        )[:MAX_LABELS],
        region=settings.region,
        peer_id=identity.peer_id,
    )


def build_full_hello(
    settings: WorkerSettings, identity: Identity, executors: Executors, applications: Sequence[WorkerApplication]
) -> Hello:
    """Add the worker's name, task filter and resources, which are sent with polls but not at enrolment."""
    name = settings.name or socket.gethostname() or None
    hello = hello_of(settings, identity, executors, applications)
    families = (get_family(executors.get(kind)) for kind in executors)
    resources = next((family.resources for family in families if family.resources is not None), None)
    return msgspec.structs.replace(
        hello, name=name and to_line(name)[:64], filter=settings.build_filter(), resources=resources
    )
