"""What a reader sees of an element: the rules that all extractors share, and a walker that applies them.

Style sheets are not loaded, so an element is judged by its own markup, including conventional class names.

| Element | Rule | Exceptions |
|---|---|---|
| hidden | ``is_hidden``: never read | The element that the user selected; a wrapper of the whole page |
| struck out | ``is_struck``: read if nothing else is | Articles never read it; Markdown marks it |
| text for screen readers | ``is_for_screen_readers``: read if nothing else is | ``text:``, lists and prose keep it |
| footnote mark | ``is_footnote_mark``: not part of a value | ``text:``, lists and prose keep it |
| form control | ``read_control``: its displayed value | A number beside a printed one; lists, products and prose |
| formula | ``read_formula``: its TeX, once | |
| superscript | ``separate_superscripts``: never extends a number | Markdown keeps the tag |
"""

from __future__ import annotations

import html
import html.entities
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from selectolax.lexbor import LexborHTMLParser, LexborNode

from swarm.apps.crawler.extract.document import join_divided_text, may_have_divided_text
from swarm.apps.crawler.extract.formulas import read_formula

#: Elements that start a new line or cell.
BLOCKS: Final = frozenset(
    "address article aside blockquote body br caption center dd details div dl dt fieldset figcaption figure footer"  # noqa: SIM905
    " form h1 h2 h3 h4 h5 h6 header hr legend li main nav ol option p pre section summary table tbody td"
    " tfoot th thead tr ul".split()
)
_NOT_RENDERED: Final = frozenset({"script", "style", "template", "noscript", "iframe", "datalist"})
#: Descriptions inside SVG and MathML.
_METADATA: Final = frozenset({"title", "desc", "metadata", "annotation"})
#: Utility classes of Tailwind, Bootstrap and Bulma, and Wikipedia's sort keys. A desktop's width is assumed.
_HIDING_CLASS: Final = re.compile(
    r"(?<!\S)(?:(?:(?:sm|md|lg):)?!?(?:tw[-:]|is-|u-)?hidden!?|hide|d-(?:(?:sm|md|lg)-)?none|sort-?key)(?!\S)"
)
_DISPLAY: Final = (
    r"(?:(?:inline-)?(?:block|flex|grid|table)|inline|table-(?:row|cell|column|caption|header|footer)(?:-group)?"
    r"|contents|list-item|flow-root|line-clamp-\d+|show|visible|not-hidden|unset|initial|revert)"
)
_WIDTH: Final = r"(?:sm|md|lg|\d?x{1,3}l|medium|large|tablet|laptop|desktop|wide(?:screen)?)(?:-up)?"
#: A class that shows the element again at some width or in some state. Sites name their own widths and prefixes.
_SHOWING_CLASS: Final = re.compile(
    rf"""(?:
        (?<!print):!?(?:[a-z]+-)?{_DISPLAY}\]?                  # md:block, wide:u-flex, md:[display:block]
      | (?<![a-z])(?:d-(?!print)\w+|{_WIDTH})[-_]+{_DISPLAY}    # d-md-block, lg-flex
      | (?<![a-z]){_DISPLAY}(?:@(?!print)[\w-]+|[-_]+{_WIDTH})  # u-block@md, is-flex-desktop
    )!?(?!\S)
    | (?<!\S)(?:visible|show)""",
    re.VERBOSE,
)
_MAY_BE_HIDDEN: Final = (
    f":is({', '.join(sorted(_NOT_RENDERED))}, dialog, [hidden], [style], [class*=hid], [class*=-none], [class*=sort])"
)
STRUCK_TAGS: Final = frozenset({"del", "s", "strike"})
_STRUCK_STYLE: Final = re.compile(r"text-decoration(?:-line)?\s*:[^;]*line-through", re.IGNORECASE)
#: Utility classes of Tailwind and Bootstrap. One with a condition, such as ``hover:line-through``, does not count.
_STRUCK_CLASS: Final = re.compile(r"(?<!\S)!?(?:tw[-:]|text-(?:decoration-)?)?(?:line-|strike-?)through!?(?!\S)")
_MAY_BE_STRUCK: Final = f":is({', '.join(sorted(STRUCK_TAGS))}, [style*=through i], [class*=through])"
_SCREEN_READER_CLASS: Final = re.compile(r"(?<!\S)(?:(?:tw-)?sr-only|visually-?hidden|screen-reader-text)(?!\S)")
_FOOTNOTE_CLASS: Final = re.compile(r"(?<!\S)footnote-?ref(?:erence)?(?!\S)")
_INPUTS_WITHOUT_TEXT: Final = frozenset(
    {"hidden", "password", "checkbox", "radio", "file", "image", "submit", "reset", "button"}
)
#: A walker inserts this noncharacter where a superscript starts, and then calls ``separate_superscripts``.
SUPERSCRIPT: Final = "\ufdd1"
CURRENCY: Final = (
    r"(?:[A-Z]{0,2}\$|[£¥฿円元원\u20a0-\u20c0]|(?<![^\W\d])(?:USD|EUR|GBP|CHF|JPY|CNY|INR|CAD|AUD|NZD|HKD|SGD|SEK|NOK|DKK"
    r"|PLN|CZK|HUF|RON|RUB|UAH|TRY|BRL|MXN|ZAR|KRW|AED|TL|Rs|Rp|RM|Ft|Kč|zł|kr|lei|руб|грн)(?![^\W\d]))"
)
_WHOLE: Final = r"\d{1,3}(?:[.,]\d{3}){1,4}|\d{1,15}"
_RAISED_CENTS: Final = re.compile(
    rf"(?P<before>{CURRENCY}\s?)?(?<![\d.,])(?P<whole>{_WHOLE})"
    rf"{SUPERSCRIPT}(?=\d\d(?!\d))(?(before)|(?=\d\d\s?{SUPERSCRIPT}?{CURRENCY}))"
)
#: ``join_text`` inserts this noncharacter before two digits whose class names them cents.
_CENTS: Final = "\ufdd2"
_NAMED_CENTS: Final = re.compile(rf"(?<![\d.,])(?P<whole>{_WHOLE}){_CENTS}(?=\d\d(?!\d))")
#: ``|`` is a line break here. The quantity after a price is often in a form of its own.
_ENDS_IN_AMOUNT: Final = re.compile(rf"(?:\d|(?:{CURRENCY}\s?\d[\d.,]*+|\d\s?{CURRENCY})[\s|]*+)$")
_STARTS_WITH_AMOUNT: Final = re.compile(rf"\s*{CURRENCY}?\s?\d")
#: How many runs beside a control are examined: enough for a currency, an amount, cents and the gaps between tags.
_AMOUNT_RUNS: Final = 10
_RAISED_DIGITS: Final = re.compile(rf"(?<=\d){SUPERSCRIPT}(?=[-−+]?\d)")
_DIGIT: Final = re.compile(r"\d")
_PLAIN_NUMBER: Final = re.compile(r"[-+]?[\d.,]+")
#: TeX that no script has typeset yet.
_OPENS_FORMULA: Final = re.compile(r"\D*\\[(\[]")
_HIDING_STYLE: Final = re.compile(r"(?<![\w-])(?:display\s*:\s*none|visibility\s*:\s*hidden)", re.IGNORECASE)
_CENTS_CLASS: Final = re.compile(r"(?:(?<![a-zA-Z])c|C)ents?(?![a-z])|(?i:decimal|fraction)")
#: Classes that describe a state or a post's topics, not the element: "has-sidebar", "tag-social", "md:hidden".
MODIFIER_CLASS: Final = re.compile(r"(?<![a-z])(?:has|with|without|no|tag)[-_]\S+|(?<!\S)(?:category-|[^\s:]*:)\S*")
#: Matches an element's tag and its names, in lower case.
FORMER_PRICE_NAME: Final = re.compile(
    r"(?<![a-z])(?:old|was(?!h))|strike|through|crossed|compare.?(?:at|price)|price.{0,3}compare|before|previous"
    r"|original|list.?price|rrp|msrp|uvp|barr"
)
#: Other elements pass on their parent's formatting.
_STYLED_TAGS: Final = STRUCK_TAGS | {"sub", "sup", "svg"}
_STYLE_ATTRIBUTES: Final = frozenset({"class", "style", "role", "aria-hidden"})
#: An end tag, a tag with an attribute, or one that is often left open. ``List<String>`` and ``a<b`` have none.
_MARKUP: Final = re.compile(
    r"</[^\W\d][\w:.-]*\s*>|<[a-zA-Z][\w:.-]*(?:\s[^<>=]*=[^<>]*|\s*/)>|<(?:p|(?i:br|hr|li|div|img|input|wbr))>|<!--"
)
_FIRST_TAG: Final = re.compile(r"<([a-z][a-z0-9-]*)[\s>]")
_TABLE_PARTS: Final = frozenset({"caption", "thead", "tbody", "tfoot", "tr", "td", "th"})
_ENTITY: Final = re.compile(r"&(#[0-9]{1,7};|#[xX][0-9a-fA-F]{1,6};|\w+;)")


