"""The TeX of the formulas in a page.

Typesetters write a formula up to three times: as source, as MathML and as positioned glyphs. The text of the last two
is misleading, because the square root of 49 reads ``49`` in both.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from selectolax.lexbor import LexborHTMLParser, LexborNode

from swarm.apps.crawler.extract.mathml import convert_mathml

#: Matches every element that ``read_formula`` may accept.
_CANDIDATES: Final = (
    ':is(math, mjx-container, script[type^="math/"], [class*=math i], .katex, .arithmatex, .tex, .latex)'
)
#: Stands for a formula of which the page has only glyphs.
_UNREADABLE: Final = r"\text{[formula]}"
_TAGS: Final = frozenset({"math", "mjx-container", "script"})
#: The output of KaTeX, MediaWiki and MathJax 2.
_TYPESET_CLASS: Final = re.compile(r"(?<!\S)(?:katex|mwe-math-element|MathJax(?:_(?:Preview|CHTML|SVG|MathML))?)(?!\S)")
#: An element with one of these is not a formula, whatever its class.
_PROSE: Final = "p, li, h1, h2, h3, h4, h5, h6"
#: Elements that hold source, or an image whose ``alt`` is the source.
_SOURCE_CLASS: Final = re.compile(r"(?<!\S)(?:math|arithmatex|tex|latex)(?!\S)")
_DISPLAYED: Final = (
    'math[display=block], mjx-container[display=true], .katex-display > *, [class*="mwe-math-fallback"][class*=display]'
)
_SOURCE: Final = 'annotation[encoding*="tex" i]:not([encoding^="text/" i])'
#: An ``alttext`` without TeX's syntax may be English, for screen readers.
_SOURCE_ATTRIBUTES: Final = {
    "data-latex": "mjx-math[data-latex]",
    "alt": "img[alt]",
    "alttext": r'math:is([alttext*="\\"], [alttext*="^"], [alttext*="_"])',
}
#: A formula cannot contain its opening delimiter, which keeps the search linear.
_DELIMITED: Final = (
    r"\\\((?P<inline>(?:[^\\]|\\[^()])++)\\\)"
    r"|\\\[(?P<display>(?:[^\\]|\\[^\[\]])++)\\\]"
    r"|\$\$(?P<double>(?:[^\\$]|\\.)++)\$\$"
    r"|(?P<environment>\\begin\{(?P<name>[a-zA-Z]++\*?)\}(?:(?!\\begin\{(?P=name)\}).){1,5000}?\\end\{(?P=name)\})"
)
_WITHOUT_DOLLARS: Final = re.compile(_DELIMITED, re.DOTALL)
#: A dollar sign before a digit starts a price, and does not end a formula.
_WITH_DOLLARS: Final = re.compile(rf"{_DELIMITED}|(?<!\\)\$(?P<single>(?:[^\\$]|\\.)++)\$(?!\d)", re.DOTALL)
_LOADS_TYPESETTER: Final = re.compile(r"<script\b[^<>]*(?i:mathjax|katex)|MathJax(?:\.Hub|\s*=)|renderMathInElement")
#: Both typesetters ignore single dollar signs unless they are configured to read them.
_ENABLES_DOLLARS: Final = re.compile(r"""(?:\[|left["']?\s*:)\s*["']\$["']\s*,""")
_COMMENT: Final = re.compile(r"(\\.)|%.*\n")
_MEDIAWIKI_STYLE: Final = re.compile(r"\{\\(?:display|text)style (.*)\}")


class Formula(NamedTuple):
    #: On one line, without delimiters. It is empty for a copy of a formula whose source follows.
    tex: str
    #: Whether it has a line of its own.
    is_displayed: bool = False


def find_formulas(root: LexborNode) -> list[tuple[LexborNode, Formula]]:
    """Return the outermost formulas inside an element."""
    found = []
    skipped = {root.mem_id}
    for element in root.css(_CANDIDATES):
        if element.mem_id not in skipped and (formula := read_formula(element, element.tag, element.attributes)):
            found.append((element, formula))
            skipped.update(inner.mem_id for inner in element.traverse())
    return found


def map_tex(root: LexborNode) -> dict[int, str]:
    """Return the TeX of the formulas inside an element, by ``mem_id``."""
    return {element.mem_id: formula.tex for element, formula in find_formulas(root)}


def read_formula(element: LexborNode, tag: str | None, attributes: Mapping[str, str | None]) -> Formula | None:
    """Return the formula that an element is, if any. The caller has already read its tag and attributes."""
    classes = attributes.get("class") or ""
    if tag not in _TAGS and not _may_name_formula(classes):
        return None
    if tag == "script":
        return _read_script(element, attributes.get("type") or "")
    if "MathJax_Preview" in classes or _precedes_source(element):
        return Formula("")
    if tag in _TAGS or _is_typeset(element, classes):
        return _read_typeset(element)
    source = (attributes.get("alt") or element.text()).strip()
    if match := _WITH_DOLLARS.fullmatch(source):
        formula = read_delimited(match)
        return formula._replace(is_displayed=formula.is_displayed or "display" in classes)
    return Formula(_clean(source)) if tag == "img" else None


@lru_cache(maxsize=4096)
def _may_name_formula(classes: str) -> bool:
    return bool(_TYPESET_CLASS.search(classes) or _SOURCE_CLASS.search(classes))


def _is_typeset(element: LexborNode, classes: str) -> bool:
    return _TYPESET_CLASS.search(classes) is not None and element.css_first(_PROSE) is None


def _read_script(script: LexborNode, media_type: str) -> Formula | None:
    if not media_type.startswith("math/"):
        return None
    if media_type.startswith("math/mml") and (math := LexborHTMLParser(script.text()).css_first("math")):
        return _read_typeset(math)
    source = re.sub(r"(?:%\s*)?(?:<!\[CDATA\[|\]\]>)", "", script.text())
    return Formula(_clean(source), "mode=display" in media_type)


def _precedes_source(element: LexborNode) -> bool:
    """Return whether an element is the frame that MathJax 2 puts before a script, alone or in a wrapper."""
    following = element.next or (element.parent.next if element.parent else None)
    return following is not None and following.tag == "script" and element.id == f"{following.id}-Frame"


def _read_typeset(element: LexborNode) -> Formula:
    is_displayed = element.css_first(_DISPLAYED) is not None
    if source := element.css_first(_SOURCE):
        return Formula(_clean(source.text()), is_displayed)
    for name, selector in _SOURCE_ATTRIBUTES.items():
        if (holder := element.css_first(selector)) and (tex := holder.attributes[name]):
            return Formula(_clean(tex), is_displayed)
    if math := element.css_first("math"):
        with contextlib.suppress(RecursionError):
            return Formula(convert_mathml(math), is_displayed)
    if math or element.css_first("svg, mjx-math, .vlist, .math, .mjx-math"):
        return Formula(_UNREADABLE, is_displayed)
    return Formula(_clean(element.text()), is_displayed)  # the glyphs are on one line


def _clean(tex: str) -> str:
    line = " ".join(_COMMENT.sub(r"\1", tex).split())
    if match := _MEDIAWIKI_STYLE.fullmatch(line):
        line = match[1].strip()
    return re.sub(r"(?<!\\)\\$", "", line)  # the rest of a final "\ " would escape the closing delimiter


@lru_cache(maxsize=1)  # every row of a page asks
def find_delimiters(page: str) -> re.Pattern[str] | None:
    """Return a pattern for the formulas that a page's scripts would typeset, or None if it has no such script."""
    if not _LOADS_TYPESETTER.search(page):
        return None
    return _WITH_DOLLARS if _ENABLES_DOLLARS.search(page) else _WITHOUT_DOLLARS


def read_delimited(match: re.Match[str]) -> Formula:
    """Return the formula in a match of ``find_delimiters``."""
    kind = match.lastgroup or ""
    return Formula(_clean(match[kind]), kind not in ("inline", "single"))
