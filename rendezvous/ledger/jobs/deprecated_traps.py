"""Deprecated: the former trap guard, kept only for programs that import it. See ``rendezvous.ledger.jobs.frontier``."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import dedupe_digest
from swarm.urls.scope import family_of, is_variant, pattern_of

__all__ = ["KNOWN_IN_A_ROW", "Traps", "is_like", "leads_on"]

#: After so many pages of one pattern in a row that said nothing new, hardly any more of them are asked for.
KNOWN_IN_A_ROW: Final = 12
#: Lists can be filtered and sorted in more ways than there are things on them: after so many pages in a row of one path
#: that brought neither new rows nor new links, hardly any more of them are asked for.
FRUITLESS_IN_A_ROW: Final = 40
#: ``/a/b/a/b/a/b/``: relative links that lead nowhere.
_REPEATED: Final = re.compile(r"(/(?=[^/?]*[^/?\d])[^/?]+(?:/[^/?]+)?)\1\1(?=[/?]|$)")

PATTERNS: Final = Sql("""
    SELECT pattern, known FROM json_each(:patterns) AS j JOIN crawl_patterns ON pattern = j.value WHERE job = :job
""")
PUT_PATTERN: Final = Sql("""
    INSERT INTO crawl_patterns (job, pattern, known) VALUES (:job, :pattern, :known)
    ON CONFLICT (job, pattern) DO UPDATE SET known = excluded.known
""")


class LeftOut:
    """The predecessor of ``swarm.urls.skips.Skip``."""

    DEPTH, TRAP, MAX_PAGES, BUDGET = "depth", "trap", "max_pages", "budget"


def is_like(url: str, other: str) -> bool:
    """Whether two addresses are counted together."""
    return pattern_of(url) == pattern_of(other) or (family_of(url) is not None and family_of(url) == family_of(other))


def leads_on(page: str, link: str) -> bool:
    """Whether a link leads out of where its page stands: what is below it may go on without an end."""
    directory = page.partition("?")[0].rpartition("/")[0]
    is_below = directory.count("/") > len("//") and link.startswith(f"{directory}/")
    return not is_below and pattern_of(link) != pattern_of(page)


class Traps:
    """What is known of a page's address, and of those that it leads to.

    Args:
        tx: the transaction.
        job: the crawl.
        page: the page's address.
        urls: those that it leads to.
        text: a digest of what it says.
    """

    def __init__(self, tx: Transaction, job: int, page: str, urls: Iterable[str], *, text: str = "") -> None:
        self._tx: Final = tx
        self._job: Final = job
        self._page: Final = page
        self._text: Final = f"text {text}"
        self._family: Final = f"{page.partition('?')[0]}?"
        names = {pattern_of(url) for url in (page, *urls)} | {self._family, self._text}
        self._digests: Final = {dedupe_digest("", name): name for name in names}
        self._known: Final[dict[str, int]] = dict.fromkeys(names, 0)
        for digest, known in tx.db.rows(PATTERNS, patterns=list(self._digests), job=job):
            self._known[self._digests[digest]] = known
        self._before: Final = dict(self._known)

    def has(self, url: str) -> bool:
        """Whether one of the addresses is left out.

        So are all where many pages said the very same: relative links of an error page lead to more of them.
        """
        if self._known[self._text] >= KNOWN_IN_A_ROW or _REPEATED.search(url, len("https://")) is not None:
            return True
        if self._is_closed(pattern_of(url), KNOWN_IN_A_ROW):
            return True
        return is_variant(url, self._page) and self._is_closed(self._family, FRUITLESS_IN_A_ROW)

    def _is_closed(self, name: str, most: int) -> bool:
        """Whether too many of a name were known; what is left out is counted on, and at powers of two let in."""
        times = self._known[name]
        if times < most:
            return False
        self._known[name] = times + 1
        return times.bit_count() > 1

    def note_page(self, *, is_known: bool) -> bool:
        """Count the page; whether addresses like it say something new again, after some were left out."""
        self._count(self._text, KNOWN_IN_A_ROW, is_known=is_known)
        return self._count(pattern_of(self._page), KNOWN_IN_A_ROW, is_known=is_known) >= KNOWN_IN_A_ROW and not is_known

    def note_variant(self, *, is_known: bool) -> bool:
        """Count the page as one of the ways to look at a list; answers as ``note_page``."""
        return self._count(self._family, FRUITLESS_IN_A_ROW, is_known=is_known) >= FRUITLESS_IN_A_ROW and not is_known

    def _count(self, name: str, most: int, *, is_known: bool) -> int:
        """Count up to where addresses are left out: from there on it is those that are counted."""
        before = self._known[name]
        self._known[name] = max(before, min(before + 1, most)) if is_known else 0
        return before

    def keep(self) -> None:
        """Write down what was counted."""
        rows = [
            {"job": self._job, "pattern": digest, "known": self._known[name]}
            for digest, name in self._digests.items()
            if self._known[name] != self._before[name]
        ]
        self._tx.db.write(PUT_PATTERN, rows)
