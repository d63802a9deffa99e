"""Logging in with a site's form. The root does this for a job, so that no worker sees the password."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from swarm.content.login import LOGIN_FAILED, suggest_authorization
from swarm.crawler.access.login_client import LoginClient, LoginServices, Visit
from swarm.crawler.access.login_evidence import (
    CHECK_PASSWORD,
    Objection,
    differs,
    find_objection,
    grants_access,
    is_shown,
    may_be_notice,
)
from swarm.crawler.access.login_form import Submission, build_submission, find_name_form, find_password_form
from swarm.crawler.extract.actions import is_logout_url
from swarm.crawler.extract.forms import Form
from swarm.errors import MalformedInput
from swarm.model import Reason
from swarm.urls.canonical import canonical
from swarm.web.capture import TaskDeferred, TaskFailed
from swarm.web.cookies import Cookies
from swarm.web.encodings import charset_of, encoding_of
from swarm.web.own_request import is_same_site
from swarm.web.refresh import refresh_of
from swarm.web.transfer import origin_of
from swarm.wire import Login, RequestOptions

__all__: list[str] = []

#: The limit on pages before the password, and on those that lead on by themselves after it.
MAX_STEPS: Final = 5
#: Forums show "You are being redirected" for a few seconds. A longer refresh is a reload or a session timeout.
MAX_REFRESH_S: Final = 10.0
#: A page with more text has content of its own, so its script does not submit a form at once.
_MAX_INTERIM_CHARS: Final = 500
_TRANSIENT_REASONS: Final = frozenset({Reason.DNS, Reason.CONNECT, Reason.TIMEOUT, Reason.HTTP_5XX})
_BUSY_STATUSES: Final = frozenset({408, 429})


class Session(NamedTuple):
    """The result of a login that did not fail."""

    cookies: Cookies
    #: False if there is no evidence that the site accepted it.
    is_verified: bool = True


async def log_in(options: RequestOptions, services: LoginServices, *, page_url: str) -> Session:
    """Submit the password once, and test the session. Without a login, the jar is empty.

    Args:
        options: The job's request options. Besides the login, their headers, cookies and proxy apply.
        services: The access to the site and to the parser.
        page_url: The job's first page, which is requested with and without the session.

    Raises:
        TaskFailed: ``login_failed``. It is retryable unless the site or its form rejected the login.
    """
    if options.login is None:
        return Session(Cookies())
    url = canonical(options.login.url)
    try:
        # It may not be safe to repeat a POST.
        page_url = canonical(page_url) if options.method == "GET" else f"{origin_of(canonical(page_url))}/"
        attempt = _Attempt(options.login, LoginClient(options, services), page_url)
        return Session(attempt.client.cookies, await attempt.run())
    except MalformedInput as exc:
        problem, is_retryable = str(exc), False
    except TaskFailed as exc:
        problem, is_retryable = exc.detail, exc.reason in _TRANSIENT_REASONS
    except TaskDeferred as exc:
        problem, is_retryable = exc.detail, True
    raise TaskFailed(LOGIN_FAILED, f"cannot log in at {_shorten(url)}: {problem}", retryable=is_retryable)


class _Attempt:
    """One login."""

    def __init__(self, login: Login, client: LoginClient, page_url: str) -> None:
        self.client = client
        self._login = login
        self._url = canonical(login.url)
        self._page_url = page_url

    async def run(self) -> bool:
        """Log in, and return whether there is evidence that it worked."""
        # The page comes first, because loading it later could replace the form's CSRF token.
        guests = await self._sample(self.client)
        if self._login.check and any(guest.page.passes_check for guest in guests):
            raise MalformedInput(f"--login-check also matches for guests on {_shorten(self._page_url)}")
        if guests and is_shown(guests[0]) and not self._login.check:
            guests += await self._sample(self.client)
        visit, form = await self._reach_password_form()
        responses = await self._send_password(visit, form)
        members = await self._sample(self.client)
        objection = find_objection(responses, login_url=self._url, known=[visit, *guests])
        if objection is None and not self.client.cookies.list_unexpired():
            raise MalformedInput("the site set no cookie")
        if self._login.check:
            if any(one.page.passes_check for one in members) or (responses[-1].page.passes_check and not objection):
                return True
            problem = f"--login-check matches nothing on {_shorten(self._page_url)}; {CHECK_PASSWORD}, and the selector"
            raise MalformedInput(objection.problem if objection else problem)
        if guests and members and await self._has_gained_access(guests[-1], members[0], objection):
            return True
        has_changed = not (objection and objection.is_certain) and await self._has_changed(guests, members)
        if objection and not has_changed:
            raise MalformedInput(objection.problem)
        return has_changed and not objection

    async def _has_gained_access(self, guest: Visit, member: Visit, objection: Objection | None) -> bool:
        """Test whether the login opened the page. A site may also open it for any visitor who has its cookies."""
        if not grants_access(guest, member):
            return False
        if objection and objection.is_certain and may_be_notice(member, self._page_url):
            return False
        if objection or guest.hop.status >= 400:
            return any(grants_access(other, member) for other in await self._sample_new_guest())
        return True

    async def _has_changed(self, guests: Sequence[Visit], members: Sequence[Visit]) -> bool:
        """Test whether a difference lasts, and whether a new guest who has seen the login page lacks it too."""
        if not (guests and members and differs(guests, members)):
            return False
        members = [*members, *await self._sample(self.client)]
        guests = [*guests, *await self._sample_new_guest()]
        members += await self._sample(self.client)
        return len(guests) == len(members) == 3 and differs(guests, members)

    async def _sample_new_guest(self) -> list[Visit]:
        guest = LoginClient(self.client.options, self.client.services)
        await self._sample(guest, self._url)
        return await self._sample(guest)

    async def _sample(self, client: LoginClient, url: str | None = None) -> list[Visit]:
        """Return the response for the job's page, if there is one. Its task reports any error."""
        try:
            return [await client.open(url or self._page_url)]
        except (TaskFailed, TaskDeferred):
            return []

    async def _reach_password_form(self) -> tuple[Visit, Form]:
        fields, sent = self._login.fields, dict[str, str]()
        visit = await self.client.open(self._url)
        for _ in range(MAX_STEPS):
            hop = visit.hop
            if hop.location is not None:
                raise MalformedInput(f"it redirects to {_shorten(hop.location)}, which cannot be requested")
            if hop.status in _BUSY_STATUSES:  # no password has been sent yet, so trying again cannot lock the account
                raise TaskDeferred(f"the site returned HTTP {hop.status}", retry_after_s=0.0)
            _check_status(visit)
            if form := find_password_form(visit.page.forms, fields, sent):
                return visit, form
            if following := await self._continue(visit):
                visit = following
                continue
            if sent and not any(name in fields.keys() - sent for form in visit.page.forms for name in form.kinds):
                raise MalformedInput(f"the site did not ask for a password after {', '.join(sent)}; check its value")
            form = find_name_form(visit.page.forms, {name: fields[name] for name in fields.keys() - sent})
            sent |= {name: value for name, value in fields.items() if name in form.kinds}
            submission = self._build_submission(visit, form, sent, "the user name")
            visit = await self.client.submit(submission, page_url=hop.url)
        raise MalformedInput(f"the site did not ask for a password within {MAX_STEPS} pages")

    async def _send_password(self, visit: Visit, form: Form) -> list[Visit]:
        """Submit the form, and return its response and the pages that follow by themselves."""
        submission = self._build_submission(visit, form, self._login.fields, "the password")
        if not submission.is_post:
            raise MalformedInput("the form does not use POST; if a script submits it, use --cookie")
        response = await self.client.submit(submission, page_url=visit.hop.url)
        if response.hop.status in (401, 403) and not response.is_redirected:
            raise MalformedInput(f"the site returned HTTP {response.hop.status}; {CHECK_PASSWORD}")
        if response.hop.status >= 500 or not response.is_redirected:
            _check_status(response)  # an error after a redirect concerns only the page that follows the login
        passwords = [value for name, value in self._login.fields.items() if form.kinds.get(name) == "password"]
        responses = [response]
        while len(responses) <= MAX_STEPS and (following := await self._continue(responses[-1], passwords)):
            responses.append(following)
        return responses

    async def _continue(self, visit: Visit, passwords: Sequence[str] = ()) -> Visit | None:
        """Follow a page's refresh, or submit its form if a script would do so at once."""
        hop, page = visit.hop, visit.page
        if target := refresh_of(hop, max_delay_s=MAX_REFRESH_S):
            is_allowed = is_same_site(hop.url, target) and not is_logout_url(target)
            return await self.client.open(target) if is_allowed else None
        is_short = sum(len(text) for texts in page.texts.values() for text in texts) <= _MAX_INTERIM_CHARS
        if not (page.has_submit_call and is_short and len(page.forms) == 1 and not page.forms[0].inputs):
            return None
        if any(value in passwords for control in page.forms[0].controls for value in control.values):
            raise MalformedInput("the site would have the password sent again; log in with a browser and use --cookie")
        submission = _fill(visit, page.forms[0], {})
        if not is_same_site(hop.url, submission.url):
            raise MalformedInput(f"it continues at {origin_of(submission.url)}; log in with a browser and use --cookie")
        return None if is_logout_url(submission.url) else await self.client.submit(submission, page_url=hop.url)

    def _build_submission(self, visit: Visit, form: Form, fields: Mapping[str, str], content: str) -> Submission:
        submission = _fill(visit, form, fields)
        if not (is_same_site(self._url, submission.url) and is_same_site(visit.hop.url, submission.url)):
            raise MalformedInput(f"the form would send {content} to {origin_of(submission.url)}")
        return submission


def _fill(visit: Visit, form: Form, fields: Mapping[str, str]) -> Submission:
    hop = visit.hop
    encoding = encoding_of(hop.body, charset_of(hop.headers.get("content-type", "")))
    return build_submission(form, fields, url=hop.url, base_url=visit.page.base_url, encoding=encoding)


def _check_status(visit: Visit) -> None:
    if (status := visit.hop.status) >= 400:
        reason = Reason.HTTP_5XX if status >= 500 else Reason.HTTP_4XX
        raise TaskFailed(reason, f"the site returned HTTP {status}{suggest_authorization(status, visit.hop.head)}")


def _shorten(url: str) -> str:
    """Return a URL for a message. The query is left out because it may contain tokens."""
    return url.partition("?")[0][:200]
