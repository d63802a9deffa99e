"""The unit in which articles are read."""

from __future__ import annotations

import re
from typing import Final

import attrs
from selectolax.lexbor import LexborNode

__all__: list[str] = []

_HEADING: Final = re.compile(r"h[1-6]")
#: Labels, buttons and captions are about this long. Only the rest of a paragraph is evidence of content.
LABEL_CHARS: Final = 25


@attrs.frozen
class Paragraph:
    """Text that no block boundary or line break interrupts."""

    text: str
    link_chars: int
    #: The innermost block element around the text.
    element: LexborNode
    #: The innermost element around its first word, which may be an inline element.
    start: LexborNode | None = None

    @property
    def prose_chars(self) -> int:
        return max(0, len(self.text) - self.link_chars - LABEL_CHARS)

    @property
    def is_heading(self) -> bool:
        return _HEADING.fullmatch(self.element.tag or "") is not None
