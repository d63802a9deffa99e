"""What robots.txt says to our agent (RFC 9309).

``cut`` keeps of a robots.txt the one group that speaks to us, as a robots.txt of its own: that is what travels from
the root to the workers. ``Rules`` answers from it; protego parses and matches. Only the root fetches the file; this
module does no I/O.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import quote

from protego import Protego

from swarm.model import AGENT

#: RFC 9309 asks that at least 500 KiB are read.
MAX_ROBOTS_BYTES: Final = 512 * 1024
#: Longer rules are worth a thread: a hostile file of half a megabyte takes a second to parse.
LONG_RULES_CHARS: Final = 16 * 1024
#: A truncated file lists itself as a sitemap, so that a crawl reads the ``Sitemap`` lines beyond the size limit.
ROBOTS_PATH: Final = "/robots.txt"
_OTHER_SCHEME: Final = re.compile(r"(?!https?:)[a-z][a-z0-9+.-]*:", re.IGNORECASE)
#: A longer delay than this between two requests is taken as this.
MAX_CRAWL_DELAY_S: Final = 86_400.0

#: The spellings that protego accepts, so that nothing it would obey is lost in the cutting.
_DIRECTIVE: Final = re.compile(
    r"(?P<agent>user[- ]?agent)|(?P<allow>allow)|(?P<delay>crawl[- ]delay)|(?P<sitemap>site-?maps?)"
    r"|(?P<disallow>disallow|dissallow|dissalow|disalow|diasllow|disallaw)",
    re.IGNORECASE,
)
#: A product token ends where RFC 9309 says that it does: "task-swarm/1.0" means "task-swarm".
_PRODUCT_TOKEN: Final = re.compile(r"[A-Za-z_-]+")
_NAMES: Final = {"allow": "Allow", "disallow": "Disallow", "delay": "Crawl-delay"}
#: RFC 9309's EOL; Python's ``splitlines`` knows eight more, which may stand in a path.
_END_OF_LINE: Final = re.compile(r"\r\n?|\n")
#: What has to be escaped before paths are compared (RFC 9309 §2.2.2). Escapes stay as they are: protego undoes those
#: that mean nothing else.
_TO_ESCAPE: Final = re.compile(r"[^\x21-\x7e]+")
#: protego takes it for the "?" that begins a query; escaped twice, it is no other character's spelling.
_ESCAPED_QUESTION_MARK: Final = re.compile("%3F", re.IGNORECASE)
#: A byte order mark, whole or not, as ``decode_robots`` gives it.
_BYTE_ORDER_MARK: Final = "\ufeff" + (codecs.BOM_UTF8 + codecs.BOM_UTF16).decode("ascii", "surrogateescape")


class Rules:
    """The rules of one origin for our agent.

    Args:
        text: a robots.txt, whole or cut.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        self._parsed = Protego.parse(_ESCAPED_QUESTION_MARK.sub("%253F", text))

    def allowed(self, url: str) -> bool:
        """Whether our agent may ask for a URL of this origin."""
        return bool(self._parsed.can_fetch(_ESCAPED_QUESTION_MARK.sub("%253F", url), AGENT))

    @property
    def sitemaps(self) -> tuple[str, ...]:
        """Where the site lists its pages."""
        return tuple(find_sitemaps(self.text))

    @property
    def crawl_delay_s(self) -> float | None:
        """How long to wait between two requests, seconds; None where the site doesn't say."""
        delay_s = self._parsed.crawl_delay(AGENT)
        return None if delay_s is None else min(float(delay_s), MAX_CRAWL_DELAY_S)


def cut(text: str) -> str:
    """Keep the group of a robots.txt that speaks to our agent, its own, else that of ``*``; and the sitemaps.

    Groups that name the same agent count as one (RFC 9309 §2.2.1). An empty group still is a group: it lets us in
    where ``*`` is kept out.
    """
    said: dict[str, list[str]] = {}
    for agents, line in _lines(text):
        for agent in agents & {AGENT, "*"}:
            said.setdefault(agent, []).append(line)
    lines = [line for line in said.get(AGENT, said.get("*", [])) if line]
    group = (f"User-agent: {AGENT}", *lines) if lines or AGENT in said else ()
    return "".join(f"{line}\n" for line in (*group, *(f"Sitemap: {url}" for url in find_sitemaps(text))))


def extract_rules(body: bytes) -> str:
    """Decode and ``cut`` a downloaded robots.txt, which may have been truncated at the size limit."""
    return cut(decode_robots(body)) + (f"Sitemap: {ROBOTS_PATH}\n" if len(body) >= MAX_ROBOTS_BYTES else "")


def find_sitemaps(text: str) -> list[str]:
    """List the URLs in the ``Sitemap`` lines of a robots.txt, which may be relative."""
    urls = (_escape(value) for kind, value in _directives(text) if kind == "sitemap")
    return [url for url in dict.fromkeys(urls) if url and not _OTHER_SCHEME.match(url)]


def _escape(value: str) -> str:
    return _TO_ESCAPE.sub(lambda found: quote(found.group(), errors="surrogateescape"), value)


def decode_robots(body: bytes) -> str:
    """The text of a robots.txt; a file that was cut at the cap loses its last, half line.

    It should be UTF-8 (RFC 9309 §2.3), and may be UTF-16. A byte that is neither comes as a lone surrogate, so that
    ``cut`` can escape it: a Latin-1 path is asked for with the same byte.
    """
    if body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) and b"\0" in body:
        text = body.decode("utf-16", "replace")
    elif b"\0" in body[:2]:
        text = body.decode("utf-16-be" if body.startswith(b"\0") else "utf-16-le", "replace")
    else:
        text = body.decode("utf-8", "surrogateescape").lstrip(_BYTE_ORDER_MARK)
    if len(body) >= MAX_ROBOTS_BYTES:
        text = text[: max(text.rfind("\n"), text.rfind("\r")) + 1]
    return text


def _lines(text: str) -> Iterator[tuple[set[str], str]]:
    """What each line says in a normal spelling, and to which agents (lower case); to name them says nothing: "".

    Only a rule ends the list of a group's agents (RFC 9309 §2.2.1). A crawl-delay is none: it leaves the list open,
    and is for those alone that were named right before it.
    """
    agents: set[str] = set()
    delayed: set[str] = set()
    before, ruled = "", False
    for kind, value in _directives(text):
        if kind == "sitemap":
            continue
        if kind == "agent":
            agents = set() if ruled else agents
            delayed = delayed if before == kind else set()
            ruled = False
            for named in (agents, delayed):
                named.add(_agent_token(value))
            yield agents, ""
        else:
            ruled = ruled or kind != "delay"
            yield delayed if kind == "delay" else agents, f"{_NAMES[kind]}: {_escape(value)}"
        before = kind


def _directives(text: str) -> Iterator[tuple[str, str]]:
    for line in _END_OF_LINE.split(text):
        statement = line.partition("#")[0].strip()
        found = _DIRECTIVE.match(statement)
        if found is None or found.lastgroup is None:
            continue
        rest = statement[found.end() :]
        value = rest.lstrip()
        if value.startswith(":"):
            yield found.lastgroup, value[1:].strip()
        elif not rest or rest[0].isspace():  # a colon forgotten
            yield found.lastgroup, value


def _agent_token(value: str) -> str:
    if value.split(maxsplit=1)[:1] == ["*"]:
        return "*"
    found = _PRODUCT_TOKEN.match(value)
    return found.group().lower() if found else ""
