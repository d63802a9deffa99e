"""Articles: blog posts, news and guides."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cached_property
from itertools import dropwhile, pairwise
from typing import Final
from urllib.parse import SplitResult, unquote, urljoin, urlsplit

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.auto.article_date import ArticleDates
from swarm.apps.crawler.extract.auto.body.layout import Layout
from swarm.apps.crawler.extract.auto.byline import MAX_LINE_CHARS, Byline, clean_name
from swarm.apps.crawler.extract.auto.dates import find_dates
from swarm.apps.crawler.extract.auto.markup import Item, get_text, get_values, read_meta, read_microdata, read_text
from swarm.apps.crawler.extract.auto.outline import Outline
from swarm.apps.crawler.extract.auto.page_types import AutoRow
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData

_ARTICLE_TYPES: Final = (
    *("NewsArticle", "BlogPosting", "Article", "ReportageNewsArticle", "AnalysisNewsArticle", "OpinionNewsArticle"),
    *("ReviewNewsArticle", "LiveBlogPosting", "ScholarlyArticle", "TechArticle", "Report"),
)
_ARCHIVE_TYPES: Final = ("CollectionPage", "SearchResultsPage", "ProfilePage")
_FORUM_TYPES: Final = ("DiscussionForumPosting", "QAPage")
_ARCHIVE_BODY: Final = "body:is(.archive, .search-results, .error404, .home.blog, .tag-template, .author-template)"
_POST_CLASSES: Final = "body:is(.single, .single-post, .post-template), :is(.hentry, .h-entry):not(.type-page)"
_BODY_MARKUP: Final = "[itemprop~=articleBody], .entry-content, .e-content, .post-content, .wp-block-post-content"
_CART: Final = "form[action*=cart], [class*=add-to-cart i], [class*=addtocart i]"

_AUTHOR_META: Final = ("author", "article:author", "dc.creator", "dcterms.creator", "parsely-author")
_TITLE_SEPARATOR: Final = re.compile(r"\s+[-|–—·•»:]{1,2}\s+")

_HOME_PATH: Final = re.compile(r"/?(?:index\d*\.\w+)?")
_ARCHIVE_PATH: Final = re.compile(
    r"/(?:(?:categor(?:y|ies)|tags?|authors?|label)(?:/[^/]+)?|page/\d+|search|archives?|blog|news|posts|articles"
    r"|(?:19|20)\d\d(?:/\d\d?){0,2})(?:/|/index\.html|\.html)?$"
)
#: Without rewritten URLs, posts share the path of the home page.
_POST_QUERY: Final = re.compile(r"(?:^|&)(?:p|post|article|title|(?!\w*clid)\w*id)=")
_POST_PATH: Final = re.compile(r"/(?:blogs?|news|articles?|posts?|p|stor(?:y|ies)|(?:19|20)\d\d)/.*[^\W\d]")
_OTHER_URL: Final = re.compile(
    r"[/.](?:docs?|documentation|reference|manual|api|wiki|forums?|community|discuss\w*|t|threads?|questions"
    r"|viewtopic|showthread|products?|collections?|services?|solutions?)[/.]"
)

#: Evidence for and against an article, chosen on the benchmark's tune split.
WEIGHTS: Final = {
    "template": 8,  # enough for a short text without a date
    "article_item": 3,
    "open_graph_article": 2,
    "post_class": 2,
    "post_url": 3,
    "long_slug": 2,
    "long_title": 2,
    "visible_date": 2,
    "dated_entry": 3,
    "author": 1,
    "long_text": 1,
    "long_paragraphs": 2,
    "text_dominates": 2,
    "running_text": 4,
    "archive_url": -10,
    "other_url": -5,
    "product": -5,
    "many_dates": -2,
    "shop": -2,
    "teasers": -2,
    "undated": -1,
    "short_and_undated": -2,
    "no_headline": -2,
}
MIN_SCORE: Final = 5
LONG_TEXT_CHARS: Final = 4000
SHORT_TEXT_CHARS: Final = 1500
LONG_PARAGRAPH_CHARS: Final = 200
SENTENCE_CHARS: Final = 80
MIN_RUNNING_CHARS: Final = 400
#: Running text starts within this many paragraphs of the headline, and has this share of the characters up to its end.
MAX_LEAD_IN: Final = 15
MIN_RUNNING_SHARE: Final = 0.9
#: A list has at least this many headings that link to other pages, or this share of its text in links.
MIN_TEASERS: Final = 3
MIN_TEASER_LINK_SHARE: Final = 0.35
#: What a heading's level adds to its similarity with the page's title. An ``h1`` qualifies without any.
_HEADLINE_BONUS: Final = {"h1": 0.6, "h2": 0.05}
MIN_HEADLINE_SCORE: Final = 0.5


def find_articles(
    page: HtmlPage, data: PageData, *, has_template: bool = False, is_text: Callable[[LexborNode], bool] | None = None
) -> list[AutoRow]:
    """Return the page's title, author, date and text, or no row if it is not a single article.

    ``has_template`` is true if the page is built like the site's articles. ``is_text`` then tells whether a paragraph
    is in the place where they have their text.
    """
    if _is_other_type(page, data):
        return []
    article = _Article(page, data, is_text)
    if not article.text or article.is_teaser():
        return []
    signals = article.list_signals() | {"template": has_template}
    score = sum(WEIGHTS[name] for name, is_present in signals.items() if is_present)
    return [article.to_row()] if score >= MIN_SCORE else []


def read_layout(page: HtmlPage, data: PageData) -> Layout:
    """Return what the model sees when it chooses a page's text, in order to train it."""
    article = _Article(page, data)
    return article.outline.build_layout(article.headline_index)


