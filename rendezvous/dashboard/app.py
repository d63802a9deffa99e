"""Serves the dashboard beside the door's calls: who is logged in, forms, errors as pages, headers.

A live page is rendered once for all who look at it with the same key within ``SHARED_S``: twenty open windows ask no
more of the root than one. Its script asks for the same page again and again, and puts the new parts in place.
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

from rendezvous.api.http.auth import bearer, digest_of
from rendezvous.api.http.envelope import STATUS_OF, data, refusal_of, refused
from rendezvous.api.http.rate_limit import client_address
from rendezvous.api.http.request import Caller
from rendezvous.api.resources import Door
from rendezvous.cache import Shared
from rendezvous.dashboard.login import LINK_S, LOGIN_S, Logins, comes_from_us, comes_over_tls
from rendezvous.dashboard.page import Page, PageRequest, PageRoute, Redirect, Reply, address
from rendezvous.dashboard.rendering import render, static_digest, static_file
from rendezvous.dashboard.routes import PAGES
from rendezvous.ledger.models.admin_ops import UseLoginLink
from swarm.errors import SwarmError
from swarm.model import Refusal, RefusalCode, Role
from swarm.wire import Answer, check_storable

log = structlog.get_logger()

#: For so long a rendered page serves whoever asks for the same, seconds.
SHARED_S: Final = 1.0
#: A form that takes longer to arrive is cut, seconds.
FORM_TIMEOUT_S: Final = 30.0
#: The notice after a change travels in this cookie to the next page, seconds.
NOTICE_COOKIE: Final = "swarm_notice"
NOTICE_S: Final = 30
MAX_NOTICE_CHARS: Final = 1_000
DEFECT_LOGGED_EVERY_S: Final = 3600.0
#: Pages run our own scripts alone, load nothing from elsewhere, and stand in no frame. Forms tell where they come from.
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-store",
}


class LoginLink(Answer, frozen=True):
    """An address that logs a browser in once, and how long it is good, seconds."""

    url: str
    for_s: float


def add_dashboard(app: web.Application, door: Door) -> None:
    """Add the dashboard to the door's application."""
    dashboard = Dashboard(door)
    for route in PAGES:
        app.router.add_route(route.method, route.path, partial(dashboard.answer, route))
    app.router.add_get("/static/{digest}/{name}", dashboard.static)
    app.router.add_post("/login", dashboard.log_in)
    app.router.add_get("/login/{secret}", dashboard.offer_login)
    app.router.add_post("/login-links", dashboard.new_link)
    app.router.add_post("/logout", dashboard.log_out)


