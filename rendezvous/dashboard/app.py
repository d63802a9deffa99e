"""Request handling for the dashboard: authentication, forms, error pages and security headers.

The browser polls live pages and updates them in place. Each is cached per key and URL for ``PAGE_CACHE_TTL_S``, so
twenty open windows put no more load on the root than one.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import secrets
import sys
import traceback
from collections.abc import Mapping
from functools import partial
from typing import Any, Final
from urllib.parse import quote, unquote

import structlog
from aiohttp import web

from rendezvous.api.cache import AsyncCache
from rendezvous.api.http.auth import bearer, digest_of
from rendezvous.api.http.envelope import STATUS_OF, data_response, error_response
from rendezvous.api.http.page_routes import add_page
from rendezvous.api.http.rate_limit import client_address
from rendezvous.api.http.request import Caller
from rendezvous.api.join_page import format_open_link
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.login import LINK_TTL_S, LOGIN_TTL_S, Login, Logins, is_https, is_same_origin
from rendezvous.dashboard.names import WorkerNames
from rendezvous.dashboard.page import Page, PageRequest, PageRoute, Redirect, Reply, page_url
from rendezvous.dashboard.rendering import render, static_digest, static_file
from rendezvous.dashboard.routes import PAGES
from rendezvous.errors import refusal_of
from rendezvous.ledger.models.admin_ops import EndLogin, UseLoginLink
from swarm.errors import SwarmError
from swarm.model import Refusal, RefusalCode, Role
from swarm.wire import Response, check_storable

log = structlog.get_logger()

#: Lifetime of a cached live page.
PAGE_CACHE_TTL_S: Final = 1.0
#: Time limit for receiving a form's body.
FORM_TIMEOUT_S: Final = 30.0
#: The cookie that carries a flash message across a redirect.
NOTICE_COOKIE: Final = "swarm_notice"
NOTICE_TTL_S: Final = 30
MAX_NOTICE_CHARS: Final = 1_000
ERROR_LOG_INTERVAL_S: Final = 3600.0
#: Forbid third-party resources and framing. The referrer policy lets browsers send ``Origin`` with our own forms.
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-store",
}
_LOGGED_OUT: Final = Refusal(RefusalCode.UNAUTHORIZED, "")


class LoginLink(Response, frozen=True):
    """A single-use login URL and its lifetime in seconds."""

    url: str
    for_s: float


def add_dashboard(app: web.Application, server: ApiServer) -> None:
    """Add the dashboard's routes to the API application."""
    dashboard = Dashboard(server)
    server.ledger.subscribe(server.throughput.handle_events)
    for route in PAGES:
        if route.application is not None and route.application not in server.apps.names:
            continue
        if route.tab:
            add_page(app, route.path, partial(dashboard.handle, route))
        else:
            app.router.add_route(route.method, route.path, partial(dashboard.handle, route))
    app.router.add_get("/static/{digest}/{name}", dashboard.static)
    app.router.add_post("/login", dashboard.log_in)
    app.router.add_get("/login/{secret}", dashboard.offer_login)
    app.router.add_post("/login-links", dashboard.new_link)
    app.router.add_post("/logout", dashboard.log_out)


