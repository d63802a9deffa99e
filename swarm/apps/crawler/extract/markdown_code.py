"""Reduction of highlighted code to its language and its lines. Markdown has no markup inside code."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Mapping, Sequence
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.nodes import iter_lineage
from swarm.apps.crawler.extract.visible_text import list_struck

CODE_LINES: Final = 'div, p, .line, [data-line], [style*="display:block"], [style*="display: block"]'
#: Highlighters make line numbers unselectable, by class or inline style.
_LINE_NUMBERS: Final = 'pre :is(span:is(.ln, .lnt, .line-number, [style*="user-select"]), div.gutter)'
_CODE_WRAPPERS: Final = 'div:is([class*="language-"], [class*="highlight-source-"], [class*="highlight-"].notranslate)'
_LANGUAGE: Final = re.compile(r"(?<!\S)(?:language|highlight(?:-source)?)-(?!(?:default|none|text)\b)([\w+#-]+)")
_LANGUAGE_NAME: Final = re.compile(r"(?!(?:default|none|plain|plaintext|text|txt)$)[\w+#-]+")
#: The elements of a diff whose signs may come from a style sheet.
_CHANGES: Final = {
    "+": "ins, .ins, .inserted, .added, .diff.add",
    "-": "del, .del, .deleted, .removed, .diff.remove",
}


def set_code_languages(content: LexborNode) -> None:
    """Name each block's language in its class, which is the only place where the converter looks."""
    for element in content.css(":is(pre, pre > code):is([data-language], [data-lang])"):
        name = element.attributes.get("data-language") or element.attributes.get("data-lang") or ""
        if _LANGUAGE_NAME.fullmatch(name) and not element.css_first('[class*="language-"]'):
            element.attrs["class"] = f"language-{name}"
    for wrapper in content.css(_CODE_WRAPPERS):
        if (match := _LANGUAGE.search(wrapper.attributes["class"] or "")) and len(blocks := wrapper.css("pre")) == 1:
            blocks[0].attrs["class"] = f"language-{match[1]}"
    for block in content.css(':is(pre, code)[class*="`"]'):  # a fence with such a language is not a fence
        del block.attrs["class"]


def flatten_code(content: LexborNode) -> None:
    """Reduce code to its text, without line numbers."""
    for button in reversed(content.css("pre button")):
        button.decompose()
    for number in reversed(content.css(_LINE_NUMBERS)):
        if number.text().strip().isdigit():
            number.decompose()
    for line_break in content.css("pre br"):
        line_break.replace_with("\n")
    _end_lines(content)
    _remove_replaced(content)
    for block in content.css(f"pre:has({', '.join(_CHANGES.values())}):not(pre *)"):
        _add_diff_signs(block)
    for element in reversed(content.css("pre :not(pre > code:only-child)")):  # that one may name the language
        element.unwrap(delete_empty=True)
    for element in reversed(content.css("code :is(a, span, em, i, strong, b, var, code)")):
        element.unwrap(delete_empty=True)


def _end_lines(content: LexborNode) -> None:
    """Add a line break to each element that is a line, unless it has one or is followed by one."""
    lines = content.css(f"pre :is({CODE_LINES})")
    ids = {line.mem_id for line in lines}
    for line in reversed(lines):
        if line.next is None or line.text().endswith("\n"):
            continue
        following = line.next.text()
        is_blank_line = line.next.mem_id in ids and following.isspace()
        if is_blank_line or not following.startswith("\n"):
            line.insert_child("\n")


def _remove_replaced(content: LexborNode) -> None:
    """Remove struck-out code that would read as one value with its replacement. Whole lines get a sign instead."""
    for element in list_struck(content):
        if element.next is None or not any(parent.tag in ("pre", "code") for parent in iter_lineage(element.parent)):
            continue
        text = element.text()
        is_joined = text[-1:].isalnum() and element.next.text()[:1].isalnum()
        if "\n" not in text and (is_joined or element.next.tag == "ins"):
            element.decompose(recursive=False)


def _add_diff_signs(block: LexborNode) -> None:
    """Start each line with its sign or a space, if the markup has lines that were added or removed."""
    signs = {part.mem_id: sign for sign, css in _CHANGES.items() for one in block.css(css) for part in one.css("*")}
    lines = _read_lines(block, signs)
    if not _lacks_signs(block, lines):
        return
    code = block.css_first("pre > code:only-child")
    if code is None or code.text() != block.text():
        code = block
    code.inner_html = ""
    code.insert_child("\n".join(sign + text if text else sign.strip() for sign, text in lines))


def _lacks_signs(block: LexborNode, lines: Sequence[tuple[str, str]]) -> bool:
    """Return whether a changed line does not print its sign at the margin."""
    is_diff = block.css_first('[class*="language-diff"]') is not None
    printed = {"+": ("+", ">"), "-": ("-", "<")} if is_diff else {"+": ("+",), "-": ("-",)}
    texts = textwrap.dedent("\n".join(text for _, text in lines)).split("\n")
    aligned = [(sign, text) for (sign, _), text in zip(lines, texts, strict=False) if text.strip()]
    changed = [(sign, text) for sign, text in aligned if sign != " "]
    if not all(text.startswith(printed[sign]) for sign, text in changed):
        return True
    # A hyphen is not a sign if unchanged lines begin with one too, as in a YAML list.
    has_bullets = any(sign == " " and text.startswith("- ") for sign, text in aligned)
    return has_bullets and not is_diff and {sign for sign, _ in changed} == {"-"}


def _read_lines(block: LexborNode, signs: Mapping[int, str]) -> list[tuple[str, str]]:
    """Return the sign and the text of each line. A line that has changed only in part has no sign."""
    lines: list[list[tuple[str, str]]] = [[]]
    for node in block.traverse(include_text=True):
        if node.is_text_node and node.parent:
            sign = signs.get(node.parent.mem_id, " ")
            first, *rest = (node.text_content or "").split("\n")
            lines[-1].append((sign, first))
            lines += ([(sign, text)] for text in rest)
    if not any(text for _, text in lines[-1]):
        lines.pop()
    signed = []
    for pieces in lines:
        # A blank line has the sign of the line break that ends it.
        found = {sign for sign, text in pieces if text.strip()} or {pieces[-1][0]}
        signed.append((found.pop() if len(found) == 1 else " ", "".join(text for _, text in pieces)))
    return signed
