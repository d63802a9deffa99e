"""Labels that a browser draws or places, written as text before a page is converted to Markdown."""

from __future__ import annotations

import re
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.nodes import iter_lineage, iter_siblings

_GRAPHICS: Final = ":is(img, svg, i, span, [role=img]):not(svg *, pre *)"
_ICON_CLASS: Final = re.compile(r"emoji|icon|smiley", re.IGNORECASE)
_MAX_ICON_PIXELS: Final = 32
#: An image in a list item with a longer ``alt`` is an illustration.
_MAX_ICON_WORDS: Final = 3
#: The class that chooses a glyph of an icon font, as opposed to its size or style.
_ICON_NAME: Final = re.compile(
    r"(?<!\S)(?:fa|bi|mdi|lucide|(?:glyph|oct)?icon)-(?!(?:solid|regular|light|fw|xs|sm|lg|xl)\b)([a-z][a-z-]*)(?!\S)"
)
_HEADINGS: Final = "h1, h2, h3, h4, h5, h6"
_TABS: Final = "[role=tab], [data-toggle=tab], [data-bs-toggle=tab], input[type=radio] ~ div > label[for]:not(form *)"
_LIST_STYLE: Final = re.compile(r"list-style(?:-type)?\s*:\s*(lower|upper)-(alpha|latin|roman)")
_INTEGER: Final = re.compile(r"\s*([-+]?\d{1,9})", re.ASCII)
_ROMAN: Final = (
    *((1000, "m"), (900, "cm"), (500, "d"), (400, "cd"), (100, "c"), (90, "xc"), (50, "l"), (40, "xl")),
    *((10, "x"), (9, "ix"), (5, "v"), (4, "iv"), (1, "i")),
)
_MAX_ROMAN: Final = 3999


def label_icons(content: LexborNode) -> None:
    """Replace icons with their labels, and remove other images."""
    for image in filter(_repeats_header, content.css("td > img")):
        image.decompose()
    in_empty_cell = _find_in_empty_cells(content)
    # The icon of a link or button names an action, such as "Copy".
    ignored = {graphic.mem_id for graphic in content.css(f"*:is(a, button) {_GRAPHICS}")}
    for graphic in reversed(content.css(_GRAPHICS)):
        is_image = graphic.tag in ("img", "svg")
        label = _read_label(graphic)
        if graphic.mem_id in in_empty_cell:
            label = label or _name_icon(graphic)
        elif label and (graphic.mem_id in ignored or not _is_icon(graphic, label)):
            label = ""
        if label and (is_image or not graphic.text().strip()):
            graphic.replace_with(f" {label} ")
        elif is_image:
            graphic.decompose()


def _find_in_empty_cells(content: LexborNode) -> set[int]:
    cells = (cell for cell in content.css("td, th") if not cell.text().strip())
    return {graphic.mem_id for cell in cells for graphic in cell.css(_GRAPHICS)}


def _repeats_header(image: LexborNode) -> bool:
    """Return whether an image only decorates the header in the next cell, as "[Tip]" does "Tip"."""
    header = next(iter_siblings(image.parent, "next"), None) if image.parent else None
    return header is not None and header.tag == "th" and header.text().strip() == _read_label(image).strip("[]")


def _read_label(graphic: LexborNode) -> str:
    attributes = graphic.attributes
    label = attributes.get("aria-label") or attributes.get("alt") or attributes.get("title") or ""
    if graphic.tag == "svg" and not label:
        label = next((child.text() for child in graphic.iter() if child.tag == "title"), "")
    return label.strip()


def _name_icon(graphic: LexborNode) -> str:
    """Describe an icon without a label, so that its cell does not seem empty."""
    if graphic.parent and _read_label(graphic.parent) and graphic.parent.tag in ("span", "i"):
        return ""
    if match := _ICON_NAME.search(graphic.attributes.get("class") or ""):
        return f"[{match[1]}]"
    return "[icon]" if graphic.tag == "svg" else ""


def _is_icon(graphic: LexborNode, label: str) -> bool:
    """Return whether a graphic stands for a word that the text beside it lacks."""
    attributes = graphic.attributes
    neighbours = (node.text() for node in (graphic.prev, graphic.next) if node)
    if attributes.get("aria-hidden") == "true" or any(text.strip() == label for text in neighbours):
        return False
    if graphic.tag != "img" or _ICON_CLASS.search(attributes.get("class") or ""):
        return True
    if width := _read_integer(graphic, "width"):
        return width <= _MAX_ICON_PIXELS
    is_in_item = graphic.parent is not None and graphic.parent.tag in ("li", "dd", "td")
    return is_in_item and len(label.split()) <= _MAX_ICON_WORDS


