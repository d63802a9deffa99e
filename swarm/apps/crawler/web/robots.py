"""Parsing of robots.txt (RFC 9309). No I/O.

``reduce_robots`` reduces a file to the group that applies to our user agent, which the root then sends to workers.
``RobotsRules`` matches URLs against it using Protego.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import quote

from protego import Protego

from swarm.apps.crawler.web.preferences import convert_usage_rule, parse_signals
from swarm.model import AGENT

#: RFC 9309 requires at least 500 KiB.
MAX_ROBOTS_BYTES: Final = 512 * 1024
#: Longer rules are parsed in a thread, because a hostile 500 kB file takes a second.
LONG_RULES_CHARS: Final = 16 * 1024
#: A truncated file lists itself as a sitemap, so that a crawl reads the ``Sitemap`` lines beyond the size limit.
ROBOTS_PATH: Final = "/robots.txt"
_TRUNCATION_MARK: Final = f"Sitemap: {ROBOTS_PATH}\n"
_OTHER_SCHEME: Final = re.compile(r"(?!https?:)[a-z][a-z0-9+.-]*:", re.IGNORECASE)
#: Longer crawl delays are clamped to this.
MAX_CRAWL_DELAY_S: Final = 86_400.0

#: All spellings that Protego accepts, so that reducing a file loses no rule.
_DIRECTIVE: Final = re.compile(
    r"(?P<agent>user[- ]?agent)|(?P<allow>allow)|(?P<delay>crawl[- ]delay)|(?P<sitemap>site-?maps?)"
    r"|(?P<disallow>disallow|dissallow|dissalow|disalow|diasllow|disallaw)|(?P<signal>content-signals?)"
    r"|(?P<usage>content-usage)",
    re.IGNORECASE,
)
#: The product token of RFC 9309: "task-swarm/1.0" matches "task-swarm".
_PRODUCT_TOKEN: Final = re.compile(r"[A-Za-z_-]+")
_NAMES: Final = {"allow": "Allow", "disallow": "Disallow", "delay": "Crawl-delay", "signal": "Content-Signal"}
#: The line endings of RFC 9309. ``str.splitlines`` splits on eight more characters, which may occur in a path.
_END_OF_LINE: Final = re.compile(r"\r\n?|\n")
#: Characters to escape before paths are compared (RFC 9309 §2.2.2). Protego normalizes existing escapes.
_TO_ESCAPE: Final = re.compile(r"[^\x21-\x7e]+")
#: Protego would treat this as the start of a query. Escaping it twice keeps it distinct.
_ESCAPED_QUESTION_MARK: Final = re.compile("%3F", re.IGNORECASE)
#: A complete or partial byte order mark, as decoded by ``decode_robots``.
_BYTE_ORDER_MARK: Final = "\ufeff" + (codecs.BOM_UTF8 + codecs.BOM_UTF16).decode("ascii", "surrogateescape")


class RobotsRules:
    """An origin's robots.txt rules for our user agent.

    Args:
        text: A complete or reduced robots.txt.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        self._parsed = Protego.parse(_ESCAPED_QUESTION_MARK.sub("%253F", text))
        lines = _directives(text) if "content-signal" in text.lower() else ()
        self.signals = parse_signals(value for kind, value in lines if kind == "signal")

    def list_opt_outs(self, url: str) -> list[str]:
        """Return the purposes that the ``Content-Signal`` lines of a reduced file refuse for a canonical URL."""
        return [purpose for purpose, rules in self.signals.items() if rules.opts_out(url)]

    def allowed(self, url: str) -> bool:
        """Return whether a URL of this origin may be fetched."""
        return bool(self._parsed.can_fetch(_ESCAPED_QUESTION_MARK.sub("%253F", url), AGENT))

    @property
    def is_truncated(self) -> bool:
        """True if a reduced file lacks the rules beyond the size limit."""
        return self.text.endswith(_TRUNCATION_MARK)

    @property
    def sitemaps(self) -> tuple[str, ...]:
        return tuple(find_sitemaps(self.text))

    @property
    def crawl_delay_s(self) -> float | None:
        """The ``Crawl-delay``, or None if there is none."""
        delay_s = self._parsed.crawl_delay(AGENT)
        return None if delay_s is None else min(float(delay_s), MAX_CRAWL_DELAY_S)