class Run(NamedTuple):
    """Text that no tag interrupts, with the formatting of the elements around it."""

    text: str = ""
    is_struck: bool = False
    is_superscript: bool = False
    is_cents: bool = False
    is_footnote: bool = False
    is_aria_hidden: bool = False
    is_for_screen_readers: bool = False
    #: The value of a form control.
    is_control: bool = False
    #: Text in an SVG image.
    is_drawn: bool = False
    is_subscript: bool = False
    #: The text is TeX.
    is_formula: bool = False
    #: A class names it a former price.
    is_former: bool = False


#: The edge of a block element. Compare by identity.
LINE_BREAK: Final = Run("\n")
#: The start of a table cell, in addition to its ``LINE_BREAK``.
_NEW_CELL: Final = Run()


def decode_entities(text: str) -> str:
    """Decode complete character references only, so that ``?a=1&copy=2`` is unchanged."""
    return _ENTITY.sub(
        lambda match: html.unescape(match[0]) if match[1][0] == "#" else html.entities.html5.get(match[1], match[0]),
        text,
    )


def is_hidden(element: LexborNode) -> bool:
    """Return whether an element is invisible."""
    return is_hidden_markup(element.tag, element.attributes)


def is_hidden_markup(tag: str | None, attributes: Mapping[str, str | None]) -> bool:
    """Do the same as ``is_hidden``, for a walker that has already read the tag and the attributes."""
    if tag in _NOT_RENDERED or (tag == "dialog" and "open" not in attributes):
        return True
    if attributes.get("hidden", "until-found") != "until-found":
        return True
    if (style := attributes.get("style")) and _HIDING_STYLE.search(style):
        return True
    classes = attributes.get("class")
    return classes is not None and _has_hiding_class(classes)


