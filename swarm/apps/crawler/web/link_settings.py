"""The cookies with which a link such as ``?vat=off`` would select another version of a site for all later pages."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import parse_qsl, unquote_plus, urlsplit

from swarm.wire import Cookie

#: The form of a code for a language, a country or a currency.
_LOCALE_CODE: Final = re.compile(r"[a-z]{2,3}(?:[-_][a-z]{2,4})?")
#: The names of cookies and parameters that give access to a site: sessions, CSRF tokens, consent and age checks.
_ACCESS_NAME: Final = re.compile(
    r"sess(?!.*(?:lang|locale|currency))|sid$|token|auth(?!or)|[cx]srf|nonce"
    r"|consent|accept|agree|confirm|gdpr|cookies?(?:$|.?(?:ok|notice|law))|terms|disclaimer"
    r"|(?<![a-z])(?:age|enter)|adult|over.?\d\d|verif|birth",
    re.IGNORECASE,
)
#: The form of a random ID, whatever its cookie's name.
_TOKEN: Final = re.compile(r"[A-Za-z0-9]{16}|(?=\d*[A-Za-z])(?=[A-Za-z]*\d)[A-Za-z0-9]{8}")
#: Unrelated cookies often have these values.
_FLAGS: Final = frozenset({"0", "1", "ok", "true", "yes"})
_WORD: Final = re.compile(r"[^\W_]+")


def discard_settings(changes: tuple[Cookie, ...], link: str, final_url: str) -> tuple[Cookie, ...]:
    """Return the changes to save. If one stores a setting of the link, keep only deletions, access cookies and IDs.

    The page's other cookies may belong to the setting, as an exchange rate does.
    """
    settings = _list_settings(link, final_url)
    optional = [cookie for cookie in changes if cookie.max_age_s and not _ACCESS_NAME.search(cookie.name)]
    discarded = [cookie for cookie in optional if any(_stores(cookie, *setting) for setting in settings)]
    if discarded:
        discarded += [cookie for cookie in optional if not _TOKEN.search(cookie.value or "")]
    return tuple(cookie for cookie in changes if cookie not in discarded)


def _list_settings(link: str, final_url: str) -> list[tuple[str, str]]:
    """Return the names and values in a link that may select a version of the site, such as a language.

    These are its parameters, and a code at the end of its path if it redirects, as ``/lang/de`` does. Other segments
    do not count, because a page may store its own name, for example as the most recently viewed item.
    """
    parts = urlsplit(link)
    pairs = parse_qsl(parts.query.lower().replace(";", "&"))
    path = parts.path.rstrip("/")
    code = path.rpartition("/")[2].lower()
    if _LOCALE_CODE.fullmatch(code) and not urlsplit(final_url).path.startswith(path):
        pairs.append(("", code))
    # A URL is not a setting: login pages store the page to return to.
    return [
        (name, value)
        for name, value in pairs
        if not (_ACCESS_NAME.search(name) or _TOKEN.search(value) or value.startswith(("/", "http://", "https://")))
    ]


def _stores(cookie: Cookie, name: str, value: str) -> bool:
    """Return whether a cookie has a setting's name, or contains its value other than by chance."""
    if cookie.name.lower() == name:
        return True
    stored = _WORD.findall(unquote_plus(cookie.value or "").lower())
    words = _WORD.findall(value)
    if not words or not set(words) <= set(stored):
        return False
    if value in _FLAGS or (value.isdigit() and words != stored):
        names = set(_WORD.findall(name)) - {"id"}
        return not names.isdisjoint([*_WORD.findall(cookie.name.lower()), *stored])
    return True
