"""Endpoints that create a join link, and check one without using it."""

from __future__ import annotations

import enum
from typing import Annotated, Final

from msgspec import Meta

from rendezvous.api.bootstrap import RootIdentity
from rendezvous.api.http.auth import digest_of, new_invite
from rendezvous.api.http.request import CustomResponse, Posted
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import MalformedInput
from swarm.protocol.signing import TRUSTED_INVITE_PREFIX, JoinLink, format_join_link, parse_join_link
from swarm.wire import Request, Response

#: Larger invites are created with ``swarm-root invite``.
MAX_USES: Final = 1_000
MAX_LIFETIME_S: Final = 2_592_000


class NewInvite(Request, frozen=True):
    """The number of workers that may use an invite, and its lifetime."""

    uses: Annotated[int, Meta(ge=1, le=MAX_USES)] = 1
    expires_in_s: Annotated[int, Meta(ge=1, le=MAX_LIFETIME_S)] = 604_800
    #: The link's page shows commands with ``--accept-code --crawl off``. The link itself changes no worker's options.
    compute: bool = False


class InviteView(Response, frozen=True):
    """A new join link."""

    link: str


class LinkCheck(Request, frozen=True):
    """The part of a join link after ``#``."""

    fragment: Annotated[str, Meta(max_length=1024)]


class LinkState(enum.StrEnum):
    """Whether a join link admits a new worker. An ``ended`` invite is unknown, expired or used up."""

    VALID = "valid"
    DAMAGED = "damaged"
    OTHER_SWARM = "other_swarm"
    NO_INVITE = "no_invite"
    ENDED = "ended"
    SUSPENDED = "suspended"


class LinkView(Response, frozen=True):
    """The result of checking a join link."""

    state: LinkState


async def create_invite(server: ApiServer, call: Posted[NewInvite]) -> CustomResponse[InviteView]:
    """Create a join link for workers.

    The root keeps only a hash of the invite, so the link is returned only once.
    """
    body = call.body
    secret, op = new_invite(
        uses=body.uses, expires_in_s=body.expires_in_s, who=call.identity.owner, is_compute=body.compute
    )
    await server.ledger.call(op)
    view = InviteView(link=format_link(server.publisher.charter, secret))
    return CustomResponse(value=view, status=201, headers={"Cache-Control": "no-store"})


def format_link(charter: RootIdentity, invite: str | None) -> str:
    return format_join_link(
        JoinLink(url=charter.root_urls[0], invite=invite, key_id=charter.key_id, self_certified=charter.self_certified)
    )


async def check_link(server: ApiServer, call: Posted[LinkCheck]) -> LinkView:
    """Check whether a join link admits a new worker.

    This does not use up the invite. The fragment is sent in the body, so that it reaches no log.
    """
    return LinkView(state=await _find_state(server, call.body.fragment))


async def _find_state(server: ApiServer, fragment: str) -> LinkState:
    charter = server.publisher.charter
    try:
        link = parse_join_link(f"https://root/join#{fragment}")
    except MalformedInput:
        return LinkState.DAMAGED
    if link.key_id is None:
        return LinkState.DAMAGED
    if link.key_id != charter.key_id:
        return LinkState.OTHER_SWARM
    invite = link.invite or ""
    if invite.startswith(TRUSTED_INVITE_PREFIX):
        return await server.ledger.read(lambda reader: _check_trusted(reader, digest_of(invite), now=server.wall()))
    if charter.admission != "invite":
        return LinkState.VALID
    if not invite:
        return LinkState.NO_INVITE
    uses = await server.ledger.read(lambda reader: reader.count_invite_uses(digest_of(invite), now=server.wall()))
    if uses < 0:
        return LinkState.SUSPENDED
    return LinkState.VALID if uses else LinkState.ENDED


def _check_trusted(reader: LedgerReader, digest: bytes, *, now: float) -> LinkState:
    for invite in reader.trusted_invites():
        if invite.digest == digest and invite.address is None and invite.expires_at > now:
            return LinkState.SUSPENDED if reader.is_access_suspended() else LinkState.VALID
    return LinkState.ENDED
