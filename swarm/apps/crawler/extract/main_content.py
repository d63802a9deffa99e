"""Selection of a page's main content, as a part of its own tree.

This module finds the content's boundary, and ``pruning`` decides what is removed inside it. trafilatura is good at
telling an article from its surroundings, but it rewrites what it keeps. So its output is used only as evidence. In an
article, the content is the element that best covers that text. On other pages trafilatura misses too much, so the
content is all of ``main``, or else as much of the page as is not links.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final

import trafilatura
from selectolax.lexbor import LexborHTMLParser, LexborNode

from swarm.apps.crawler.extract.boilerplate import MAIN
from swarm.apps.crawler.extract.document import assemble_document
from swarm.apps.crawler.extract.letter_counts import Counts, Evidence, Letters, count_letters
from swarm.apps.crawler.extract.nodes import iter_lineage, iter_siblings
from swarm.apps.crawler.extract.pruning import (
    NAVIGATION,
    NOT_TEXT,
    SITE_FRAME,
    STRUCTURED_CONTENT,
    prune_page,
    prune_teasers,
)
from swarm.apps.crawler.extract.visible_text import read_text

_TABLE_PART: Final = re.compile(r"<(?:thead|tbody|tfoot|tr)[\s>]")
_ARTICLE_META: Final = 'meta[property="og:type"][content=article i]'
_ARTICLE_TYPE: Final = re.compile(r'(?:NewsArticle|BlogPosting)"')
_FORUM_TYPE: Final = re.compile(r'(?:DiscussionForumPosting|QAPage)"')
_ARTICLE_BODY: Final = "[itemprop~=articleBody]"
#: Many sites give every page the Open Graph type of an article. A real one has a date or running text.
_ARTICLE_SIGNS: Final = (
    f'meta[property="article:published_time"], [itemprop=datePublished], time, {_ARTICLE_BODY}, p + p + p + p'
)
_HEADINGS: Final = "h1, h2, h3, h4"
#: The parts of bylines, galleries and sharing tools, which surround the text of an article.
_ARTICLE_FRAME: Final = "a, button, input, time, img"
_WRAPPERS: Final = "main, article, section, div, header"
#: With less text than this, a page is probably an index or a landing page, whatever it declares.
_MIN_ARTICLE_LETTERS: Final = 300
#: What a letter that trafilatura dropped adds to a candidate container, where a kept letter adds 1.
_DROPPED_IN_ARTICLE: Final = -1.25
_DROPPED_TEXT: Final = 0.15
_DROPPED_LINK: Final = -0.5


def select_content(page: str) -> LexborNode | None:
    """Return the element that holds a page's main content, with navigation removed."""
    tree = LexborHTMLParser(page.encode("utf-8", "replace"))
    if assemble_document(tree, page):
        page = tree.html or ""
    body = tree.body
    if body is None:
        return None
    is_article = _is_article(tree, page) and not _continues_after_main(body)
    evidence = _read_evidence(page, body, is_article=is_article)
    for element in reversed(body.css(f":is({NOT_TEXT}, {NAVIGATION})")):
        if not element.css_first(MAIN):  # an unclosed nav swallows the rest of the page
            element.decompose()
    title = _read_title(body)
    prune_page(body, count_letters(body, evidence))

    counts = count_letters(body, evidence)
    content = _find_article(body, counts) if is_article else None
    if content is None:
        content = _find_page_content(body, counts)
        if title:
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
    tree = LexborHTMLParser(fragment.encode("utf-8", "replace"))
    assemble_document(tree, fragment)
    body = tree.body
    for element in reversed(body.css(NOT_TEXT)) if body else ():
        element.decompose()
    return body


def _is_article(tree: LexborHTMLParser, page: str) -> bool:
    if _FORUM_TYPE.search(page):
        return False
    if tree.css_first(_ARTICLE_META) and ('Article"' in page or tree.css_first(_ARTICLE_SIGNS)):
        return True
    return _ARTICLE_TYPE.search(page) is not None


