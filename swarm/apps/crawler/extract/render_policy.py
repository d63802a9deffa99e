"""The rules of ``--render auto``: which pages to render, given how similar pages compared. No I/O.

A page with scripts raises *doubts*, such as an empty field. A doubt is settled for a *group* of similar pages by
rendering some of them and finding the same rows and links. One difference makes the whole group render for the rest of
the job, because an unnecessary render costs only time.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

import attrs

from swarm.apps.crawler.extract.hints import ScriptSigns, is_placeholder
from swarm.apps.crawler.extract.parse import is_found
from swarm.apps.crawler.links.scope import pattern_of

#: The equal comparisons that settle a doubt. One is enough if the scripts neither changed the text nor loaded data.
CONFIRMATIONS: Final = 8
#: One in this many of a job's pages with scripts is compared although no doubt remains.
SAMPLE_INTERVAL: Final = 100

#: Doubts about a whole page. A doubt about a field is ``field NAME`` or ``placeholder NAME``.
SHELL: Final = "shell"
UNFINISHED: Final = "unfinished"
NO_ROWS: Final = "no rows"
_PLACEHOLDER: Final = "placeholder "

#: A path segment that names an item: a slug of several words, or a long identifier.
_ITEM_SEGMENT: Final = re.compile(r"(?<=/)(?:[^/]*(?:[-_][^/_-]+){2}|[^/]{20,})(?=/)")


class Action(enum.Enum):
    """What to do with a response."""

    KEEP = enum.auto()
    RENDER = enum.auto()
    #: Render it, and record how it compares.
    COMPARE = enum.auto()


@attrs.frozen(kw_only=True)
class Comparison:
    """The effect of rendering one page.

    Args:
        differs: The rows changed, or links were added.
        is_inert: The scripts neither changed the text nor loaded data.
    """

    differs: bool
    is_inert: bool


@attrs.define
class Group:
    """The state of a job's pages that share a URL pattern and a layout.

    Attributes:
        needs_browser: A comparison found a difference.
        confirmations: The weight of the equal comparisons, by doubt.
        kept: The number of pages that were not rendered.
    """

    needs_browser: bool = False
    confirmations: dict[str, int] = attrs.field(factory=dict)
    kept: int = 0

    def is_settled(self, doubts: Iterable[str]) -> bool:
        """Return whether enough pages with these doubts were the same after rendering."""
        return all(self.confirmations.get(doubt, 0) >= CONFIRMATIONS for doubt in doubts)

    def record(self, doubts: Iterable[str], comparison: Comparison) -> None:
        """Learn from a page that was rendered completely."""
        self.needs_browser = self.needs_browser or comparison.differs
        for doubt in doubts:
            # A shell that stays empty may be a missing item of an application.
            weight = CONFIRMATIONS if comparison.is_inert and doubt != SHELL else 1
            self.confirmations[doubt] = self.confirmations.get(doubt, 0) + weight


def choose_action(group: Group, doubts: Collection[str], *, kept_since_sample: int | None) -> Action:
    """Decide whether to render a page that has scripts.

    Args:
        group: The page's group.
        doubts: The page's doubts.
        kept_since_sample: The job's pages that were kept since the last sample. None if the job has not needed a
            browser yet: a sample alone never starts one.
    """
    if group.needs_browser:
        return Action.RENDER
    return Action.KEEP if group.is_settled(doubts) and (kept_since_sample or 0) < SAMPLE_INTERVAL else Action.COMPARE


def list_doubts(signs: ScriptSigns, rows: Iterable[Mapping[str, Any]] | None) -> set[str]:
    """Return the doubts about a page with scripts. ``rows`` is None if the job extracts no fields."""
    doubts = {SHELL} if signs.is_shell else {UNFINISHED} if signs.is_unfinished else set()
    return doubts if rows is None else doubts | list_row_doubts(rows)


def list_row_doubts(rows: Iterable[Mapping[str, Any]]) -> set[str]:
    """Return the doubts that a page's rows raise."""
    cells = [(name, value) for row in rows for name, value in row.items()]
    if not any(is_found(value) for _, value in cells):
        return {NO_ROWS}
    doubts = set()
    for name, value in cells:
        if not is_found(value):
            doubts.add(f"field {name}")
        elif any(
            isinstance(text, str) and is_placeholder(text) for text in (value if isinstance(value, list) else [value])
        ):
            doubts.add(f"{_PLACEHOLDER}{name}")
    return doubts


def has_placeholder(doubts: Iterable[str]) -> bool:
    """Return whether one of the doubts from ``list_row_doubts`` is about a placeholder."""
    return any(doubt.startswith(_PLACEHOLDER) for doubt in doubts)


def list_relevant_problems(
    signs: ScriptSigns, row_doubts: Collection[str], *, doubts: Iterable[str], notices: Iterable[str]
) -> tuple[str, ...]:
    """Return the minor problems of a rendered page that may explain what it lacks. See ``RenderedPage``."""
    if signs.is_shell or has_placeholder(row_doubts):
        return (*doubts, *notices)
    # A page without any row is usually an index.
    return tuple(doubts) if row_doubts and (NO_ROWS not in row_doubts or signs.is_unfinished) else ()


def generalize_url(url: str) -> str:
    """Return a URL's pattern without the names of items, such as the last segment of its path."""
    scheme, _, host, target = url.split("/", 3)
    path, _, parameters = pattern_of(f"/{target}").partition("?")
    directory = path.rstrip("/").rpartition("/")[0]
    return f"{scheme}//{host}{_ITEM_SEGMENT.sub('*', directory + '/')}*?{parameters}"
