"""Logging in, and the evidence that a login worked."""

import random

import pytest

from harness.sites import certificate, open_site, redirect, reply
from swarm.apps.crawler.executors.direct import log_in_directly
from swarm.apps.crawler.extract.login_page import read_login_page
from swarm.apps.crawler.extract.parse import open_response
from swarm.apps.crawler.web.fetcher import FetchSettings
from swarm.apps.crawler.web.gate import Gate
from swarm.content.capture import TaskFailed
from swarm.wire import Login, RequestOptions
from tests.swarm.apps.crawler.access.login_sites import FAILURES, NAME, NOISES, PASSWORD, SECRET, SUCCESSES, Shop, html

VERIFIED, UNVERIFIED = "verified", "unverified"


class CountingGate(Gate):
    requests = 0

    async def enter(self, host, *, has_crawl_delay):
        self.requests += 1
        return lambda: None


async def read_page(page, check, login_url):
    content_type = page.headers.get("content-type")
    tree, _, data = open_response(page.body, page.charset, {}, base_url=page.url, content_type=content_type)
    return read_login_page([(tree, data)], check=check, login_url=login_url)


async def log_in(pages, password=PASSWORD, *, check=None, tls=None, ca_file=None, path="/login"):
    """Return the outcome of a login, and the requests that had the password."""
    with open_site(pages, tls=tls) as site:
        options = RequestOptions(login=Login(site.url + path, {"user": "ada", "pw": password}, check=check))
        settings, gate = FetchSettings(allow_private=True, site_ca_file=ca_file), CountingGate()
        try:
            session = await log_in_directly(
                settings, options, role="test", page_url=f"{site.url}/prices", read_page=read_page, gate=gate
            )
        except TaskFailed as exc:
            outcome = exc.detail
        else:
            outcome = VERIFIED if session.is_verified else UNVERIFIED
    assert gate.requests == len([path for path in site.paths if path != "/robots.txt"])
    return outcome, [one.target for one in site.requests if password in one.target + one.body.decode()]


@pytest.mark.parametrize("failure", FAILURES)
async def test_refusal_fails_the_login_if_it_is_proved(failure):
    outcome, sent = await log_in(Shop(failure=failure), "guess")
    proofs = dict.fromkeys(("form", "temporary redirect", "json", "status"), "check the user name and password")
    assert (proofs | {"declared code": "one-time code"}).get(failure, UNVERIFIED) in outcome
    assert sent == ["/login"]


@pytest.mark.parametrize("success", SUCCESSES)
async def test_login_that_keeps_its_cookie_is_verified_by_the_prices(success):
    assert await log_in(Shop(success=success, keeps_cookie=True)) == (VERIFIED, ["/login"])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_generated_logins_never_pass_for_what_they_are_not(seed):
    rng = random.Random(seed)
    for _ in range(15):
        shop = Shop(
            success=rng.choice([*SUCCESSES]),
            failure=rng.choice([*FAILURES]),
            benefit=rng.choice(["prices", "access", "logout", "nothing"]),
            noise=rng.choice(NOISES),
            has_two_pages=rng.random() < 0.3,
            keeps_cookie=rng.random() < 0.5,
            rng=rng,
        )
        outcome, sent = await log_in(shop, "guess")
        assert outcome != VERIFIED, shop
        assert sent == ["/login"], shop
        assert await log_in(shop) == (UNVERIFIED if shop.benefit == "nothing" else VERIFIED, ["/login"]), shop


@pytest.mark.parametrize(
    ("password", "check", "expected", "posts"),
    [
        (PASSWORD, ".price:contains('8.00')", VERIFIED, 1),
        (PASSWORD, "h1:contains('Home')", VERIFIED, 1),
        ("guess", ".price:contains('8.00')", "--login-check matches nothing", 1),
        (PASSWORD, ".price", "--login-check also matches for guests", 0),
    ],
)
async def test_check_decides(password, check, expected, posts):
    outcome, sent = await log_in(Shop(failure="silence"), password, check=check)
    assert expected in outcome
    assert len(sent) == posts


def form(action="", inputs=NAME + SECRET):
    return html(f"<form method=post action='{action}'>{inputs}</form>")


def forward(action, value="1"):
    return html(f"<form method=post action={action}><input type=hidden name=t value={value}></form><script>f.submit()")


