"""What a page of a pagination says about itself and the rest of the list, apart from its rows."""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

import msgspec
import orjson

from swarm.apps.crawler.extract.page_data import PageData, absolute
from swarm.apps.crawler.extract.pagers import find_hidden_controls, find_hidden_links, find_next_numbers, leads_forward
from swarm.apps.crawler.extract.printed_totals import PrintedRange, find_count_above, find_page_ranges, find_pager_count
from swarm.content.steps import ITEM_DIGEST_CHARS, MAX_KEYS
from swarm.errors import MalformedInput

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.xml_tree import XmlPage

# The names of JSON keys and headers are compared in lowercase and without punctuation.
_FLAG: Final = re.compile(r"has(next|more)(pages?|results|items)?|more")
_NEXT: Final = re.compile(
    r"continue|continuation(token)?|(cursor|pagination)next|next(page)?(cursor|token|offset|number|url|link)?"
    r"|odatanextlink"
)
_CURSOR: Final = re.compile(r"next(?!js)|cursor|scroll|marker|continu|pagetoken|^(token|after|end|last\w*(id|key))$")
_PREVIOUS: Final = re.compile(r"(has)?prev(ious)?(page)?(url|link)?|offset|start|skip|startat")
_PAGE_COUNT: Final = re.compile(r"totalpages|pagecount|numpages|nbpages|lastpage|pages")
_PAGE_NUMBER: Final = re.compile(r"page|currentpage|pagenumber")
_PAGE_SIZE: Final = re.compile(r"perpage|pagesize|limit")
#: Beside these keys, a ``total`` is an amount of money.
_MONEY: Final = re.compile(r"currency(code)?|subtotal|tax")
_TOTAL: Final = re.compile(
    r"recordsfiltered|total(count|items|results|records|elements|entries|hits|rows)|numfound|nbhits|odatacount"
)
#: Objects that describe the list beside them. The totals of other objects count something else.
_METADATA: Final = re.compile(r"(response)?meta(data)?|pagination|paging|pager?|(page|search|result)?info|cursor|links")
_MESSAGE: Final = re.compile(r"message|msg|detail")
_STATUS: Final = re.compile(r"(status|err|error|ret|result)?code|status|errno|success|ok")
_ID_KEYS: Final = ("id", "_id", "uuid")
_MAX_DEPTH: Final = 4
_MAX_ERROR_CHARS: Final = 200
#: Larger responses are searched only in the parser process, because that would block the event loop.
MAX_HINT_BYTES: Final = 4 * 1024 * 1024
#: The statuses with which sites reject a page number that is too high.
OUT_OF_RANGE: Final = frozenset({400, 404, 416, 422})

#: A longer page is summarised by its headings.
MAX_NOTICE_CHARS: Final = 300
_NEXT_LABEL: Final = re.compile(r"(next( page)?|(load|show) more\b.*|older( \w+)?)\W*|[>›»→]+", re.IGNORECASE)
_SECOND_PAGE: Final = re.compile(r"(?:page[\w-]*[=/-]|[?&]pg?=)2\b|[?&](?:offset|start|cursor|after)=[^0&]", re.I)
_LINK_HEADER: Final = re.compile(r"""<([^<>]+)>[^<]*?;\s*rel\s*=\s*(?:"([^"]*)"|([^\s,;]+))""", re.IGNORECASE)

_Fields = list[tuple[str, Any]]


