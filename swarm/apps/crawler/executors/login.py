"""The check that keeps a login page from being extracted under the URL of the page that it hides."""

from __future__ import annotations

import msgspec

from swarm.content.login import (
    LOGIN_REQUIRED,
    SHOWS_LOGIN_FORM,
    has_credentials,
    has_login_form,
    has_return_url,
    is_login_page,
    is_login_url,
    is_moved,
)
from swarm.content.manifest import UrlOutcome
from swarm.executors.base import Capture, TaskFailed
from swarm.wire import RequestOptions


def check_login(capture: Capture, request: RequestOptions | None) -> None:
    """Reject a response that asks for a login instead of showing the requested page.

    Raises:
        TaskFailed: ``login_required``.
    """
    if (detail := describe_login_prompt(capture, request)) is not None:
        raise TaskFailed(LOGIN_REQUIRED, detail, retryable=False)


def describe_login_prompt(capture: Capture, request: RequestOptions | None) -> str | None:
    """Describe how a response asks for a login, or return None if it does not."""
    if capture.final_url.rstrip("/") != capture.url.rstrip("/"):
        is_hidden = _redirects_to_login(capture)
        # The query is left out because it may contain tokens.
        detail = f"redirects to the login page {capture.final_url.partition('?')[0][:300]}"
    else:
        is_hidden = has_credentials(request) and is_login_page(capture.body, capture.charset)
        detail = SHOWS_LOGIN_FORM
    return detail if is_hidden and not is_login_url(capture.url) else None


def flag_login_form(outcome: UrlOutcome, capture: Capture, request: RequestOptions | None) -> UrlOutcome:
    """Note a login form beside a page's content. Only the root can tell whether every page of the site has one."""
    if has_credentials(request) and has_login_form(capture.body) and not is_login_url(capture.url):
        return msgspec.structs.replace(outcome, detail=SHOWS_LOGIN_FORM)
    return outcome


def _redirects_to_login(capture: Capture) -> bool:
    target = capture.final_url
    if is_login_url(target):
        # A script may build the form. But a permanent redirect without one is a moved page, such as /docs/cli/login.
        return not is_moved(capture.answers) or has_login_form(capture.body)
    if has_return_url(target, capture.url):
        return has_login_form(capture.body)
    return is_login_page(capture.body, capture.charset)
