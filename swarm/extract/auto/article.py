"""Articles: blog posts, news and guides."""

from __future__ import annotations

import re
from functools import cached_property
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote, urlsplit

from swarm.extract.auto.byline import Byline, clean_name
from swarm.extract.auto.dates import find_dates
from swarm.extract.auto.markup import Item, get_text, get_values, read_meta, read_microdata, read_text
from swarm.extract.auto.outline import Outline
from swarm.extract.auto.rows import AutoRow
from swarm.extract.page_data import absolute

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.extract.html_tree import HtmlPage
    from swarm.extract.page_data import PageData

_ARTICLE_TYPES: Final = (
    *("NewsArticle", "BlogPosting", "Article", "ReportageNewsArticle", "AnalysisNewsArticle", "OpinionNewsArticle"),
    *("ReviewNewsArticle", "LiveBlogPosting", "ScholarlyArticle", "TechArticle", "Report"),
)
_PUBLISHED_META: Final = re.compile(r"pub(?:lish(?:ed)?|lication)?[-_.]?(?:date|time|at)|date.?published|issued")
_DATE_META: Final = re.compile(r"(?:citation_|dc\.|dcterms\.|sailthru\.)?(?:date|created|date\.created)")
_SCRIPT_DATE: Final = re.compile(r'ubli(?:shed|cation|sh)(?:_?[aA]t|_?[dD]ate)?\\?"\s?:\s?\\?"(\d{4}-\d\d-\d\d)')
_AUTHOR_META: Final = ("author", "article:author", "dc.creator", "dcterms.creator", "parsely-author")
_TITLE_SEPARATOR: Final = re.compile(r"\s+[-|–—·•»:]{1,2}\s+")
_WORD: Final = re.compile(r"\w+")

_INDEX_URL: Final = re.compile(
    r"^/(?:index\d*\.\w+)?\?$|/(?:categor(?:y|ies)|tags?|authors?|topics?|label)(?:/[^/]+)?/?\?|/page/\d+/?\?"
    r"|/(?:search|archives?)/?\?|/(?:19|20)\d\d(?:/\d\d?){0,2}/?\?$|[?&](?:s|cat|tag|author|paged)="
)
_INDEX_CLASSES: Final = frozenset({"archive", "search-results", "error404"})
_POST_URL: Final = re.compile(r"/(?:blogs?|news|articles?|posts?|p|stor(?:y|ies)|(?:19|20)\d\d)/[^?]*[^\W\d]")
_OTHER_URL: Final = re.compile(
    r"[/.](?:docs?|documentation|reference|manual|api|wiki|forums?|community|discuss\w*|t|threads?|questions"
    r"|products?|collections?|services?|solutions?)[/.]"
)

WEIGHTS: Final = {}
MIN_SCORE: Final = 0


def find_articles(page: HtmlPage, data: PageData) -> list[AutoRow]:
    """Return the page's title, author, publication date and text, or no row if it is not a single article."""
    article = _Article(page, data)
    return [article.to_row()]