class Claims(msgspec.Struct, kw_only=True):
    """The statements of one response."""

    is_json: bool = False
    #: The error that it reports, which matters if it has no rows.
    error: str = ""
    #: Its JSON reports a failure of a kind that APIs also use past the end of a list, such as ``"success": false``.
    is_refusal: bool = False
    #: It is only a message: JSON without a status or a place for the list, or a short text without links or assets.
    is_notice: bool = False
    #: Its JSON has a message, and no list for the rows.
    has_only_message: bool = False
    has_message: bool = False
    #: Further requests have shown that it is the notice with which the site ends its list.
    is_final_notice: bool = False
    #: Its message or its short text, if it has no rows.
    notice: str = ""
    #: It has data, and errors in place of the rest, as in GraphQL.
    is_partial: bool = False
    #: What the pages of a list share, even an empty one: the status in JSON, or a document's title, assets and links.
    frame: list[str] = []
    #: The start of its JSON, or the text of a short HTML page, or the headings of a longer one.
    summary: str = ""
    #: The digest of its HTML text and number of elements, ignoring page numbers.
    appearance: str = ""
    #: The digest of each item, if a total may have to be checked and the items can be told apart.
    item_digests: list[str] = []
    #: The ranges of rows that its HTML prints.
    ranges: list[PrintedRange] = []
    #: The only number that its HTML prints beside a pager, as in "113 results".
    printed_count: int | None = None
    #: Such a number above the rows of a first page. It may also be part of a name.
    count_above: int | None = None
    #: The page size that its JSON declares.
    page_size: int | None = None
    #: The top-level keys of its JSON that have a value.
    keys: list[str] = []
    #: The length of the JSON list that the rows come from.
    items: int | None = None
    #: Its JSON lacks the key of that list.
    omits_list: bool = False
    #: The number of items on all pages.
    total: int | None = None
    #: The name of the total does not say what it counts.
    is_total_vague: bool = False
    #: A ``count``, which is either the total or the requested page size.
    count: int | None = None
    #: An explicit statement of whether this is the last page.
    has_more: bool | None = None
    #: It has a link or a token for the next page. Many sites also give one that leads to an empty page.
    links_next: bool = False
    #: It has anything that could lead to another page, such as a Next button or a key named ``cursor``.
    has_pager: bool = False
    has_previous: bool = False
    #: It has a Next button that only a script can follow.
    has_script_link: bool = False
    #: The targets of its disabled Next buttons.
    disabled_links: list[str] = []
    has_links: bool = False
    #: The matches of the selector for the next link that are hidden.
    hidden_links: list[str] = []
    #: The targets of its visible links to the next page of the same list.
    later_urls: list[str] = []
    #: The query strings of its links to its own path, and of those among them that are labelled as the next page.
    queries: list[str] = []
    next_queries: list[str] = []

    @property
    def announces_more(self) -> bool:
        """True if another page must exist."""
        return self.links_next if self.has_more is None else self.has_more


def read_claims(
    pages: Sequence[tuple[HtmlPage | XmlPage, PageData]],
    *,
    headers: Mapping[str, str],
    path: list[str],
    is_first: bool,
    earlier_pages: int,
    each: str | None = None,
    matches: Sequence[str] = (),
    has_rows: bool = False,
    ignores_total: bool = False,
) -> Claims:
    """Read the claims of a response, in the parser process. See ``read_json_claims``.

    ``each`` selects the rows, and ``matches`` are the values of the selector for the next link.
    """
    from swarm.apps.crawler.extract.html_tree import HtmlPage

    ((page, data),) = pages
    document = data.json if data.is_json else None
    claims = read_json_claims(document, headers, path, url=data.url, is_first=is_first, earlier_pages=earlier_pages)
    if not claims.is_json and isinstance(page, HtmlPage):
        _add_pager(claims, page, data, is_first=is_first)
        _add_notice(claims, page, has_rows=has_rows)
        claims.hidden_links = find_hidden_links(page, data, matches) if matches else []
        if not ignores_total:
            _add_printed_total(claims, page, data, each, is_first=is_first)
    return msgspec.structs.replace(claims, total=None, count=None, item_digests=[]) if ignores_total else claims


def _add_printed_total(claims: Claims, page: HtmlPage, data: PageData, each: str | None, *, is_first: bool) -> None:
    claims.ranges = find_page_ranges(page)
    claims.printed_count = None if claims.ranges else find_pager_count(page)
    if each and (claims.ranges or claims.printed_count or claims.total is not None):
        # Different rows may have equal fields.
        claims.item_digests = _identify_items(_read_rows(page, data, each, ".//text() all:", ".//@href all:"))
    elif each and is_first and (rows := _read_rows(page, data, each, ":scope")):
        claims.count_above = find_count_above(page, rows[0][":scope"] or "")


