"""The result of automatic extraction."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import attrs

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode


@attrs.frozen
class AutoRow:
    """A row that was found without selectors.

    Args:
        values: JSON values by column. A column without a value is None.
        element: The element that the user's own fields are relative to, or None for the whole page.
        guessed: The columns that were inferred from the layout, although the page type has markup for them.
        sources: The element that a column was read from, if it has markup that ``number:`` should see.
        unreadable: The text of each column that is None because its number is ambiguous.
    """

    values: dict[str, Any]
    element: LexborNode | None = None
    guessed: tuple[str, ...] = ()
    sources: dict[str, LexborNode] = attrs.field(factory=dict)
    unreadable: dict[str, str] = attrs.field(factory=dict)
