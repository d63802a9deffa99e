"""Detection of links that log out or change data. A crawl with credentials skips them."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote_plus

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

_LOGOUT: Final = r"(?:log|sign)[-_ ]?(?:out|off)|abmelden|ausloggen|d[eé]connexion|cerrar[-_ ]sesi[oó]n|выход|выйти"
_VERB: Final = (
    rf"(?:{_LOGOUT}|delete|remove|destroy|trash|purge|cancel|revoke|unsubscribe|unfollow|deactivate|disable"
    r"|add[-_ ]?to[-_ ]?(?:cart|basket))"
)
_OBJECT: Final = r"(?:account|all|address|booking|comment|entry|file|item|message|order|page|post|subscription|user)s?"
#: A verb, alone or with an object, as in ``delete_user.php``. Titles such as "Trash can" don't match.
_COMMAND: Final = re.compile(
    rf"(?:{_OBJECT}[-_. ]?)?{_VERB}(?:[-_ ]?{_OBJECT})?(?:\.[a-z]{{2,6}})?",
    re.IGNORECASE,
)
#: A verb with any object counts if the URL also passes it an ID, as in ``delete_invoice.php?id=3``.
_COMMAND_WITH_ID: Final = re.compile(rf"[/=_]{_VERB}[\w.-]{{0,30}}(?:/|[?&]\w*id=)\d+(?:[/&]|$)", re.IGNORECASE)
#: In a path or a search, these are ordinary words. They count as a bare flag or an action: ``?take``, ``?do=publish``.
_QUERY_COMMAND: Final = re.compile(
    r"[?&](?:(?:action|cmd|do|op)=)?"
    r"(?:un|re|up|down)?(?:approve|assign|claim|close|follow|lock|publish|reject|resolve|subscribe|take|vote|watch)"
    r"(?:&|$)",
    re.IGNORECASE,
)
#: Applications put a CSRF token only in links that change something.
_CSRF_TOKEN: Final = re.compile(
    r"[?&][\w-]*(?:(?<![a-z])(?:wp)?nonce|csrf|xsrf|sesskey|sectok)[\w-]*=[^&]", re.IGNORECASE
)
_LOGOUT_COMMAND: Final = re.compile(rf"(?:[a-z]+[-_. ]?)?(?:{_LOGOUT})(?:\.[a-z]{{2,6}})?", re.IGNORECASE)
_SEPARATOR: Final = re.compile(r"[/?&=;:]")
#: Rails, Turbo and Yii send such links as POST or DELETE requests.
_ACTION_ATTRIBUTES: Final = frozenset({"data-method", "data-turbo-method", "data-confirm"})
_CONFIRMATION: Final = re.compile(r"(?:confirm|swal(?:\.fire)?)\s*+\(", re.IGNORECASE)


def is_logout_url(url: str) -> bool:
    """Check whether a path segment or query value of a canonical URL means "log out"."""
    return any(map(_LOGOUT_COMMAND.fullmatch, _split(url)))


def is_action_url(url: str) -> bool:
    """Check whether a canonical URL names a command or carries a CSRF token."""
    if any(map(_COMMAND.fullmatch, _split(url))):
        return True
    return any(pattern.search(url) for pattern in (_COMMAND_WITH_ID, _QUERY_COMMAND, _CSRF_TOKEN))


def is_action_label(label: str) -> bool:
    """Check whether the text of a link names a command."""
    return _COMMAND.fullmatch(label.strip()) is not None


def is_action_element(node: LexborNode) -> bool:
    """Check whether a link or a button is labelled with a command, or asks for confirmation."""
    attributes = node.attributes
    if not _ACTION_ATTRIBUTES.isdisjoint(attributes):
        return True
    if any(_CONFIRMATION.search(attributes.get(name) or "") for name in ("onclick", "href")):
        return True
    labels = (node.text(), attributes.get("value"), attributes.get("title"), attributes.get("aria-label"))
    return any(is_action_label(label) for label in labels if label)


def _split(url: str) -> list[str]:
    return _SEPARATOR.split(unquote_plus(url.split("/", 3)[3]))
