"""Selection of a page's main content, as a part of its own tree.

trafilatura is good at telling an article from its surroundings, but it rewrites what it keeps. So its output is used
only as evidence. On a page that declares itself an article, the content is the element that best covers that text,
without teasers. On other pages trafilatura misses too much, so the content is all of ``main`` where there is one.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final

import attrs
import trafilatura
from selectolax.lexbor import LexborHTMLParser, LexborNode

from swarm.crawler.extract.boilerplate import BOILERPLATE, CODE_LABELS, COMMENTS, MAIN, NEVER_CONTENT, describe
from swarm.crawler.extract.document import is_streamed, place_streamed_content
from swarm.crawler.extract.visible_text import BLOCK, is_hidden

#: Elements whose text is not part of the document. The converter reads TeX from scripts.
_NOT_TEXT: Final = (
    ':is(script:not([type^="math/"]), style, template, iframe, select, textarea, video, audio,'
    f" {CODE_LABELS}):not(body)"
)
_TABLE_PART: Final = re.compile(r"<(?:thead|tbody|tfoot|tr)[\s>]")
_ARTICLE_META: Final = 'meta[property="og:type"][content=article i]'
_ARTICLE_TYPE: Final = re.compile(r'(?:NewsArticle|BlogPosting)"')
_FORUM_TYPE: Final = re.compile(r'(?:DiscussionForumPosting|QAPage)"')
_NOTE: Final = re.compile(r"admonition|callout|caution|danger|important|note|\btip|warning")
_FRAME: Final = "header, footer, [role=banner], [role=contentinfo]"
_SITE_FRAME: Final = f":is({_FRAME}):not(*:is({_FRAME}, {MAIN}, article) *)"
_INSET_NAME: Final = re.compile(r"aside|sidebar")
#: An ``aside`` with more of its text in links lists related pages.
_MAX_INSET_LINK_SHARE: Final = 0.3
_NOT_LETTER: Final = re.compile(r"[\W_]+")
#: Text is compared in pieces of this many letters, so that a dropped word does not disqualify its paragraph.
_PIECE_LETTERS: Final = 24
#: With less text than this, a page is probably an index or a landing page, whatever it declares.
_MIN_ARTICLE_LETTERS: Final = 300
#: What a letter that trafilatura dropped costs a candidate container, where a kept letter earns 1.
_ARTICLE_PENALTY: Final = 1.0
_OTHER_PENALTY: Final = 0.3


@attrs.define
class _Letters:
    """Letter counts of an element, including its descendants."""

    total: int = 0
    #: In paragraphs that trafilatura kept.
    kept: int = 0
    linked: int = 0
    code: int = 0
    #: In tables with a header.
    tabular: int = 0
    #: Whether a ``p`` is among its children.
    has_paragraph: bool = False

    def add(self, other: _Letters) -> None:
        self.total += other.total
        self.kept += other.kept
        self.linked += other.linked
        self.code += other.code
        self.tabular += other.tabular

    def score(self, penalty: float) -> float:
        return self.kept + self.code + self.tabular - penalty * (self.total - self.kept)


def select_content(page: str) -> LexborNode | None:
    """Return the element that holds a page's main content, with boilerplate removed."""
    tree = LexborHTMLParser(page.encode("utf-8", "replace"))
    if is_streamed(page):
        place_streamed_content(tree)
        page = tree.html or ""
    body = tree.body
    if body is None:
        return None
    is_article = bool(tree.css_first(_ARTICLE_META) or _ARTICLE_TYPE.search(page)) and not _FORUM_TYPE.search(page)
    # Where nothing else is marked as content, the "comments" may be the posts of a forum.
    has_posts = not is_article and not body.css_first(f"{MAIN}, article")
    evidence = trafilatura.extract(page, fast=is_article, favor_recall=not is_article, include_comments=has_posts) or ""
    for element in reversed(body.css(NEVER_CONTENT)):
        if not element.css_first(MAIN):  # an unclosed nav swallows the rest of the page
            element.decompose()
    headings = body.css("h1")
    title = " ".join(headings[0].text().split()) if len(headings) == 1 else ""

    counts = _count_letters(body, evidence)
    page_kept = counts[body.mem_id].kept
    is_article = is_article and page_kept >= _MIN_ARTICLE_LETTERS
    _prune(body, lambda element: _is_boilerplate(element, counts, page_kept, is_article=is_article))
    counts = _count_letters(body, evidence)
    content = _find_container(body, counts, is_article=is_article)
    if is_article and not counts[content.mem_id].code:
        _prune(content, lambda element: _is_teaser(element, counts[element.mem_id]))
    if title and not is_article:
        _attach_introduction(body, content, counts)

    if title and content.css_first("h1") is None and content.first_child is not None:
        heading = tree.create_node("h1")  # many sites put it in a banner above the content
        heading.insert_child(title)
        content.first_child.insert_before(heading)
    return content


def parse_selection(fragment: str) -> LexborNode | None:
    """Return a parent of the HTML that a user selected, which keeps its navigation and hidden elements."""
    if _TABLE_PART.match(fragment):
        fragment = f"<table>{fragment}"
    body = LexborHTMLParser(fragment.encode("utf-8", "replace")).body
    for element in reversed(body.css(_NOT_TEXT)) if body else ():
        element.decompose()
    return body


