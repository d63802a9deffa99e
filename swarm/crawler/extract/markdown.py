"""Conversion of a page's main content to Markdown."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from html_to_markdown import ConversionOptions, PreprocessingOptions, convert
from selectolax.lexbor import LexborNode

from swarm.crawler.extract.main_content import select_content

_PLAIN_TYPE: Final = re.compile(r"\s*text/(?:plain|(?:x-)?markdown|x-rst)\b", re.IGNORECASE)
_HTML_DOCUMENT: Final = re.compile(r"\s*<(?:!doctype html|html)", re.IGNORECASE)
_WHITESPACE: Final = re.compile(r"\s+", re.ASCII)
#: Characters that Markdown would interpret. The converter's own option also escapes every hyphen and ``snake_case``.
_SPECIAL: Final = re.compile(r"`|<(?=[a-zA-Z/!?]|$)|&(?=#?\w+;)|(?<![^\W_])_|_(?![^\W_])|\](?=[(:])|~(?=~)")
#: A noncharacter that stands for a backslash, which the converter would double.
_ESCAPE: Final = "\ufdd0"
#: The converter drops what is nested more than 1,024 deep, as on pages that never close a tag.
_MAX_DEPTH: Final = 200
#: Highlighters make line numbers unselectable, by class or inline style.
_LINE_NUMBERS: Final = 'pre span:is(.ln, .lnt, .line-number, [style*="user-select"])'
_CODE_WRAPPERS: Final = 'div:is([class*="language-"], [class*="highlight-source-"], [class*="highlight-"].notranslate)'
_LANGUAGE: Final = re.compile(r"(?<!\S)(?:language|highlight(?:-source)?)-(?!(?:default|none|text)\b)([\w+#-]+)")
_OPTIONS: Final = ConversionOptions(
    bullets="-",
    compact_tables=True,
    escape_asterisks=True,
    expand_abbreviations=False,
    extract_metadata=False,
    hidden_content="all",
    highlight_style="none",
    preprocessing=PreprocessingOptions(enabled=False),  # the content is already selected
    sup_symbol="<sup>",  # 10<sup>3</sup> is not 103
)


def to_markdown(body: str, *, resolve_url: Callable[[str], str], content_type: str) -> str | None:
    """Return the main content of a response as Markdown, or None if it has none."""
    if not _HTML_DOCUMENT.match(body):
        if _PLAIN_TYPE.match(content_type):
            return body.strip() or None
        if content_type and "html" not in content_type.lower() and "<html" not in body:
            return None
    return convert_element(select_content(body), resolve_url)


def convert_element(content: LexborNode | None, resolve_url: Callable[[str], str]) -> str | None:
    """Return the children of an element as Markdown, or None if they have no text. This alters the element."""
    if content is None:
        return None
    _limit_depth(content)
    _flatten_code(content)
    _resolve_links(content, resolve_url)
    _normalize_text(content)
    _normalize_tables(content)
    markdown = convert(content.inner_html or "", _OPTIONS).content or ""
    return markdown.replace(_ESCAPE, "\\").strip() or None


def _limit_depth(content: LexborNode) -> None:
    level = [content]
    for _ in range(_MAX_DEPTH):
        level = [child for element in level for child in element.iter() if child.is_element_node]
    for element in level:
        element.replace_with(element.text(separator=" "))


def _flatten_code(content: LexborNode) -> None:
    """Reduce code to its text, without line numbers. Markdown has no links or emphasis inside code."""
    for button in reversed(content.css("pre button")):
        button.decompose()
    for wrapper in content.css(_CODE_WRAPPERS):  # the converter looks only at the block itself
        if (match := _LANGUAGE.search(wrapper.attributes["class"] or "")) and len(blocks := wrapper.css("pre")) == 1:
            blocks[0].attrs["class"] = f"language-{match[1]}"
    for number in reversed(content.css(_LINE_NUMBERS)):
        if number.text().strip().isdigit():
            number.decompose()
    for line_break in content.css("pre br"):
        line_break.replace_with("\n")
    for element in reversed(content.css("pre :not(pre > code:only-child)")):  # that one may name the language
        following = element.next
        if element.tag == "div" and following and not element.text().endswith("\n") and following.text()[:1] != "\n":
            element.insert_child("\n")
        element.unwrap(delete_empty=True)
    for element in reversed(content.css("code :is(a, span, em, i, strong, b, var, code)")):
        element.unwrap(delete_empty=True)


def _resolve_links(content: LexborNode, resolve_url: Callable[[str], str]) -> None:
    """Make links absolute, and remove images and the permalink signs of headings."""
    for image in reversed(content.css("img, svg, annotation")):
        image.decompose()
    for link in reversed(content.css("a")):
        href, text = (link.attributes.get("href") or "").strip(), link.text().strip()
        if href.startswith("#") and re.fullmatch("[¶#§🔗\u200b\ue000-\uf8ff]", text):
            link.decompose()
        elif not href or not text or href.lower().startswith(("javascript:", "data:")):
            link.unwrap(delete_empty=True)
        else:
            link.attrs["href"] = resolve_url(href)
            if "title" in link.attrs:
                del link.attrs["title"]


def _normalize_text(content: LexborNode) -> None:
    """Escape prose, and collapse its whitespace: the converter mistakes indented source for list indentation."""
    literal = {element.mem_id for element in content.css(":is(pre, code, kbd, samp), *:is(pre, code, kbd, samp) *")}
    for node in list(content.traverse(include_text=True)):
        if node.is_text_node and node.parent and node.parent.mem_id not in literal:
            text = _SPECIAL.sub(rf"{_ESCAPE}\g<0>", _WHITESPACE.sub(" ", node.text_content or ""))
            if text != node.text_content:
                node.replace_with(text)


def _normalize_tables(content: LexborNode) -> None:
    """Turn layout tables into blocks, and give the others a header so that the converter keeps them as tables."""
    for table in reversed(content.css("table")):
        rows = [row for section in table.iter() for row in section.iter() if row.tag == "tr"]
        cells = [cell for row in rows for cell in row.iter() if cell.tag in ("td", "th")]
        if not cells or any(cell.tag == "th" for cell in cells):
            continue
        if len(cells) == 1 or table.css_first("pre, h1, h2, h3") or len(table.css("table")) > 1:
            for part in [*(child for child in table.iter() if child.tag == "caption"), *cells]:
                table.insert_before(_copy_as("div", part))
            table.decompose()
        else:
            cells[0].replace_with(_copy_as("th", cells[0]))


def _copy_as(tag: str, element: LexborNode) -> LexborNode:
    copy = element.parser.create_node(tag)
    for name in element.attributes.keys() & {"colspan", "rowspan"}:
        copy.attrs[name] = element.attrs[name]
    for child in element.iter(include_text=True):
        copy.insert_child(child)
    return copy
