"""The commands of docs/recipes.md, and a local site to run them against."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

from harness.sites import Page, ReceivedRequest, redirect, reply

PAGE = Path(__file__).parents[1] / "docs" / "recipes.md"
EXAMPLE_URL = "https://site.example"
PASSWORD = "correct horse"
PAGES, PAGE_SIZE = 3, 4
NUMBERS = range(1, PAGES * PAGE_SIZE + 1)
TAGS = ("cedar", "delta", "ember")

QUOTES = [{"text": f"“Quote {n}”", "author": f"Author {n % 5}", "tags": list(TAGS[: n % 4])} for n in NUMBERS]
BOOKS = [
    {"title": f"Book {n}", "price": n + 0.5, "isbn": f"978-{n:04}", "cover": f"cover {n}", "file": f"text {n}"}
    for n in NUMBERS
]
ORDERS = [{"number": f"A-{n}", "total": n * 10} for n in NUMBERS]
ITEMS = [{"id": n, "name": f"Item {n}"} for n in NUMBERS]


def read_recipes(site_url: str) -> dict[str, list[str]]:
    """Return the arguments of each ``swarm crawl`` command that writes a file, by that file's stem."""
    lines = re.findall(r"^    swarm (crawl .*)", PAGE.read_text().replace("\\\n", " "), re.MULTILINE)
    commands = (shlex.split(line.replace(EXAMPLE_URL, site_url)) for line in lines)
    return {Path(words[words.index("-o") + 1]).stem: words for words in commands if "-o" in words}


def read_rows(file: Path) -> list[dict[str, Any]]:
    """Return a JSON Lines file's rows in a fixed order, without metadata, and with each downloaded file's content."""
    rows = [json.loads(line) for line in file.read_text().splitlines()]
    for row in rows:
        for name in ("cover", "file"):
            if f"{name}_path" in row:
                row[name] = (file.parent / row.pop(f"{name}_path")).read_text()
    return sorted(({name: row[name] for name in sorted(row) if not name.startswith("_")} for row in rows), key=repr)


def build_site() -> dict[str, Page]:
    """Return the site's pages. Like a real site, it has many links that the recipes must not follow."""
    pages: dict[str, Page] = {"/login": _log_in, "/signin": _ask_for_name, "/logout": redirect("/login")}
    for page in range(1, PAGES + 1):
        shown = slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE)
        books, orders = (map(format_item, NUMBERS[shown]) for format_item in (_format_book, _format_order))
        cursor, next_cursor = f"?cursor=c{page}" * (page > 1), f"c{page + 1}" if page < PAGES else None
        pages |= {
            _path("quotes", page): _listing("quotes", page, map(_format_quote, QUOTES[shown])),
            _path("books", page): _listing("books", page, books),
            _path("orders", page): _require_login(_listing("orders", page, orders)),
            f"/api/items?page={page}": _json({"items": ITEMS[shown]}),
            f"/api/feed{cursor}": _json({"items": ITEMS[shown], "next_cursor": next_cursor}),
            f"/api/events{cursor.replace('cursor', 'token')}": _json(
                {"items": ITEMS[shown]}, {"X-Next-Page-Token": next_cursor or ""}
            ),
            f"/more?page={page}": _json({"html": "".join(map(_format_quote, QUOTES[shown]))}),
        }
    pages[f"/api/items?page={PAGES + 1}"] = _json({"items": []})
    pages[f"/more?page={PAGES + 1}"] = _json({"html": ""})
    pages["/orders.aspx"] = _post_back
    pages["/stream"] = _scripted_list(
        "onscroll = () => show(Math.min(2, scrollY / 1200 | 0))", "<hr style=height:5000px>"
    )
    pages["/table"] = _scripted_list(
        "let at = 0; next.onclick = () => { show(++at); next.disabled = at == 2 }",
        "<button id=next class=next>Next</button>",
    )
    for tag in TAGS:
        pages[f"/tag/{tag}"] = _html("".join(_format_quote(quote) for quote in QUOTES if tag in quote["tags"]))
    for number, book in zip(NUMBERS, BOOKS, strict=True):
        pages[f"/book/{number}"] = _html(f"<h1>{book['title']}</h1><p class=isbn>{book['isbn']}</p>")
        pages[f"/covers/{number}/front.jpg"] = reply(book["cover"].encode(), headers={"Content-Type": "image/jpeg"})
        pages[f"/ebooks/{number}.epub"] = _require_referer(reply(book["file"].encode()))
    return pages


def _path(section: str, page: int) -> str:
    return f"/{section}/" + f"page/{page}/" * (page > 1)


