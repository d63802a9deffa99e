"""Conversion of a page's main content to Markdown."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Sequence
from typing import Final

from html_to_markdown import ConversionOptions, PreprocessingOptions, convert
from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.formulas import Formula, find_delimiters, find_formulas, read_delimited
from swarm.apps.crawler.extract.main_content import select_content
from swarm.apps.crawler.extract.markdown_code import CODE_LINES, flatten_code, set_code_languages
from swarm.apps.crawler.extract.markdown_labels import label_icons, label_tabs, number_lists
from swarm.apps.crawler.extract.nodes import iter_lineage
from swarm.apps.crawler.extract.visible_text import BLOCKS, STRUCK_TAGS, is_for_screen_readers, list_struck

_PLAIN_TYPE: Final = re.compile(r"\s*text/(?:plain|(?:x-)?markdown|x-rst)\b", re.IGNORECASE)
_HTML_DOCUMENT: Final = re.compile(r"\s*<(?:!doctype html|html)", re.IGNORECASE)
_WHITESPACE: Final = re.compile(r"\s+", re.ASCII)
#: Characters that Markdown would interpret. The converter's own option also escapes every hyphen and ``snake_case``.
_SPECIAL: Final = re.compile(r"`|<(?=[a-zA-Z/!?]|$)|&(?=#?\w+;)|(?<![^\W_])_|_(?![^\W_])|\](?=[(:])|~(?=~)")
#: A noncharacter that stands for a backslash, which the converter would double.
_ESCAPE: Final = "\ufdd0"
#: A noncharacter after text that could form markup with the next element, as in ``Sale!<a>``.
_SEAM: Final = "\ufdd1"
#: How to keep the two sides of a seam apart.
_SEAM_REPAIRS: Final = {
    f"!{_SEAM}[": "\\![",
    f"]{_SEAM}(": "]\\(",
    f"]{_SEAM}:": "]\\:",
    f"`{_SEAM}`": "` `",
    f"${_SEAM}$": "$ $",
    _SEAM: "",
}
#: Noncharacters around the hexadecimal UTF-8 of text that the converter must not escape.
_VERBATIM: Final = re.compile("\ufdd3((?:[0-9a-f]{2})*)\ufdd4")
#: Noncharacters around the content of a table cell. The converter writes line breaks at its edges.
_CELL_START: Final = "\ufdd5"
_CELL_END: Final = "\ufdd6"
_CELL_EDGE: Final = re.compile(rf"{_CELL_START}(?:<br>| )*+|(?:<br>| ){{0,10}}{_CELL_END}")
#: These markers would let a page bypass the escaping, and control characters would let it command a terminal.
_FORBIDDEN: Final = re.compile("[\ufdd0-\ufdd6\x00-\x08\x0e-\x1f\x7f-\x84\x86-\x9f]")
_LITERAL: Final = ":is(pre, code, kbd, samp), *:is(pre, code, kbd, samp) *"
_EMPHASIS: Final = "b, strong, i, em, del"
_BLOCKS: Final = ", ".join(sorted(BLOCKS - {"br"}))
_KEEPS_LINES: Final = re.compile(
    r"(?:white-space\s*:\s*|(?<!\S)whitespace-)(pre(?:-wrap|-line)?|break-spaces)(?![\w-])"
)
_HEADING: Final = ":is(h1, h2, h3, h4, h5, h6)"
_PERMALINK_SIGN: Final = re.compile("[¶#§🔗\u200b\ue000-\uf8ff]?")
#: The converter drops what is nested more than 1,024 deep, as on pages that never close a tag.
_MAX_DEPTH: Final = 200
_OPTIONS: Final = ConversionOptions(
    br_in_tables=True,
    bullets="-",
    compact_tables=True,
    escape_asterisks=True,
    expand_abbreviations=False,
    extract_metadata=False,
    hidden_content="all",
    highlight_style="none",
    preprocessing=PreprocessingOptions(enabled=False),  # the content is already selected
    sub_symbol="<sub>",
    sup_symbol="<sup>",  # 10<sup>3</sup> is not 103
)


def to_markdown(body: str, *, resolve_url: Callable[[str], str], content_type: str) -> str | None:
    """Return the main content of a response as Markdown, or None if it has none."""
    if not _HTML_DOCUMENT.match(body):
        if _PLAIN_TYPE.match(content_type):
            return body.strip() or None
        if content_type and "html" not in content_type.lower() and "<html" not in body:
            return None
    return convert_element(select_content(body), resolve_url, page=body)


def convert_element(content: LexborNode | None, resolve_url: Callable[[str], str], *, page: str) -> str | None:
    """Return the children of an element of ``page`` as Markdown, or None if they have no text. This alters them."""
    if content is None:
        return None
    _limit_depth(content)
    if _FORBIDDEN.search(source := content.inner_html or ""):
        content.inner_html = _FORBIDDEN.sub("", source)
    _replace_formulas(content)
    _replace_delimited_formulas(content, page)
    label_icons(content)
    label_tabs(content)
    number_lists(content)
    _keep_line_breaks(content)
    set_code_languages(content)
    flatten_code(content)
    _resolve_links(content, resolve_url)
    _expand_row_spans(content)
    _mark_struck(content)
    _normalize_tables(content)
    _split_code_in_cells(content)
    _protect_emphasis(content)
    _normalize_text(content)
    _mark_code_ends(content)
    _mark_cells(content)
    markdown = convert(content.inner_html or "", _OPTIONS).content or ""
    for seam, repair in _SEAM_REPAIRS.items():
        markdown = markdown.replace(seam, repair)
    lines = markdown.replace(_ESCAPE, "\\").strip().split("\n")
    return "\n".join(map(_restore_verbatim, lines)) or None


def _make_verbatim(text: str) -> str:
    return f"\ufdd3{text.encode(errors='replace').hex()}\ufdd4"


def _restore_verbatim(line: str) -> str:
    bar = "\\|" if _CELL_START in line else "|"  # it would end the cell
    line = _CELL_EDGE.sub("", line)
    return _VERBATIM.sub(lambda match: bytes.fromhex(match[1]).decode(errors="replace").replace("|", bar), line)


def _limit_depth(content: LexborNode) -> None:
    level = [content]
    for _ in range(_MAX_DEPTH):
        level = [child for element in level for child in element.iter() if child.is_element_node]
    for element in level:
        element.replace_with(element.text(separator=" "))


def _replace_formulas(content: LexborNode) -> None:
    found = find_formulas(content)
    literal = {element.mem_id for element in content.css(_LITERAL)} if found else set()
    for element, formula in found:
        tex = _FORBIDDEN.sub("", formula.tex)  # MathML in a script has only now been decoded
        if element.mem_id in literal:
            element.insert_before(tex)
        elif tex:
            _insert_formula(formula._replace(tex=tex), element)
        element.decompose()


def _replace_delimited_formulas(content: LexborNode, page: str) -> None:
    """Replace the TeX in prose that the page's scripts would typeset."""
    text = content.text()
    if not ("$" in text or "\\" in text) or (delimiters := find_delimiters(page)) is None:
        return
    for node in _list_prose(content):
        text, end = node.text_content or "", 0
        for match in delimiters.finditer(text):
            node.insert_before(text[end : match.start()])
            _insert_formula(read_delimited(match), node)
            end = match.end()
        if end:
            node.replace_with(text[end:])


