"""Remedies for the reasons why pages fail."""

from typing import Final

from swarm.model import Reason

__all__: list[str] = []

#: Hints for failure reasons that need an explanation.
ADVICE: Final = {
    "address_refused": "pass --allow-private on to crawl localhost and private networks",
    "blocked": "the site is blocking or rate-limiting the crawler",
    "forbidden": "--exclude pages that are not public, or log in with --login, --cookie or --header",
    "login_failed": "once the cause is fixed, run the command again",
    "login_required": "log in with --login, or pass a current session with --cookie or --header",
    "render_crash": "check the worker's log and free memory; fewer --render-tabs need less",
    "render_incomplete": "a request that the page's scripts need was refused or failed",
    "render_memory": "lower --scroll or --max-clicks, or --exclude the page",
    "render_timeout": "the page's scripts never finished; try it without --render, or --exclude it",
    "no_pdf": "to leave PDFs out of a crawl, pass --exclude '*.pdf'",
    "no_route": "add a worker whose network has the IP version that the site needs",
    "opted_out": "the site does not want this page to be used for the given --purpose",
    "robots_unavailable": "a site is not crawled while its robots.txt is unreadable",
    "robots": "workers always obey robots.txt",
}


def find_advice(reason: str, detail: str | None) -> str | None:
    """Return the hint for a failure, if there is one."""
    if reason == Reason.ADDRESS_REFUSED and "--allow-unresolved" in (detail or ""):
        return "if the name is right and the proxy is safe, use --allow-unresolved on"
    if reason == Reason.HTTP_4XX and is_unauthorized(detail or ""):
        return ADVICE["forbidden"]
    return ADVICE.get(reason)


def is_unauthorized(detail: str) -> bool:
    """Return whether a failure is an HTTP 401, which has the same reason as a page that does not exist."""
    return " returned HTTP 401" in detail