def read_json_claims(
    data: Any, headers: Mapping[str, str], path: Sequence[str] = (), *, url: str, is_first: bool, earlier_pages: int = 0
) -> Claims:
    """Read the claims of a response's headers and JSON.

    Args:
        data: The decoded JSON, or None.
        headers: The headers by lowercase name.
        path: The keys that lead to the rows.
        url: The response's URL.
        is_first: Assume that it is the first page if it has no page number.
        earlier_pages: The number of pages that are known to precede it.
    """
    parents: list[dict[str, Any]] = []
    rows = data
    for key in path:
        if not isinstance(rows, dict):
            break
        parents.insert(0, rows)
        rows = rows.get(key)
    links = read_link_header(headers.get("link", ""))
    header_fields = [(_normalize(re.sub(r"^x-(wp-|pagination-)?", "", name)), text) for name, text in headers.items()]
    near = [field for parent in parents for field in _iter_fields(parent, 3, only=_METADATA)] + header_fields
    # Without a list, there is no telling which objects describe the rows.
    fields = near if isinstance(rows, list) else [*_iter_fields(data, _MAX_DEPTH), *header_fields]

    claims = Claims(is_json=data is not None, items=len(rows) if isinstance(rows, list) else None)
    claims.omits_list = bool(parents) and path[len(parents) - 1] not in parents[0]
    targets = [value for name, value in (*fields, *links.items()) if _NEXT.fullmatch(name)]
    claims.links_next = any(target and absolute(str(target), url) != url for target in targets)
    claims.next_queries = [target.partition("?")[2] for target in targets if isinstance(target, str)]
    claims.has_pager = claims.links_next or any(value and _CURSOR.search(name) for name, value in fields)
    page = _find_number(fields, _PAGE_NUMBER)
    claims.has_previous = (page or 0) > 1 or not links.keys().isdisjoint(("prev", "previous"))
    claims.has_previous |= any(value not in (None, 0, "", "0") and _PREVIOUS.fullmatch(name) for name, value in near)
    if data is None or isinstance(rows, list | str):
        _add_total(claims, near, rows)
    claims.page_size = _find_number(fields, _PAGE_SIZE)
    claims.has_pager |= page is not None and _may_be_full(claims, fields)
    claims.has_more = _read_has_more(fields, page if page is not None or not is_first else 1, earlier_pages)
    if claims.has_more is None and targets and not any(targets):
        claims.has_more = False
    if isinstance(data, dict):
        _add_json_status(claims, data)
    return claims


def read_link_header(value: str) -> dict[str, str]:
    """Return the targets of a ``Link`` header by relation."""
    links = reversed(_LINK_HEADER.findall(value))
    return {relation: url for url, quoted, bare in links for relation in (quoted or bare).lower().split()}


def read_partial_error(data: Any) -> str:
    """Return the first error that a JSON response reports beside its data, as GraphQL does, or an empty string."""
    if not (isinstance(data, dict) and data.get("data") and _has_value(errors := data.get("errors"))):
        return ""
    error = errors[0] if isinstance(errors, list) else errors
    message = error.get("message") if isinstance(error, dict) else error
    return message[:_MAX_ERROR_CHARS] if message and isinstance(message, str) else _summarize(error)


def _summarize(value: Any) -> str:
    try:
        return orjson.dumps(value).decode()[:_MAX_ERROR_CHARS]
    except orjson.JSONEncodeError:  # orjson reads deeper nesting than it writes
        return "(unprintable JSON)"


def _digest(value: Any) -> str:
    return hashlib.blake2b(
        orjson.dumps(value, option=orjson.OPT_SORT_KEYS), digest_size=ITEM_DIGEST_CHARS // 2
    ).hexdigest()


def _identify_items(items: Sequence[Any]) -> list[str]:
    """Return a digest of each item's ID, or else of the whole item. Return none if the page itself has equal items."""
    ids = [[item.get(key) if isinstance(item, dict) else None for item in items] for key in _ID_KEYS]
    for values in (*ids, items):
        with contextlib.suppress(orjson.JSONEncodeError):
            if None not in values and len(set(digests := [*map(_digest, values)])) == len(digests):
                return digests
    return []


def _read_rows(page: HtmlPage, data: PageData, each: str, *fields: str) -> Sequence[Any]:
    from swarm.apps.crawler.extract.parse import records_of

    try:
        return records_of(page, data, {field: field for field in fields}, each=each)
    except MalformedInput:  # the rows are too large, or are not elements
        return []