def _listing(section: str, page: int, items: Any) -> bytes:
    pager = f"<li class=previous><a href={_path(section, page - 1)}>Previous</a></li>" * (page > 1)
    pager += f"<li class=next><a href={_path(section, page + 1)}>Next</a></li>" * (page < PAGES)
    return _html(f"<a href=/logout>Log out</a>{''.join(items)}<ul>{pager}</ul>")


def _scripted_list(script: str, html: str) -> bytes:
    """Return a page whose script can call ``show(n)`` to replace its rows with those of page n."""
    rows = [f"<p class=item><b>{item['name']}</b></p>" for item in ITEMS]
    pages = json.dumps(["".join(rows[start : start + PAGE_SIZE]) for start in range(0, len(rows), PAGE_SIZE)])
    show = f"const show = (n) => list.innerHTML = {pages}[n]; show(0);"
    return _html(f"<main id=list></main>{html}<script>{show} {script}</script>")


def _format_quote(quote: dict[str, Any]) -> str:
    tags = " ".join(f"<a class=tag href=/tag/{tag}>{tag}</a>" for tag in quote["tags"])
    return f"<div class=quote><p class=text>{quote['text']}</p><p class=author>{quote['author']}</p>{tags}</div>"


def _format_book(number: int) -> str:
    book = BOOKS[number - 1]
    link, image = f"<a href=/book/{number}>{book['title']}</a>", f"<img src=/covers/{number}/front.jpg>"
    ebook = f"<a class=ebook href=/ebooks/{number}.epub>EPUB</a>"
    return f"<div class=book>{image}<h2>{link}</h2><p class=price>£{book['price']:.2f}</p>{ebook}</div>"


def _format_order(number: int) -> str:
    order = ORDERS[number - 1]
    return f"<div class=order><p class=number>{order['number']}</p><p class=total>${order['total']}</p></div>"


def _log_in(request: ReceivedRequest) -> bytes:
    """Serve a form whose CSRF token must match a cookie, as Django's does."""
    expected = {"csrf": ["t0ken"], "username": ["alice"], "password": [PASSWORD]}
    if parse_qs(request.body.decode()) == expected and "csrf=t0ken" in request.headers.get("cookie", ""):
        return reply(status=302, headers={"Location": "/orders/", "Set-Cookie": "session=s3ssion; Path=/"})
    inputs = "<input type=hidden name=csrf value=t0ken><input name=username><input type=password name=password>"
    return _html(f"<form method=post>{inputs}<button>Log in</button></form>", {"Set-Cookie": "csrf=t0ken; Path=/"})


def _post_back(request: ReceivedRequest) -> bytes:
    """Serve a Web Forms grid, whose page number is in a large view state."""
    form = {name: value for name, (value,) in parse_qs(request.body.decode()).items()}
    page = int(form.get("__VIEWSTATE", "1")[0])
    if "__VIEWSTATE" in form and form.get("__EVENTVALIDATION") != f"valid+{page}":
        return reply(status=500)
    page += form.get("__EVENTTARGET") == "pager$next"
    fields = {"__VIEWSTATE": f"{page}{'/w+=' * 25_000}", "__EVENTVALIDATION": f"valid+{page}"}
    inputs = "".join(f'<input type=hidden name={name} id={name} value="{value}">' for name, value in fields.items())
    orders = "".join(map(_format_order, NUMBERS[(page - 1) * PAGE_SIZE : page * PAGE_SIZE]))
    link = """<a class=next href="javascript:__doPostBack('pager$next','')">Next</a>""" * (page < PAGES)
    return _html(f"<form method=post>{inputs}{orders}{link}</form>")


def _ask_for_name(request: ReceivedRequest) -> bytes:
    """Serve the first page of a two-page login, which leads to the form of ``_log_in``."""
    if request.method == "GET":
        return _html("<form method=post><input name=username><button>Next</button></form>")
    name = parse_qs(request.body.decode())["username"][0]
    hidden = f"<input type=hidden name=csrf value=t0ken><input type=hidden name=username value={name}>"
    form = f"<form method=post action=/login>{hidden}<input type=password name=password></form>"
    return _html(form, {"Set-Cookie": "csrf=t0ken; Path=/"})


def _require_referer(response: bytes) -> Page:
    return lambda request: response if "referer" in request.headers else reply(status=403)


def _require_login(response: bytes) -> Page:
    return lambda request: response if "session=s3ssion" in request.headers.get("cookie", "") else redirect("/login")


def _html(body: str, headers: dict[str, str] | None = None) -> bytes:
    page = f"<!doctype html><html><body>{body}</body></html>".encode()
    return reply(page, headers={"Content-Type": "text/html; charset=utf-8", **(headers or {})})


def _json(value: object, headers: dict[str, str] | None = None) -> bytes:
    return reply(json.dumps(value).encode(), headers={"Content-Type": "application/json", **(headers or {})})
