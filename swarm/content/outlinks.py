"""The links and fingerprint of a crawled page, as stored beside it. ``apps.crawler.extract.links`` builds them."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, field

from swarm.content.steps import Progress, Step
from swarm.wire import Response, Url

#: The sitemap protocol's limit.
MAX_LINKS: Final = 50_000
MAX_NAMES: Final = 16
MAX_ROW_DIGESTS: Final = 200
MAX_PROBLEMS: Final = 500

_Urls = Annotated[tuple[Url, ...], Meta(max_length=MAX_LINKS)]
_Digest = Annotated[str, Meta(max_length=64)]


class Fingerprint(Response, frozen=True, kw_only=True):
    """The evidence from which the root decides whether a page is new."""

    #: Digest of the words and images, without numbers. All empty pages of a calendar share it. See ``text``.
    template: _Digest = ""
    #: Digest of the headings and rows. It stands for ``content`` if that is empty, as in results stored before 0.4.0.
    outline: _Digest = ""
    #: The target of ``rel=canonical``.
    canonical: Url | None = None
    #: One digest per row. Empty if there are too many; ``Outlinks.rows`` then stands for all.
    rows: Annotated[tuple[_Digest, ...], Meta(max_length=MAX_ROW_DIGESTS)] = ()
    #: The rows contain a date, a page number or the page's path, which an endless site can generate.
    echoes_url: bool = False
    noindex: bool = False
    #: The response isn't a web page, and had neither links nor rows.
    is_file: bool = False
    #: Other pages that name ``canonical`` and have the same ``content`` are the same page.
    shares_canonical: bool = False
    #: Digest of ``outline`` and the text outside menus. A page is merged with its canonical page only if they share it.
    content: _Digest = ""


class Outlinks(Response, frozen=True, kw_only=True):
    """The links and identity of one response."""

    #: Links without ``nofollow``, stripped of session and tracking parameters.
    links: _Urls = ()
    #: The response is a start page, and ``links`` includes those of the site's default sitemap.
    includes_sitemap: bool = False
    #: Results from before 0.8.0 have the sitemap's date for each link instead.
    modified: Annotated[tuple[int, ...], Meta(max_length=MAX_LINKS)] = ()
    #: Followed regardless of scope, and not counted as pages.
    sitemaps: _Urls = ()
    #: The final URL, then content digests. Pages that share a name are duplicates. Sitemaps and feeds have none.
    names: Annotated[tuple[str, ...], Meta(max_length=MAX_NAMES)] = ()
    #: Digest of the words, images and rows, ignoring dates and echoes of the URL. If the root trusts the page's rows,
    #: it ignores nothing, and there is no ``template``.
    text: _Digest = ""
    #: Digest of all rows; empty if there are none.
    rows: _Digest = ""
    fingerprint: Fingerprint = Fingerprint()
    #: Links that appear only with ``nofollow``.
    nofollow: _Urls = ()
    #: The links that were stripped of parameters, as the page wrote them.
    originals: _Urls = ()
    #: The links that are declared as feeds.
    feeds: _Urls = ()
    #: The links whose label or attributes suggest an action, such as "Log out".
    actions: _Urls = ()
    #: Links and link lists that couldn't be read: URL → ``swarm.apps.crawler.links.skips.Skip``.
    problems: Annotated[dict[Url, _Digest], Meta(max_length=2 * MAX_PROBLEMS)] = field(default_factory=dict)
    #: The next page, if any, then the detail pages and files of the rows.
    steps: Annotated[tuple[Step, ...], Meta(max_length=MAX_LINKS)] = ()
    #: The state of the pagination after this page.
    progress: Progress | None = None
    #: The links that are declared as translations and have a query, such as ``/?lang=de``, or that set a currency.
    translations: _Urls = ()
    #: The ``actions`` that are suspect only because a script or a late refresh leads to them.
    scripted: _Urls = ()
