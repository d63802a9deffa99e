"""Tags and class names of the elements that surround a page's content."""

from __future__ import annotations

import re
from typing import Final

from selectolax.lexbor import LexborNode

MAIN: Final = "main, [role=main]"
#: The line numbers and the language's name that highlighters put beside code.
CODE_LABELS: Final = (
    ":is(.linenos, .lineno, .line-numbers-wrapper, .line-numbers[aria-hidden], td.gutter, td.rouge-gutter,"
    ' td.hljs-ln-numbers, td.lntd:first-child, [class*="language-"] > span.lang)'
)
NEVER_CONTENT: Final = (
    ":is(script, style, template, iframe, svg, select, textarea, dialog, video, audio, annotation, nav,"
    f" [role=navigation], {CODE_LABELS}):not(body)"
)
#: Controls that open a panel of an accordion or a tab.
DISCLOSURE: Final = "summary, [role=tab], [aria-expanded], [aria-controls]"


def describe(element: LexborNode) -> str:
    """Return the words in an element's tag, class and role. Except on a ``div``, an ID usually repeats a heading."""
    attributes = element.attributes
    names = (element.tag, attributes.get("class"), attributes.get("role"), element.id if element.tag == "div" else "")
    return re.sub(r"(?<=[a-z])(?=[A-Z])", " ", " ".join(filter(None, names))).lower()