class Dashboard:
    """The dashboard's request handlers."""

    def __init__(self, server: ApiServer) -> None:
        self._server: Final = server
        self._logins: Final = Logins(server.publisher.charter, clock=server.wall)
        #: (route, file, line) of an unexpected error → its reference and the earliest time to log it again.
        self._logged_errors: Final[dict[tuple[str | None, str, int | None], tuple[str, float]]] = {}
        self._page_cache: Final = AsyncCache[tuple[str, int]](ttl_s=PAGE_CACHE_TTL_S, clock=server.clock)

    # ── pages ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def handle(self, route: PageRoute, request: web.Request) -> web.StreamResponse:
        """Handle a page request or form submission."""
        caller = await self._authenticate(request)
        if isinstance(caller, Refusal):
            return await self._login_page(request, caller)
        if route.method == "POST":
            return await self._handle_post(route, request, caller)
        page_request = PageRequest(http=request, caller=caller)
        notice = unquote(request.cookies.get(NOTICE_COOKIE, ""))
        if route.live and not notice:
            key = (caller.digest, request.path_qs)
            html, status = await self._page_cache.get(key, lambda: self._render_live(route, page_request))
            return _html_response(html, status, request=request)
        reply = await self._call_handler(route, page_request)
        if not isinstance(reply, Page):
            return self._redirect(request, reply) if isinstance(reply, Redirect) else reply
        response = _html_response(*await self._render(request, reply, caller=caller, notice=notice))
        if notice:
            response.del_cookie(NOTICE_COOKIE)
        return response

    async def _handle_post(self, route: PageRoute, request: web.Request, caller: Caller) -> web.StreamResponse:
        form = await _read_form(request)
        reply: Page | Redirect | web.StreamResponse
        if not isinstance(form, Refusal) and not self._passes_csrf_check(request, form, caller):
            form = Refusal(RefusalCode.FORBIDDEN, "this form has expired or came from another site; reload the page")
        if isinstance(form, Refusal):
            reply = _error_page(form)
        else:
            reply = await self._call_handler(route, PageRequest(http=request, caller=caller, form=form))
            self._page_cache.clear()  # make the change visible immediately
        if isinstance(reply, Redirect):
            return self._redirect(request, reply)
        if isinstance(reply, Page):
            return _html_response(*await self._render(request, reply, caller=caller))
        return reply

    async def _render_live(self, route: PageRoute, page_request: PageRequest) -> tuple[str, int]:
        reply = await self._call_handler(route, page_request)
        if not isinstance(reply, Page):
            raise TypeError(f"live route {route.path} did not return a Page")
        return await self._render(page_request.http, reply, caller=page_request.caller)

    async def _call_handler(self, route: PageRoute, page_request: PageRequest) -> Page | Redirect | web.StreamResponse:
        """Call a route's handler, converting rejections and exceptions to error pages."""
        from rendezvous.dashboard.handlers import find_handler  # the pages are slow to import

        if unstorable := check_storable([*page_request.http.match_info.values(), *page_request.http.query.values()]):
            return _error_page(Refusal(RefusalCode.UNSTORABLE_TEXT, f"invalid URL: {unstorable}"))
        reply: Reply
        try:
            reply = await find_handler(route)(self._server, page_request)
        except SwarmError as exc:
            refusal = refusal_of(exc)
            reply = self._internal_error(page_request.http) if refusal is None else refusal
        except (web.HTTPException, ConnectionError, TimeoutError):
            raise
        except Exception:  # noqa: BLE001 -- supervision boundary: log the bug and show an error page
            reply = self._internal_error(page_request.http)
        return _error_page(reply) if isinstance(reply, Refusal) else reply

    async def _render(
        self, request: web.Request, page: Page, *, caller: Caller | None = None, notice: str = ""
    ) -> tuple[str, int]:
        """Return a page's HTML and status, or those of an error page if rendering fails."""
        root = _relative_root(request)
        context: dict[str, Any] = {
            "swarm": self._server.publisher.charter.name,
            "caller": caller,
            "csrf": None if caller is None else self._logins.token(caller.digest),
            "notice": notice,
            "names": WorkerNames(() if caller is None else self._server.fleet.all()),
            "tabs": [
                (route.tab, route.path)
                for route in PAGES
                if route.tab and (not route.is_paid or self._server.money.payer is not None)
            ],
            "path": request.path,
            "has_public_status": self._server.has_public_status,
            "has_crawler": "crawler" in self._server.apps.names,
            "now": self._server.wall(),
            "root": root,
            "link": lambda *parts, **queries: root + page_url(*map(str, parts), **queries),
            "static": lambda name: f"{root}static/{static_digest()}/{name}",
        }
        # Render in a thread so that worker polls are not delayed. The first page takes about 100 ms.
        try:
            return await asyncio.to_thread(render, page.template, {**context, **page.values}), page.status
        except Exception:  # noqa: BLE001 -- supervision boundary, as above
            page = _error_page(self._internal_error(request))
            return await asyncio.to_thread(render, page.template, {**context, **page.values}), page.status

    def _internal_error(self, request: web.Request) -> Refusal:
        """Log the current exception and return an error with a reference to the log entry.

        Each error is logged once per hour. An open page triggers it every two seconds, but a single entry would
        eventually be rotated away.
        """
        exc, resource = sys.exception(), request.match_info.route.resource
        assert exc is not None  # noqa: S101 -- only called from except blocks
        frame = traceback.extract_tb(exc.__traceback__)[-1]
        location = (None if resource is None else resource.canonical, frame.filename, frame.lineno)
        now = self._server.clock()
        reference, next_log_at = self._logged_errors.get(location, (secrets.token_hex(4), now))
        if now >= next_log_at:
            self._logged_errors[location] = reference, now + ERROR_LOG_INTERVAL_S
            log.exception("page_failed", reference=reference, method=request.method, path=request.path)
        message = f"internal error; search the root's log for reference {reference}"
        return Refusal(RefusalCode.INTERNAL, message)

    def _redirect(self, request: web.Request, redirect: Redirect) -> web.Response:
        root = _relative_root(request)
        response = web.Response(status=303, headers={**HEADERS, "Location": root + redirect.to})
        if redirect.notice:
            notice = quote(redirect.notice[:MAX_NOTICE_CHARS])
            response.set_cookie(NOTICE_COOKIE, notice, max_age=NOTICE_TTL_S, httponly=True, samesite="Strict")
        return response

    async def static(self, request: web.Request) -> web.Response:
        """Serve a static file. Its URL contains a content digest, so it can be cached indefinitely."""
        file = static_file(request.match_info["name"])
        if file is None:
            raise web.HTTPNotFound
        is_current = request.match_info["digest"] == static_digest()
        # A different digest may come from a page served by a root that runs another release.
        cache_control = "public, max-age=31536000, immutable" if is_current else "no-cache"
        response = web.Response(
            body=file.body,
            headers={"Content-Type": file.media, "Cache-Control": cache_control, "X-Content-Type-Options": "nosniff"},
        )
        response.enable_compression()
        return response

    # ── authentication ────────────────────────────────────────────────────────────────────────────────────────────

    async def _authenticate(self, request: web.Request) -> Caller | Refusal:
        """Identify the caller from the login cookie, and apply the rate limit for its key or IP address."""
        caller = await self._check_login(self._read_login(request))
        if isinstance(caller, Refusal):
            return self._server.charge_address(request) or caller
        return self._server.limiter.charge_key(caller.digest) or caller

    def _read_login(self, request: web.Request) -> Login | None:
        return self._logins.read(request.cookies.get(self._logins.cookie, ""))

    async def _check_login(self, login: Login | None) -> Caller | Refusal:
        if login is None:
            return _LOGGED_OUT
        try:
            has_ended = await self._server.ledger.read(
                lambda reader: reader.has_login_ended(login.id, era=login.era), brief=True
            )
        except SwarmError as exc:
            return refusal_of(exc) or Refusal(RefusalCode.INTERNAL, str(exc))
        return _LOGGED_OUT if has_ended else await self._get_operator(login.key)

    async def _create_cookie(self, request: web.Request, form: Mapping[str, str]) -> tuple[Caller, str] | Refusal:
        caller = await self._authenticate_form(request, form)
        if isinstance(caller, Refusal):
            return caller
        try:
            era = await self._server.ledger.read(lambda reader: reader.read_era(), brief=True)
        except SwarmError as exc:
            return refusal_of(exc) or self._internal_error(request)
        return caller, self._logins.new(caller.digest, era=era)

    async def _get_operator(self, key: bytes) -> Caller | Refusal:
        try:
            caller = await self._server.keys.caller_by_digest(key)
        except SwarmError as exc:
            return refusal_of(exc) or Refusal(RefusalCode.INTERNAL, str(exc))
        if isinstance(caller, Caller) and caller.role is not Role.OPERATOR:
            return Refusal(RefusalCode.FORBIDDEN, f"the dashboard requires an operator key, not a {caller.role} key")
        return caller

    def _passes_csrf_check(self, request: web.Request, form: Mapping[str, str], caller: Caller) -> bool:
        has_token = hmac.compare_digest(form.get("csrf", "").encode(), self._logins.token(caller.digest).encode())
        return has_token and is_same_origin(request, self._server.publisher.root_urls())

    async def _login_page(self, request: web.Request, refusal: Refusal, *, to: str | None = None) -> web.Response:
        """Return the login form, or an error page if logging in would not help."""
        is_outage = STATUS_OF[refusal.code] >= 500 and refusal.code is not RefusalCode.ACCESS_SUSPENDED
        if refusal.code is RefusalCode.RATE_LIMITED or is_outage:
            return _html_response(*await self._render(request, _error_page(refusal)))
        if request.method == "GET" and to is None:
            to = request.path_qs
        is_home = request.path == "/" and refusal.code is RefusalCode.UNAUTHORIZED
        charter = self._server.publisher.charter
        key_id = charter.key_id if charter.self_certified else None
        values = {"to": to or "/", "error": refusal.message, "key_id": key_id, "join_link": format_open_link(charter)}
        page = Page("login.html", values, status=200 if is_home else STATUS_OF[refusal.code])
        return _html_response(*await self._render(request, page))

    async def log_in(self, request: web.Request) -> web.Response:
        """Verify an API key or login link and set the login cookie."""
        form = await _read_form(request)
        if isinstance(form, Refusal):
            return await self._login_page(request, form)
        client_ip = client_address(request, self._server.trusted_proxies)
        refusal = self._server.limiter.charge_address(client_ip)
        if refusal is None and not is_same_origin(request, self._server.publisher.root_urls()):
            refusal = Refusal(RefusalCode.FORBIDDEN, "the login request came from another site; use this form instead")
        if refusal is None:
            created = await self._create_cookie(request, form)
            if not isinstance(created, Refusal):
                caller, cookie = created
                log.info("dashboard_login", operator=caller.owner, address=client_ip)
                response = self._redirect(request, Redirect(quote(form.get("to", "").lstrip("/"), safe="/?&=%+:,.")))
                response.set_cookie(
                    self._logins.cookie,
                    cookie,
                    max_age=int(LOGIN_TTL_S),
                    httponly=True,
                    samesite="Strict",
                    secure=is_https(request),
                )
                return response
            refusal = created
        return await self._login_page(request, refusal, to=form.get("to"))

    async def _authenticate_form(self, request: web.Request, form: Mapping[str, str]) -> Caller | Refusal:
        if "link" in form:
            link = form["link"]
            key = self._logins.key_of_link(link)
            try:
                if key is not None and await self._server.ledger.call(UseLoginLink(digest=digest_of(link).hex())):
                    return await self._get_operator(key)
            except SwarmError as exc:
                return refusal_of(exc) or self._internal_error(request)
            hint = "run swarm-root dashboard to get a new one"
            return Refusal(RefusalCode.UNAUTHORIZED, f"this link has expired or was already used; {hint}")
        caller = await self._server.keys.caller(form.get("key", "").strip())
        return await self._get_operator(caller.digest) if isinstance(caller, Caller) else caller

    async def offer_login(self, request: web.Request) -> web.Response:
        """Show a confirmation button for a login link, so that link previews do not consume it."""
        page = Page("login_link.html", {"secret": request.match_info["secret"]})
        return _html_response(*await self._render(request, page))

    async def new_link(self, request: web.Request) -> web.Response:
        """Create a login link for the operator key in the ``Authorization`` header (``swarm-root dashboard``)."""
        caller = await self._server.keys.caller(bearer(request.headers.get("Authorization")))
        if isinstance(caller, Caller):
            caller = await self._get_operator(caller.digest)
        if isinstance(caller, Refusal):
            return error_response(self._server.charge_address(request) or caller)
        url = f"{self._server.publisher.charter.root_urls[0]}/login/{self._logins.new_link(caller.digest)}"
        return data_response(LoginLink(url=url, for_s=LINK_TTL_S), request=request)

    async def log_out(self, request: web.Request) -> web.Response:
        """End the login on every root, and delete its cookie."""
        response = self._redirect(request, Redirect(""))
        if not is_same_origin(request, self._server.publisher.root_urls()):
            return response
        if login := self._read_login(request):
            try:
                await self._server.ledger.call(EndLogin(id=login.id, expires_at=login.expires_at))
            except SwarmError as exc:  # the browser keeps the cookie, so that its user can try again
                return await self._login_page(request, refusal_of(exc) or self._internal_error(request))
        response.del_cookie(self._logins.cookie)
        return response


