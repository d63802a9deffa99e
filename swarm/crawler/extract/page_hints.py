"""What a stored page suggests about data that only a browser would show."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

__all__: list[str] = []


class PageHints(NamedTuple):
    """The signs of ``ScriptSigns`` that a report uses, and the selector of a button that may load more rows."""

    is_shell: bool = False
    is_unfinished: bool = False
    button: str | None = None
    is_blank: bool = False


def list_hints(pages: Sequence[tuple[object, object]]) -> list[PageHints]:
    """Return the hints of parsed pages. This runs in a parser process."""
    from swarm.crawler.extract.html_tree import HtmlPage
    from swarm.crawler.extract.load_more import find_button
    from swarm.crawler.extract.script_signs import find_signs

    hints = []
    for page, _ in pages:
        if isinstance(page, HtmlPage):
            signs = find_signs(page)
            hints.append(PageHints(signs.is_shell, signs.is_unfinished, find_button(page), signs.is_blank))
        else:
            hints.append(PageHints())
    return hints
