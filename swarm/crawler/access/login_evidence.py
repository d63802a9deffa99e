"""The evidence for and against a login.

The evidence for it is a page that differs between guests and the session. A site's own words only count against it:
there is no way to know all the words in which a site may refuse a login.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import zip_longest
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, urlsplit

from swarm.content.login import has_login_form, is_login_page, is_login_url
from swarm.crawler.access.login_client import Visit
from swarm.crawler.extract.actions import is_logout_url

__all__: list[str] = []

CHECK_PASSWORD: Final = "check the user name and password"  # noqa: S105 -- advice
_SUBJECT: Final = r"log.?in|sign.?in|authenticat|passw|credential|user.?name|anmeld|mot de passe|identifiant|contraseña"
_REFUSAL: Final = (
    r"fail|invalid|incorrect|wrong|denied|unsuccessful|locked|\bbad\b|not match|not recogni"
    r"|fehlgeschlagen|falsch|ungültig|échec|échou|inválid"
)
_REFUSED_TEXT: Final = re.compile(rf"(?:{_SUBJECT}).{{0,40}}(?:{_REFUSAL})|(?:{_REFUSAL}).{{0,40}}(?:{_SUBJECT})", re.I)
_ERROR_NAME: Final = re.compile(r"(?:^|[._-]|login|auth)(?:err(?:ors?)?|fail(?:ed|ure)?)(?:$|[._-])", re.IGNORECASE)
_SUCCESS_KEYS: Final = (".success", ".ok", ".authenticated")
_NO_ERROR: Final = frozenset({"", "0", "false", "none", "null"})
_SECOND_FACTOR: Final = re.compile(
    r"(?<![a-z])(?:[th]?otp|2fa|mfa)|one.?time|two.?(?:factor|step)|authenticator|(?:verification|digit).?code", re.I
)
_CODE_NAME: Final = re.compile(r"code|token|pin", re.IGNORECASE)
#: A page with more links has other uses than its form.
_MAX_BARE_LINKS: Final = 3
#: Longer text is content, not a message.
_MAX_MESSAGE_CHARS: Final = 200


class Objection(NamedTuple):
    """A sign that a login failed."""

    problem: str
    #: False if a successful login could show the same sign.
    is_certain: bool = True


def find_objection(responses: Sequence[Visit], *, login_url: str, known: Iterable[Visit]) -> Objection | None:
    """Return the strongest sign of a failure in the responses that followed the password.

    Args:
        responses: The responses, in order.
        login_url: The URL of the login page.
        known: Responses from before the password was sent. Their text is not a message about it.
    """
    last = responses[-1]
    if is_login_url(last.hop.location) if last.hop.location else has_login_form(last.hop.body):
        return Objection(f"the site showed the form again; {CHECK_PASSWORD}")
    if _asks_for_code(last):
        return Objection("the site asks for a one-time code; log in with a browser and use --cookie", is_certain=False)
    if any(last.page.texts.get(key) == ["False"] for key in _SUCCESS_KEYS):
        return Objection(f"the site's response reports a failure; {CHECK_PASSWORD}")
    old = {text for visit in known for text in _list_texts(visit)}
    for visit in (visit for visit in responses if not _has_logout_link(visit)):
        if _reports_error(visit, old) or _links_only_to(visit, login_url):
            return Objection(f"the site reported an error; {CHECK_PASSWORD}", is_certain=False)
    return None


def _asks_for_code(visit: Visit) -> bool:
    """Return whether a page asks for a second factor. A field named "code" may also be for a voucher."""
    is_bare = len(visit.page.links) <= _MAX_BARE_LINKS and not _has_logout_link(visit)
    expects_code = is_bare or any(map(_SECOND_FACTOR.search, _list_texts(visit)))
    for form in visit.page.forms:
        typed = [control for control in form.inputs if control.kind not in ("checkbox", "radio", "select")]
        if any(_SECOND_FACTOR.search(f"{control.name} {control.autocomplete}") for control in typed):
            return True
        if expects_code and typed and all(_CODE_NAME.search(control.name) for control in typed):
            return True
    return False


def _reports_error(visit: Visit, old: set[str]) -> bool:
    query = parse_qsl(urlsplit(visit.hop.location or visit.hop.url).query, keep_blank_values=True)
    values = [(name, value or "1") for name, value in query]
    values += [(key, text) for key, texts in visit.page.texts.items() if key.startswith(".") for text in texts]
    if any(_ERROR_NAME.search(name) and value.lower() not in _NO_ERROR for name, value in values):
        return True
    texts = [*(f"{name} {value}" for name, value in query), *(set(_list_texts(visit)) - old)]
    return any(len(text) <= _MAX_MESSAGE_CHARS and _REFUSED_TEXT.search(text) for text in texts)


def _links_only_to(visit: Visit, login_url: str) -> bool:
    """Return whether the only way on from a page is back to the login, whatever its language."""
    return {link.partition("?")[0] for link in visit.page.links} == {login_url.partition("?")[0]}


def _list_texts(visit: Visit) -> list[str]:
    return [text for texts in visit.page.texts.values() for text in texts]


def _is_closed(visit: Visit) -> bool:
    """Return whether a response refuses a page or asks for a login."""
    hop = visit.hop
    if hop.status in (401, 403, 404) or is_login_page(hop.body, None):
        return True
    return visit.is_redirected and is_login_url(hop.location or hop.url)


def is_shown(visit: Visit) -> bool:
    """Return whether a response has content that can be compared."""
    return 200 <= visit.hop.status < 300 and not _is_closed(visit)


def grants_access(guest: Visit, member: Visit) -> bool:
    """Return whether a session opened a page that was closed, or added a link to log out. Neither happens by chance."""
    if not is_shown(member) or (member.is_redirected and _asks_for_code(member)):
        return False
    if _is_closed(guest):
        return True
    return is_shown(guest) and member.hop.url == guest.hop.url and _has_logout_link(member) > _has_logout_link(guest)


def may_be_notice(member: Visit, page_url: str) -> bool:
    """Return whether a session was sent to another page without a link to log out, as a locked account may be."""
    return member.hop.url.rstrip("/") != page_url.rstrip("/") and not _has_logout_link(member)


def _has_logout_link(visit: Visit) -> bool:
    return any(link.count("/") > 2 and is_logout_url(link) for link in visit.page.links)


def differs(guests: Sequence[Visit], members: Sequence[Visit]) -> bool:
    """Return whether some text is the same for all guests, the same for the session, and differs between the two.

    A place whose texts mostly change from request to request, such as a list of random offers, does not count.
    """
    visits = [*guests, *members]
    if not all(map(is_shown, visits)) or len({visit.hop.url for visit in visits}) > 1:
        return False
    for place in {place for visit in visits for place in visit.page.texts}:
        stable = varying = 0
        for texts in zip_longest(*(visit.page.texts.get(place, ()) for visit in visits)):
            for_guests, for_members = set(texts[: len(guests)]), set(texts[len(guests) :])
            if len(for_guests) > 1 or len(for_members) > 1:
                varying += 1
            else:
                stable += for_guests != for_members
        if stable and stable >= varying:
            return True
    return False