@pytest.mark.parametrize(
    ("pages", "message", "sent"),
    [
        ({"/login": form("http://localhost:1/in")}, "would send the password to http://localhost:1", []),
        ({"/login": form("http://localhost:1/in", NAME)}, "would send the user name to http://localhost:1", []),
        ({"/login": form("/login", NAME)}, "did not ask for a password after user", []),
        ({"/login": form("/in"), "/in": forward("/again", PASSWORD)}, "password sent again", ["/in"]),
        ({"/login": form("/in"), "/in": forward("http://localhost:1/")}, "continues at http://localhost:1", ["/in"]),
        ({"/login": form("/in"), "/in": redirect("/in", 307)}, "redirects", ["/in"]),
        ({"/login": reply(status=401, headers={"WWW-Authenticate": "Basic realm=x"})}, "'Authorization: Basic", []),
    ],
)
async def test_password_goes_nowhere_else(pages, message, sent):
    outcome, targets = await log_in(pages)
    assert message in outcome
    assert targets == sent


async def test_password_is_not_sent_from_https_to_http(tmp_path):
    def show_form(request):
        return form(f"http://{request.headers['host']}/in")

    tls, _ = certificate(tmp_path, "127.0.0.1")
    outcome, sent = await log_in({"/login": show_form}, tls=tls, ca_file=tmp_path / "certificate.pem")
    assert "would send the password to http://127.0.0.1" in outcome
    assert sent == []


def set_cookie(response, value="1"):
    return response.replace(b"\r\n", f"\r\nSet-Cookie: sid={value}; Path=/\r\n".encode(), 1)


@pytest.mark.parametrize(("refusal", "expected"), [(form(), "showed the form again"), (FAILURES["page"], UNVERIFIED)])
async def test_page_that_opens_with_any_cookie_does_not_outweigh_a_refusal(refusal, expected):
    pages = {
        "/login": lambda request: refusal if request.body else set_cookie(form()),
        "/prices": lambda request: html("10.00") if "cookie" in request.headers else html("Enable cookies", 403),
    }
    outcome, _ = await log_in(pages, "guess")
    assert expected in outcome


async def test_redirect_to_a_notice_does_not_outweigh_a_refusal():
    pages = {
        "/login": lambda request: set_cookie(form()) if request.body else form(),
        "/prices": lambda request: redirect("/locked" if "cookie" in request.headers else "/login"),
        "/locked": html("Too many attempts"),
    }
    outcome, _ = await log_in(pages, "guess")
    assert "showed the form again" in outcome


@pytest.mark.parametrize(("password", "expected"), [(PASSWORD, VERIFIED), ("guess", "showed the form again")])
async def test_page_that_redirects_guests_to_authenticate_is_closed(password, expected):
    prompt = html(f"<h2>Authentication</h2><form method=post>{NAME}{SECRET}<button>submit</button></form>")
    bills = html("<h1>Bills</h1><form action=/exit method=post><input type=submit value=Logout></form>")

    def authenticate(request):
        is_accepted = PASSWORD in request.body.decode()
        return set_cookie(redirect("/prices"), "member") if is_accepted else set_cookie(prompt)

    def show_bills(request):
        return bills if "member" in request.headers.get("cookie", "") else redirect("/authenticate", 303)

    outcome, sent = await log_in({"/authenticate": authenticate, "/prices": show_bills}, password, path="/authenticate")
    assert outcome == expected or (expected != VERIFIED and expected in outcome)
    assert sent == ["/authenticate"]


DIALOG = f"<div class=modal><form method=post action=/login>{NAME}{SECRET}</form></div>"


@pytest.mark.parametrize("has_prices", [True, False])
@pytest.mark.parametrize(
    "landing",
    [
        "<form method=post action=/email><input name=user><input type=password name=pw></form>",
        DIALOG,
        "<p>Last failed login: never",
        "<a href=/a>A</a><a href=/b>B</a><form><input name=promo_code></form>",
    ],
)
async def test_ordinary_page_after_the_form_is_no_refusal(landing, has_prices):
    def show_prices(request):
        return html(f"<h1>Tea</h1><p>{8 if has_prices and 'cookie' in request.headers else 10} EUR</p>")

    pages = {
        "/login": lambda request: set_cookie(redirect("/account")) if request.body else form(),
        "/account": html(f"<h1>Account</h1>{landing}"),
        "/prices": show_prices,
    }
    assert await log_in(pages) == (VERIFIED if has_prices else UNVERIFIED, ["/login"])