def _add_total(claims: Claims, fields: _Fields, rows: Any) -> None:
    claims.total = _find_number(fields, _TOTAL)
    if claims.total is None and not any(_MONEY.fullmatch(name) for name, _ in fields):
        claims.total = _find_number(fields, re.compile("total"))
        claims.is_total_vague = claims.total is not None
    claims.count = _find_number(fields, re.compile("count"))
    if isinstance(rows, list) and (claims.total or claims.count):
        claims.item_digests = _identify_items(rows)


def _may_be_full(claims: Claims, fields: _Fields) -> bool:
    """Return whether nothing shows that a numbered page is the only one, such as spare room or an empty cursor."""
    has_room = (claims.items or 0) < (claims.page_size or 0)
    is_whole = claims.items is not None and claims.items == claims.total
    return not (has_room or is_whole or any(_CURSOR.search(name) for name, _ in fields))


def _has_value(value: Any) -> bool:
    """Return whether a JSON value is not empty. An object such as ``{"count": 0}`` is empty."""
    return any(value.values()) if isinstance(value, dict) else bool(value)


def _read_has_more(fields: _Fields, page: int | None, earlier_pages: int) -> bool | None:
    if flags := [value for name, value in fields if value is not None and _FLAG.fullmatch(name)]:
        return any(flag and flag not in ("false", "0") for flag in flags)
    page_count = _find_number(fields, _PAGE_COUNT)
    if page is None or page_count is None:
        return None
    starts_at_zero = page in (0, earlier_pages)
    return page_count > page + starts_at_zero


def _add_json_status(claims: Claims, data: Mapping[str, Any]) -> None:
    fields = {_normalize(name): value for name, value in data.items()}
    message = " ".join(value for name, value in fields.items() if _MESSAGE.fullmatch(name) and isinstance(value, str))
    status = {name: value for name, value in fields.items() if _STATUS.fullmatch(name) and value is not None}
    claims.is_partial = bool(read_partial_error(data))
    claims.keys = [name for name, value in fields.items() if _has_value(value)]
    claims.frame = [f"{name}={_summarize(value)}" for name, value in status.items()]
    if message:
        _add_json_message(claims, message)
    if not claims.items:
        _add_json_failure(claims, fields, [*status.values()], message)
        claims.summary = _summarize(data) if claims.frame else ""


def _add_json_message(claims: Claims, message: str) -> None:
    """Add a message to the frame, unless it only explains an empty list or a status."""
    claims.has_message = True
    claims.has_only_message = claims.items is None
    claims.is_notice = claims.omits_list and not claims.frame
    if claims.items or claims.is_notice:
        claims.frame.append(message[:_MAX_ERROR_CHARS])


def _add_json_failure(claims: Claims, fields: Mapping[str, Any], codes: list[Any], message: str) -> None:
    error = next(filter(_has_value, map(fields.get, ("error", "errors"))), None)
    http_errors = {code for code in codes if type(code) is int and 400 <= code < 600}
    has_failed = any(code is False or code in ("error", "fail", "failed") for code in codes)
    claims.notice = f"{message} {error or ''}".strip()[:MAX_NOTICE_CHARS]
    if error or http_errors or has_failed:
        claims.error = _summarize(error or fields)
        claims.is_refusal = not (http_errors - OUT_OF_RANGE or _has_value(fields.get("errors")))