def _continues_after_main(body: LexborNode) -> bool:
    """Return whether the sections after ``main`` outweigh it. The rules for articles would keep only one of the two."""
    if not (mains := body.css(MAIN)):
        return False
    blocks = (block for parent in iter_lineage(mains[-1]) for block in iter_siblings(parent, "next"))
    paragraphs = (paragraph for block in blocks for paragraph in block.css("section p:not(footer *, aside *)"))
    return _count_characters(paragraphs) > _count_characters(mains)


def _count_characters(elements: Iterable[LexborNode]) -> int:
    return sum(len(element.text(strip=True)) for element in elements)


def _read_evidence(page: str, body: LexborNode, *, is_article: bool) -> Evidence:
    # Where nothing else is marked as content, the "comments" may be the posts of a forum.
    has_posts = not is_article and not body.css_first(f"{MAIN}, article")
    text = trafilatura.extract(page, fast=is_article, favor_recall=not is_article, include_comments=has_posts)
    return Evidence(text or "")


def _find_article(body: LexborNode, counts: Counts) -> LexborNode | None:
    """Return the text of an article, or None if the page should be read like any other."""
    page_kept = counts[body.mem_id].kept
    if page_kept < _MIN_ARTICLE_LETTERS:
        entries = body.css("article:has(h1)")
        return entries[0] if len(entries) == 1 and 2 * counts[entries[0].mem_id].kept > page_kept else None
    if (main := _find_main(body, counts)) and counts[main.mem_id].code:
        return main
    declared = body.css(_ARTICLE_BODY)
    is_declared = len(declared) == 1 and counts[declared[0].mem_id].kept > 0.7 * page_kept
    article = _choose_container(declared[0] if is_declared else body, counts, _score_article)
    if archive := _find_archive(article, body, counts):
        return archive
    if 3 * counts[article.mem_id].kept < page_kept:  # the text is scattered, as on a landing page
        return None
    if not counts[article.mem_id].code:
        prune_teasers(article, counts)
    _trim_edges(article, counts)
    return article


def _find_page_content(body: LexborNode, counts: Counts) -> LexborNode:
    if main := _find_main(body, counts):
        return main
    if counts[body.mem_id].kept < _MIN_ARTICLE_LETTERS:
        return body
    # Choose twice, because a long menu at the page's edge outweighs the sections beside it.
    _trim_edges(body, counts, core=_choose_container(body, counts, _score_page))
    content = _choose_container(body, counts, _score_page)
    return _find_archive(content, body, counts) or _find_titled_section(content) or content


def _find_titled_section(content: LexborNode) -> LexborNode | None:
    """Return the element around the content that starts with the page's title, such as a chapter and its contents."""
    title = content.parser.css_first("head > title")
    words = title.text().split() if title else []
    for section in iter_lineage(content):
        if section.tag == "body" or not words:
            break
        heading = section.css_first(_HEADINGS)
        if heading and heading.text().split() == words and section.text().lstrip().startswith(heading.text().strip()):
            return section
    return None


def _find_main(body: LexborNode, counts: Counts) -> LexborNode | None:
    """Return the innermost ``main`` element that is not implausibly small."""
    page_kept = counts[body.mem_id].kept
    # On a short page trafilatura keeps the site's header and footer too.
    framed = sum(counts[frame.mem_id].kept for frame in body.css(SITE_FRAME) if not frame.css_first(MAIN))
    is_short = page_kept - framed < _MIN_ARTICLE_LETTERS
    for main in reversed(body.css(MAIN)):
        # Where little else is known, a heading shows that the content is here.
        if 2 * counts[main.mem_id].total > page_kept or (is_short and main.css_first("h1")):
            return main
    return None


def _choose_container(root: LexborNode, counts: Counts, score: Callable[[Letters], float]) -> LexborNode:
    """Return the innermost element with the best score."""
    elements = reversed(root.css("main, article, section, div:not(pre *), td:not(pre *)"))
    # An empty element would beat content whose score a long list of links makes negative.
    candidates = [element for element in elements if _count_evident(counts[element.mem_id])]
    return max([*candidates, root], key=lambda element: score(counts[element.mem_id]))


