"""Page digests for duplicate and trap detection.

Duplicates are merged, so their digests ignore only the rendering time. Traps are recognised by looser ones that ignore
whatever a site can generate from the URL alone: dates, page numbers, and the order or repetition of words. This
*trap evidence* costs more than parsing the page, so it is left out where the root does not need it.

A canonical URL merges pages only if they have the same rows, headings and *own text*. The own text excludes menus,
sidebars, breadcrumbs and links, because those may depend on the route by which the page was reached.
"""

from __future__ import annotations

import re
from hashlib import blake2b
from itertools import filterfalse, pairwise
from typing import Final
from urllib.parse import quote, unquote, urlsplit

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.content.login import has_login_form
from swarm.content.outlinks import MAX_ROW_DIGESTS, Fingerprint, Outlinks

_WORD: Final = re.compile(r"[^\W\d_]+")
#: Turns every ASCII character except letters into a space.
_ASCII_SEPARATORS: Final = bytes(byte if byte > 127 or chr(byte).isalpha() else ord(" ") for byte in range(256))
#: ``re`` skips quickly to the first digit only if that is not part of a repetition.
_NUMBER: Final = re.compile(r"\d\d{0,17}")
_MONTHS: Final = "january february march april may june july august september october november december"
_WEEKDAYS: Final = "monday tuesday wednesday thursday friday saturday sunday"
_DATE_WORDS: Final = frozenset(
    {form for name in f"{_MONTHS} {_WEEKDAYS}".split() for form in (name, name[:3])} | {"sept", "st", "nd", "rd", "th"}
)
_MONTH: Final = f"(?:{'|'.join(f'{name[:3]}(?:{name[3:]})?' for name in _MONTHS.split())})"
#: Dates, clock times and rendering times.
_TIME: Final = re.compile(
    rf"\d\d{{0,3}}(?:[-/.:]\d\d?[-/.:]\d+|:\d\d|,\s++\d{{4}}|[a-z.]{{0,2}}\s++{_MONTH}\b(?:\s++\d{{4}})?"
    r"|(?:\.\d+)?\s*+(?:ms|s|seconds)\b)"
)
_RENDER_TIME: Final = re.compile(r"[GgRr]en(?:erat|der)ed in\s+(?:about\s+)?[\d.]+\s*(?:ms|s|sec|seconds)\b")
_POSITION: Final = re.compile(r"\bpage \d|\b(?:1[5-9]|2\d)\d\d\b")
#: A path or a URL as the value of a parameter.
_ADDRESS_VALUE: Final = re.compile(r"(?<==)(?:/|%2F|https?(?::|%3A))[^&]*")
#: A URL with a number or a query, unlike that of a section or of a script without its parameters.
_ITEM_URL: Final = re.compile(r"\w+://[^/]*/.*[\d=]")
#: What may depend on the route to a page. The only link in a paragraph or a cell is part of its text.
_MENUS: Final = (
    ":is(nav, aside, [role=navigation], [class*=breadcrumb i]):not(html, body, :has(h1)),"
    " a[href]:not(p > :only-of-type, td > :only-of-type, dd > :only-of-type)"
)
_ALPHANUMERIC: Final = re.compile(r"\w")


def fingerprint(
    page: HtmlPage,
    source: str,
    records: bytes,
    *,
    url: str,
    canonical: str | None,
    noindex: bool,
    trusts_rows: bool = False,
) -> Outlinks:
    """Compute the digests of a page; the result has no links. Call this last, because it uses up the page's tree.

    Args:
        page: The parsed page.
        source: Its decoded source.
        records: Its rows as JSON Lines, or empty.
        url: Its final URL, in canonical form.
        canonical: The target of its ``rel=canonical``.
        noindex: Whether it is marked ``noindex``.
        trusts_rows: Leave out the trap evidence if the page has rows that do not echo its URL.
    """
    # Queries are dropped because tracking pixels get a new one on every request.
    images = " ".join((image.attributes.get("src") or "").partition("?")[0] for image in page.elements("img[src]"))
    rows = records.decode()
    lines = rows.split("\n")[:-1]
    outline, item_name = _read_outline(page, rows)
    visible, own_texts = page.take_text_and_parts(_MENUS)
    outline_digest = _digest(*_sort_distinct(lines), *(outline or (visible, images)))
    target = unquote(url.split("/", 3)[3]).lower()
    echoes_url = len(lines) == 1 and (f"/{target}" in rows.lower() or bool(_POSITION.search(rows.lower())))
    # Without rows the stored page is the result, so only identical sources are merged.
    exact = _digest(_remove_render_time(visible), images, rows) if rows else _digest(source)
    names = [url, f"text {exact}"]
    if rows and (address := _find_return_address(url, source)):
        content = _remove_address(f"{url} {visible} {_remove_own_links(rows, url)}", address)
        names.append(f"form {_digest(content, images, *outline)}")
    template, loose = "", exact
    if not (trusts_rows and rows) or echoes_url:
        text = visible.lower()
        template = _digest(" ".join(sorted(_distinct_words(text) - _DATE_WORDS)), images)
        loose = _digest(template, str(sorted(_own_numbers(text, target))), "" if echoes_url else rows)
    return Outlinks(
        names=tuple(names),
        text=loose,
        rows=_digest(rows) if rows else "",
        fingerprint=Fingerprint(
            template=template,
            outline=outline_digest,
            content=_digest(outline_digest, _join_own_text(own_texts, is_list=len(lines) > 1)),
            canonical=canonical,
            shares_canonical=canonical is not None and _is_specific(canonical, url, item_name),
            rows=tuple(map(_digest, lines)) if len(lines) <= MAX_ROW_DIGESTS else (),
            echoes_url=echoes_url,
            noindex=noindex,
        ),
    )


