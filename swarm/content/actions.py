"""Detection of links that log out or change data. A crawl with credentials skips them."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote_plus

_LOGOUT: Final = r"(?:log|sign)[-_ ]?(?:out|off)|abmelden|ausloggen|d[eé]connexion|cerrar[-_ ]sesi[oó]n|выход|выйти"
_VERB: Final = (
    rf"(?:{_LOGOUT}|delete|remove|destroy|trash|purge|cancel|revoke|unsubscribe|unfollow|deactivate|disable"
    r"|add[-_ ]?to[-_ ]?(?:cart|basket))"
)
#: A verb and at most one other word, as in ``delete_user.php``. Slugs such as ``how-to-delete-files`` don't match.
_COMMAND: Final = re.compile(
    rf"(?:[a-z]*(?:{_LOGOUT})|[a-z]+[-_. ]{_VERB}|{_VERB}(?:(?:[-_ ]|(?-i:(?=[A-Z])))[a-z]+)?)(?:\.[a-z]{{2,6}})?",
    re.IGNORECASE,
)
#: Applications put a CSRF token only in links that change something.
_CSRF_TOKEN: Final = re.compile(
    r"[?&][\w-]*(?:(?<![a-z])(?:wp)?nonce|csrf|xsrf|sesskey|sectok)[\w-]*=[^&]", re.IGNORECASE
)
_SEPARATOR: Final = re.compile(r"[/?&=;:]")


def is_action_url(url: str) -> bool:
    """Check whether a canonical URL names a command or carries a CSRF token."""
    parts = _SEPARATOR.split(unquote_plus(url.split("/", 3)[3]))
    return any(map(_COMMAND.fullmatch, parts)) or _CSRF_TOKEN.search(url) is not None


def is_action_label(label: str) -> bool:
    """Check whether the text of a link names a command."""
    return _COMMAND.fullmatch(label.strip()) is not None