def _count_evident(letters: Letters) -> int:
    return letters.kept + letters.code + letters.tabular


def _score_article(letters: Letters) -> float:
    return _count_evident(letters) + _DROPPED_IN_ARTICLE * (letters.total - letters.kept)


def _score_page(letters: Letters) -> float:
    dropped_text = letters.total - letters.kept - letters.dropped_links
    return _count_evident(letters) + _DROPPED_TEXT * dropped_text + _DROPPED_LINK * letters.dropped_links


def _find_archive(content: LexborNode, body: LexborNode, counts: Counts) -> LexborNode | None:
    """Return the element around several whole articles, if the content is one of them. trafilatura keeps only one."""
    articles = [ancestor for ancestor in iter_lineage(content) if ancestor.tag == "article"]
    if not articles:
        return None
    peers = [entry for entry in body.css("article:not(article *)") if _is_peer(entry, articles[-1], counts)]
    if len(peers) < 2:
        return None
    around_first = {ancestor.mem_id for ancestor in iter_lineage(peers[0])}
    return next(ancestor for ancestor in iter_lineage(peers[-1]) if ancestor.mem_id in around_first)


def _is_peer(entry: LexborNode, article: LexborNode, counts: Counts) -> bool:
    """Return whether two articles have the same rank. Teasers and comments are shorter, or have lesser headings."""
    letters = counts[entry.mem_id]
    if letters.is_mostly_links or 4 * letters.total < counts[article.mem_id].total:
        return False
    heading = article.css_first(_HEADINGS)
    entry_heading = entry.css_first(_HEADINGS)
    return heading is not None and entry_heading is not None and heading.tag == entry_heading.tag


def _trim_edges(content: LexborNode, counts: Counts, *, core: LexborNode | None = None) -> None:
    """Move the boundary past the elements that precede or follow the content in the same container.

    A page that is not an article has a ``core``, which stays whole. Only the elements around it are entered.
    """
    wrappers = iter_lineage(core.parent) if core else content.css(_WRAPPERS)
    entered = {wrapper.mem_id for wrapper in wrappers if not wrapper.text(deep=False).strip()}
    max_kept = counts[content.mem_id].kept / 10
    for direction in (-1, 1):
        pending = list(content.iter())[::direction]
        while pending:
            element = pending.pop()
            letters = counts[element.mem_id]
            if not letters.total or element.tag == "h1":
                continue
            if letters.kept <= max_kept and _is_outside(element, letters, is_article=core is None):
                for ancestor in iter_lineage(element.parent):
                    counts[ancestor.mem_id].add(letters, sign=-1)
                element.decompose()
            elif element.mem_id in entered:
                pending += list(element.iter())[::direction]
            else:
                break


def _is_outside(element: LexborNode, letters: Letters, *, is_article: bool) -> bool:
    if not letters.is_dropped or letters.code or element.css_first(f"h1, {STRUCTURED_CONTENT}"):
        return False
    return letters.is_mostly_links or (is_article and element.css_first(_ARTICLE_FRAME) is not None)


def _read_title(body: LexborNode) -> str:
    """Return the text of the page's only ``h1``, or of the only one in its content. Another may name the site."""
    for css in ("h1", f"*:is({MAIN}, article) h1"):
        if len(headings := body.css(css)) == 1:
            return read_text(headings[0], with_labels=True)
    return ""


def _attach_introduction(body: LexborNode, content: LexborNode, counts: Counts) -> None:
    """Add the block before the content if it starts with the title and has prose, like a man page's NAME section."""
    if content.css_first("h1"):
        return
    for block in body.css(":is(div, header):has(> h1:first-child):has(p)"):
        letters = counts[block.mem_id]
        following = next(iter_siblings(block, "next"), None)
        if following and following.mem_id == content.mem_id and not letters.linked and content.first_child:
            content.first_child.insert_before(block)