def _relative_root(request: web.Request) -> str:
    """Return the relative URL of the overview page. A reverse proxy may serve the dashboard under a path prefix."""
    return "../" * (request.rel_url.raw_path.count("/") - 1) or "./"


async def _read_form(request: web.Request) -> dict[str, str] | Refusal:
    try:
        async with asyncio.timeout(FORM_TIMEOUT_S):
            posted = await request.post()
    except TimeoutError:
        return Refusal(RefusalCode.BAD_REQUEST, f"the form took longer than {FORM_TIMEOUT_S:.0f} s to arrive")
    except (ValueError, LookupError) as exc:  # malformed body or unknown charset
        return Refusal(RefusalCode.BAD_REQUEST, f"invalid form data: {exc}")
    form = {name: value for name, value in posted.items() if isinstance(value, str)}
    unstorable = check_storable(form)
    return form if unstorable is None else Refusal(RefusalCode.UNSTORABLE_TEXT, f"invalid form data: {unstorable}")


def _html_response(html: str, status: int = 200, *, request: web.Request | None = None) -> web.Response:
    """Build an HTML response, or a 304 response if the request's ETag matches."""
    body = html.encode()
    etag = f'"{hashlib.sha256(body).hexdigest()[:16]}"'
    if request is not None and request.headers.get("If-None-Match") == etag:
        return web.Response(status=304, headers={**HEADERS, "ETag": etag})
    response = web.Response(
        body=body, status=status, content_type="text/html", charset="utf-8", headers={**HEADERS, "ETag": etag}
    )
    response.enable_compression()
    return response


def _error_page(refusal: Refusal) -> Page:
    return Page("refusal.html", {"refusal": refusal}, status=STATUS_OF[refusal.code])