async def test_form_that_every_page_has_is_no_refusal():
    pages = {
        "/login": lambda request: set_cookie(html(f"<h1>Welcome</h1>{DIALOG}")) if request.body else form(),
        "/prices": html(f"<h1>Tea</h1>{DIALOG}"),
    }
    assert await log_in(pages) == (UNVERIFIED, ["/login"])


@pytest.mark.parametrize("greeting", ["", "<p class=message>Hoş geldiniz"])
async def test_new_message_does_not_verify_a_login(greeting):
    message = "<p class=message>4 deneme hakkınız kaldı"
    pages = {
        "/login": lambda request: set_cookie(redirect("/prices")) if request.body else form(),
        "/prices": lambda request: html("<h1>Çay</h1>" + (message if "cookie" in request.headers else greeting)),
    }
    assert await log_in(pages, "guess") == (UNVERIFIED, ["/login"])


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (
            "<form method=post><input type=password name=a><input type=password name=b></form>",
            "asks for a new password",
        ),
        ("<p>Your password has expired. Call us.", UNVERIFIED),
        ("".join(f"<a href=/{number}>Orders</a>" for number in range(5)), VERIFIED),
    ],
)
async def test_session_that_is_redirected_to_a_notice_is_not_verified(content, expected):
    pages = {
        "/login": lambda request: set_cookie(redirect("/prices")) if request.body else form(),
        "/prices": lambda request: redirect("/next" if "cookie" in request.headers else "/login"),
        "/next": html(f"<a href=/logout>Log out</a>{content}"),
    }
    outcome, _ = await log_in(pages)
    assert outcome == expected or (expected != VERIFIED and expected in outcome)


async def test_check_that_cannot_be_tested_leaves_the_login_unverified():
    pages = {
        "/login": lambda request: set_cookie(html("Welcome")) if request.body else form(),
        "/prices": html("", 503),
    }
    assert await log_in(pages, check=".me") == (UNVERIFIED, ["/login"])


async def test_check_may_match_at_the_end_of_a_large_page():
    pages = {
        "/login": lambda request: set_cookie(html("Welcome")) if request.body else form(),
        "/prices": lambda request: html(" " * 600_000 + ("<b class=me>Ada" if "cookie" in request.headers else "")),
    }
    assert await log_in(pages, check=".me") == (VERIFIED, ["/login"])


@pytest.mark.parametrize(("response", "is_retryable"), [(html("", 503), True), (redirect("/wrong-password"), False)])
async def test_login_is_not_retried_once_the_site_has_responded_to_the_password(response, is_retryable):
    pages = {"/login": lambda request: response if request.body else form(), "/wrong-password": html("", 503)}
    settings, gate = FetchSettings(allow_private=True), CountingGate()
    with open_site(pages) as site:
        options = RequestOptions(login=Login(f"{site.url}/login", {"pw": "guess"}))
        with pytest.raises(TaskFailed) as failure:
            await log_in_directly(settings, options, role="test", page_url=site.url, read_page=read_page, gate=gate)
    assert failure.value.retryable == is_retryable


async def test_first_page_gets_no_credentials_unless_its_site_is_listed():
    with open_site(Shop()) as shop, open_site({"/": html("Tea")}) as other:
        login = Login(f"{shop.url}/login", {"user": "ada", "pw": PASSWORD})
        options = RequestOptions(login=login, headers={"X-Token": "secret"}, sites=(shop.url,))
        settings = FetchSettings(allow_private=True)
        await log_in_directly(
            settings, options, role="test", page_url=other.url, read_page=read_page, gate=CountingGate()
        )

    assert {one.headers.get("x-token") for one in other.requests if one.target == "/"} == {None}
    assert {one.headers.get("x-token") for one in shop.requests if one.target == "/login"} == {"secret"}


@pytest.mark.parametrize("label", ["idna", "punycode"])
async def test_form_cannot_choose_a_codec_that_is_not_a_charset(label):
    page = html(f"<form method=post accept-charset={label}>{NAME}{SECRET}</form>")
    settings, gate = FetchSettings(allow_private=True), CountingGate()
    with open_site({"/login": page}) as site:
        options = RequestOptions(login=Login(f"{site.url}/login", {"user": "é", "pw": PASSWORD}))
        with pytest.raises(TaskFailed, match="showed the form again"):
            await log_in_directly(settings, options, role="test", page_url=site.url, read_page=read_page, gate=gate)

    assert [one.body for one in site.requests if one.body] == [b"user=%C3%A9&pw=hunter2"]