def _add_pager(claims: Claims, page: HtmlPage, data: PageData, *, is_first: bool) -> None:
    """Add what the links and buttons of an HTML page say."""
    url = urlsplit(data.url)
    next_numbers = {link.mem_id for link in find_next_numbers(page)}
    hidden = find_hidden_controls(page)
    for control in page.elements("a, button, input[type=submit], link[rel~=next i]"):
        attributes = control.attributes
        href = (attributes.get("href") or "").strip()
        label = (attributes.get("value") or control.text(deep=True)).strip()
        try:
            target = urlsplit(absolute(href, data.base_url))
        except ValueError:
            continue
        is_same_path = target[1:3] == url[1:3]
        is_link = href[:1] not in ("", "#")
        claims.has_links |= is_link
        if is_link and is_same_path and not _is_disabled(control):
            claims.queries.append(target.query)
        is_next = "next" in (attributes.get("rel") or "").lower().split()
        is_labelled = is_next or _NEXT_LABEL.fullmatch(label) or _is_named_next(control)
        is_numbered = control.mem_id in next_numbers
        is_usable = (is_labelled or is_numbered) and is_link and not (_is_disabled(control) or control.mem_id in hidden)
        if is_usable and leads_forward(data.url, target.geturl(), is_first=is_first, is_numbered=is_numbered):
            claims.later_urls.append(target.geturl())
            # Some sites show Next on their last page too, but they do not number a page that they lack.
            claims.has_more = True if is_numbered else claims.has_more
        if not is_labelled:
            claims.has_pager |= label == "2" or bool(_SECOND_PAGE.search(href))
        elif _is_disabled(control):
            claims.disabled_links.append(data.resolve(href))
        elif not (is_link and is_same_path and target.query == url.query):
            claims.has_pager = True
            claims.has_script_link |= href.startswith("#")
            claims.next_queries += [target.query] if is_same_path else []
            # Elsewhere, ``rel=next`` may be the next chapter or post.
            claims.links_next |= is_next and is_link and _stem(target.path) == _stem(url.path)


def _is_named_next(control: LexborNode) -> bool:
    names = (control.attributes.get(name) or "" for name in ("class", "id", "aria-label"))
    parent_class = control.parent.attributes.get("class") if control.parent else ""
    return bool(re.search("next|load.?more", " ".join((*names, parent_class or "")), re.IGNORECASE))


def _is_disabled(control: LexborNode) -> bool:
    return any(
        "disabled" in attributes
        or attributes.get("aria-disabled") == "true"
        or re.search(r"disabled(?!:)", attributes.get("class") or "", re.IGNORECASE)  # not Tailwind's variant
        for attributes in (node.attributes for node in (control, control.parent) if node is not None)
    )


def _stem(path: str) -> str:
    """Return a path without its page number."""
    return re.sub(r"(/(page|p)?[/-]?\d+(\.\w+)?)?/?$", "", path)


def _add_notice(claims: Claims, page: HtmlPage, *, has_rows: bool) -> None:
    """Add what tells an HTML page with an empty list from a notice."""
    nodes = page.elements("link[href], script[src], a[href]")
    if titles := page.elements("head > title"):  # a fragment has only its rows
        urls = dict.fromkeys(node.attributes.get("href") or node.attributes.get("src") or "" for node in nodes)
        claims.frame = [titles[0].text(), *urls][:MAX_KEYS]
    if has_rows:
        return
    parts = page.elements("body > :not(script, style)")
    text = " ".join(" ".join(node.text(separator=" ") for node in parts or page.elements("body")).split())
    claims.appearance = _digest((re.sub(r"\d", "", text), len(page.elements("body *"))))
    claims.is_notice = len(text) <= MAX_NOTICE_CHARS and not (nodes or page.elements("script"))
    if len(text) > MAX_NOTICE_CHARS:
        text = " ".join(" ".join(node.text() for node in page.elements("title, h1")).split())
    claims.notice = text[:MAX_NOTICE_CHARS]
    claims.summary = text[:_MAX_ERROR_CHARS]


def _iter_fields(data: Any, depth: int, only: re.Pattern[str] | None = None) -> Iterator[tuple[str, Any]]:
    """Yield the fields of an object, then those of the objects in it whose names match ``only``."""
    if isinstance(data, dict) and depth:
        fields = [(_normalize(name), value) for name, value in data.items()]
        yield from fields
        for name, value in fields:
            if only is None or only.fullmatch(name):
                yield from _iter_fields(value, depth - 1, only)


def _find_number(fields: _Fields, name: re.Pattern[str]) -> int | None:
    for key, value in fields:
        if name.fullmatch(key):
            is_exact = isinstance(value, dict) and value.get("relation") == "eq"  # Elasticsearch
            if re.fullmatch("[0-9]{1,12}", text := str(value.get("value") if is_exact else value)):
                return int(text)
    return None


def _normalize(name: str) -> str:
    return "".join(filter(str.isalpha, name.lower()))
