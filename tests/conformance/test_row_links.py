"""The detail pages and files that rows link to, crawled by a real root and worker."""

import gzip
import random
from contextlib import suppress
from pathlib import Path

import pytest

from harness.scene import Scene
from harness.sites import head, open_site, redirect, reply
from swarm import crawl
from swarm.client import Client
from swarm.errors import IncompleteRun

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("row-links")]

BINARY = {"Content-Type": "application/octet-stream"}


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("row-links")) as scene:
        root = scene.root("--p2p", "off", "--allow-private", "on", "--host-rate", "0", "--newcomer-budget", "0")
        scene.worker(root, "--p2p", "off", "--allow-private", "on", "--max-file", "20MB", name="alice")
        yield root


@pytest.fixture
def read_rows(root, tmp_path, monkeypatch):
    """Return a function that crawls a list of links, and returns the row of each."""
    monkeypatch.chdir(tmp_path)

    def read(links, pages, *, start="", **options):
        items = "".join(f'<li><b>{link}</b><a data-link="{link}"></a><i>list</i>' for link in links)
        pages = {"/": html("<i>Home</i>"), "/shop/list": html(start + items), **pages}
        with open_site(pages) as site, Client(root.url, root.operator_key) as client:
            fields = {"name": "b::text", "link": "a::attr(data-link)"}
            rows = crawl(f"{site.url}/shop/list", each="li", client=client, options=options, **fields)
            delivered = []
            with suppress(IncompleteRun):  # the tests check each row's _error
                delivered.extend(rows)
            return {row["name"]: row for row in delivered}

    return read


def html(body):
    return reply(f"<!doctype html>{body}".encode(), headers={"Content-Type": "text/html"})


def read_file(row):
    return Path(row["link_path"]).suffix, Path(row["link_path"]).read_bytes()


def test_only_the_linked_file_is_saved(read_rows):
    attachment = BINARY | {"Content-Disposition": "attachment; filename*=UTF-8''..%2Fbudget.xlsx"}
    good = {
        "/a.pdf": reply(b"%PDF-", headers={"Content-Type": "text/html"}),
        "/terms": html("Terms"),
        "/get?id=1": reply(b"sheet", headers=attachment),
        "/get?id=2": redirect("/minutes.docx"),
    }
    bad = {"/b.pdf": html("Limit reached"), "/c": redirect("/"), "/d": redirect("/shop/list"), "/e.pdf": reply()}
    named_pdf = {"Content-Type": "application/pdf", "Content-Disposition": "attachment; filename=sheet.pdf"}
    error = reply(b'{"error": "try later"}', headers={"Content-Type": "application/json"})
    bad |= {"/get?id=3": reply(b"<html>Error</html>", headers=named_pdf), "/f.pdf": error}
    good["/errors.json"] = error
    pages = good | bad | {"/minutes.docx": reply(b"words", headers=BINARY)}
    rows = read_rows([*good, *bad], pages, download=["link"])

    files = [(".pdf", b"%PDF-"), (".html", b"<!doctype html>Terms"), (".xlsx", b"sheet"), (".docx", b"words")]
    assert [read_file(rows[link]) for link in good] == [*files, (".json", b'{"error": "try later"}')]
    assert rows["/get?id=1"]["link_path"].startswith("files/budget-")
    assert {(rows[link]["link_path"], rows[link]["_error"].partition(":")[0]) for link in bad} == {
        (None, "wrong_content")
    }


def test_list_and_home_page_are_not_detail_pages(read_rows):
    good = {"/item/1": html("<i>item</i>"), "/item/2": redirect("/shop/list?id=2"), "/tea": redirect("/?p=17")}
    bad = {"/item/3": redirect("/shop/list"), "/item/4": redirect("/shop/list?gone=yes"), "/item/5": redirect("/")}
    pages = {"/shop/list?id=2": good["/item/1"], "/?p=17": good["/item/1"], "/shop/list?gone=yes": html("<i>list")}
    options = {"detail": "a::attr(data-link)", "detail_extract": {"kind": "i::text"}}
    rows = read_rows([*good, *bad, "#"], good | bad | pages, **options)

    assert {(rows[link]["kind"], rows[link]["_error"]) for link in good} == {("item", None)}
    assert {(rows[link]["kind"], rows[link]["_error"].partition(":")[0]) for link in (*bad, "#")} == {
        (None, "wrong_content")
    }


def test_detail_page_may_have_the_path_of_its_list(read_rows):
    link = "/shop/list?item=green+tea"
    pages = {link: redirect(f"{link}&lang=en"), f"{link}&lang=en": html("<i>item</i>")}
    rows = read_rows([link], pages, detail="a::attr(data-link)", detail_extract={"kind": "i::text"})

    assert (rows[link]["kind"], rows[link]["_error"]) == ("item", None)


def test_files_are_requested_as_a_browser_requests_them(read_rows):
    def show_referer(request):
        return reply(request.headers.get("referer", "none").encode())

    pages = {
        "/static/a.png": reply(b"based"),
        "/b.png?sig=%7E%3d": reply(b"signed"),
        "/c.png": redirect("/b.png?sig=%7E%3d"),
    }
    with open_site({"/e.txt": show_referer}) as cdn:
        links = ["a.png", "/b.png?sig=%7E%3d", "/c.png", f"{cdn.url}/e.txt"]
        rows = read_rows(links, pages, start="<base href=/static/>", download=["link"])

    origin = rows["a.png"]["_url"].removesuffix("shop/list").encode()
    assert [read_file(rows[link])[1] for link in links] == [b"based", b"signed", b"signed", origin]


def test_file_may_be_larger_than_a_page(read_rows):
    content = random.Random(0).randbytes(100_003) * 170
    pages = {
        "/plain.zip": reply(content, headers=BINARY),
        "/packed.csv": reply(gzip.compress(b"tea,1\n" * 500_000), headers={"Content-Encoding": "gzip"}),
        "/huge.zip": head(200, {"Content-Length": "30000000"}),
    }
    rows = read_rows(pages, pages, download=["link"])

    assert read_file(rows["/plain.zip"])[1] == content
    assert read_file(rows["/packed.csv"])[1] == b"tea,1\n" * 500_000
    assert "raise the limit with SWARM_MAX_FILE" in rows["/huge.zip"]["_error"]