def _insert_formula(formula: Formula, following: LexborNode) -> None:
    # TeX ignores these spaces. Without them, a renderer that knows no formulas would find tags and links.
    tex = re.sub(r"<(?=[a-zA-Z/!?])|\](?=\()", r"\g<0> ", formula.tex)
    # A backtick would pair with that of later code, and expose the code as markup. TeX prints it as this quote.
    tex = re.sub(r"(\\.)|`", lambda match: match[1] or "\N{LEFT SINGLE QUOTATION MARK}", tex)
    mark = "$$" if formula.is_displayed else "$"
    element = following.parser.create_node("div" if formula.is_displayed else "span")
    element.insert_child(mark + _make_verbatim(tex) + mark + _SEAM)
    following.insert_before(element)


def _keep_line_breaks(content: LexborNode) -> None:
    """Turn text that a style preformats into a code block, or into lines if it may also wrap."""
    for element in reversed(content.css(':is(code, [style*="white-space"], [class*="whitespace-"]):not(pre, pre *)')):
        attributes = element.attributes
        match = _KEEPS_LINES.search(f"{attributes.get('style')} {attributes.get('class')}")
        has_lines = match is not None and "\n" in element.text().strip() and not _has_blocks(element)
        if element.tag == "code":
            if has_lines or len(element.css(f"code > :is({CODE_LINES})")) > 1:
                element.replace_with(_copy_as("pre", element))
        elif has_lines and match and match[1] == "pre" and element.tag != "span":
            element.inner_html = f"<pre>{element.inner_html}</pre>"
        elif has_lines:
            for node in _list_prose(element):
                _insert_lines((node.text_content or "").split("\n"), node)


