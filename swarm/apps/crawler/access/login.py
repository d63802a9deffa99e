"""Logging in with a site's form. The root does this for a job, so that no worker sees the password."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from swarm.apps.crawler.access.login_client import LoginClient, LoginServices, Visit
from swarm.apps.crawler.access.login_evidence import (
    CHECK_PASSWORD,
    asks_for_new_password,
    find_mark,
    find_refusal,
    is_closed,
    is_diverted,
    is_members_page,
    is_shown,
)
from swarm.apps.crawler.access.login_form import Submission, build_submission, find_name_form, find_password_form
from swarm.apps.crawler.extract.actions import is_logout_url
from swarm.apps.crawler.extract.forms import Form
from swarm.apps.crawler.extract.login_page import Mark
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.encodings import charset_of, encoding_of
from swarm.apps.crawler.web.own_request import is_same_site
from swarm.apps.crawler.web.refresh import refresh_of
from swarm.content.capture import TaskDeferred, TaskFailed
from swarm.content.login import LOGIN_FAILED, suggest_authorization
from swarm.errors import MalformedInput
from swarm.model import Reason
from swarm.system.net.urls import canonical, origin_of
from swarm.wire import Login, RequestOptions
from swarm.wire.fetching import LoginEvidence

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
    #: What shows that the session is still valid.
    evidence: LoginEvidence | None = None
    #: False if the site may have refused the password, so that sending it again could lock the account.
    is_repeatable: bool = True


async def log_in(options: RequestOptions, services: LoginServices, *, page_url: str) -> Session:
    """Submit the password once, and test the session. Without a login, the jar is empty.

    Args:
        options: The job's request options. Besides the login, their headers, cookies and proxy apply.
        services: The access to the site and to the parser.
        page_url: The job's first page, which is requested with and without the session.

    Raises:
        TaskFailed: ``login_failed``. It is retryable only if the site has not responded to the password.
    """
    if options.login is None:
        return Session(Cookies())
    url = canonical(options.login.url)
    attempt = None
    try:
        # It may not be safe to repeat a POST.
        page_url = canonical(page_url) if options.method == "GET" else f"{origin_of(canonical(page_url))}/"
        attempt = _Attempt(options.login, LoginClient(options, services), page_url)
        return await attempt.run()
    except MalformedInput as exc:
        problem, is_retryable = str(exc), False
    except TaskFailed as exc:
        problem, is_retryable = exc.detail, exc.reason in _TRANSIENT_REASONS
    except TaskDeferred as exc:
        problem, is_retryable = exc.detail, True
    if attempt is not None and attempt.is_answered:
        is_retryable = False
    raise TaskFailed(LOGIN_FAILED, f"cannot log in at {_shorten(url)}: {problem}", retryable=is_retryable)


class _Attempt:
    """One login."""

    def __init__(self, login: Login, client: LoginClient, page_url: str) -> None:
        self.client = client
        self._login = login
        self._url = canonical(login.url)
        self._page_url = page_url
        self._responses_before_password = math.inf

    @property
    def is_answered(self) -> bool:
        """True if the site has responded to the password, and so may have refused it."""
        return self.client.responses > self._responses_before_password

    async def run(self) -> Session:
        """Log in, and look for evidence that it worked. Raise ``MalformedInput`` on proof that it did not."""
        # The page comes first, because loading it later could replace the form's CSRF token.
        guests = await self._sample(self.client)
        if any(Mark.CHECK in guest.page.marks for guest in guests):
            raise MalformedInput(f"--login-check also matches for guests on {_shorten(self._page_url)}")
        if guests and is_shown(guests[0]) and not self._login.check:
            guests += await self._sample(self.client)
        visit, form = await self._reach_password_form()
        submission = self._build_submission(visit, form, self._login.fields, "the password")
        last = await self._send_password(visit, form, submission)
        # Workers get only the cookies that can be transmitted, so the session is tested with those.
        self.client.cookies = Cookies(self.client.cookies.list_all())
        fields = self._login.fields.keys() & form.kinds.keys()
        refusal = find_refusal(last, target=submission.url, fields=fields, guest=next(iter(guests), None))
        if not self.client.cookies.list_unexpired():
            raise MalformedInput(refusal or "the site set no cookie")
        members = await self._sample(self.client)
        if guests and members and is_diverted(guests[0], members[0], self._page_url):
            if asks_for_new_password(members[0]):
                raise MalformedInput(f"the site asks for a new password at {_shorten(members[0].hop.url)}")
            if not self._login.check:
                members = []
        if self._login.check:
            return await self._apply_check(guests, members, last, refusal)
        return await self._compare(guests, members, last, refusal)

    async def _apply_check(
        self, guests: list[Visit], members: list[Visit], last: Visit, refusal: str | None
    ) -> Session:
        """Judge the login by the user's selector."""
        if any(Mark.CHECK in member.page.marks for member in members):
            url = self._page_url
        elif refusal:
            raise MalformedInput(refusal)
        elif Mark.CHECK in last.page.marks:
            # It may not be safe to request the form's target.
            url = last.hop.url if last.is_redirected else self._page_url
        elif members and members[0].hop.status < 500 and members[0].hop.status not in _BUSY_STATUSES:
            page = _shorten(self._page_url)
            raise MalformedInput(f"--login-check matches nothing on {page}; {CHECK_PASSWORD}, and the selector")
        else:
            return Session(self.client.cookies, is_verified=False, is_repeatable=False)
        # The selector may match a message that is shown only once.
        if any(Mark.CHECK in visit.page.marks for visit in await self._sample(self.client, url)):
            return self._accept(Mark.CHECK, url, guests, members)
        return self._accept(await self._find_mark(guests, members), self._page_url, guests, members)

    async def _compare(self, guests: list[Visit], members: list[Visit], last: Visit, refusal: str | None) -> Session:
        """Judge the login by the job's first page."""
        mark = await self._find_mark(guests, members)
        if mark is None and refusal:
            raise MalformedInput(refusal)
        if mark is not None and (not refusal or mark == Mark.LOGOUT_LINK or is_closed(guests[0])):
            return self._accept(mark, self._page_url, guests, members)
        has_new_link = Mark.LOGOUT_LINK in last.page.marks and not any(Mark.LOGOUT_LINK in g.page.marks for g in guests)
        if has_new_link and not refusal and await self._is_watchable(last, members):
            # The job's pages may look the same to guests, so workers watch the page that the form led to.
            return self._accept(Mark.LOGOUT_LINK, last.hop.url, guests, members)
        is_repeatable = has_new_link or (not refusal and await self._leads_to_closed_page(last))
        return Session(self.client.cookies, is_verified=False, is_repeatable=is_repeatable)

    async def _is_watchable(self, last: Visit, members: list[Visit]) -> bool:
        """Return whether the job's page is shown, and the page that the form redirected to keeps its logout link."""
        if not (members and is_shown(members[0]) and last.is_redirected):
            return False
        visits = await self._sample(self.client, last.hop.url)
        return any(Mark.LOGOUT_LINK in visit.page.marks for visit in visits)

    async def _leads_to_closed_page(self, last: Visit) -> bool:
        """Return whether the password led to a page that guests cannot open, such as that of the account."""
        if not (last.is_redirected and is_members_page(last)):
            return False
        guests = await self._sample_new_guest(last.hop.url)
        return bool(guests) and is_closed(guests[0])

    async def _find_mark(self, guests: list[Visit], members: list[Visit]) -> str | None:
        """Return a difference that lasts, and that a new guest who has the login page's cookies lacks too."""
        mark = find_mark(guests, members) if guests and members else None
        if mark in (None, Mark.LOGOUT_LINK):  # that link does not appear by chance
            return mark
        if is_closed(guests[0]):
            other_guests = await self._sample_new_guest()
            return find_mark([*guests, *other_guests], members) if other_guests else None
        # The requests alternate, so that a text which changes with time does not seem to follow the session.
        members = [*members, *await self._sample(self.client)]
        other_guests = await self._sample_new_guest()
        members += await self._sample(self.client)
        return find_mark([*guests, *other_guests], members) if other_guests and len(members) == 3 else None

    def _accept(self, mark: str | None, url: str, guests: list[Visit], members: list[Visit]) -> Session:
        if mark is None:
            return Session(self.client.cookies)
        guest_place = ""
        if guests and members and is_shown(guests[0]) and guests[0].page.login_place != members[0].page.login_place:
            guest_place = guests[0].page.login_place
        check = self._login.check if mark == Mark.CHECK else None
        evidence = LoginEvidence(url=url, mark=str(mark), check=check, login_url=self._url, guest_place=guest_place)
        return Session(self.client.cookies, evidence=evidence)

    async def _sample_new_guest(self, url: str | None = None) -> list[Visit]:
        guest = LoginClient(self.client.options, self.client.services)
        await self._sample(guest, self._url)
        return await self._sample(guest, url)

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

    async def _send_password(self, visit: Visit, form: Form, submission: Submission) -> Visit:
        """Submit the form, and return the last of the pages that follow by themselves."""
        if not submission.is_post:
            raise MalformedInput("the form does not use POST; if a script submits it, use --cookie")
        self._responses_before_password = self.client.responses
        response = await self.client.submit(submission, page_url=visit.hop.url)
        if response.hop.status in (401, 403) and not response.is_redirected:
            raise MalformedInput(f"the site returned HTTP {response.hop.status}; {CHECK_PASSWORD}")
        if response.hop.status >= 500 or not response.is_redirected:
            _check_status(response)  # an error after a redirect concerns only the page that follows the login
        passwords = [value for name, value in self._login.fields.items() if form.kinds.get(name) == "password"]
        for _ in range(MAX_STEPS):
            if (following := await self._continue(response, passwords)) is None:
                break
            response = following
        return response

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