class Dashboard:
    """The pages of one door.

    Args:
        door: all that they read and do goes by it.
    """

    def __init__(self, door: Door) -> None:
        self._door: Final = door
        self._logins: Final = Logins(door.site.charter, clock=door.wall)
        #: The references of what failed and when it is logged again, by the page's route and the line.
        self._defects: Final[dict[tuple[str | None, str, int | None], tuple[str, float]]] = {}
        self._shared: Final = Shared[tuple[str, int]](for_s=SHARED_S, clock=door.clock)

    # ── pages ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def answer(self, route: PageRoute, request: web.Request) -> web.StreamResponse:
        """Answer a request for a page, or the form of one."""
        caller = await self._caller(request)
        if isinstance(caller, Refusal):
            return await self._ask_who(request, caller)
        if route.method == "POST":
            return await self._change(route, request, caller)
        asked = PageRequest(http=request, caller=caller)
        notice = unquote(request.cookies.get(NOTICE_COOKIE, ""))
        if route.live and not notice:
            key = (caller.digest, request.path_qs)
            html, status = await self._shared.get(key, lambda: self._rendered(route, asked))
            return _html(html, status, request=request)
        reply = await self._reply(route, asked)
        if not isinstance(reply, Page):
            return self._elsewhere(request, reply) if isinstance(reply, Redirect) else reply
        response = _html(*await self._render(request, reply, caller=caller, notice=notice))
        if notice:
            response.del_cookie(NOTICE_COOKIE)
        return response

    async def _change(self, route: PageRoute, request: web.Request, caller: Caller) -> web.StreamResponse:
        form = await _form(request)
        reply: Page | Redirect | web.StreamResponse
        if not isinstance(form, Refusal) and not self._is_ours(request, form, caller):
            form = Refusal(
                RefusalCode.FORBIDDEN, "this form is of an earlier login, or not of this page; open it again"
            )
        if isinstance(form, Refusal):
            reply = _failure(form)
        else:
            reply = await self._reply(route, PageRequest(http=request, caller=caller, form=form))
            self._shared.clear()  # whoever changed something sees it at once
        if isinstance(reply, Redirect):
            return self._elsewhere(request, reply)
        if isinstance(reply, Page):
            return _html(*await self._render(request, reply, caller=caller))
        return reply

    async def _rendered(self, route: PageRoute, asked: PageRequest) -> tuple[str, int]:
        reply = await self._reply(route, asked)
        if not isinstance(reply, Page):
            raise TypeError(f"{route.path} is live, and no page")
        return await self._render(asked.http, reply, caller=asked.caller)

    async def _reply(self, route: PageRoute, asked: PageRequest) -> Page | Redirect | web.StreamResponse:
        """What the handler gives; a refusal or a fault as the page that says so."""
        if unstorable := check_storable([*asked.http.match_info.values(), *asked.http.query.values()]):
            return _failure(Refusal(RefusalCode.UNSTORABLE_TEXT, f"in the address, {unstorable}"))
        reply: Reply
        try:
            reply = await route.handler(self._door, asked)
        except SwarmError as fault:
            refusal = refusal_of(fault)
            reply = self._defect(asked.http) if refusal is None else refusal
        except (web.HTTPException, ConnectionError, TimeoutError):
            raise
        except Exception:  # noqa: BLE001 -- supervision boundary: a defect is a page, and the log has the rest
            reply = self._defect(asked.http)
        return _failure(reply) if isinstance(reply, Refusal) else reply

    async def _render(
        self, request: web.Request, page: Page, *, caller: Caller | None = None, notice: str = ""
    ) -> tuple[str, int]:
        """The HTML of a page and its status; where it can't be made, those of the page that says so."""
        root = _root(request)
        shown: dict[str, Any] = {
            "swarm": self._door.site.charter.name,
            "caller": caller,
            "csrf": None if caller is None else self._logins.token(caller.digest),
            "notice": notice,
            "tabs": [
                (route.tab, route.path)
                for route in PAGES
                if route.tab and (not route.is_paid or self._door.site.payer is not None)
            ],
            "path": request.path,
            "now": self._door.wall(),
            "root": root,
            "link": lambda *parts, **queries: root + address(*map(str, parts), **queries),
            "static": lambda name: f"{root}static/{static_digest()}/{name}",
        }
        # Beside the loop, where turns of workers would wait: the first page takes a tenth of a second.
        try:
            return await asyncio.to_thread(render, page.template, {**shown, **page.values}), page.status
        except Exception:  # noqa: BLE001 -- supervision boundary, as above
            page = _failure(self._defect(request))
            return await asyncio.to_thread(render, page.template, {**shown, **page.values}), page.status

    def _defect(self, request: web.Request) -> Refusal:
        """Called inside an ``except``: the traceback goes to the log, under a reference that the page names.

        Once an hour: an open page asks again every other second, and logs are deleted some day.
        """
        fault, resource = sys.exception(), request.match_info.route.resource
        assert fault is not None  # noqa: S101 -- as said
        place = traceback.extract_tb(fault.__traceback__)[-1]
        known = (None if resource is None else resource.canonical, place.filename, place.lineno)
        now = self._door.clock()
        reference, again_at = self._defects.get(known, (secrets.token_hex(4), now))
        if now >= again_at:
            self._defects[known] = reference, now + DEFECT_LOGGED_EVERY_S
            log.exception("page_failed", reference=reference, method=request.method, path=request.path)
        says = f"the root failed at this page; its log has the reason, with the reference {reference}"
        return Refusal(RefusalCode.INTERNAL, says)

    def _elsewhere(self, request: web.Request, to: Redirect) -> web.Response:
        root = _root(request)
        response = web.Response(status=303, headers={**HEADERS, "Location": root + to.to})
        if to.notice:
            notice = quote(to.notice[:MAX_NOTICE_CHARS])
            response.set_cookie(NOTICE_COOKIE, notice, max_age=NOTICE_S, httponly=True, samesite="Strict")
        return response

    async def static(self, request: web.Request) -> web.Response:
        """A file that pages load; its address changes with it."""
        file = static_file(request.match_info["name"])
        if file is None:
            raise web.HTTPNotFound
        is_current = request.match_info["digest"] == static_digest()
        keep = (
            "public, max-age=31536000, immutable" if is_current else "no-cache"
        )  # other roots may be of another release
        response = web.Response(
            body=file.body,
            headers={"Content-Type": file.media, "Cache-Control": keep, "X-Content-Type-Options": "nosniff"},
        )
        response.enable_compression()
        return response

    # ── who it is ─────────────────────────────────────────────────────────────────────────────────────────────────

    async def _caller(self, request: web.Request) -> Caller | Refusal:
        """Whose login it is, charged to its key or address."""
        key = self._logins.key_of(request.cookies.get(self._logins.cookie, ""))
        caller = await self._operator(key) if key is not None else Refusal(RefusalCode.UNAUTHORIZED, "")
        if isinstance(caller, Refusal):
            return self._door.charge_address(request) or caller
        return self._door.limiter.charge_key(caller.digest) or caller

    async def _operator(self, key: bytes) -> Caller | Refusal:
        try:
            caller = await self._door.keys.caller_by_digest(key)
        except SwarmError as fault:
            return refusal_of(fault) or Refusal(RefusalCode.INTERNAL, str(fault))
        if isinstance(caller, Caller) and caller.role is not Role.OPERATOR:
            return Refusal(RefusalCode.FORBIDDEN, f"these pages are for operators; this is the key of a {caller.role}")
        return caller

    def _is_ours(self, request: web.Request, form: Mapping[str, str], caller: Caller) -> bool:
        has_token = hmac.compare_digest(form.get("csrf", "").encode(), self._logins.token(caller.digest).encode())
        return has_token and comes_from_us(request, self._door.site.doors())

    async def _ask_who(self, request: web.Request, refusal: Refusal, *, to: str | None = None) -> web.Response:
        """The page with the form that logs in; or what is wrong, where a login wouldn't help."""
        if refusal.code is RefusalCode.RATE_LIMITED or STATUS_OF[refusal.code] >= 500:
            return _html(*await self._render(request, _failure(refusal)))
        if request.method == "GET" and to is None:
            to = request.path_qs
        is_start = request.path == "/" and refusal.code is RefusalCode.UNAUTHORIZED
        values = {"to": to or "/", "fault": refusal.message}
        page = Page("login.html", values, status=200 if is_start else STATUS_OF[refusal.code])
        return _html(*await self._render(request, page))

    async def log_in(self, request: web.Request) -> web.Response:
        """Take a key, or the secret of a link, and set the cookie."""
        form = await _form(request)
        if isinstance(form, Refusal):
            return await self._ask_who(request, form)
        address_of = client_address(request, self._door.trusted_proxies)
        refusal = self._door.limiter.charge_address(address_of)
        if refusal is None and not comes_from_us(request, self._door.site.doors()):
            refusal = Refusal(RefusalCode.FORBIDDEN, "another site sent you here; log in by this page")
        if refusal is None:
            found = await self._key_in(request, form)
            if not isinstance(found, Refusal):
                log.info("dashboard_login", operator=found.owner, address=address_of)
                response = self._elsewhere(request, Redirect(quote(form.get("to", "").lstrip("/"), safe="/?&=%+:,.")))
                response.set_cookie(
                    self._logins.cookie,
                    self._logins.new(found.digest),
                    max_age=int(LOGIN_S),
                    httponly=True,
                    samesite="Strict",
                    secure=comes_over_tls(request),
                )
                return response
            refusal = found
        return await self._ask_who(request, refusal, to=form.get("to"))

    async def _key_in(self, request: web.Request, form: Mapping[str, str]) -> Caller | Refusal:
        if "link" in form:
            link = form["link"]
            key = self._logins.key_of_link(link)
            try:
                if key is not None and await self._door.ledger.call(UseLoginLink(digest=digest_of(link).hex())):
                    return await self._operator(key)
            except SwarmError as fault:
                return refusal_of(fault) or self._defect(request)
            hint = "swarm-root dashboard prints a new one"
            return Refusal(RefusalCode.UNAUTHORIZED, f"this link was used, or is too old; {hint}")
        caller = await self._door.keys.caller(form.get("key", "").strip())
        return await self._operator(caller.digest) if isinstance(caller, Caller) else caller

    async def offer_login(self, request: web.Request) -> web.Response:
        """Somebody opened a link that logs in: it is used by a click, not by a program that looks where links lead."""
        page = Page("login_link.html", {"secret": request.match_info["secret"]})
        return _html(*await self._render(request, page))

    async def new_link(self, request: web.Request) -> web.Response:
        """Make such a link for whoever sends an operator's key as calls do (``swarm-root dashboard``)."""
        caller = await self._door.keys.caller(bearer(request.headers.get("Authorization")))
        if isinstance(caller, Caller):
            caller = await self._operator(caller.digest)
        if isinstance(caller, Refusal):
            return refused(self._door.charge_address(request) or caller)
        url = f"{self._door.site.charter.doors[0]}/login/{self._logins.new_link(caller.digest)}"
        return data(LoginLink(url=url, for_s=LINK_S), request=request)

    async def log_out(self, request: web.Request) -> web.Response:
        """End the login of this browser."""
        response = self._elsewhere(request, Redirect(""))
        if comes_from_us(request, self._door.site.doors()):
            response.del_cookie(self._logins.cookie)
        return response


