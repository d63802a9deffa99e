"""Telling a login page that hides the requested page from pages that merely have a password field."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.executors.login import check_login
from swarm.content.manifest import ResponseHead
from swarm.executors.base import Capture, TaskFailed
from swarm.wire import RequestOptions

SITE = "https://shop.example"
FORM = '<form><input name="user"><INPUT name="pw" TYPE="password"></form>'


def check(body: str, target: str = "", status: int = 302, *, path: str = "/orders/3") -> None:
    responses = (ResponseHead(SITE + path, f"HTTP/1.1 {status} X"), ResponseHead(SITE + target, "HTTP/1.1 200 OK"))
    capture = Capture(
        url=SITE + path,
        final_url=SITE + (target or path),
        status=200,
        headers={},
        body=body.encode(),
        charset=None,
        took_s=0.0,
        answers=responses if target else (),
    )
    check_login(capture, RequestOptions(cookies={"sid": "1"}))


@pytest.mark.parametrize(
    ("body", "target"),
    [
        ("<div id=app></div>", "/users/sign_in"),
        ("", "/wp-login.php?redirect_to=x"),
        ("", "/index.php?title=Special:UserLogin&returnto=X"),
        (f"<h2>Authentication</h2>{FORM}", "/authenticate?project_id=flat"),
        (f"<h1>Kirjaudu</h1>{FORM}", "/tili?next=%2Forders%2F3"),
        (f"<title>Log in | Shop</title><h1>Shop</h1>{FORM}", ""),
        (f"<h1>Please sign in</h1>{FORM}<form><input type=password><input type=password></form>", ""),
        (f"<h1>Anmelden</h1>{FORM}", "/konto"),
        (f"<title>Order 3</title><h1>Wiki</h1><h1>Permission Denied</h1><h1>Login</h1>{FORM}", ""),
        (f"<title>403 Forbidden</title><h1>Shop</h1>{FORM}", ""),
        (f"<h1>Wiki</h1><h1>Zugang verweigert</h1>{FORM}", ""),
        (FORM, ""),
    ],
)
def test_a_login_page_fails_the_page_that_it_hides(body: str, target: str) -> None:
    with pytest.raises(TaskFailed, match="login"):
        check(body, target)


@pytest.mark.parametrize(
    "body",
    [
        f"<h1>Order 3</h1><h1>Log in</h1>{FORM}",
        f"<p class=price>5</p><h2>Log in</h2>{FORM}",
        f"<aside><h1>Log in</h1>{FORM}</aside><p>Order 3</p>",
        f"<h1>How to log in</h1>{FORM}",
        f"<h1>Login problems</h1>{FORM}",
        f"<h1>Forbidden Planet</h1>{FORM}",
        f"<h1>Log in</h1>{FORM}" + "A long article. " * 200,
        "<h1>Login</h1><form><input type=password name=old><input type=password name=new></form>",
        "<h1>Login</h1><form><input type=password autocomplete=new-password></form>",
    ],
    ids=range(9),
)
@pytest.mark.parametrize("target", ["", "/order-3"])
def test_a_password_field_does_not_make_a_login_page(body: str, target: str) -> None:
    check(body, target)


def test_a_login_page_can_be_requested_and_a_page_about_logins_can_move() -> None:
    check(f"<h1>Log in</h1>{FORM}", path="/login")
    check("<h1>login</h1>", "/docs/cli/login", 301)
    check("<h1>authenticate</h1>", "/docs/cli/authenticate", 301)
    check(f"<h1>Authentication</h1><p>Send a token.</p>{FORM}", "/docs/authentication")