def _has_blocks(element: LexborNode) -> bool:
    return any(child.is_element_node and child.css_first("p, pre, li, table") for child in element.iter())


def _insert_lines(lines: Sequence[str | LexborNode], replaced: LexborNode) -> None:
    for position, line in enumerate(lines):
        if position:
            replaced.insert_before(replaced.parser.create_node("br"))
        replaced.insert_before(line)
    replaced.decompose()


def _resolve_links(content: LexborNode, resolve_url: Callable[[str], str]) -> None:
    """Make links absolute, and remove the permalink signs of headings."""
    of_headings = {link.mem_id for link in content.css(f"{_HEADING} a, {_HEADING} + a, a:has(+ {_HEADING})")}
    for link in reversed(content.css("a")):
        href = re.sub(r"[\t\n\r]", "", link.attributes.get("href") or "").strip()  # as browsers do
        text = link.text().strip()
        if href.startswith("#") and _is_permalink(link, is_at_heading=link.mem_id in of_headings):
            link.decompose()
        elif not href or not text or href.lower().startswith(("javascript:", "data:")):
            link.unwrap(delete_empty=True)
        else:
            link.attrs["href"] = resolve_url(href)
            if "title" in link.attrs:
                del link.attrs["title"]


def _is_permalink(link: LexborNode, *, is_at_heading: bool) -> bool:
    """Return whether a link shows only a sign. In or beside a heading, it may also have a name for screen readers."""
    shown = text = link.text().strip()
    for part in link.iter():
        if is_at_heading and part.is_element_node and is_for_screen_readers(part.attributes):
            shown = shown.replace(part.text().strip(), "", 1)
    return bool(text) and _PERMALINK_SIGN.fullmatch(shown.strip()) is not None


def _normalize_text(content: LexborNode) -> None:
    """Escape prose, and collapse its whitespace: the converter mistakes indented source for list indentation."""
    for node in _list_prose(content):
        text = _SPECIAL.sub(rf"{_ESCAPE}\g<0>", _WHITESPACE.sub(" ", node.text_content or ""))
        text = text.replace(f"{_ESCAPE}<", _make_verbatim("\\<"))  # the converter would escape some of these again
        if text.endswith(("!", "]")):
            text += _SEAM
        if text != node.text_content:
            node.replace_with(text)


def _mark_code_ends(content: LexborNode) -> None:
    for code in content.css(":is(code, kbd, samp):not(*:is(pre, code, kbd, samp) *)"):
        if code.text().strip() and not code.css_first("pre"):
            code.insert_after(_SEAM)


def _list_prose(content: LexborNode) -> list[LexborNode]:
    """Return the text nodes outside code."""
    literal = {element.mem_id for element in content.css(_LITERAL)}
    nodes = content.traverse(include_text=True)
    return [node for node in nodes if node.is_text_node and node.parent and node.parent.mem_id not in literal]


