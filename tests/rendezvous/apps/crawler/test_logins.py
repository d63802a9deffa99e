"""The outcomes that the root records for logins that go wrong."""

import asyncio

import pytest

from harness.sites import open_site, reply
from rendezvous.apps.crawler.ledger.logins import FinishLogin, LoginOrder, PaceLogin
from rendezvous.apps.crawler.logins import Logins
from swarm.apps.crawler.web.access import SiteAccess
from swarm.apps.crawler.web.guard import Guard
from swarm.protocol.agent import trusted_cas
from swarm.wire import Login, RequestOptions, RobotsAnswer


class Robots:
    def __init__(self, error=None):
        self.access = SiteAccess(agent="test", guard=Guard(allow_private=True), tls=trusted_cas(None))
        self.error = error

    async def rules(self, origin, *, proxy):
        if self.error is not None:
            raise self.error
        return RobotsAnswer(origin=origin, rules="", fresh_s=60.0)


class Ledger:
    """A ledger that orders one login, and keeps its outcome."""

    def __init__(self, url):
        options = RequestOptions(login=Login(url, {"pw": "hunter2"}))
        self.order = LoginOrder(job=1, digest="digest", host="127.0.0.1", options=options, page_url=url)
        self.outcome = asyncio.get_running_loop().create_future()

    async def call(self, operation):
        if isinstance(operation, PaceLogin):
            return 0.0
        return self.outcome.set_result(operation) if isinstance(operation, FinishLogin) else self.order


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("status", "error", "message", "is_retryable"),
    [
        (404, None, "HTTP 404", False),
        (429, None, "HTTP 429", True),
        (200, ValueError("hunter2"), "unexpected ValueError", False),
    ],
)
async def test_failed_login_is_recorded(status, error, message, is_retryable):
    with open_site({"/login": reply(b"", status=status)}) as site:
        ledger = Ledger(f"{site.url}/login")
        await Logins(ledger, Robots(error)).get_session(None)
        outcome = await asyncio.wait_for(ledger.outcome, 10)
    assert message in outcome.error
    assert "hunter2" not in outcome.error
    assert outcome.is_retryable == is_retryable


@pytest.mark.asyncio
async def test_forbidden_form_suggests_a_wrong_password():
    def show_form(request):
        return reply(b"<form method=post><input type=password name=pw>", status=403 if request.body else 200)

    with open_site({"/login": show_form}) as site:
        ledger = Ledger(f"{site.url}/login")
        await Logins(ledger, Robots()).get_session(None)
        outcome = await asyncio.wait_for(ledger.outcome, 10)
    assert outcome.error.endswith("HTTP 403; check the user name and password")


@pytest.mark.asyncio
async def test_session_is_recorded_with_the_user_agent_that_logged_in():
    def show_form(request):
        if request.body:
            return reply(b"<h1>Welcome</h1>", headers={"Set-Cookie": "sid=1"})
        return reply(b"<form method=post><input type=password name=pw>")

    with open_site({"/login": show_form}) as site:
        ledger = Ledger(f"{site.url}/login")
        await Logins(ledger, Robots()).get_session(None)
        outcome = await asyncio.wait_for(ledger.outcome, 10)
    assert outcome.error is None
    assert {request.headers["user-agent"] for request in site.requests} == {outcome.agent}
