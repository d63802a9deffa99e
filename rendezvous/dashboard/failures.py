"""Tasks that failed for good: by reason and by site, and trying them again, a step at a time."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from rendezvous.api.resources import Door
from rendezvous.dashboard.page import Page, PageRequest, PageRoute, Redirect, address
from rendezvous.ledger.models.ops import Replay
from swarm.model import Reason, Refusal, TaskId

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

A_PAGE: Final = 50
SITES_SHOWN: Final = 12
#: Tasks of one operation; turns of workers come in between.
A_BATCH: Final = 500
#: A step ends after this, seconds, and its page goes on with the next.
STEP_S: Final = 1.0

#: What a reason means, and whether to try again.
MEANING: Final[Mapping[str, str]] = {
    Reason.DNS: "The site's name wasn't found. Try again if the name is right.",
    Reason.CONNECT: "The site couldn't be reached. Try again once it is back.",
    Reason.TIMEOUT: "The site took too long. Try again when it is less busy.",
    Reason.HTTP_5XX: "The site had a fault of its own each time. Try again later.",
    Reason.HTTP_408: "The site gave up waiting each time. Try again later.",
    Reason.HTTP_4XX: "The site says that there is no such page, or not for you. Trying again seldom helps.",
    Reason.WORKER_LOST: "Workers died while they had these tasks. Look at one before you try them again.",
    Reason.FORBIDDEN: "The site denies access to these pages. They may need a login.",
    Reason.BLOCKED: "The site said stop. Ask it more slowly, or ask its owner, before you try again.",
    Reason.TLS: "The site's certificate isn't valid.",
    Reason.ROBOTS: "The site's robots.txt keeps programs out of these pages: they are left alone.",
    Reason.TOO_LARGE: "The pages are larger than workers take.",
    Reason.SELECTOR_MISSING: "A field that was required isn't on the page: the site may look different now.",
    Reason.ADDRESS_REFUSED: "The addresses are private: root and workers take them with --allow-private on.",
    Reason.TOO_MANY_REDIRECTS: "The site sends visitors in a circle.",
    Reason.BAD_REDIRECT: "The site redirects to what is no web page.",
    Reason.BAD_ENCODING: "The pages are damaged on their way.",
    Reason.BAD_SPEC: "The tasks ask for what their kind can't do: submit them anew.",
    Reason.EXECUTOR_ERROR: "The worker's program broke at these pages: its log has the reason.",
    Reason.RUN_TOO_LONG: "The tasks ran longer than they may.",
    Reason.EXPIRED: "No worker had time before they expired. Try again with more workers.",
    Reason.FUNDING_FAILED: "The chain refused the money for them.",
    Reason.REFUTED: "The rows aren't on the pages that workers stored with them. Try again with other workers.",
    Reason.BY_HAND: "An operator failed them.",
}


async def failed(door: Door, request: PageRequest) -> Page:
    """Why tasks failed, and how many."""
    del request

    def look(reader: LedgerReader) -> list[Any]:
        return [(one, reader.dead_letters_by_site(one.reason, 3)) for one in reader.dead_letters()]

    return Page("failed.html", {"found": await door.ledger.read(look), "meaning": MEANING})


async def failed_for(door: Door, request: PageRequest) -> Page:
    """The tasks that failed for a reason, site by site."""
    reason, host = request.path("reason"), request.query("host") or None

    def look(reader: LedgerReader) -> dict[str, Any]:
        tasks, after = reader.failed_tasks(reason, host=host, after=request.query("after") or None, limit=A_PAGE)
        views = [reader.task(task) for task in tasks]
        return {
            "tasks": [view for view in views if view is not None],
            "next": after,
            "sites": reader.dead_letters_by_site(reason, SITES_SHOWN),
        }

    values = {"reason": reason, "host": host, "means": MEANING.get(reason, "")}
    return Page("failed_for.html", {**await door.ledger.read(look), **values})


async def retry(door: Door, request: PageRequest) -> Page | Redirect | Refusal:
    """Queue all of a reason again, in steps: the page of each step asks for the next."""
    reason, host = request.path("reason"), request.form.get("host") or None
    form = request.form
    counts = {name: int(text) if (text := form.get(name, "")).isdecimal() else 0 for name in ("done", "refused")}
    after: str | None = request.form.get("after") or None

    def a_batch(reader: LedgerReader) -> tuple[list[TaskId], str | None]:
        return reader.failed_tasks(reason, host=host, after=after, limit=A_BATCH)

    began = door.clock()
    while door.clock() - began < STEP_S:
        tasks, after = await door.ledger.read(a_batch)
        ended = await door.ledger.call(Replay(owner=None, who=request.caller.owner, tasks=tuple(tasks)))
        refused = sum(isinstance(one.outcome, Refusal) for one in ended)
        counts["refused"] += refused
        counts["done"] += len(ended) - refused
        if after is None:
            notice = f"{counts['done']} tasks requeued"
            if counts["refused"]:
                notice += f"; {counts['refused']} refused: another task has taken their place, or nobody pays for them"
            return Redirect(address("failed"), notice)
    return Page("retrying.html", {"reason": reason, "host": host, "after": after, **counts})


FAILURES: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/failed", handler=failed, live=True, tab="Failed"),
    PageRoute(path="/failed/{reason}", handler=failed_for),
    PageRoute(path="/failed/{reason}", method="POST", handler=retry),
)
