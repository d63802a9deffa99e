"""URL rules of a crawl: scope, globs, URL patterns, and session and tracking parameters.

The root, the workers and the commands share this code, so ``swarm why URL`` agrees with the crawl.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final
from urllib.parse import quote

from swarm.apps.crawler.links.skips import Skip
from swarm.system.net.urls import canonical, route_of
from swarm.wire import CrawlRules

#: Parameters that record where a visitor came from.
_TRACKING: Final = re.compile(
    r"utm_\w+|(?:gcl|dcl|fbcl|msclk|ycl|twcl|ttcl|igsh|wbra|gbra)id|li_fat_id|srsltid|mc_[ce]id|_ga|_gl|_hs(?:enc|mi)"
    r"|mkt_tok|vero_(?:conv|id)|_openstat|piwik_\w+|matomo_\w+|pk_(?:campaign|kwd|keyword|source|medium|content|vid)|spm",
    re.IGNORECASE,
)
#: The session parameters of web frameworks. A generic name counts only if its value looks like a random token.
_SESSION: Final = re.compile(
    r"(?:phpsessid|jsessionid|aspsessionid\w*|asp\.net_sessionid|cfid|cftoken|oscsid|zenid|xtcsid)=.*"
    r"|(?:sid|s|session|session_?id|sess|ssid)=(?=.*\d)(?=.*[a-z])[0-9a-z]{16,}",
    re.IGNORECASE,
)
_SESSION_IN_PATH: Final = re.compile(r";jsessionid=[^/;?]*|/\((?:S|A|F)\([^/()]*\)\)(?=/)", re.IGNORECASE)

#: Extensions of images, audio, video, archives, programs, styles, fonts and office documents.
_MEDIA: Final = re.compile(
    r"(?:jpe?g|png|gif|webp|avif|bmp|ico|svgz?|tiff?|heic|psd|eps|mp[34]|m4[av]|ogg|og[av]|opus|wav|flac|aac|wma|avi"
    r"|mov|mkv|webm|wmv|flv|mpe?g|zip|rar|7z|tar|t?gz|bz2|xz|zst|exe|msi|dmg|pkg|deb|rpm|apk|iso|jar|css|woff2?"
    r"|ttf|otf|eot|swf|pdf|docx?|xlsx?|pptx?|od[tsp]|epub|mobi|torrent)",
    re.IGNORECASE,
)
#: Characters that stay unescaped in a URL, including existing escapes.
_SAFE: Final = "%/:?#[]@!$&'()*+,;=~"
_DIGITS: Final = re.compile(r"\d+")


def clean_url(url: str) -> str:
    """Canonicalise a URL and strip its session and tracking parameters. A hash route is kept.

    Raises:
        MalformedInput: It isn't an http or https URL.
    """
    return strip_visitor_parameters(canonical(url, keep_route=True))


def strip_visitor_parameters(url: str, *, keep_session: bool = False) -> str:
    """Strip session and tracking parameters from a canonical URL. The root verifies this on a sample of pages."""
    if "#" in url:
        document, route = (strip_visitor_parameters(part, keep_session=keep_session) for part in url.split("#", 1))
        return document + route_of(f"#{route}")
    head, mark, query = url.partition("?")
    if not keep_session and (";" in head or "(" in head):
        head = _SESSION_IN_PATH.sub("", head)
    if mark:
        parts = [part for part in query.split("&") if part and not _TRACKING.fullmatch(part.partition("=")[0])]
        query = "&".join(part for part in parts if keep_session or not _SESSION.fullmatch(part))
    return f"{head}?{query}" if query else head


def extension_of(url: str) -> str:
    """Return the lower-case file extension of a canonical URL, or an empty string."""
    _, dot, extension = url.partition("?")[0].rpartition("/")[2].rpartition(".")
    return extension.lower() if dot and "#" not in url else ""


def matches(url: str, globs: tuple[str, ...]) -> bool:
    """Check whether a canonical URL, its path with the query, or its hash route matches one of the globs."""
    if not globs:
        return False
    expression = _compile(globs)
    if "#" in url and expression.fullmatch(url.partition("#")[2].removeprefix("!")):
        return True
    return bool(expression.fullmatch(url) or expression.fullmatch("/" + url.split("/", 3)[-1]))


@lru_cache(maxsize=4_096)
def pattern_of(url: str) -> str:
    """Generalise a URL by replacing numbers with 0 and dropping parameter values."""
    if "#" in url:
        return "#".join(map(pattern_of, url.split("#")))
    head, _, query = url.partition("?")
    names = sorted({part.partition("=")[0] for part in query.split("&") if part})
    return f"{_DIGITS.sub('0', head)}?{'&'.join(names)}"


def family_of(url: str) -> str | None:
    """Return the part before the query if a URL has several parameters, as filtered and sorted lists do."""
    path, _, query = url.partition("?")
    return f"{path}?" if "&" in query else None


def is_variant(url: str, page: str) -> bool:
    """Check whether a link filters or sorts the linking page differently. Changing only a number is pagination."""
    family = family_of(url)
    if family is None or family != f"{page.partition('?')[0]}?":
        return False
    page_parameters, link_parameters = set(page.partition("?")[2].split("&")), set(url.partition("?")[2].split("&"))
    changed = {_DIGITS.sub("0", part) for part in link_parameters - page_parameters} - {
        _DIGITS.sub("0", part) for part in page_parameters - link_parameters
    }
    return bool(changed)


class Scope:
    """The URLs that a crawl's rules allow.

    Args:
        rules: The crawl's rules.
        reached: The redirect targets of its start URLs, which count as start URLs.
    """

    def __init__(self, rules: CrawlRules, reached: Iterable[str] = ()) -> None:
        starts, targets = [clean_url(url) for url in rules.start], [clean_url(url) for url in reached]
        self._rules = rules
        self._starts = frozenset((*starts, *targets))
        self._hosts = frozenset(_host(url) for url in self._starts)
        self._prefixes = tuple({_prefix(url, targets) for url in self._starts})

    def refuses(self, url: str) -> str | None:
        """Return why a URL isn't allowed (``scope``, ``excluded`` or ``no_page``), or None if it is."""
        if url in self._starts:
            return None
        if reason := self.refuses_redirect(url):
            return reason
        if self._rules.include:
            return None if matches(url, self._rules.include) else Skip.EXCLUDED
        return Skip.MEDIA if _MEDIA.fullmatch(extension_of(url)) else None

    def refuses_redirect(self, url: str) -> str | None:
        """Return why a redirect target isn't allowed. ``include`` chooses links, so it doesn't apply here."""
        if url in self._starts:
            return None
        if not self._is_in_scope(url):
            return Skip.SCOPE
        return Skip.EXCLUDED if matches(url, self._rules.exclude) else None

    def _is_in_scope(self, url: str) -> bool:
        match self._rules.scope:
            case "host":
                return _host(url) in self._hosts
            case "prefix":
                return _strip_scheme(url).startswith(self._prefixes)
            case "domain":
                host = _host(url)
                return host in self._hosts or host.endswith(tuple(f".{start}" for start in self._hosts))
            case _:
                return False