@lru_cache(maxsize=4096)
def _has_hiding_class(classes: str) -> bool:
    return _HIDING_CLASS.search(classes) is not None and _SHOWING_CLASS.search(classes) is None


def remove_hidden(root: LexborNode) -> None:
    """Remove the hidden descendants of an element, except a wrapper of the whole page, which a script reveals."""
    for element in root.css(_MAY_BE_HIDDEN):
        if element.mem_id != root.mem_id and is_hidden(element) and element.css_first("h1, main") is None:
            element.decompose(recursive=False)


def is_struck(tag: str | None, attributes: Mapping[str, str | None]) -> bool:
    """Return whether an element draws a line through its content, which is then no longer valid."""
    if tag in STRUCK_TAGS:
        return True
    if (style := attributes.get("style")) and _STRUCK_STYLE.search(style):
        return True
    classes = attributes.get("class") or ""
    return "through" in classes and _STRUCK_CLASS.search(classes) is not None


def list_struck(root: LexborNode) -> list[LexborNode]:
    """Return the struck-out elements in a tree, in document order."""
    return [element for element in root.css(_MAY_BE_STRUCK) if is_struck(element.tag, element.attributes)]


def is_for_screen_readers(attributes: Mapping[str, str | None]) -> bool:
    """Return whether an element is read aloud but not displayed."""
    classes = attributes.get("class") or ""
    return _SCREEN_READER_CLASS.search(classes) is not None and "not-sr-only" not in classes