class _Article:
    """A page, read as if it were an article."""

    def __init__(self, page: HtmlPage, data: PageData) -> None:
        self._page = page
        self._data = data
        self._url = data.url
        self._root = page.elements("html")[0]
        self._meta = read_meta(page)
        self._items: list[Item] = [item for name in _ARTICLE_TYPES for item in data.jsonld_by_type.get(name, [])]
        self._items += read_microdata(page, *_ARTICLE_TYPES)
        self._outline = Outline(self._root)
        self._titles = self._list_titles()
        self._headline = self._find_headline()
        span = self._outline.locate(self._headline) if self._headline else None
        self._start = span[-1] if span else -1
        self._body = self._outline.select_body(self._start)
        if not span and self._body:
            self._start = self._body[0] - 1
        self._byline = Byline(self._outline, self._root, self._start, max(self._body, default=self._start))

    def to_row(self) -> AutoRow:
        title = self._outline.read_text(self._headline) if self._headline else self._strip_site_name()
        values = {
            "title": title or None,
            "author": self._choose_author(),
            "date": self._declared_date or self._guess_date(),
            "text": "\n\n".join(self._outline.paragraphs[index].text for index in self._body),
        }
        return AutoRow(values)

    def _guess_date(self) -> str | None:
        for date, is_update in self._dates:
            if not is_update:
                return date
        for date, _ in find_dates(urlsplit(self._url).path):
            return date
        # A script's data may describe other articles too.
        found = {date for script in self._page.elements("script") for date in _SCRIPT_DATE.findall(script.text())}
        return next((date for date, _ in find_dates(found.pop())), None) if len(found) == 1 else None

    def _list_titles(self) -> list[str]:
        titles = [
            self._meta.get("og:title"),
            *(get_text(item, "headline") for item in self._items[:1]),
            *(" ".join(element.text().split()) for element in self._page.elements("title:not(svg *)")[:1]),
        ]
        return [title for title in titles if title]

    def _strip_site_name(self) -> str:
        return max(_TITLE_SEPARATOR.split(self._titles[0]), key=len) if self._titles else ""

    def _find_headline(self) -> LexborNode | None:
        """Return the heading that best matches the titles in the page's metadata."""
        parts = [_words(part) for title in self._titles for part in (title, max(_TITLE_SEPARATOR.split(title), key=len))]
        best, best_score = None, 0.5
        for element in self._page.elements(":is(h1, h2, h3, [class*=title i], [class*=headline i]):not(body, html)"):
            span = self._outline.locate(element)
            if not span or len(span) > 3 or not (words := _words(self._outline.read_text(element))):
                continue
            score = max((len(words & part) / len(words | part) for part in parts), default=0)
            score += {"h1": 0.6, "h2": 0.05}.get(element.tag or "", 0)
            link = _find_link(element)
            if link is not None and urlsplit(absolute(link, self._url)).path == "/" and "?" not in link:
                continue  # the site's name
            if score > best_score:
                best, best_score = element, score
        return best

    @cached_property
    def _declared_date(self) -> str | None:
        items = [*self._items, *(item for item in self._data.jsonld if isinstance(item, dict))]
        values = [
            *(get_text(item, "datePublished") for item in self._items),
            *(value for name, value in self._meta.items() if _PUBLISHED_META.search(name)),
            *(get_text(item, "datePublished") for item in items),
            *(read_text(element) for element in self._page.elements("[itemprop~=datePublished]")[:1]),
            *(value for name, value in self._meta.items() if _DATE_META.fullmatch(name)),
        ]
        return next((date for value in values for date, _ in find_dates(value or "")), None)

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
        names = (", ".join(dict.fromkeys(filter(None, map(clean_name, group)))) for group in groups)
        return next(filter(None, names), None)

    @cached_property
    def _authors(self) -> list[tuple[str, bool]]:
        return list(self._byline.find_authors())

    @property
    def _visible_author(self):
        return next((n for n, _ in self._authors), None)

    def _choose_author(self) -> str | None:
        declared = self._declared_author
        if declared is None:
            return self._visible_author
        # Markup often names the publisher or the account that uploaded the text.
        if any(_words(names) & _words(declared) for names, _ in self._authors):
            return declared
        return next((names for names, is_credit in self._authors if is_credit), declared)

    @cached_property
    def _dates(self) -> list[tuple[str, bool]]:
        return list(self._byline.find_dates())

    def signals(self):
        types = self._data.jsonld_by_type
        top = {str(t) for n in self._data.jsonld for t in get_values(n, "@type")}
        url = urlsplit(self._url)
        paragraphs = self._outline.paragraphs
        body = [paragraphs[i] for i in self._body]
        prose = sum(p.prose_chars for p in body)
        long = sum(len(p.text) for p in body if len(p.text) > 200)
        total = sum(len(p.text) for p in body) or 1
        classes = " ".join(e.attributes.get("class") or "" for e in self._page.elements("body")).split()
        link = _find_link(self._headline) if self._headline else None
        title = self._outline.read_text(self._headline) if self._headline else self._strip_site_name()
        has = lambda css: self._root.css_first(css) is not None
        heads = [p for p in paragraphs if p.is_heading]
        return dict(
            item=bool(self._items),
            og=self._meta.get("og:type", "").lower() == "article",
            ddate=bool(self._declared_date),
            pubtime="article:published_time" in self._meta,
            vdate=bool(self._dates),
            vauthor=bool(self._visible_author),
            dauthor=bool(self._declared_author),
            single=any(re.match(r"single|post-template", c) for c in classes),
            wppage="page" in classes,
            posturl=bool(_POST_URL.search(url.path)),
            slug=len(re.findall(r"[-_]", url.path.rstrip("/").rpartition("/")[2])) >= 3,
            longtitle=len(title.split()) >= 6,
            prose1=prose > 1000, prose4=prose > 4000,
            longshare=long / total > 0.5,
            shortshare=long / total < 0.25,
            otherurl=bool(_OTHER_URL.search(f"/{url.hostname}{url.path}")),
            indexurl=bool(_INDEX_URL.search(f"{url.path}?{url.query}")),
            indexclass=bool(_INDEX_CLASSES & set(classes)),
            collection=bool(top & {"CollectionPage", "SearchResultsPage", "ProfilePage"}),
            product="product" in self._meta.get("og:type", "") or bool(top & {"Product", "ProductGroup"}),
            forum=bool(types.keys() & {"DiscussionForumPosting", "QAPage"}) or has("[itemtype$=DiscussionForumPosting], [itemtype$=QAPage]"),
            teaser=link is not None and not link.startswith("#") and urlsplit(absolute(link, self._url)).path.rstrip("/") != url.path.rstrip("/"),
            manydates=sum(1 for p in paragraphs[self._start : max(self._body, default=0)] if len(p.text) < 80 and any(find_dates(p.text))) >= 4,
            linkheads=sum(p.is_heading and p.link_chars > .8 * len(p.text) for p in paragraphs[self._start : max(self._body, default=0)]) >= 4,
            code=has("pre"),
            nohead=self._headline is None,
            far=bool(self._body) and self._body[0] - self._start > 15,
            cover=total / (1 + sum(len(p.text) for p in paragraphs[self._start + 1:])) > .6,
            articletag=len(self._page.elements("article h1")) == 1,
        )


def _words(text: str) -> set[str]:
    return set(_WORD.findall(text.casefold()))


def _find_link(heading: LexborNode) -> str | None:
    """Return the target of the link that is the whole heading."""
    link = heading.parent if heading.parent and heading.parent.tag == "a" else heading.css_first("a[href]")
    return link.attributes.get("href") if link and heading.text(strip=True) in link.text(strip=True) else None
