"""The HTTP client of a login. It keeps cookies, stays on one site, and obeys robots.txt and the rate limit."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import anyio
import attrs
from msgspec.structs import replace

from swarm.apps.crawler.access.login_form import Submission
from swarm.apps.crawler.extract.login_page import LoginPage
from swarm.apps.crawler.web.access import SiteAccess
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.encodings import charset_of
from swarm.apps.crawler.web.own_request import RequestBuilder, is_same_site
from swarm.apps.crawler.web.response import Caps
from swarm.apps.crawler.web.robots import RobotsRules
from swarm.apps.crawler.web.transfer import Hop, RequestParts, get_once, resolve_route
from swarm.content.capture import Capture, TaskFailed
from swarm.model import Reason
from swarm.system.net.proxy import proxy_of
from swarm.system.net.urls import canonical, origin_of
from swarm.wire import RequestOptions

#: For one request, not counting the wait for the rate limit.
TIMEOUT_S: Final = 30.0
MAX_REDIRECTS: Final = 10
#: A larger page is an error, because the evidence of a login may be at its end.
_MAX_PAGE_BYTES: Final = 10 * 1024 * 1024
_FORM_HEADERS: Final = frozenset({"content-type", "origin", "referer"})

ReadPage = Callable[[Capture, str | None, str], Awaitable[LoginPage | None]]


@attrs.frozen(kw_only=True)
class LoginServices:
    """What a login needs from the program that runs it.

    Args:
        access: The User-Agent, the address guard and the TLS context.
        get_rules: Returns an origin's robots.txt rules.
        wait_turn: Waits until a URL may be requested, given its site's crawl delay.
        read_page: Runs ``read_login_page`` in a parser, given its ``check`` and ``login_url``. Returns None on failure.
    """

    access: SiteAccess
    get_rules: Callable[[str], Awaitable[str]]
    wait_turn: Callable[[str, float], Awaitable[None]]
    read_page: ReadPage


@attrs.frozen(kw_only=True, repr=False)
class Visit:
    """The end of a redirect chain. ``hop`` is a redirect if its target is off limits."""

    hop: Hop
    page: LoginPage
    is_redirected: bool


@attrs.define(repr=False)
class LoginClient:
    """One visitor of a site, with the job's headers, cookies and proxy."""

    options: RequestOptions
    services: LoginServices
    cookies: Cookies = attrs.field(factory=Cookies)
    #: The number of responses so far, other than server errors.
    responses: int = 0

    async def open(self, url: str) -> Visit:
        """Request a URL, and follow its redirects within the site."""
        sites, login = self.options.sites, self.options.login
        sites = (*sites, login.url) if sites and login else (url,)  # the job's page may be on a site that is not listed
        return await self._visit(url, replace(self.options, method="GET", body=b"", sites=sites))

    async def submit(self, form: Submission, *, page_url: str) -> Visit:
        """Submit a form, and follow the redirects within the site."""
        # CSRF protection rejects a form that is posted over HTTPS without a Referer or an Origin.
        headers = {name: value for name, value in self.options.headers.items() if name.lower() not in _FORM_HEADERS}
        headers["Referer"] = page_url
        if form.is_post:
            headers |= {"Origin": origin_of(page_url), "Content-Type": form.content_type}
        method = "POST" if form.is_post else "GET"
        options = replace(self.options, method=method, body=form.body, headers=headers, sites=(form.url,))
        return await self._visit(form.url, options)

    async def _visit(self, url: str, options: RequestOptions) -> Visit:
        builder, hops = RequestBuilder(options, url, self.cookies), list[Hop]()
        while len(hops) <= MAX_REDIRECTS:
            rules = RobotsRules(await self.services.get_rules(origin_of(url)))
            if not rules.allowed(url):
                if not hops:
                    raise TaskFailed(Reason.ROBOTS, f"robots.txt disallows {url.partition('?')[0][:200]}")
                return await self._read(hops)
            await self.services.wait_turn(url, rules.crawl_delay_s or 0.0)
            hops.append(hop := await self._send(url, builder.build(url, {})))
            if hop.status < 500:
                self.responses += 1
            if hop.location is None or not is_same_site(url, hop.location):
                return await self._read(hops)
            # A 307 asks for the body again. Unless the form has only moved, that would be a second login attempt.
            is_moved = len(hops) == 1 and _is_same_page(url, hop.location)
            builder.follow(hop if is_moved else attrs.evolve(hop, status=303), hop.location)
            url = hop.location
        raise TaskFailed(Reason.TOO_MANY_REDIRECTS, f"more than {MAX_REDIRECTS} redirects")

    async def _send(self, url: str, request: RequestParts) -> Hop:
        access, proxy = self.services.access, self.options.proxy
        with anyio.move_on_after(TIMEOUT_S):
            addresses, via = await resolve_route(access.guard, url, proxy_of(proxy) if proxy else None)
            return await get_once(
                url,
                addresses,
                user_agent=access.agent,
                tls=access.tls,
                caps=Caps(max_bytes=_MAX_PAGE_BYTES, max_decompressed_bytes=_MAX_PAGE_BYTES),
                cookies=self.cookies,
                sent=request,
                signer=access.signer,
                proxy=via,
            )
        raise TaskFailed(Reason.TIMEOUT, f"no complete response within {TIMEOUT_S:.0f} s")

    async def _read(self, hops: Sequence[Hop]) -> Visit:
        hop, page = hops[-1], LoginPage()
        if hop.body:
            login = self.options.login
            check, login_url = (login.check, canonical(login.url)) if login else (None, "")
            if (result := await self.services.read_page(_to_capture(hop), check, login_url)) is None:
                raise TaskFailed(Reason.TOO_LARGE, f"cannot parse {hop.url.partition('?')[0][:200]}")
            page = result
        return Visit(hop=hop, page=page, is_redirected=hops[0].location is not None)


def _to_capture(hop: Hop) -> Capture:
    headers = dict(hop.headers)
    charset = charset_of(headers.get("content-type", ""))
    return Capture(
        url=hop.url, final_url=hop.url, status=hop.status, headers=headers, body=hop.body, charset=charset, took_s=0.0
    )


def _is_same_page(url: str, target: str) -> bool:
    """Return whether a redirect changes only the scheme, the ``www.`` or a trailing slash."""
    (path, _, query), (new_path, _, new_query) = (one.split("/", 3)[3].partition("?") for one in (url, target))
    return url != target and (path.rstrip("/"), query) == (new_path.rstrip("/"), new_query)
