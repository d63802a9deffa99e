"""Rewriting of CSS into equivalent forms that lexbor matches as a browser does.

- If a compound selector starts with a functional pseudo-class, lexbor tries only the nearest ancestor or sibling.
  ``:is(ul) a`` therefore becomes ``*:is(ul) a``.
- ``:nth-child(2 of S)`` counts wrongly if S is a list or has a combinator, so S becomes ``*:is(S)``.
"""

from __future__ import annotations

import functools
import re
from typing import Final

_TOKEN: Final = re.compile(
    r"""
    "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*' | \\(?:[0-9a-f]{1,6}\s?|.)  # a string or an escape
    | (?P<filter>:nth-(?:last-)?child\([^()]*?\sof\b)
    | (?P<function>:[\w-]+\()
    | .
    """,
    re.DOTALL | re.IGNORECASE | re.VERBOSE,
)
_BEFORE_A_COMPOUND: Final = frozenset(" \t\n\r\f,>+~")


@functools.lru_cache(maxsize=1_000)
def adapt_css(text: str) -> str:
    """Return a selector that gives the browser's matches in lexbor.

    Raises:
        ValueError: The brackets are unbalanced. lexbor would close them silently.
    """
    parts: list[str] = []
    closers: list[str] = []
    starts_compound = True
    for match in _TOKEN.finditer(text):
        lexeme = match[0]
        if match.lastgroup and starts_compound:
            parts.append("*")
        starts_compound = match.lastgroup is not None or lexeme in _BEFORE_A_COMPOUND
        if match.lastgroup == "filter":
            lexeme += " *:is("
            closers.append("))")
        elif match.lastgroup or lexeme in "([":
            closers.append("]" if lexeme == "[" else ")")
        elif lexeme in ")]":
            if not closers or closers[-1][0] != lexeme:
                raise ValueError(f"unexpected {lexeme}")
            lexeme = closers.pop()
        parts.append(lexeme)
    if closers:
        raise ValueError(f"missing {closers[-1][0]}")
    return "".join(parts)