def _read_outline(page: HtmlPage, rows: str) -> tuple[list[str], str]:
    """Return the headings that tell a page from others with equal rows, and its ``h1`` if the rows have it."""
    nodes = page.elements("title, h1, h2, h3") if rows else []
    main = filter(None, (" ".join(node.text().split()) for node in nodes if node.tag == "h1"))
    # The title and the sidebars often name the category through which an item was reached.
    if names := [text for text in main if f'"{text}"' in rows or f"# {text}\\n" in rows]:
        return names + [node.text() for node in page.elements(":is(h2, h3):not(aside *, nav *)")], names[0]
    if all(node.tag == "title" for node in nodes):
        return [], ""
    return sorted(node.text() for node in nodes), ""


def _join_own_text(texts: list[str], *, is_list: bool) -> str:
    """Join texts, ignoring the separators between links and the order of a list."""
    return _remove_render_time(" ".join(filter(_ALPHANUMERIC.search, sorted(texts) if is_list else texts)))


def _sort_distinct(rows: list[str]) -> list[str]:
    """Ignore the order of a list, unless it has equal rows. Different items may then give the same ones."""
    return sorted(rows) if len(set(rows)) == len(rows) else rows


def _is_specific(canonical: str, url: str, item_name: str) -> bool:
    """Return whether a canonical URL stands for one page. Many sites name their home page or a section everywhere."""
    if _ITEM_URL.match(canonical):
        return True
    slug, own_slug = (urlsplit(one).path.rstrip("/").rpartition("/")[2] for one in (canonical, url))
    return slug == own_slug and bool(_distinct_words(unquote(slug).lower()) & _distinct_words(item_name.lower()))


def _find_return_address(url: str, source: str) -> str:
    """Return the path or URL in the query of a page that has a login form, or else ""."""
    address = _ADDRESS_VALUE.search(url)
    return address[0] if address and has_login_form(source.encode(errors="replace")) else ""


def _remove_own_links(rows: str, url: str) -> str:
    """Remove the Markdown links that lead back to a page's path. They may wrap its address in another one."""
    return re.sub(rf"\]\({re.escape(url.partition('?')[0])}\?[^\s)]*", "](", rows)


def _remove_address(text: str, address: str) -> str:
    """Remove a return address from links and sentences. A field that consists of the address keeps it."""
    plain = unquote(address)
    forms = "|".join(map(re.escape, (address, plain, quote(plain), quote(plain, safe=""))))
    return re.sub(rf"(?<=[=\s])(?:{forms})(?![\w/%-])", "", text)


def _remove_render_time(text: str) -> str:
    return _RENDER_TIME.sub("", text) if "ated in" in text or "ered in" in text else text


def _distinct_words(text: str) -> set[str]:
    """Collect the words of a text. Only tokens with non-ASCII digits or symbols need the slow regular expression."""
    words = set(text.encode(errors="replace").translate(_ASCII_SEPARATORS).decode().split())
    mixed = [*filterfalse(str.isalpha, words)]
    words.difference_update(mixed)
    words.update(_WORD.findall(" ".join(mixed)))
    return words


def _own_numbers(text: str, target: str) -> set[int]:
    """Collect the numbers of a text, except times, those in the URL, and sequences such as a pager or a month grid."""
    numbers = [int(digits) for digits in _NUMBER.findall(_TIME.sub(" ", text))]
    echoed = {int(digits) + step for digits in _NUMBER.findall(target) for step in (-1, 0, 1)}
    sequences = {number for pair in pairwise(numbers) if pair[1] == pair[0] + 1 for number in pair}
    return set(numbers) - echoed - sequences


def _digest(*parts: str) -> str:
    return blake2b("\0".join(parts).encode("utf-8", "replace"), digest_size=12).hexdigest()
