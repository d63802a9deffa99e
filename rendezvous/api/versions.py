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
from swarm import __version__
from swarm.errors import MalformedInput
from swarm.model import AGENT, Refusal, RefusalCode
from swarm.protocol.versions import PROTOCOL_RELEASE, describe_old_root, is_later
from swarm.system.text.counts import list_names, number_of
from swarm.wire import Label, decode
from swarm.wire.workers import Stall, to_line

log = structlog.get_logger()

#: The alert code.
WORKERS_REFUSED: Final = "workers_refused"
_STALL_HINT: Final = f"ask its owner to install {__version__}"
_CLIENT_REMEDY: Final = "run git pull and ./scripts/setup in its checkout"
_OWN_AGENT: Final = re.compile(rf"{AGENT}(?:/(?P<version>[\w.+-]{{1,32}}))?", re.ASCII)


class _Hello(msgspec.Struct):
    version: Label


class _Introduction(msgspec.Struct):
    """The part of an enrolment or a poll that every release encodes in the same way."""

    hello: _Hello | None = None


def check_agent(server: ApiServer, request: web.Request, caller: Caller) -> Refusal | None:
    """Check the version in a request's ``User-Agent``, unless another program has sent it."""
    version = _read_agent_version(request)
    return None if version is None else _check_version(server, caller, version)


async def check_worker(
    server: ApiServer, request: web.Request, caller: Caller | None, message: bytes
) -> Refusal | None:
    """Check the version of a worker that enrols or polls, and record a refusal for the operator."""
    worker = None
    if caller is not None and caller.worker is not None:
        worker = await server.fleet.get_or_load(caller.worker, caller.payout or caller.worker.address)
    previous = None if worker is None or worker.hello is None else worker.hello.version
    version = _read_agent_version(request)
    if version is None and message:  # a session opens without one
        version = _read_hello_version(message) or previous
    if version is None:
        return None
    refusal = _check_version(server, caller, version)
    if refusal is None or worker is None:
        return refusal
    if version == previous or not server.fleet.is_live(worker):  # otherwise this is a copy of a running worker
        stall = Stall(code=refusal.code.value, message=to_line(refusal.message), hint=_STALL_HINT)
        server.fleet.record_refusal(worker, version, stall)
    return refusal


def update_refusal_alert(server: ApiServer) -> None:
    """Keep one alert active for all workers that have been refused and have not returned."""
    names = [
        f"{worker.name} ({worker.hello.version})" for worker in server.fleet.all() if worker.hello and worker.is_refused
    ]
    if not names:
        server.alerts.end(WORKERS_REFUSED)
        return
    message = f"the root has refused the version of {number_of(len(names), 'worker')}: {list_names(names)}"
    hint = f"ask each owner to upgrade, by updating the checkout or with the line at {_build_join_url(server)}"
    server.alerts.begin(WORKERS_REFUSED, to_line(message), hint=hint)


def _read_agent_version(request: web.Request) -> str | None:
    agent = _OWN_AGENT.fullmatch(request.headers.get("User-Agent", ""))
    if agent is None:
        return None
    return agent["version"] or f"a version before {PROTOCOL_RELEASE}"


def _read_hello_version(message: bytes) -> str | None:
    try:
        hello = decode(message, _Introduction).hello
    except MalformedInput:  # the full decoder reports it
        return None
    return None if hello is None else hello.version


def _build_join_url(server: ApiServer) -> str:
    return f"{server.publisher.root_urls()[0]}/join"


def _check_version(server: ApiServer, caller: Caller | None, version: str) -> Refusal | None:
    """Refuse a version that the root does not admit. Without a caller, it is that of a worker that is enrolling."""
    program = "worker" if caller is None or caller.worker is not None else "client"
    if is_later(version, __version__):
        message = describe_old_root(program, version, root=__version__)
    elif is_later(PROTOCOL_RELEASE, version):
        remedy = f"see {_build_join_url(server)}" if program == "worker" else _CLIENT_REMEDY
        message = f"this {program} runs {version}, which is too old for a root of {__version__}"
        message += f"; to upgrade it, {remedy}"
    else:
        return None
    log.warning("version_refused", program=program, version=version, owner=caller and caller.owner)
    return Refusal(RefusalCode.VERSION_UNSUPPORTED, message, details={"root": __version__, program: version})
