"""The refusal of workers and clients whose version the root does not admit (see ``swarm.protocol.versions``).

Our own programs state their version in the ``User-Agent`` header, and a worker also states it in its hello. Both are
read before anything else, because the rest of a message from another release may be impossible to decode. A request
that states no version, such as one from curl, is served.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec
import structlog
from aiohttp import web

from rendezvous.api.http.request import Caller
from rendezvous.api.resources import ApiServer
from rendezvous.fleet.worker import Worker
from swarm import __version__
from swarm.errors import MalformedInput
from swarm.formatting.counts import list_names, number_of
from swarm.model import AGENT, Refusal, RefusalCode
from swarm.protocol.versions import PROTOCOL_RELEASE, describe_old_root, is_later
from swarm.wire import Hello, Label, decode
from swarm.wire.workers import Stall, to_line

log = structlog.get_logger()

#: The alert code.
WORKERS_REFUSED: Final = "workers_refused"
_STALL_HINT: Final = f"ask its owner to install {__version__}"
_OWN_AGENT: Final = re.compile(rf"{AGENT}(?:/(?P<version>[\w.+-]{{1,32}}))?", re.ASCII)


class _Hello(msgspec.Struct):
    version: Label


class _Introduction(msgspec.Struct):
    """The part of an enrolment or a poll that every release encodes in the same way."""

    hello: _Hello | None = None


async def check_agent(server: ApiServer, request: web.Request, caller: Caller) -> Refusal | None:
    """Check the version in a request's ``User-Agent``, unless another program has sent it."""
    agent = _match_own_agent(request)
    if agent is None:
        return None
    return await _check_version(server, caller, agent["version"] or f"a version before {PROTOCOL_RELEASE}")


async def check_hello(server: ApiServer, request: web.Request, caller: Caller | None, message: bytes) -> Refusal | None:
    """Check the version in an undecoded enrolment or poll. A poll without a hello has the version of the last one."""
    if caller is not None and _match_own_agent(request):  # ``check_agent`` has admitted it
        return None
    try:
        hello: _Hello | Hello | None = decode(message, _Introduction).hello
    except MalformedInput:  # the full decoder reports it
        return None
    if hello is None and (worker := await _load_worker(server, caller)):
        hello = worker.hello
    return None if hello is None else await _check_version(server, caller, hello.version)


def update_refusal_alert(server: ApiServer) -> None:
    """Keep one alert active for all workers that have been refused and have not returned."""
    names = [
        f"{worker.name} ({worker.hello.version})" for worker in server.fleet.all() if worker.hello and worker.is_refused
    ]
    if not names:
        server.alerts.end(WORKERS_REFUSED)
        return
    message = f"the root has refused the version of {number_of(len(names), 'worker')}: {list_names(names)}"
    hint = f"ask each owner to run the line at {_build_join_url(server)}; swarm workers lists them"
    server.alerts.begin(WORKERS_REFUSED, to_line(message), hint=hint)


def _match_own_agent(request: web.Request) -> re.Match[str] | None:
    return _OWN_AGENT.fullmatch(request.headers.get("User-Agent", ""))


def _build_join_url(server: ApiServer) -> str:
    return f"{server.publisher.root_urls()[0]}/join"


async def _load_worker(server: ApiServer, caller: Caller | None) -> Worker | None:
    if caller is None or caller.worker is None:
        return None
    return await server.fleet.get_or_load(caller.worker, caller.payout or caller.worker.address)


async def _check_version(server: ApiServer, caller: Caller | None, version: str) -> Refusal | None:
    """Refuse a version that the root does not admit. Without a caller, it is that of a worker that is enrolling."""
    program = "worker" if caller is None or caller.worker is not None else "client"
    if is_later(version, __version__):
        message = describe_old_root(program, version, root=__version__)
    elif is_later(PROTOCOL_RELEASE, version):
        message = (
            f"this {program} runs {version}, which is too old for a root of {__version__}; "
            f"to upgrade it, see {_build_join_url(server)}"
        )
    else:
        return None
    worker = await _load_worker(server, caller)
    if worker is not None and not server.fleet.is_live(worker):  # otherwise another program has used its key
        stall = Stall(code=RefusalCode.VERSION_UNSUPPORTED.value, message=to_line(message), hint=_STALL_HINT)
        server.fleet.record_refusal(worker, version, stall)
    log.warning("version_refused", program=program, version=version, owner=caller and caller.owner)
    return Refusal(RefusalCode.VERSION_UNSUPPORTED, message, details={"root": __version__, program: version})