def _prefix(start: str, targets: Iterable[str]) -> str:
    """Return the directory of a start URL. ``/docs`` is itself a directory if it redirected to ``/docs/…``."""
    path = _strip_scheme(start.partition("?")[0])
    is_directory = any(_strip_scheme(target).startswith(f"{path}/") for target in targets)
    return f"{path if is_directory else path.rpartition('/')[0]}/"


def _host(url: str) -> str:
    """Return the host without ``www.``: both spellings are one site."""
    return url.split("/", 3)[2].removeprefix("www.")


def _strip_scheme(url: str) -> str:
    return url.partition("://")[2].removeprefix("www.")


@lru_cache(maxsize=512)
def _compile(patterns: tuple[str, ...]) -> re.Pattern[str]:
    """Combine globs, which may be written with or without percent-encoding."""
    spellings = {spelling for pattern in patterns for spelling in (pattern, quote(pattern, safe=_SAFE))}
    return re.compile("|".join(map(_glob, sorted(spellings))), re.DOTALL)


def _glob(pattern: str) -> str:
    """Translate a glob. Atomic groups keep matching linear, however many stars it has."""
    first, *rest = map(re.escape, pattern.split("*"))
    if not rest:
        return first
    between = "".join(f"(?>.*?{part})" for part in rest[:-1] if part)
    return f"{first}{between}.*{rest[-1]}"