def is_footnote_mark(element: LexborNode) -> bool:
    """Return whether an element refers to a note, like ``[1]``."""
    attributes = element.attributes
    classes = attributes.get("class") or ""
    if element.tag == "sup" and (
        "reference" in classes
        or element.text().lstrip()[:1] == "["
        or element.css_first('a[href^="#"]') is not None
        or (element.parent is not None and _is_mark_link(element.parent, element))
    ):
        return True
    return attributes.get("role") == "doc-noteref" or _FOOTNOTE_CLASS.search(classes) is not None


def _is_mark_link(link: LexborNode, mark: LexborNode) -> bool:
    return link.tag == "a" and (link.attributes.get("href") or "").startswith("#") and link.text() == mark.text()


def read_control(element: LexborNode) -> str:
    """Return the text that an ``input`` or ``select`` displays. Buttons, check boxes and passwords have none."""
    attributes = element.attributes
    if element.tag == "input":
        return "" if (attributes.get("type") or "").lower() in _INPUTS_WITHOUT_TEXT else attributes.get("value") or ""
    options = element.css("option[selected]")
    if "multiple" not in attributes:
        options = options[-1:] or element.css("option:not([disabled])")[:1]
    return ", ".join(option.attributes.get("label") or option.text().strip() for option in options)


def separate_superscripts(text: str) -> str:
    """Replace each ``SUPERSCRIPT``, giving ``$19.99`` for raised cents and ``10^3`` for other raised digits."""
    if SUPERSCRIPT not in text:
        return text
    return _RAISED_DIGITS.sub("^", _RAISED_CENTS.sub(_add_decimal_mark, text)).replace(SUPERSCRIPT, "")


def _add_decimal_mark(match: re.Match[str]) -> str:
    return match[0][:-1] + ("," if "." in match["whole"] else ".")


def join_text(runs: Iterable[Run]) -> str:
    """Return the text of runs, with whitespace collapsed. Struck-out text is omitted, unless there is no other."""
    pieces = []
    was_raised = False
    runs = _drop_struck(list(runs))
    for index, run in enumerate(runs):
        if run.is_control and _is_beside_amount(runs, index):
            pieces.append(" ")
            continue
        # A class such as "fraction" may also hold the whole amount, so it counts only for two digits.
        if run.is_cents and len(run.text) == len("99"):
            pieces.append(_CENTS)
        elif run.is_superscript and not was_raised:
            pieces.append(SUPERSCRIPT)
        elif run.is_subscript and _would_join_digits(pieces, run.text):
            pieces.append("_")
        pieces.append(run.text)
        was_raised = run.is_superscript
    text = "".join(pieces)
    if _CENTS in text:
        text = _NAMED_CENTS.sub(_add_decimal_mark, text).replace(_CENTS, "")
    return " ".join(separate_superscripts(text).split())


def _drop_struck(runs: list[Run]) -> list[Run]:
    current = [run for run in runs if not run.is_struck]
    return current if has_words(run.text for run in current if not run.is_footnote) else runs


def has_words(texts: Iterable[str]) -> bool:
    """Return whether any text has a letter or a digit. A currency sign alone does not replace a struck-out price."""
    return any(character.isalnum() for text in texts for character in text)


def _would_join_digits(pieces: list[str], text: str) -> bool:
    return bool(pieces) and pieces[-1][-1:].isdecimal() and text[:1].isdecimal()


def _is_beside_amount(runs: list[Run], index: int) -> bool:
    """Return whether a control's number would seem part of a printed one, as a quantity does in ``$5 1``."""
    before, after = (
        "".join("#" if run is _NEW_CELL or run.is_control else "|" if run is LINE_BREAK else run.text for run in side)
        for side in (runs[max(0, index - _AMOUNT_RUNS) : index], runs[index + 1 : index + 1 + _AMOUNT_RUNS])
    )
    return runs[index].text.strip().isdecimal() and bool(
        _ENDS_IN_AMOUNT.search(before.rstrip()) or _STARTS_WITH_AMOUNT.match(after)
    )


