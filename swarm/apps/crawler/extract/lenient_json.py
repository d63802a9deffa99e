"""A reader for malformed JSON and JavaScript literals that never invents a value.

It accepts comments, single quotes, bare keys, missing or extra commas and unescaped quotes. A value that would need
evaluating (``price * 2``), or that the input ends in, is null. Repair libraries guess at those instead.
"""

from __future__ import annotations

import math
import re
from typing import Any, Final

#: Deeper text is not read. The interpreter's own limit differs between processes, and so would the rows.
_MAX_DEPTH: Final = 200

_STRING: Final = r""""(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'|`(?:[^`\\]|\\.)*+`"""
_SPACE: Final = r"(?:\s|//[^\n]*|/\*.*?\*/|<!--.*?-->)*+"
_KEY: Final = rf"({_STRING}|[\w$@-]++)\s*:"

#: The start of a literal, as opposed to a block of code or a subscript.
_START: Final = re.compile(
    rf"""\{{(?={_SPACE}(?:{_KEY}|"[^"]*"?\Z))|(?<![\w\])])\[(?={_SPACE}(?:[\[{{"'\d!-]|true|false|null))""", re.DOTALL
)
_SKIP_SPACE: Final = re.compile(_SPACE, re.DOTALL)
_MEMBER: Final = re.compile(_KEY + _SPACE, re.DOTALL)
_NEXT_MEMBER: Final = rf"""{_SPACE}(?:[,;]{_SPACE})*(?:[}}\]]|{_KEY}|\Z|"[^"]*"?\Z)"""
#: A string followed by a delimiter, or by the next string where a comma is missing.
_QUOTED: Final = re.compile(rf"""(?:{_STRING})(?={_SPACE}(?:[,}}\]]|\Z)|\s+"|"[\w@]+":)""", re.DOTALL)
#: A member's string that holds unescaped quotes. It ends at the first quote that the next member follows.
_BADLY_QUOTED: Final = re.compile(
    rf""""(?:[^"\\]|\\.)*+(?!"\s*[+?=|]|"\.\w+\()(?:"(?!:)(?:[^"\\]|\\.)*+)*?"(?=(?!\w){_NEXT_MEMBER})""", re.DOTALL
)
_LITERAL: Final = re.compile(rf"""[\w!.+-]++(?={_SPACE}[,}}\]"])""", re.DOTALL)
#: The rest of a number that a template wrote with a comma: ``"price": 1,299.00``.
_STRAY_DIGITS: Final = re.compile(r",\d[\d.]*+(?!\s*:)")
_NUMBER: Final = re.compile(r"[+-]?(?:(?:0|[1-9][0-9]*)(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_CONSTANTS: Final = {"true": True, "!0": True, "false": False, "!1": False}
_TOKEN: Final = re.compile(
    rf"""{_STRING}|".*|(?<!:)//[^\n]*|/\*.*?\*/|(?<=[(:=\s])/(?:[^/\\\n]|\\.)++/(?=[a-z]*[,.)}}])|\w+(?:'\w+)*|.""",
    re.DOTALL,
)
_ESCAPE: Final = re.compile(r"\\(?:u([0-9a-fA-F]{4})|x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t", "b": "\b", "f": "\f", "\n": ""}


class LenientReader:
    """A single pass over a text that holds objects or arrays, possibly among other code."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0
        #: Whether the text ended inside an object or array.
        self.is_truncated = False

    def read_all(self) -> list[Any]:
        """Return the outermost objects and arrays that are not empty."""
        values = []
        while start := _START.search(self._text, self._position):
            self._position = start.start()
            try:
                values.append(self._read_value(0))
            except RecursionError:
                return []
        return [value for value in values if value]

    def _read_value(self, depth: int, *, is_json_member: bool = False) -> Any:
        if depth > _MAX_DEPTH:
            raise RecursionError
        if self._peek() == "{":
            return self._read_object(depth + 1)
        if self._peek() == "[":
            return self._read_array(depth + 1)
        if string := (is_json_member and self._take(_BADLY_QUOTED)) or self._take(_QUOTED):
            return None if string[0][0] == "`" and "${" in string[0] else _unquote(string[0])
        if literal := self._take(_LITERAL):
            return None if is_json_member and self._take(_STRAY_DIGITS) else _evaluate(literal[0])
        self._skip_expression()
        return None

    def _read_object(self, depth: int) -> dict[str, Any]:
        self._position += 1
        members = {}
        while self._has_next():
            if key := self._take(_MEMBER):
                name = _unquote(key[1]) if key[1][0] in "\"'`" else key[1]
                members[name] = self._read_value(depth, is_json_member=key[1][0] == '"')
            else:
                self._skip_expression()
        return members

    def _read_array(self, depth: int) -> list[Any]:
        self._position += 1
        items = []
        while self._has_next():
            items.append(self._read_value(depth))
        return items

    def _has_next(self) -> bool:
        """Advance to the next item of a container, or past the container's end."""
        while self._take(_SKIP_SPACE) and self._peek() in (",", ";"):
            self._position += 1
        if self._peek() in ("}", "]"):
            self._position += 1
            return False
        self.is_truncated = not self._peek()
        return not self.is_truncated

    def _skip_expression(self) -> None:
        depth = 0
        while (depth > 0 or self._peek() not in (",", "}", "]")) and (token := self._take(_TOKEN)):
            depth += (token[0] in ("(", "[", "{")) - (token[0] in (")", "]", "}"))

    def _peek(self) -> str:
        return self._text[self._position : self._position + 1]

    def _take(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        if match := pattern.match(self._text, self._position):
            self._position = match.end()
        return match


def read_integer(literal: str) -> int | str:
    """Return an integer, or its digits if it has more than the 64 bits that orjson can write."""
    return int(literal) if len(literal) <= 21 and -(2**63) <= int(literal) < 2**64 else literal


def _evaluate(literal: str) -> bool | int | float | str | None:
    if not _NUMBER.fullmatch(literal):
        return _CONSTANTS.get(literal.lower())
    if literal.lstrip("+-").isdecimal():
        return read_integer(literal)
    number = float(literal)
    return number if math.isfinite(number) else None


def _unquote(string: str) -> str:
    text = _ESCAPE.sub(_unescape, string[1:-1])
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")  # joins surrogate pairs


def _unescape(match: re.Match[str]) -> str:
    if code := match[1] or match[2]:
        return chr(int(code, 16))
    return _ESCAPES.get(match[3], match[0] if match[3].isalnum() else match[3])