def _is_other_type(page: HtmlPage, data: PageData) -> bool:
    """Return whether the page is evidently a home page, an archive or a forum thread."""
    types = [name for item in data.jsonld for name in get_values(item, "@type")]
    url = urlsplit(data.url)
    language = re.escape((page.elements("html")[0].attributes.get("lang") or "")[:2])
    path = re.sub(rf"(?i)^/{language}(?:[-_][a-z][a-z])?(?=/|$)", "", url.path)  # a translation's home page is /de/
    return bool(
        _is_home(url._replace(path=path))
        or page.elements(_ARCHIVE_BODY)
        or any(name in types for name in _ARCHIVE_TYPES + _FORUM_TYPES)
        or read_microdata(page, *_FORUM_TYPES)
    )


class _Article:
    """A page, read as if it were an article."""

    def __init__(self, page: HtmlPage, data: PageData, is_text: Callable[[LexborNode], bool] | None = None) -> None:
        self._page = page
        self._data = data
        self._url = urlsplit(data.url)
        self._meta = read_meta(page)
        root = page.elements("html")[0]
        self.outline = Outline(root)
        self._headline = self._find_headline()
        span = self.outline.locate(self._headline) if self._headline else None
        self.headline_index = span[-1] if span else -1
        indexes, self._is_text_clear = self.outline.select_body(self.headline_index)
        if len(indexes) > 1 and self.outline.paragraphs[indexes[0]].text == self._title:  # the end of a breadcrumb
            del indexes[0]
        if is_text is not None and (usual := self._find_missed_text(indexes, is_text)):
            indexes = usual
            self._is_text_clear = False
        self._indexes = indexes
        self._start = span[-1] if span else min(indexes, default=0)
        self._end = max(indexes, default=self._start)
        self._byline = Byline(self.outline, root, self._start, self._end, start=min(indexes, default=0))
        self._dates = ArticleDates(page, data, self._items, self._meta, self._byline)
        self._date = self._dates.choose()
        self._paragraphs = [self.outline.paragraphs[index].text for index in dropwhile(self._byline.is_byline, indexes)]
        self.text = "\n\n".join(self._paragraphs)

    def _find_missed_text(self, chosen: list[int], is_text: Callable[[LexborNode], bool]) -> list[int]:
        """Return the paragraphs in the usual place, if the chosen ones are all outside their container.

        A text of a few words looks less like one than a sidebar does.
        """
        elements = [paragraph.element for paragraph in self.outline.paragraphs]
        usual = [index for index, element in enumerate(elements) if is_text(element)]
        container = elements[usual[0]].parent if usual else None
        if container is None or not set(chosen).isdisjoint(self.outline.locate(container) or ()):
            return []
        return usual

    def to_row(self) -> AutoRow:
        values = {"title": self._title or None, "author": self._author, "date": self._date, "text": self.text}
        is_confirmed = {
            "title": any(_words(self._title) <= _words(title) for title in self._declared_titles),
            "author": self._author == self._declared_author,
            "date": self._date == self._dates.declared,
            "text": self._is_text_clear and not any(map(_is_paywalled, self._items + self._data.jsonld)),
        }
        guessed = tuple(name for name in values if values[name] and not is_confirmed[name])
        longest = max((self.outline.paragraphs[index] for index in self._indexes), key=lambda one: len(one.text))
        return AutoRow(values, guessed=guessed, sources={"text": longest.element})

    def is_teaser(self) -> bool:
        """Return whether the headline links to another page of the site, as in an archive that shows a whole post."""
        return self._headline is not None and self._links_to_other_page(self._headline)

    def _links_to_other_page(self, heading: LexborNode) -> bool:
        link = self._find_link(heading)
        if link is None or link.hostname != self._url.hostname:
            return False
        paths = {re.sub(r"/(?:index\.\w+)?$|\.html$", "", unquote(url.path)) for url in (link, self._url)}
        return len(paths) > 1 or link.query not in self._url.query

    def list_signals(self) -> dict[str, bool]:
        path = f"/{self._url.fragment.lstrip('!/')}" if _HOME_PATH.fullmatch(self._url.path) else self._url.path
        open_graph_type = self._meta.get("og:type", "").lower()
        following = [paragraph.text for paragraph in self.outline.paragraphs[self._start + 1 :]]
        lines = [text for text in following[: self._end - self._start] if len(text) <= MAX_LINE_CHARS]
        long_chars = sum(len(text) for text in self._paragraphs if len(text) > LONG_PARAGRAPH_CHARS)
        entries = (self.outline.locate(element) or () for element in self._page.elements("article"))
        bodies = (self.outline.locate(element) or () for element in self._page.elements(_BODY_MARKUP))
        is_entry = any(self._start in span and self._end in span for span in entries) or any(
            self._end in span for span in bodies
        )
        is_product = "product" in open_graph_type or any(
            get_text(item, "@type") in ("Product", "ProductGroup") for item in self._data.jsonld
        )
        is_shop = bool(self._page.elements(_CART)) or len(self._page.elements("[class*=price i]")) >= 6
        is_archive = bool(_ARCHIVE_PATH.search(path)) and not _POST_QUERY.search(self._url.query)
        is_other_url = bool(_OTHER_URL.search(f"/{self._url.hostname}{path}"))
        has_teasers = self._has_teasers()
        # Products, categories and manuals have running text too.
        may_be_other = is_product or is_shop or is_archive or is_other_url or has_teasers
        return {
            "article_item": bool(self._items),
            "open_graph_article": open_graph_type == "article",
            "post_class": bool(self._page.elements(_POST_CLASSES)),
            "post_url": bool(_POST_PATH.search(path)),
            "long_slug": len(re.split(r"[-_]", path.rstrip("/").rpartition("/")[2])) >= 4,
            "long_title": len(self._title.split()) >= 6,
            "dated_entry": is_entry and any(not printed.is_update for printed in self._dates.printed),
            "author": bool(self._author),
            "long_text": len(self.text) > LONG_TEXT_CHARS,
            "long_paragraphs": 2 * long_chars > len(self.text),
            "text_dominates": 2 * len(self.text) > sum(map(len, following)),
            "running_text": not may_be_other and self._is_running_text(),
            "archive_url": is_archive,
            "other_url": is_other_url,
            "product": is_product,
            "many_dates": sum(any(find_dates(text)) for text in lines) >= 4,
            "shop": is_shop,
            "teasers": has_teasers and not self._items,
            "no_headline": self._headline is None,
            **self._list_date_signals(),
        }

    def _list_date_signals(self) -> dict[str, bool]:
        states_age = self._byline.states_age()
        is_undated = not (self._date or states_age)
        return {
            "visible_date": bool(self._dates.printed) or states_age,
            "undated": is_undated,
            "short_and_undated": is_undated and len(self.text) < SHORT_TEXT_CHARS,
        }

    def _is_running_text(self) -> bool:
        """Return whether prose follows the headline with few interruptions, unlike the separate boxes of a list."""
        body = [self.outline.paragraphs[index] for index in self._indexes]
        passage = self.outline.paragraphs[self._start + 1 : self._end + 1]
        return (
            len(self.text) >= MIN_RUNNING_CHARS
            and self._indexes[0] - self._start < MAX_LEAD_IN
            and sum(len(line.text) for line in body) > MIN_RUNNING_SHARE * sum(len(line.text) for line in passage)
            and any(
                min(len(first.text), len(second.text)) > SENTENCE_CHARS and _are_siblings(first.element, second.element)
                for first, second in pairwise(body)
            )
        )

    def _has_teasers(self) -> bool:
        """Return whether links to other pages structure the text."""
        passage = self.outline.paragraphs[self._start + 1 : self._end + 1]
        headings = {line.element.mem_id: line.element for line in passage if line.is_heading}
        link_share = sum(line.link_chars for line in passage) / max(sum(len(line.text) for line in passage), 1)
        return (
            link_share > MIN_TEASER_LINK_SHARE or sum(map(self._links_to_other_page, headings.values())) >= MIN_TEASERS
        )

    @cached_property
    def _title(self) -> str:
        if self._headline is not None:
            return self._remove_kicker(self._headline)
        titles = map(_strip_site_name, self._declared_titles)
        return next((title for title in titles if title != self._meta.get("og:site_name")), "")

    def _remove_kicker(self, heading: LexborNode) -> str:
        """Return a heading's text, without the elements that precede a declared title in it."""
        text = self.outline.read_text(heading)
        pieces = (node.text_content or "" for node in heading.traverse(include_text=True) if node.is_text_node)
        endings = [text]
        for piece in filter(None, (" ".join(piece.split()) for piece in pieces)):
            if endings[-1].startswith(piece):
                endings.append(endings[-1].removeprefix(piece).lstrip(" :"))
        titles = (form for title in self._declared_titles for form in (title, _strip_site_name(title)))
        return next(
            (ending for title in titles for ending in endings if ending and _words(ending) == _words(title)), text
        )

    @cached_property
    def _head_titles(self) -> list[str]:
        elements = self._page.elements("title:not(svg *)")[:1]
        return list(filter(None, [self._meta.get("og:title"), *map(read_text, elements)]))

    @cached_property
    def _declared_titles(self) -> list[str]:
        return list(filter(None, [*(get_text(item, "headline") for item in self._items[:1]), *self._head_titles]))

    @cached_property
    def _items(self) -> list[Item]:
        """The schema.org items that describe this article, and not the teasers around it."""
        items = [item for name in _ARTICLE_TYPES for item in self._data.jsonld_by_type.get(name, [])]
        items += read_microdata(self._page, *_ARTICLE_TYPES)
        headlines = [_words(get_text(item, "headline", "name") or "") for item in items]
        title = _words(" ".join(self._head_titles))
        best = max(headlines, key=lambda words: len(words & title), default=set())
        return [item for item, words in zip(items, headlines, strict=True) if words <= best]

    def _find_headline(self) -> LexborNode | None:
        """Return the heading that best matches the titles in the page's metadata."""
        titles = [_words(form) for title in self._declared_titles for form in (title, _strip_site_name(title))]
        best, best_score = None, MIN_HEADLINE_SCORE
        for element in self._page.elements(":is(h1, h2, h3, [class*=title i], [class*=headline i]):not(footer *)"):
            span = self.outline.locate(element)
            if not span or len(span) > 3 or not (words := _words(self.outline.read_text(element))):
                continue
            score = max((len(words & title) / len(words | title) for title in titles), default=0)
            if best is None or not self._links_to_other_page(element):  # teasers below the text may be h1 too
                score += _HEADLINE_BONUS.get(element.tag or "", 0)
            if score > best_score and not ((link := self._find_link(element)) and _is_home(link)):
                best, best_score = element, score
        return best

    def _find_link(self, heading: LexborNode) -> SplitResult | None:
        """Return the target of the link that is the whole heading."""
        link = heading.parent if heading.parent and heading.parent.tag == "a" else heading.css_first("a[href]")
        if link is None or heading.text(strip=True) not in link.text(strip=True):
            return None
        href = (link.attributes.get("href") or "").strip().partition("#")[0]
        try:
            return urlsplit(urljoin(self._data.base_url, href)) if href else None
        except ValueError:  # an invalid URL, such as http://[
            return None

    @cached_property
    def _author(self) -> str | None:
        declared, visible = self._declared_author, list(self._byline.find_authors())
        # Markup that contradicts the byline usually names the publisher, or the account that uploaded the text.
        if declared is None:
            return next(iter(visible), None)
        if any(_words(names) & _words(declared) for names in visible):
            return declared
        return next((names for names in visible if " " in names), declared)  # a single word may be any label

    @cached_property
    def _declared_author(self) -> str | None:
        groups = [
            *(
                [get_text(author, "name") or read_text(author) for author in get_values(item, "author")]
                for item in self._items
            ),
            [read_text(element) for element in self._page.elements('meta[name="citation_author"]')],
            *([self._meta.get(name, "")] for name in _AUTHOR_META),
        ]
        for group in groups:
            if names := list(dict.fromkeys(filter(None, map(clean_name, group)))):
                return ("; " if any("," in name for name in names) else ", ").join(names)
        return None


def _is_home(url: SplitResult) -> bool:
    return bool(_HOME_PATH.fullmatch(url.path)) and not _POST_QUERY.search(url.query) and not url.fragment.strip("!/")


def _is_paywalled(item: Item) -> bool:
    values = get_values(item, "isAccessibleForFree")
    return any(value is False or read_text(value).lower().endswith("false") for value in values)


def _are_siblings(first: LexborNode, second: LexborNode) -> bool:
    return first.parent is not None and second.parent is not None and first.parent.mem_id == second.parent.mem_id


def _strip_site_name(title: str) -> str:
    return max(_TITLE_SEPARATOR.split(title), key=len)


def _words(text: str) -> set[str]:
    return set(re.findall(r"\w+", text.casefold()))