def starts_with_expression(runs: Iterable[Run]) -> bool:
    """Return whether the first digit is in a formula that is not just a number, such as the square root of 49."""
    first = next((run for run in runs if _DIGIT.search(run.text)), Run())
    if first.is_formula:
        return _PLAIN_NUMBER.fullmatch(first.text) is None
    return _OPENS_FORMULA.match(first.text) is not None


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


def read_runs(fragment: str) -> Iterator[Run]:
    """Yield the visible text of a string that may be HTML.

    If the fragment is a single element, the user selected it, so it is read even if it is hidden.
    """
    if not _MARKUP.search(fragment):
        yield Run(decode_entities(fragment))
        return
    tag = match[1] if (match := _FIRST_TAG.match(fragment)) else ""
    context = "<table>" if tag in _TABLE_PARTS else "<body>"
    tree = LexborHTMLParser(context + fragment)
    if may_have_divided_text(fragment):
        join_divided_text(tree)
    root = tree.css_first(tag) if tag else None
    if root is None or root.next is not None or tag == "input":
        root = tree.body
    if root is not None:
        yield from iter_runs(root)


def iter_runs(root: LexborNode) -> Iterator[Run]:
    """Yield the visible text inside an element."""
    if formula := read_formula(root, root.tag, root.attributes):
        yield Run(formula.tex, is_formula=True)
        return
    pending: list[tuple[LexborNode | None, Run]] = [(root.first_child, Run())]
    while pending:  # pages nest too deeply for recursion
        node, style = pending.pop()
        if style is LINE_BREAK:
            yield LINE_BREAK
        if node is None:
            continue
        pending.append((node.next, style))
        if node.is_text_node:
            yield Run(node.text_content or "", *style[1:])
        elif node.is_element_node:
            tag, attributes = node.tag or "", node.attributes
            if (runs := _read_replacement(node, tag, attributes, style)) is not None:
                yield from runs
            elif tag not in _METADATA or not node.css_matches("svg *, math *"):
                if tag == "td":
                    yield _NEW_CELL
                if tag in BLOCKS:
                    yield LINE_BREAK
                    pending.append((None, LINE_BREAK))
                pending.append((node.first_child, _inherit(style, node, tag, attributes)))


def _read_replacement(
    element: LexborNode, tag: str, attributes: Mapping[str, str | None], style: Run
) -> list[Run] | None:
    """Return what a reader sees instead of an element's children, or None if the children are shown."""
    if formula := read_formula(element, tag, attributes):
        return [style._replace(text=formula.tex, is_formula=True)]
    if is_hidden_markup(tag, attributes) and element.css_first("main") is None:  # a script reveals the page
        return []
    if tag in ("input", "select"):
        value = read_control(element)
        return [Run(f" {value} ", is_control=True)] if value else []
    return None


def _inherit(style: Run, element: LexborNode, tag: str, attributes: Mapping[str, str | None]) -> Run:
    if tag not in _STYLED_TAGS and _STYLE_ATTRIBUTES.isdisjoint(attributes):
        return style
    return Run(
        is_struck=style.is_struck or is_struck(tag, attributes),
        is_superscript=style.is_superscript or tag == "sup",
        is_cents=style.is_cents or _CENTS_CLASS.search(attributes.get("class") or "") is not None,
        is_footnote=style.is_footnote or is_footnote_mark(element),
        is_aria_hidden=style.is_aria_hidden or attributes.get("aria-hidden") == "true",
        is_for_screen_readers=style.is_for_screen_readers or is_for_screen_readers(attributes),
        is_drawn=style.is_drawn or tag == "svg",
        is_subscript=tag == "sub",
        is_former=style.is_former or _names_former_price(tag, attributes.get("class") or ""),
    )


@lru_cache(maxsize=4096)
def _names_former_price(tag: str, classes: str) -> bool:
    return FORMER_PRICE_NAME.search(f"{tag} {MODIFIER_CLASS.sub('', classes)}".lower()) is not None
