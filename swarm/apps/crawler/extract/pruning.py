"""Removal of what is not content: navigation, and hidden elements that a reader cannot open.

Everything else is kept. An element is judged by its tag, its ARIA attributes and its links. trafilatura drops elements
for words in their class names, so its opinion can save an element, but is never enough to remove one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.boilerplate import CODE_LABELS, DISCLOSURE, MAIN
from swarm.apps.crawler.extract.letter_counts import Counts, Letters
from swarm.apps.crawler.extract.nodes import iter_lineage, iter_siblings
from swarm.apps.crawler.extract.visible_text import BLOCKS, is_hidden

#: Buttons beside code, alone or in a toolbar.
_CODE_BUTTONS: Final = "pre + button, button:has(+ pre), pre + div > button:is(:last-child, :has(+ button))"
#: Elements whose text is not part of the document. The converter reads TeX from scripts.
NOT_TEXT: Final = (
    ':is(script:not([type^="math/"]), style, template, iframe, select, textarea, video, audio,'
    f" {CODE_LABELS}, *:is({_CODE_BUTTONS}):not({DISCLOSURE})):not(body)"
)
NAVIGATION: Final = ":is(nav, dialog, [role=navigation]):not(body, [role=tablist], :has(> [role=tablist]))"
SITE_FRAME: Final = (
    f":is(header, footer, [role=banner], [role=contentinfo]):not(*:is(header, footer, {MAIN}, article, section) *)"
)
_WIDGETS: Final = (
    "search, [role=search], [role=menu], [role=menubar], [role=dialog], [role=alertdialog], [aria-modal=true]"
)
_TARGET_ATTRIBUTES: Final = ("aria-controls", "data-target", "data-bs-target", "href")
_OPENERS: Final = '[aria-controls], [data-target], [data-bs-target], a[href^="#"]'
_PANEL_TITLE: Final = f"{DISCLOSURE}, button, h2, h3, h4, h5, h6, dt"
_TEXT_INPUTS: Final = "input:is(:not([type]), [type=text], [type=email], [type=password])"
_MAX_TITLE_LETTERS: Final = 150
#: A panel that is mostly links is a menu if it has this many.
_MIN_MENU_LINKS: Final = 3
#: A panel with a form and more text than this is not just a login or search box.
_MAX_FORM_LETTERS: Final = 150
#: A teaser has a summary beside its link.
_MIN_TEASER_LINK_SHARE: Final = 0.3
#: Galleries have a copy of each caption for every layout. A shorter text may be repeated on purpose.
_MIN_CAPTION_LETTERS: Final = 60
#: Marks a panel that a reader can open, for the later steps.
_PANEL: Final = "data-swarm-panel"
#: An element with one of these is not a teaser.
STRUCTURED_CONTENT: Final = f"table, math, [{_PANEL}], [role=tabpanel], {DISCLOSURE}"
#: Buttons that neither open a panel, nor are a title, a cell or a whole card.
_PLAIN_BUTTONS: Final = (
    f"button:not({DISCLOSURE}, :has(+ [{_PANEL}]), :has(+ [{_PANEL}]) > *,"
    " *:is(h1, h2, h3, h4, h5, h6, dt, th, td, summary, button) *, :has(h2, h3, h4, h5, h6, p))"
)


def prune_page(body: LexborNode, counts: Counts) -> None:
    """Remove the site's header and footer, menus, sidebars of links and unreachable hidden elements."""
    page = counts[body.mem_id]
    unwanted = {element.mem_id for element in body.css(_WIDGETS)}
    unwanted.update(frame.mem_id for frame in body.css(SITE_FRAME) if _frames_page(frame, counts, page))
    unwanted.update(box.mem_id for box in body.css("aside, [role=complementary]") if counts[box.mem_id].is_mostly_links)
    targets = {
        target
        for opener in body.css(_OPENERS)
        for name in _TARGET_ATTRIBUTES
        for target in (opener.attrs.get(name) or "").replace("#", " ").split()
    }

    def is_unwanted(element: LexborNode) -> bool:
        letters = counts[element.mem_id]
        if not is_hidden(element) or letters.kept > 0.75 * page.kept:  # a script reveals the whole content
            return element.mem_id in unwanted and 2 * letters.kept <= page.kept
        element.attrs[_PANEL] = ""
        return element.mem_id in unwanted or not _is_hidden_content(element, counts, targets)

    _prune(body, is_unwanted)
    _prune_buttons(body)