def _root(request: web.Request) -> str:
    """The way from a page to the overview; a proxy may serve all of it below a path of its own."""
    return "../" * (request.rel_url.raw_path.count("/") - 1) or "./"


async def _form(request: web.Request) -> dict[str, str] | Refusal:
    try:
        async with asyncio.timeout(FORM_TIMEOUT_S):
            posted = await request.post()
    except TimeoutError:
        return Refusal(RefusalCode.BAD_REQUEST, f"the form took longer than {FORM_TIMEOUT_S:.0f} s to arrive")
    except (ValueError, LookupError) as fault:  # no form, or of an encoding that doesn't exist
        return Refusal(RefusalCode.BAD_REQUEST, f"the form can't be read: {fault}")
    form = {name: value for name, value in posted.items() if isinstance(value, str)}
    unstorable = check_storable(form)
    return form if unstorable is None else Refusal(RefusalCode.UNSTORABLE_TEXT, f"{unstorable}; no ledger can keep it")


def _html(html: str, status: int = 200, *, request: web.Request | None = None) -> web.Response:
    """A page; to a script that has the same already it says just that."""
    body = html.encode()
    tag = f'"{hashlib.sha256(body).hexdigest()[:16]}"'
    if request is not None and request.headers.get("If-None-Match") == tag:
        return web.Response(status=304, headers={**HEADERS, "ETag": tag})
    response = web.Response(
        body=body, status=status, content_type="text/html", charset="utf-8", headers={**HEADERS, "ETag": tag}
    )
    response.enable_compression()
    return response


def _failure(refusal: Refusal) -> Page:
    return Page("refusal.html", {"refusal": refusal}, status=STATUS_OF[refusal.code])
