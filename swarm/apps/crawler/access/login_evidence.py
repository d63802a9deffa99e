"""The evidence for and against a login.

Both rest on the structure of responses. A site's wording is never read: a refusal can be in any language, and a page
for members may mention failed logins too.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import Final

from swarm.apps.crawler.access.login_client import Visit
from swarm.apps.crawler.extract.actions import is_logout_url
from swarm.apps.crawler.extract.forms import Control, Form
from swarm.apps.crawler.extract.login_page import Mark, hash_text
from swarm.content.login import is_login_page, is_login_url
from swarm.system.net.urls import join_url

CHECK_PASSWORD: Final = "check the user name and password"  # noqa: S105 -- advice
_SUCCESS_KEYS: Final = (".success", ".ok", ".authenticated")
_NUMBER: Final = re.compile(r"\d[\d.,]*")
#: A page with more links is part of the site, not a notice.
_MAX_NOTICE_LINKS: Final = 3


def find_refusal(last: Visit, *, target: str, fields: Collection[str], guest: Visit | None) -> str | None:
    """Describe the proof that the site refused a password, if there is any.

    Args:
        last: The last response that followed the password.
        target: The URL that the password was sent to.
        fields: The names of the fields that were filled in with it.
        guest: The job's first page as a guest. If it has the form too, so may every page of the site.
    """
    if any(last.page.texts.get(key) == ["False"] for key in _SUCCESS_KEYS):
        return f"the site's response reports a failure; {CHECK_PASSWORD}"
    if any(control.autocomplete == "one-time-code" for control in _list_inputs(last)) and _is_notice(last):
        return "the site asks for a one-time code; log in with a browser and use --cookie"
    if Mark.LOGOUT_LINK in last.page.marks or not _has_form(last, target, fields):
        return None
    is_at_login = _locate(last.hop.url) == _locate(target) or is_login_url(last.hop.url)
    is_everywhere = guest is not None and is_shown(guest) and _has_form(guest, target, fields)
    if is_login_page(last.hop.body, None) or (is_at_login and not is_everywhere):
        return f"the site showed the form again; {CHECK_PASSWORD}"
    return None


def _has_form(visit: Visit, target: str, fields: Collection[str]) -> bool:
    def is_same(form: Form) -> bool:
        action = form.settings["action"].strip()
        url = join_url(visit.page.base_url, action) if action else visit.hop.url
        return _locate(url) == _locate(target) and all(name in form.kinds for name in fields)

    return any(map(is_same, visit.page.forms))


def _locate(url: str) -> str:
    return url.partition("#")[0].partition("?")[0].rstrip("/")


def _list_inputs(visit: Visit) -> list[Control]:
    return [control for form in visit.page.forms for control in form.inputs]


def _is_notice(visit: Visit) -> bool:
    """Return whether a page has too few links to be part of the site's navigation."""
    links = {link for link in visit.page.links if link.count("/") > 2 and not is_logout_url(link)}
    return bool(visit.page.base_url) and len(links) <= _MAX_NOTICE_LINKS


def is_diverted(guest: Visit, member: Visit, page_url: str) -> bool:
    """Return whether only the session is redirected, and to a page that may be a notice about the account."""
    if _locate(member.hop.url) in (_locate(page_url), _locate(guest.hop.url)):
        return False
    return _is_notice(member) or any(control.kind == "password" for control in _list_inputs(member))


def asks_for_new_password(visit: Visit) -> bool:
    """Return whether a page has nothing but a form to change the password."""
    passwords = [control for control in _list_inputs(visit) if control.kind == "password"]
    is_new = len(passwords) > 1 or any(control.autocomplete == "new-password" for control in passwords)
    return is_new and _is_notice(visit)


def is_closed(visit: Visit) -> bool:
    """Return whether a response refuses a page or asks for a login."""
    hop = visit.hop
    if hop.status in (401, 403, 404) or is_login_page(hop.body, None):
        return True
    return visit.is_redirected and is_login_url(hop.location or hop.url)


def is_shown(visit: Visit) -> bool:
    """Return whether a response has content that can be compared."""
    return 200 <= visit.hop.status < 300 and not is_closed(visit)


def is_members_page(visit: Visit) -> bool:
    """Return whether a response is an ordinary page that neither asks for a login nor links to one."""
    return (
        is_shown(visit) and Mark.NO_LOGIN_LINK in visit.page.marks and bool(visit.page.links) and not _is_notice(visit)
    )


def find_mark(guests: Sequence[Visit], members: Sequence[Visit]) -> str | None:
    """Return the best mark that a page always has with the session, and never for guests."""
    if not all(map(is_shown, members)):
        return None
    is_opened = all(map(is_closed, guests))
    if not (is_opened or all(is_shown(guest) and guest.hop.url == members[0].hop.url for guest in guests)):
        return None
    for mark in (Mark.LOGOUT_LINK, Mark.NO_LOGIN_LINK, Mark.OPEN):
        is_exclusive = is_opened or not any(mark in guest.page.marks for guest in guests)
        if is_exclusive and all(mark in member.page.marks for member in members):
            return mark
    return _find_other_number(guests, members)


def _find_other_number(guests: Sequence[Visit], members: Sequence[Visit]) -> str | None:
    """Return the digest of a text in which all guests see one number and the session another, such as a price.

    A text that was added or reworded may be about a refusal, so it does not count. Nor does a place whose texts mostly
    change from request to request, such as a list of random offers.
    """
    for place in members[0].page.texts:
        columns = [visit.page.texts.get(place, []) for visit in (*guests, *members)]
        if len({len(texts) for texts in columns}) > 1:
            continue
        stable = []
        varying = 0
        for texts in zip(*columns, strict=True):
            if len({*texts[: len(guests)]}) > 1 or len({*texts[len(guests) :]}) > 1:
                varying += 1
            elif texts[0] != texts[-1] and _NUMBER.sub("0", texts[0]) == _NUMBER.sub("0", texts[-1]):
                stable.append(texts[-1])
        guest_texts = {*columns[0]}
        if len(stable) >= varying and (text := next((one for one in stable if one not in guest_texts), None)):
            return hash_text(place, text)
    return None