def _mark_struck(content: LexborNode) -> None:
    """Put all struck-out text in ``del`` elements that are not nested and hold no blocks, as Markdown requires."""
    struck = list_struck(content)
    literal = {element.mem_id for element in content.css("*:is(pre, code) *")} if struck else set()
    ids = {element.mem_id for element in struck} - literal
    for element in struck:
        if element.mem_id in ids and ids.isdisjoint(parent.mem_id for parent in iter_lineage(element.parent)):
            _strike_children(element)
    for element in struck:
        if element.tag in STRUCK_TAGS and element.mem_id != content.mem_id:
            element.unwrap(delete_empty=True)


def _strike_children(element: LexborNode) -> None:
    mark = None
    for child in list(element.iter(include_text=True)) if element.tag != "pre" else ():
        if child.is_element_node and child.css_first(_BLOCKS):
            _strike_children(child)
            mark = None
        elif mark is not None or child.text().strip():
            if mark is None:
                child.insert_before(mark := element.parser.create_node("del"), move=True)
            mark.insert_child(child, move=True)


def _protect_emphasis(content: LexborNode) -> None:
    """Keep the tags where Markdown would show asterisks: between punctuation and a letter, as in ``**Note:**text``."""
    for element in reversed(content.css(f":is({_EMPHASIS}):not(code *)")):
        text = element.text()
        edges = ((_read_neighbour(element, "prev")[-1:], text[:1]), (_read_neighbour(element, "next")[:1], text[-1:]))
        has_markup = element.css_first("a, code") is not None
        if any(outer.isalnum() and inner.strip() and (has_markup or _is_punctuation(inner)) for outer, inner in edges):
            element.insert_before(_make_verbatim(f"<{element.tag}>"))
            element.insert_after(_make_verbatim(f"</{element.tag}>"))
            element.unwrap()


def _read_neighbour(element: LexborNode, side: str) -> str:
    """Return the text that touches an element on the same line."""
    while getattr(element, side) is None and element.parent and element.parent.tag == "span":
        element = element.parent
    neighbour: LexborNode | None = getattr(element, side)
    return neighbour.text() if neighbour and (neighbour.is_text_node or neighbour.tag == "span") else ""


def _is_punctuation(char: str) -> bool:
    return unicodedata.category(char)[0] in "PS"


def _split_code_in_cells(content: LexborNode) -> None:
    """Give each line of code in a table cell its own span, because a cell cannot hold a code block."""
    for code in reversed(content.css("*:is(td, th) :is(pre, code:has(br))")):
        for line_break in code.css("br"):
            line_break.replace_with("\n")
        spans = []
        for line in code.text().strip("\n").splitlines():
            spans.append(content.parser.create_node("code"))
            spans[-1].insert_child(_make_verbatim(line) if line.startswith(" ") and "`" not in line else line)
        _insert_lines(spans, code)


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


def _mark_cells(content: LexborNode) -> None:
    for cell in content.css(":is(td, th):not(:has(table))"):
        if cell.first_child and cell.text().strip():
            cell.first_child.insert_before(_CELL_START)
            cell.insert_child(_CELL_END)


def _expand_row_spans(content: LexborNode) -> None:
    """Replace ``rowspan=0``, which means the rest of the section."""
    for section in content.css(':is(thead, tbody, tfoot):has(> tr > [rowspan="0"])'):
        rows = [row for row in section.iter() if row.tag == "tr"]
        for position, row in enumerate(rows):
            for cell in row.iter():
                if cell.is_element_node and cell.attributes.get("rowspan") == "0":
                    cell.attrs["rowspan"] = str(len(rows) - position)


def _copy_as(tag: str, element: LexborNode) -> LexborNode:
    copy = element.parser.create_node(tag)
    for name in element.attributes.keys() & {"colspan", "rowspan"}:
        copy.attrs[name] = element.attrs[name]
    for child in element.iter(include_text=True):
        copy.insert_child(child)
    return copy
