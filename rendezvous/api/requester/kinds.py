"""``GET /v1/kinds/{kind}``: the workers that are online for a kind of task."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import Call, Query
from rendezvous.api.operator.workers import sync_remote_workers, sync_trusted_workers
from rendezvous.api.resources import ApiServer
from rendezvous.fleet import matching
from swarm.content.calls import CODE_KIND
from swarm.wire import MAX_REQUIRED_LABELS, KindSupport, Requires
from swarm.wire.workers import ONE_CORE

QUERIES: Final = (
    Query(name="label", help="A label that the workers must have. Repeatable.", max_items=MAX_REQUIRED_LABELS),
    Query(name="version", help="The version of the kind that they must have."),
    Query(name="trusted", help="Count only trusted workers.", choices=("true", "false")),
)


async def kind_support(server: ApiServer, call: Call) -> KindSupport:
    """Count the online workers that could run a kind of task for you.

    The response also says whether the operator allows you to send code.
    """
    kind = call.path("kind")
    owner = call.identity.owner
    version = call.queries["version"]
    requires = Requires(
        labels=call.queries["label"],
        versions={} if version is None else {kind: version},
        trusted=call.queries["trusted"] == "true",
    )
    await sync_remote_workers(server)
    if requires.trusted:
        await sync_trusted_workers(server)
    senders = await server.ledger.read(lambda reader: reader.list_code_senders(), brief=True)
    workers = matching.list_eligible(server.fleet, kind, requires, owner=owner)
    cores = [(worker.facts.resources or ONE_CORE).cores for worker in workers]
    named = workers if kind == CODE_KIND and owner in senders else []
    trusted = None
    if requires.trusted and owner in senders:
        trusted = tuple(sorted(await server.ledger.read(lambda reader: reader.trusted_addresses(), brief=True)))
    return KindSupport(
        workers=len(workers),
        may_send_code=owner in senders,
        cores=tuple(sorted(cores, reverse=True)),
        instances=tuple(f"{worker.ref.address}/{worker.ref.instance}" for worker in named),
        trusted_addresses=trusted,
    )
