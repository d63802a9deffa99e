"""``swarm try`` as a person meets it: rows at once, hints where a selector finds nothing, a worker's manners."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.cli.base import run
from swarm.cli.swarm import cli
from swarm.extract.hints import MAX_CANDIDATES, near_selectors, needs_javascript
from tests.sites import Site, open_site, reply

HTML = {"Content-Type": "text/html; charset=utf-8"}
JSON = {"Content-Type": "application/json"}
SHOP = b"""<title>Tea</title><h1><a href=/>Green tea</a></h1><span class="product-price">4.20</span>
<ul><li class=size>50 g<li class=size>100 g</ul>"""
ROWS = b"""<div class=r><div>name</div><div>5</div></div>
<table><tr><td rowspan=2>green<td>Sencha<td>4<tr><td>Bancha<td>3</table>"""
APP = (
    b"<title>App</title><div id=root></div><script type='application/ld+json'>{}</script><script src=/app.js></script>"
)


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Site]:
    monkeypatch.chdir(tmp_path)
    pages = {
        "/robots.txt": reply(b"User-agent: *\nDisallow: /secret"),
        "/tea": reply(SHOP, headers=HTML),
        "/app": reply(APP, headers=HTML),
        "/short": reply(b"<h1>Tea</h1><script src=/count.js></script>", headers=HTML),
        "/api": reply(b'{"items": [{"name": "a", "price": 1}, {"name": "b"}]}', headers=JSON),
        "/rows": reply(ROWS, headers=HTML),
        "/cut": reply(b'{"items":[{"n":"a","p":1250},{"n":"b","p":12', headers=JSON),
        "/report": reply(b"%PDF-1.5\n1 0 obj", headers={"Content-Type": "application/pdf"}),
        "/notes": reply(b"# Tea\n\nList<T>\n", headers={"Content-Type": "text/markdown"}),
        "/secret": reply(b"no", headers=HTML),
        "/gone": reply(b"gone", status=410),
    }
    with open_site(pages) as served:
        yield served


def tried(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[int, list[dict[str, object]], str]:
    code = run(cli, ("try", "--allow-private", "on", *arguments), program="swarm")
    said = capsys.readouterr()
    return code, [json.loads(line) for line in said.out.splitlines()], said.err


def test_rows_are_shown_without_a_root_and_without_a_worker(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    url = f"{site.url}/tea"
    code, rows, _ = tried(capsys, url, "-e", "name=h1 a::text", "-e", "price=.product-price::text")

    assert code == 0
    assert rows == [{"_url": url, "name": "Green tea", "price": "4.20"}]
    assert site.paths == ["/robots.txt", "/tea"]
    assert site.requests[1].headers["user-agent"].startswith("task-swarm/")


def test_a_page_is_described_where_no_field_is_named(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, [row], _ = tried(capsys, f"{site.url}/tea")

    assert (row["status"], row["title"], row["h1"], row["links"]) == (200, "Tea", "Green tea", "1")


@pytest.mark.parametrize(
    ("selector", "hint"),
    [
        ("h1::text", "this finds 'Green tea': -e field='h1 ::text'"),
        ("h2 a::text", "this finds 'Green tea': -e field='h1 a::text'"),
        (".product_price::text", "this finds '4.20': -e field=.product-price::text"),
        ("product-price::text", "this finds '4.20': -e field=.product-price::text"),
        ("div.shop > li.size::text", "this finds '50 g': -e field=li.size::text"),
        (
            "//span[@class='price']/text()",
            """this finds '4.20': -e field='//span[@class='"'"'product-price'"'"']/text()'""",
        ),
    ],
)
def test_the_nearest_selector_that_finds_something_is_named(
    site: Site, capsys: pytest.CaptureFixture[str], selector: str, hint: str
) -> None:
    code, [row], said = tried(capsys, f"{site.url}/tea", "-e", f"field={selector}")

    assert code == 0
    assert not row["field"]
    assert f"nothing for field, {selector}" in said
    assert hint in said


def test_each_that_matches_nothing_is_said_with_one_that_does(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, rows, said = tried(capsys, f"{site.url}/tea", "--each", "li.sizes", "-e", "size=normalize-space(.)")

    assert rows == []
    assert "0 rows, since --each li.sizes matches nothing" in said
    assert "--each li.size" in said


def test_a_page_made_by_scripts_is_named_as_such(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, _, said = tried(capsys, f"{site.url}/app", "-e", "title=h1::text")

    assert "its text is brought by scripts" in said
    assert "--jsonld" in said


def test_a_short_page_is_not_said_to_be_made_by_scripts(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, [row], said = tried(capsys, f"{site.url}/short", "-e", "title=h1::text")

    assert (row["title"], said) == ("Tea", "")  # it has what was asked for
    assert not needs_javascript("<h1>Tea</h1><script type='application/ld+json'>{}</script>")


def test_markdown_without_what_is_sought_is_shown(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    code, rows, said = tried(capsys, f"{site.url}/tea", "-e", "part=markdown: regex:nowhere")

    assert (code, rows[0]["part"]) == (0, None)
    assert "markdown: finds" in said


@pytest.mark.parametrize(("path", "reason"), [("/secret", "robots"), ("/gone", "http_4xx")])
def test_a_page_that_no_worker_would_give_is_an_error(
    site: Site, capsys: pytest.CaptureFixture[str], path: str, reason: str
) -> None:
    code, rows, said = tried(capsys, site.url + path, "-e", "title=h1::text")

    assert (code, rows) == (1, [])
    assert f"{path}: {reason}" in said
    assert "/secret" not in site.paths


def test_what_a_page_has_without_selectors_is_shown(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    url = f"{site.url}/tea"
    _, [row], _ = tried(capsys, url, "--links", "--jsonld", "-e", "price=.product-price::text regex:^[0-9]+")

    assert row == {
        "_url": url,
        "price": "4",
        "links": [{"url": f"{site.url}/", "text": "Green tea", "rel": ""}],
        "jsonld": [],
    }


def test_markdown_without_its_extra_is_refused_with_the_way_to_it(
    site: Site, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "trafilatura", None)  # as where it isn't installed
    code, _, said = tried(capsys, f"{site.url}/tea", "--markdown")

    assert (code, site.requests) == (2, [])
    assert "pip install 'task-swarm[markdown]'" in said


def test_names_that_data_has_are_said_where_a_field_finds_nothing(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    code, rows, said = tried(capsys, f"{site.url}/api", "--each", "json:items", "-e", "price=json:prize")

    assert (code, [row["price"] for row in rows]) == (0, [None, None])
    assert "nothing for price, json:prize" in said
    assert "json: has name, price" in said

    _, [row], said = tried(capsys, f"{site.url}/api")
    assert row["content_type"] == "application/json"
    assert "json: has items" in said


def test_what_a_regular_expression_was_asked_of_is_said(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, _, said = tried(capsys, f"{site.url}/tea", "-e", "price=.product-price::text regex:EUR (.*)")

    assert ".product-price::text finds '4.20', and the rest of the field nothing in it" in said


def test_a_row_that_breaks_the_schema_is_left_out_with_the_reason(
    site: Site, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    schema = tmp_path / "row.json"
    schema.write_text('{"properties": {"price": {"type": "number"}}, "required": ["price"]}')
    api = ("--each", "json:items", "-e", "name=json:name", "-e", "price=json:price")
    _, rows, said = tried(capsys, f"{site.url}/api", *api, "--schema", str(schema))
    _, [tea], _ = tried(capsys, f"{site.url}/tea", "-e", "price=.product-price::text", "--schema", str(schema))
    schema.write_text('{"type": "nonsense"}')
    code, _, refused = tried(capsys, f"{site.url}/tea", "-e", "price=.product-price::text", "--schema", str(schema))

    assert [row["name"] for row in rows] == ["a"]
    assert f"1 row left out by the schema, such as {site.url}/api: price: null is not of type" in said
    assert tea["price"] == 4.2
    assert code == 2
    assert "--schema" in refused


def test_a_private_address_is_refused_unless_it_is_allowed(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(cli, ("try", f"{site.url}/tea"), program="swarm") == 1
    assert "--allow-private on" in capsys.readouterr().err
    assert site.paths == []


def test_the_first_pages_of_a_list_are_tried_with_its_columns(
    site: Site, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    (tmp_path / "shop.csv").write_text(f"sku,url\n7,{site.url}/tea\n8,{site.url}/gone\n")
    code, [row], said = tried(capsys, "shop.csv", "--pages", "1", "-e", "price=.product-price::text")

    assert code == 0
    assert row == {"_url": f"{site.url}/tea", "sku": "7", "price": "4.20"}
    assert "1 of 2 URLs" in said


def test_text_that_is_there_isnt_brought_by_scripts() -> None:
    assert not needs_javascript("<script>1</script><p>" + "word " * 100)
    assert needs_javascript("<script>" + "word " * 100 + "</script><p>Loading")
    assert not needs_javascript("<p>short")


def test_candidates_are_few_whatever_the_page() -> None:
    page = "".join(f"<p class='a{number} b{number}'>" for number in range(5_000))
    assert len(near_selectors("div.a1x > .b2x[href]:first-child, .c::text", page)) <= MAX_CANDIDATES


@pytest.mark.parametrize(
    ("each", "trap", "warning", "remedy", "values"),
    [
        (".r", "div", "use ':scope div'", ":scope div", ["name"]),
        ("tr", "td:nth-child(2)", "rowspan", "td:nth-last-child(2)", ["Sencha", "Bancha"]),
    ],
)
def test_a_field_that_matches_the_wrong_element_gets_a_hint_that_works(
    *,
    site: Site,
    capsys: pytest.CaptureFixture[str],
    each: str,
    trap: str,
    warning: str,
    remedy: str,
    values: list[str],
) -> None:
    fields = ("-e", f"wrong={trap} text:", "-e", f"right={remedy} text:")
    _, rows, errors = tried(capsys, f"{site.url}/rows", "--each", each, *fields)

    assert warning in errors
    assert "field right" not in errors
    assert [row["right"] for row in rows] == values


def test_truncated_json_fails_with_its_own_reason(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    code, rows, errors = tried(capsys, f"{site.url}/cut", "--each", "json:items", "-e", "p=json:p")

    assert (code, rows) == (1, [])
    assert "truncated_json" in errors
    assert "cut off" in errors


def test_a_pdf_gives_null_and_a_message(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, [row], errors = tried(capsys, f"{site.url}/report", "-e", "text=body text:", "--markdown")

    assert (row["text"], row["markdown"]) == (None, None)
    assert "is a PDF" in errors


def test_a_markdown_response_is_returned_unchanged(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, [row], _ = tried(capsys, f"{site.url}/notes", "--markdown")

    assert row["markdown"] == "# Tea\n\nList<T>"