def label_tabs(content: LexborNode) -> None:
    """Move the label of each tab to the start of its panel, or else give it a paragraph of its own."""
    for label in content.css("label + label"):  # other labels only need a space
        label.insert_before(" ")
    bars: dict[int, tuple[LexborNode, list[LexborNode]]] = {}
    for tab in content.css(f":is({_TABS}):not(*:is({_HEADINGS}, {_TABS}) *)"):
        bar = tab.parent.parent if tab.parent and tab.parent.tag == "li" else tab.parent
        if bar and tab.text().strip():
            bars.setdefault(bar.mem_id, (bar, []))[1].append(tab)
    by_id = {element.id: element for element in content.css("[id]:not(input, a)")} if bars else {}
    for bar, tabs in bars.values():
        for tab, panel in zip(tabs, _find_panels(bar, tabs, by_id), strict=True):
            if not tab.css_first(f"{_HEADINGS}, p"):  # the header of an accordion is already in place
                _move_label(tab, panel)


def _move_label(tab: LexborNode, panel: LexborNode | None) -> None:
    paragraph = tab.parser.create_node("div")
    for child in tab.iter(include_text=True):
        paragraph.insert_child(child)
    if panel and panel.first_child and all(outer.mem_id != tab.mem_id for outer in iter_lineage(panel)):
        start = panel if panel.tag in ("pre", "code") else panel.first_child
        start.insert_before(paragraph)
        item = tab.parent
        tab.decompose(recursive=False)
        if item and item.tag == "li" and not item.text().strip():
            item.decompose(recursive=False)
    elif tab.tag not in ("li", "a"):
        tab.replace_with(paragraph)


def _find_panels(
    bar: LexborNode, tabs: list[LexborNode], by_id: dict[str | None, LexborNode]
) -> list[LexborNode | None]:
    """Return the panel of each tab: the one that it names, or else the one at its position after the bar."""
    names = ("aria-controls", "data-bs-target", "data-target", "href")
    targets = (next(filter(None, map(tab.attributes.get, names)), "").removeprefix("#") for tab in tabs)
    named = [by_id.get(target) for target in targets]
    if all(named) and len({panel.mem_id for panel in named if panel}) == len(tabs):
        return named
    following = next(iter_siblings(bar, "next"), None)
    panels: list[LexborNode | None] = [child for child in following.iter() if child.tag == "div"] if following else []
    return panels if len(panels) == len(tabs) else [None] * len(tabs)


def number_lists(content: LexborNode) -> None:
    """Write the markers that Markdown cannot count, such as "b." or a countdown, into the items of a bulleted list."""
    for element in reversed(content.css("ol")):
        items = [child for child in element.iter() if child.tag == "li"]
        numbers = _count_items(element, items)
        style = _read_style(element)
        if not numbers:
            continue
        is_regular = style == "1" and numbers == list(range(abs(numbers[0]), numbers[0] + len(numbers)))
        if is_regular and not _is_in_cell(element):
            element.attrs["start"] = str(numbers[0])
            continue
        bulleted = content.parser.create_node("ul")
        for item, number in zip(items, numbers, strict=True):
            _prepend(item, f"{_format_marker(number, style)}. ")
        for child in list(element.iter(include_text=True)):
            bulleted.insert_child(child)
        element.replace_with(bulleted)


def _is_in_cell(element: LexborNode) -> bool:
    return element.parent is not None and element.parent.tag in ("td", "th")


def _count_items(element: LexborNode, items: list[LexborNode]) -> list[int]:
    step = -1 if "reversed" in element.attributes else 1
    number = _read_integer(element, "start", 1 if step == 1 else len(items))
    numbers = []
    for item in items:
        numbers.append(_read_integer(item, "value", number))
        number = numbers[-1] + step
    return numbers


def _read_integer(element: LexborNode, name: str, default: int = 0) -> int:
    match = _INTEGER.match(element.attributes.get(name) or "")
    return int(match[1]) if match else default


def _read_style(element: LexborNode) -> str:
    """Return a list's style as a value of its ``type`` attribute."""
    if match := _LIST_STYLE.search(element.attributes.get("style") or ""):
        letter = "i" if match[2] == "roman" else "a"
        return letter.upper() if match[1] == "upper" else letter
    style = element.attributes.get("type") or ""
    return style if style in ("a", "A", "i", "I") else "1"


def _format_marker(number: int, style: str) -> str:
    if style == "1" or not 0 < number <= _MAX_ROMAN:
        return str(number)
    marker = ""
    if style in "iI":
        for value, numeral in _ROMAN:
            count, number = divmod(number, value)
            marker += numeral * count
    while number:
        number, letter = divmod(number - 1, 26)
        marker = chr(ord("a") + letter) + marker
    return marker.upper() if style.isupper() else marker


def _prepend(item: LexborNode, marker: str) -> None:
    first = next((child for child in item.iter(include_text=True) if child.text().strip()), None)
    if first is None:
        item.insert_child(marker)
    elif first.tag in ("p", "div"):
        _prepend(first, marker)
    else:
        first.insert_before(marker)