def reduce_robots(text: str) -> str:
    """Reduce a robots.txt to its sitemaps and the group for our user agent, or else the ``*`` group.

    Groups for the same agent are merged (RFC 9309 §2.2.1). An empty group for our agent still overrides ``*``.
    """
    lines_by_agent: dict[str, list[str]] = {}
    for agents, line in _lines(text):
        for agent in agents & {AGENT, "*"}:
            lines_by_agent.setdefault(agent, []).append(line)
    lines = [line for line in lines_by_agent.get(AGENT, lines_by_agent.get("*", [])) if line]
    group = (f"User-agent: {AGENT}", *lines) if lines or AGENT in lines_by_agent else ()
    return "".join(f"{line}\n" for line in (*group, *(f"Sitemap: {url}" for url in find_sitemaps(text))))


def extract_rules(body: bytes) -> str:
    """Decode and reduce a downloaded robots.txt, which may have been truncated at the size limit."""
    return reduce_robots(decode_robots(body)) + (_TRUNCATION_MARK if len(body) >= MAX_ROBOTS_BYTES else "")


def find_sitemaps(text: str) -> list[str]:
    """List the URLs in the ``Sitemap`` lines of a robots.txt, which may be relative."""
    urls = (_escape(value) for kind, value in _directives(text) if kind == "sitemap")
    return [url for url in dict.fromkeys(urls) if url and not _OTHER_SCHEME.match(url)]


def _escape(value: str) -> str:
    return _TO_ESCAPE.sub(lambda match: quote(match.group(), errors="surrogateescape"), value)


def decode_robots(body: bytes) -> str:
    """Decode a robots.txt. If it was truncated at the size limit, the incomplete last line is dropped.

    RFC 9309 §2.3 requires UTF-8, but UTF-16 is accepted too. Invalid bytes become lone surrogates and are later
    percent-encoded, so that a Latin-1 path matches a URL with the same bytes.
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
    """Yield the lowercase agents and the normalized text of each line. The text of a User-agent line is empty.

    Only Allow and Disallow end a group's list of agents (RFC 9309 §2.2.1). Crawl-delay and Content-Signal leave the
    list open, and apply only to the agents named directly before them. A signal before any group belongs to ``*``.
    """
    agents: set[str] = set()
    delay_agents: set[str] = set()
    previous_kind, has_rules = "", False
    for kind, value in _directives(text):
        if kind == "sitemap":
            continue
        if kind == "agent":
            agents = set() if has_rules else agents
            delay_agents = delay_agents if previous_kind == kind else set()
            has_rules = False
            for group in (agents, delay_agents):
                group.add(_agent_token(value))
            yield agents, ""
        elif kind == "signal":
            yield delay_agents or {"*"}, f"{_NAMES[kind]}: {' '.join(map(_escape, value.split()))}"
        elif kind == "usage":  # converted, so that workers of all releases obey it
            signal = convert_usage_rule(value)
            yield delay_agents or {"*"}, f"{_NAMES['signal']}: {' '.join(map(_escape, signal.split()))}"
        else:
            has_rules = has_rules or kind != "delay"
            yield delay_agents if kind == "delay" else agents, f"{_NAMES[kind]}: {_escape(value)}"
        previous_kind = kind


def _directives(text: str) -> Iterator[tuple[str, str]]:
    for line in _END_OF_LINE.split(text):
        statement = line.partition("#")[0].strip()
        match = _DIRECTIVE.match(statement)
        if match is None or match.lastgroup is None:
            continue
        rest = statement[match.end() :]
        value = rest.lstrip()
        if value.startswith(":"):
            yield match.lastgroup, value[1:].strip()
        elif not rest or rest[0].isspace():  # missing colon
            yield match.lastgroup, value


def _agent_token(value: str) -> str:
    if value.split(maxsplit=1)[:1] == ["*"]:
        return "*"
    match = _PRODUCT_TOKEN.match(value)
    return match.group().lower() if match else ""