def _attach_introduction(body: LexborNode, content: LexborNode, counts: dict[int, _Letters]) -> None:
    """Add the block before the content if it starts with the title and has prose, like a man page's NAME section."""
    for block in body.css(":is(div, header):has(> h1:first-child):has(p)"):
        letters, following = counts[block.mem_id], block.next
        while following and not following.is_element_node:
            following = following.next
        if following and following.mem_id == content.mem_id and not letters.linked and content.first_child:
            content.first_child.insert_before(block)


def _letters(text: str) -> str:
    return _NOT_LETTER.sub("", text)


def _count_letters(body: LexborNode, evidence: str) -> dict[int, _Letters]:
    """Return the letter counts of each element, by ``mem_id``."""
    elements = []
    blocks: dict[int, int] = {}
    paragraphs: dict[int, list[tuple[int, str]]] = defaultdict(list)
    for node in body.traverse(include_text=True):
        parent = node.parent.mem_id if node.parent else 0
        if node.is_element_node:
            elements.append((node, parent))
            blocks[node.mem_id] = node.mem_id if BLOCK.fullmatch(node.tag or "") else blocks.get(parent, parent)
        elif node.is_text_node and (text := _letters(node.text_content or "")):
            paragraphs[blocks[parent]].append((parent, text))

    lines = {_letters(line) for line in re.split(r"[\n|]", evidence)}
    pieces = set(_cut(_letters(evidence), step=1))
    counts: dict[int, _Letters] = defaultdict(_Letters)
    for runs in paragraphs.values():
        text = "".join(run for _, run in runs)
        hits = [piece in pieces for piece in _cut(text, step=_PIECE_LETTERS)]
        is_kept = text in lines or 2 * sum(hits) > len(hits)
        for parent, run in runs:
            counts[parent].add(_Letters(total=len(run), kept=len(run) * is_kept))

    for element, parent in reversed(elements):
        letters = counts[element.mem_id]
        if element.tag == "a":
            letters.linked = letters.total
        elif element.tag == "pre":
            letters.code = letters.total
        elif element.tag == "table" and element.css_first("thead"):
            letters.tabular = letters.total
        counts[parent].add(letters)
        counts[parent].has_paragraph |= element.tag == "p"
    return counts


def _cut(text: str, *, step: int) -> Iterator[str]:
    return (text[start : start + _PIECE_LETTERS] for start in range(0, len(text) - _PIECE_LETTERS + 1, step))


def _find_container(body: LexborNode, counts: dict[int, _Letters], *, is_article: bool) -> LexborNode:
    page_kept = counts[body.mem_id].kept
    # On a short page trafilatura keeps the site's header and footer too.
    framed = sum(counts[frame.mem_id].kept for frame in body.css(_SITE_FRAME) if not frame.css_first(MAIN))
    is_short = page_kept - framed < _MIN_ARTICLE_LETTERS
    # Of nested candidates, the innermost that is not implausibly small.
    for main in reversed(body.css(MAIN)):
        letters = counts[main.mem_id]
        # Where little else is known, a heading shows that the content is here.
        is_plausible = 2 * letters.total > page_kept or (is_short and main.css_first("h1"))
        if is_plausible and (letters.code or not is_article):
            return main
    if page_kept < _MIN_ARTICLE_LETTERS:
        return body
    penalty = _ARTICLE_PENALTY if is_article else _OTHER_PENALTY
    elements = reversed(body.css("body, main, article, section, div:not(pre *), td:not(pre *)"))
    # An empty element would beat content whose score a long list of links makes negative.
    candidates = (element for element in elements if counts[element.mem_id].score(penalty=0))
    return max(candidates, key=lambda element: counts[element.mem_id].score(penalty))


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


def _is_boilerplate(element: LexborNode, counts: dict[int, _Letters], page_kept: int, *, is_article: bool) -> bool:
    names, letters = describe(element), counts[element.mem_id]
    is_kept = letters.kept > min(letters.total / 2, page_kept / 5)
    if is_article and not is_kept and COMMENTS.search(names):
        return True
    if letters.code or element.tag in ("tr", "td", "th") or "tabpanel" in names:
        return False
    if is_hidden(element):  # unless it is the whole content, waiting for a script to reveal it
        return letters.kept <= 0.75 * page_kept
    if _is_inset(element, counts) or (element.tag == "p" and element.parent and element.parent.tag == "aside"):
        names = _INSET_NAME.sub("", names)
    if is_kept or _NOTE.search(names) or (not is_article and (letters.tabular or element.tag in ("a", "span"))):
        return False
    return BOILERPLATE.search(names) is not None


def _is_inset(element: LexborNode, counts: dict[int, _Letters]) -> bool:
    """Return whether an element is an ``aside`` of prose among the paragraphs of the content."""
    letters = counts[element.mem_id]
    if element.tag != "aside" or element.parent is None or letters.linked > _MAX_INSET_LINK_SHARE * letters.total:
        return False
    return (
        counts[element.parent.mem_id].has_paragraph
        and element.parent.tag != "body"
        and element.css_first("p") is not None
        and element.css_first("form, blockquote") is None
    )


def _is_teaser(element: LexborNode, letters: _Letters) -> bool:
    """Return whether an element in an article is a box of unrelated text, or links that are not a sentence."""
    if element.tag in ("div", "section", "header"):
        return (
            letters.kept < letters.total / 5
            and not element.css_first("table, figcaption, math")
            and not _NOTE.search(f"{describe(element)} {describe(element.parent or element)}")
        )
    if element.tag in ("p", "ul", "ol") and element.parent and element.parent.tag not in ("td", "th", "li"):
        return letters.linked > 0.8 * letters.total and not element.text(deep=False).rstrip().endswith(".")
    return False
