"""The visible text of an element, read from the page's tree without parsing its HTML again."""

from __future__ import annotations

from selectolax.lexbor import LexborNode

from swarm.crawler.extract.visible_text import iter_runs, join_text


def read_text(element: LexborNode, *, with_labels: bool = False, with_controls: bool = True) -> str:
    """Return an element's text with whitespace collapsed, without hidden descendants, icons and footnote marks.

    ``with_labels`` includes the text for screen readers, and ``with_controls`` the values of form controls.
    """
    if next(element.iter(), None) is None:  # most table cells
        return " ".join(element.text().split())
    return join_text(
        run
        for run in iter_runs(element)
        if not (run.is_footnote or run.is_drawn)
        and (with_labels or not run.is_for_screen_readers)
        and (with_controls or not run.is_control)
    )
