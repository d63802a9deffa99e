"""Shops with a login form, whose members see other prices than guests."""

import itertools
import json
import random
import re
from collections.abc import Mapping
from urllib.parse import parse_qsl

import attrs

from harness.sites import redirect, reply

PASSWORD = "hunter2"
NAME, SECRET = "<input name=user>", "<input type=password name=pw>"
GUEST_PRICE, MEMBER_PRICE = "10.00", "8.00"


def html(body, status=200):
    return reply(f"<!doctype html><body>{body}".encode(), status, {"Content-Type": "text/html; charset=utf-8"})


def as_json(**values):
    return reply(json.dumps(values).encode(), headers={"Content-Type": "application/json"})


#: The responses to a right password. Those that lead to ``/finish`` leave it to that page to start the session.
SUCCESSES = {
    "redirect": redirect("/home"),
    "temporary redirect": redirect("/home", 307),
    "page": html("<h1>Welcome back</h1><a href=/prices>Prices</a>"),
    "json": as_json(success=True, error=None),
    "report": html("Last failed login: never <a href=/logout>Log out</a><form><input name=code></form>"),
    "refresh": html("<meta http-equiv=refresh content='3; url=/finish'>One moment"),
    "self-submitting form": html(
        "<body onload='document.forms[0].submit()'><form method=post action=/finish><input type=hidden name=t value=1>"
    ),
}
#: The responses to a wrong password.
FAILURES = {
    "form": html(f"<form method=post>{NAME}{SECRET}</form>"),
    "page": html("<h1>Login failed</h1><a href=/>Home</a><a href=/login>Back</a>"),
    "page in another language": html("<h1>Kirjautuminen epäonnistui</h1><a href=/login>Takaisin</a>"),
    "redirect": redirect("/home?error=bad_credentials"),
    "temporary redirect": redirect("/login?again=1", 307),
    "json": as_json(success=False, error="nope"),
    "code": html("Enter the 6-digit code <form method=post><input name=code></form><a href=/logout>Cancel</a>"),
    "declared code": html("<form method=post><input name=code autocomplete=one-time-code></form>"),
    "refresh": html("<meta http-equiv=refresh content='2; url=/home'>Wrong password."),
    "status": html("No", 401),
    "silence": redirect("/home"),
}
#: What changes on the page of prices whoever requests it.
NOISES = ("none", "counter", "rotation", "random offers", "token", "banner", "basket", "bucket")


@attrs.define
class Shop(Mapping):
    """The pages of a site, for ``open_site``."""

    success: str = "redirect"
    failure: str = "form"
    #: What members get: ``prices``, ``access`` to a closed page, a ``logout`` link, or ``nothing`` on the first page.
    benefit: str = "prices"
    noise: str = "none"
    has_two_pages: bool = False
    keeps_cookie: bool = False
    rng: random.Random = attrs.field(factory=lambda: random.Random(0), repr=False)
    #: By cookie: the pages that it has visited, and ``member`` once it is logged in.
    _sessions: dict = attrs.field(factory=dict, repr=False)
    _counter: itertools.count = attrs.field(factory=itertools.count, repr=False)

    def __getitem__(self, target):
        return self._respond

    def __iter__(self):
        return iter(())

    def __len__(self):
        return 0

    def _respond(self, request):
        old = "".join(re.findall(r"sid=(\w+)", request.headers.get("cookie", "")))
        sid, path = old or f"s{len(self._sessions)}", request.target.partition("?")[0]
        session = self._sessions.setdefault(sid, {"bucket": self.rng.choice("AB")})
        was_member = "member" in session
        response = self._route(path, dict(parse_qsl(request.body.decode())), session)
        session[path] = True
        if "member" in session and not (was_member or self.keeps_cookie):
            self._sessions[sid := f"s{len(self._sessions)}"] = session
        cookie = f"\r\nSet-Cookie: sid={sid}; Path=/\r\n" if sid != old else "\r\n"
        return response.replace(b"\r\n", cookie.encode(), 1)

    def _route(self, path, values, session):
        if path == "/login" and "pw" in values:
            if values["pw"] != PASSWORD or values.get("user", session.get("user")) != "ada":
                return FAILURES[self.failure]
            session["accepted" if b"/finish" in SUCCESSES[self.success] else "member"] = True
            return SUCCESSES[self.success]
        if path == "/login":
            session |= values
            inputs = (SECRET if values else NAME) if self.has_two_pages else NAME + SECRET
            return html(f"<h1>Log in</h1><form method=post>{inputs}<button>Next</button></form>")
        if path == "/finish" and "accepted" in session:
            session["member"] = True
            return redirect("/home")
        if path == "/prices":
            return self._show_prices(session)
        return (
            html("<h1>Home</h1><a href=/prices>Prices</a><a href=/login>Log in</a>")
            if path == "/home"
            else html("", 404)
        )

    def _show_prices(self, session):
        is_member = "member" in session
        if self.benefit == "access" and not is_member:
            return redirect("/login")
        count = next(self._counter)
        noise = {
            "counter": f"<p>Visitor {count}",
            "rotation": f"<p class=ad>Offer {count % 2}<p class=tip>Tip {count % 3}",
            "random offers": "".join(f"<li>Offer {self.rng.randrange(3)}" for _ in range(10)),
            "token": f"<input type=hidden value={id(session)}><script>token = {id(session)}</script>",
            "banner": "" if "/prices" in session else "<div class=cookies>We use cookies</div>",
            "basket": "<div>Basket: empty</div>" if "/login" in session else "",
            "bucket": f"<h2>Headline {session['bucket']}</h2>",
        }.get(self.noise, "")
        price = MEMBER_PRICE if is_member and self.benefit in ("prices", "access") else GUEST_PRICE
        link = "<a href=/logout><img></a>" if is_member and self.benefit == "logout" else ""
        return html(f"<h1>Tea</h1><p class=price>{price}</p>{link}{noise}")