def _prune_buttons(body: LexborNode) -> None:
    """Remove the buttons that name an action. A series of different ones is a set of tabs, questions or choices."""
    series = defaultdict(list)
    for button in body.css(_PLAIN_BUTTONS):
        if button.parent and not button.parent.text(deep=False).strip():
            series[button.attributes.get("class")].append(button)
    for buttons in series.values():
        if len({button.text(strip=True) for button in buttons}) == 1:
            for button in buttons:
                button.decompose()


def prune_teasers(article: LexborNode, counts: Counts) -> None:
    """Remove the links to other pages, sign-up forms and repeated captions that interrupt an article."""
    _prune(article, lambda element: _is_teaser(element, counts[element.mem_id]))
    seen = set()
    for block in article.css(":is(p, div, figcaption):not(table *, :has(p, div, figcaption))"):
        letters = counts[block.mem_id]
        if letters.is_dropped and letters.total >= _MIN_CAPTION_LETTERS:
            text = " ".join(block.text().split())
            if text in seen:
                block.decompose()
            seen.add(text)


def _prune(root: LexborNode, is_unwanted: Callable[[LexborNode], bool]) -> None:
    """Remove unwanted descendants. Code is left whole."""
    pending = list(root.iter())
    while pending:
        element = pending.pop()
        if not element.is_element_node or element.tag in ("pre", "code"):
            continue
        if is_unwanted(element) and not element.css_first(MAIN):
            element.decompose()
        else:
            pending += element.iter()


def _frames_page(frame: LexborNode, counts: Counts, page: Letters) -> bool:
    """Return whether a header or footer belongs to the site, and not to a card or to the page's title."""
    letters = counts[frame.mem_id]
    if frame.css_first("h1") and not letters.is_mostly_links:
        return False
    totals = (counts[ancestor.mem_id].total for ancestor in iter_lineage(frame))
    return 2 * next((total for total in totals if total != letters.total), 0) > page.total


def _is_hidden_content(element: LexborNode, counts: Counts, targets: set[str]) -> bool:
    """Return whether a hidden element is code, a formula, part of a table, or a panel that a reader can open."""
    letters = counts[element.mem_id]
    attributes = element.attributes
    if letters.code or element.tag in ("tr", "td", "th") or attributes.get("role") == "tabpanel":
        return True
    if element.css_first('math, script[type^="math/"]'):
        return True
    is_menu = letters.is_mostly_links and len(element.css("a")) >= _MIN_MENU_LINKS
    is_form = letters.total <= _MAX_FORM_LETTERS and element.css_first("form input") is not None
    if is_menu or is_form:
        return False
    if element.id in targets or element.css_first(_TEXT_INPUTS):  # a sign-up box is not a panel just by its position
        return element.id in targets
    return "aria-labelledby" in attributes or _follows_title_or_panel(element, counts)


def _follows_title_or_panel(element: LexborNode, counts: Counts) -> bool:
    """Recognise the panels of accordions and tabs that have no ARIA attributes."""
    previous = next(iter_siblings(element, "prev"), None)
    if previous is None or element.tag not in BLOCKS:
        return False
    classes = set((element.attributes.get("class") or "").split())
    if classes and classes <= set((previous.attributes.get("class") or "").split()):  # the previous one is "active"
        return True
    if counts[previous.mem_id].total > _MAX_TITLE_LETTERS:
        return False
    return previous.css_first(_PANEL_TITLE) is not None or previous.text().rstrip().endswith(("?", "？", "؟"))


def _is_teaser(element: LexborNode, letters: Letters) -> bool:
    if element.tag in ("div", "section", "header", "footer", "aside", "form"):
        is_teaser = letters.is_dropped and (
            letters.linked >= _MIN_TEASER_LINK_SHARE * letters.total or element.css_first("form input") is not None
        )
    elif element.tag in ("p", "ul", "ol") and element.parent and element.parent.tag not in ("td", "th", "li"):
        is_teaser = letters.linked > 0.8 * letters.total and not element.text(deep=False).rstrip().endswith(".")
    else:
        return False
    return is_teaser and not element.css_first(f"{STRUCTURED_CONTENT}, figcaption")
