"""The ``swarm try`` command: rows, selector hints and fetch rules."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.sites import Site, open_site, reply
from swarm.apps.crawler.extract.hints import MAX_CANDIDATES, near_selectors, needs_javascript
from swarm.cli.base import run
from swarm.cli.commands import cli

HTML = {"Content-Type": "text/html; charset=utf-8"}
JSON = {"Content-Type": "application/json"}
SHOP = b"""<title>Tea</title><h1><a href=/>Green tea</a></h1><span class="product-price">4.20</span>
<ul><li class=size>50 g<li class=size>100 g</ul>"""
ROWS = b"""<div class=r><div>name</div><div>5</div></div>
<table><tr><td rowspan=2>green<td>Sencha<td>4<tr><td>Bancha<td>3</table>"""
PRICES = b"""<table><tr><th>Tea<th>Price<tr><td><a href=/1>Sencha</a><td>4,20<tr><td><a href=/2>Bancha</a><td>3</table>
<table id=sizes><tr><th>Size<th>Grams<tr><td>S<td>50<tr><td>M<td>100</table>"""
PRODUCT = b"""<h1>Sencha</h1><p class=origin>Japan</p><script type=application/ld+json>
{"@type": "Product", "name": "Sencha", "sku": "S1", "offers": {"price": "4.20", "priceCurrency": "EUR"}}</script>"""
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
        "/prices": reply(PRICES, headers=HTML),
        "/product": reply(PRODUCT, headers=HTML),
        "/secret": reply(b"no", headers=HTML),
        "/gone": reply(b"gone", status=410),
    }
    with open_site(pages) as served:
        yield served


def run_try(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[int, list[dict[str, object]], str]:
    code = run(cli, ("try", "--allow-private", "on", *arguments), program="swarm")
    captured = capsys.readouterr()
    return code, [json.loads(line) for line in captured.out.splitlines()], captured.err


@pytest.mark.slow
def test_try_learns_selectors_from_examples(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    code, rows, err = run_try(capsys, f"{site.url}/tea", "--example", "name=Green tea", "--example", "price=4.2")

    assert (code, rows) == (0, [{"_url": f"{site.url}/tea", "name": "Green tea", "price": 4.2}])
    assert "-e 'name=h1 text:' -e 'price=.product-price number:'" in err


def test_try_needs_no_root_or_worker(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    url = f"{site.url}/tea"
    code, rows, _ = run_try(capsys, url, "-e", "name=h1 a::text", "-e", "price=.product-price::text")

    assert code == 0
    assert rows == [{"_url": url, "name": "Green tea", "price": "4.20"}]
    assert site.paths == ["/robots.txt", "/tea"]
    assert site.requests[1].headers["user-agent"].startswith("task-swarm/")


def test_overview_is_shown_without_fields(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, [row], _ = run_try(capsys, f"{site.url}/tea")

    assert (row["status"], row["title"], row["h1"], row["links"]) == (200, "Tea", "Green tea", "1")


@pytest.mark.parametrize(
    ("selector", "hint"),
    [
        ("h1::text", "a similar selector matches 'Green tea': -e field='h1 ::text'"),
        ("h2 a::text", "a similar selector matches 'Green tea': -e field='h1 a::text'"),
        (".product_price::text", "a similar selector matches '4.20': -e field=.product-price::text"),
        ("product-price::text", "a similar selector matches '4.20': -e field=.product-price::text"),
        (".product-prices number:", "a similar selector matches '4.2': -e field='.product-price number:'"),
        ("div.shop > li.size::text", "a similar selector matches '50 g': -e field=li.size::text"),
        (
            "//span[@class='price']/text()",
            """a similar selector matches '4.20': -e field='//span[@class='"'"'product-price'"'"']/text()'""",
        ),
    ],
)
def test_similar_selector_is_suggested(
    site: Site, capsys: pytest.CaptureFixture[str], selector: str, hint: str
) -> None:
    code, [row], errors = run_try(capsys, f"{site.url}/tea", "-e", f"field={selector}")

    assert code == 0
    assert not row["field"]
    assert f"no match for field={selector}" in errors
    assert hint in errors


def test_unmatched_each_gets_suggestion(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, rows, errors = run_try(capsys, f"{site.url}/tea", "--each", "li.sizes", "-e", "size=normalize-space(.)")

    assert rows == []
    assert "0 rows, because --each li.sizes matches nothing" in errors
    assert "--each li.size" in errors


def test_javascript_page_is_reported(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, _, errors = run_try(capsys, f"{site.url}/app", "-e", "title=h1::text")

    assert "rendered by JavaScript" in errors
    assert "--jsonld" in errors


def test_short_page_is_not_reported_as_javascript(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, [row], errors = run_try(capsys, f"{site.url}/short", "-e", "title=h1::text")

    assert (row["title"], errors) == ("Tea", "")  # the field was found
    assert not needs_javascript("<h1>Tea</h1><script type='application/ld+json'>{}</script>")


@pytest.mark.slow
def test_unfiltered_markdown_is_shown_if_filter_fails(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    code, rows, errors = run_try(capsys, f"{site.url}/tea", "-e", "part=markdown: regex:nowhere")

    assert (code, rows[0]["part"]) == (0, None)
    assert "markdown: matches" in errors


@pytest.mark.parametrize(("path", "reason"), [("/secret", "robots"), ("/gone", "http_4xx")])
def test_failed_page_is_error(site: Site, capsys: pytest.CaptureFixture[str], path: str, reason: str) -> None:
    code, rows, errors = run_try(capsys, site.url + path, "-e", "title=h1::text")

    assert (code, rows) == (1, [])
    assert f"{path}: {reason}" in errors
    assert "/secret" not in site.paths


def test_whole_page_fields_are_extracted(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    url = f"{site.url}/tea"
    _, [row], _ = run_try(capsys, url, "--links", "--jsonld", "-e", "price=.product-price::text regex:^[0-9]+")

    assert row == {
        "_url": url,
        "price": "4",
        "links": [{"url": f"{site.url}/", "text": "Green tea", "rel": ""}],
        "jsonld": [],
    }


def test_markdown_without_extra_gives_install_hint(
    site: Site, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "trafilatura", None)  # simulate a missing package
    code, _, errors = run_try(capsys, f"{site.url}/tea", "--markdown")

    assert (code, site.requests) == (2, [])
    assert "pip install 'html-to-markdown<4' trafilatura" in errors


def test_json_keys_are_listed_if_field_is_missing(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    code, rows, errors = run_try(capsys, f"{site.url}/api", "--each", "json:items", "-e", "price=json:prize")

    assert (code, [row["price"] for row in rows]) == (0, [None, None])
    assert "no match for price=json:prize" in errors
    assert "json: has the keys name, price" in errors

    _, [row], errors = run_try(capsys, f"{site.url}/api")
    assert row["content_type"] == "application/json"
    assert "json: has the keys items" in errors


def test_unfiltered_match_is_shown_if_regex_fails(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, _, errors = run_try(capsys, f"{site.url}/tea", "-e", "price=.product-price::text regex:EUR (.*)")

    assert ".product-price::text matches '4.20', but the field's filters return nothing" in errors


def test_a_refused_number_is_explained(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, [row], errors = run_try(capsys, f"{site.url}/tea", "-e", "size=concat('3-5', ' million') number:")

    assert row["size"] is None
    assert "size is null, because '3-5 million' is ambiguous or not a number" in errors
    assert "no match" not in errors


def test_a_filter_without_its_colon_is_corrected(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, _, errors = run_try(capsys, f"{site.url}/tea", "-e", "price=.product-price number")

    assert "-e price='.product-price number:'" in errors


def test_invalid_row_is_omitted_and_reported(site: Site, capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    schema = tmp_path / "row.json"
    schema.write_text('{"properties": {"price": {"type": "number"}}, "required": ["price"]}')
    api = ("--each", "json:items", "-e", "name=json:name", "-e", "price=json:price")
    _, rows, errors = run_try(capsys, f"{site.url}/api", *api, "--schema", str(schema))
    _, [tea], _ = run_try(capsys, f"{site.url}/tea", "-e", "price=.product-price::text", "--schema", str(schema))
    schema.write_text('{"type": "nonsense"}')
    code, _, refused = run_try(capsys, f"{site.url}/tea", "-e", "price=.product-price::text", "--schema", str(schema))

    assert [row["name"] for row in rows] == ["a"]
    assert f"1 row failed schema validation, such as {site.url}/api: price: null is not of type" in errors
    assert tea["price"] == 4.2
    assert code == 2
    assert "--schema" in refused


def test_private_address_is_rejected_by_default(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(cli, ("try", f"{site.url}/tea"), program="swarm") == 1
    assert "pass --allow-private to crawl" in capsys.readouterr().err
    assert site.paths == []


def test_first_pages_of_list_keep_input_columns(site: Site, capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    (tmp_path / "shop.csv").write_text(f"sku,url\n7,{site.url}/tea\n8,{site.url}/gone\n")
    code, [row], errors = run_try(capsys, "shop.csv", "--pages", "1", "-e", "price=.product-price::text")

    assert code == 0
    assert row == {"_url": f"{site.url}/tea", "sku": "7", "price": "4.20"}
    assert "1 of 2 URLs" in errors


def test_javascript_detection_depends_on_visible_text() -> None:
    assert not needs_javascript("<script>1</script><p>" + "word " * 100)
    assert needs_javascript("<script>" + "word " * 100 + "</script><p>Loading")
    assert not needs_javascript("<p>short")


def test_selector_candidates_are_bounded() -> None:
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
    _, rows, errors = run_try(capsys, f"{site.url}/rows", "--each", each, *fields)

    assert warning in errors
    assert "field right" not in errors
    assert [row["right"] for row in rows] == values


def test_truncated_json_fails_with_its_own_reason(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    code, rows, errors = run_try(capsys, f"{site.url}/cut", "--each", "json:items", "-e", "p=json:p")

    assert (code, rows) == (1, [])
    assert "truncated_json" in errors
    assert "cut off" in errors


def test_a_pdf_gives_null_and_a_message(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, [row], errors = run_try(capsys, f"{site.url}/report", "-e", "text=p text:")

    assert row["text"] is None
    assert "is a PDF" in errors


@pytest.mark.slow
def test_a_markdown_response_is_returned_unchanged(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, [row], _ = run_try(capsys, f"{site.url}/notes", "--markdown")

    assert row["markdown"] == "# Tea\n\nList<T>"


def test_further_matches_are_reported(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    fields = ("-e", "size=.size::text", "-e", "sizes=.size number: all:", "-e", "price=.product-price::text")
    _, (row,), messages = run_try(capsys, f"{site.url}/tea", *fields)

    assert (row["size"], row["sizes"]) == ("50 g", [50, 100])
    assert messages == (
        f"{site.url}/tea: size has 2 matches, showing the first; for a list: -e size='.size::text all:'\n"
    )


def test_job_file_is_tried_without_its_other_options(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    Path("a.toml").write_text('urls = "https://a.example/"\ndepth = 2\noutput = "${UNSET}"\nextract.t = "a::text"')
    assert run_try(capsys, "a.toml", f"{site.url}/tea")[:2] == (0, [{"_url": f"{site.url}/tea", "t": "Green tea"}])


def test_job_file_options_that_are_not_tested_are_named(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    Path("a.toml").write_text(f'urls = "{site.url}/tea"\nnext = "a.next"\nextract.t = "a::text"')
    assert "note: try does not test --next; for a short crawl, run: swarm run a.toml" in run_try(capsys, "a.toml")[2]


def test_table_columns_can_be_filtered_and_extended(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    url, fields = f"{site.url}/prices", ("-e", "Price=auto:Price number:", "-e", "link=a::attr(href)")
    _, rows, _ = run_try(capsys, url, "--auto", "table", *fields)

    assert rows[0] == {"_url": url, "_table": 1, "Tea": "Sencha", "Price": 4.2, "link": f"{site.url}/1"}
    assert [row["_table"] for row in rows] == [1, 1, 2, 2]


def test_each_selects_tables_and_unknown_columns_are_reported(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    _, rows, errors = run_try(capsys, f"{site.url}/prices", "--auto", "table", "--each", "#sizes", "-e", "g=auto:Gram")

    assert [row["Size"] for row in rows] == ["S", "M"]
    assert "there is no column 'Gram'; the columns are Size, Grams" in errors


@pytest.mark.parametrize("arguments", [(), ("--auto", "article")])
def test_the_page_type_is_suggested(site: Site, capsys: pytest.CaptureFixture[str], arguments) -> None:
    _, rows, errors = run_try(capsys, f"{site.url}/prices", *arguments)

    assert len(rows) == (0 if arguments else 1)
    assert f"(4 rows): swarm try {site.url}/prices --auto table --allow-private\n" in errors


@pytest.mark.slow
def test_rendering_names_the_json_endpoint(capsys: pytest.CaptureFixture[str], monkeypatch, tmp_path) -> None:
    monkeypatch.chdir(tmp_path)
    app = b"""<ul></ul><script>fetch("/api", {method: "POST", body: '{"q":1}'}).then(r => r.json()).then(data => {
        document.querySelector("ul").innerHTML =
            data.items.map(t => `<li><b>${t.name}</b><i>$${t.cents / 100}</i>`).join("")
    })</script>"""
    api = b'{"items": [{"name": "Sencha", "cents": 420}, {"name": "Bancha", "cents": 300}]}'
    with open_site({"/": reply(app, headers=HTML), "/api": reply(api, headers=JSON)}) as site:
        fields = ("--each", "li", "-e", "name=b::text", "-e", "price=i number:")
        _, rows, errors = run_try(capsys, f"{site.url}/", "--render", "auto", "--screenshot", *fields)
        command = shlex.split(errors.partition("without a browser: ")[2].splitlines()[0])
        _, direct, _ = run_try(capsys, *command[2:])

    assert [(row["name"], row["price"]) for row in rows] == [("Sencha", 4.2), ("Bancha", 3)]
    assert Path(rows[0]["_screenshot"]).read_bytes().startswith(b"\x89PNG")
    assert "not found in it: price" in errors
    assert direct == [{"_url": f"{site.url}/api", "name": name} for name in ("Sencha", "Bancha")]
    assert site.requests[-1].body == b'{"q":1}'


@pytest.mark.slow
@pytest.mark.parametrize(("body", "sent"), [('"@notes.txt"', b"@notes.txt"), ("new Uint8Array([255])", None)])
def test_suggested_command_sends_the_pages_own_body(capsys, monkeypatch, tmp_path, body, sent) -> None:
    monkeypatch.chdir(tmp_path)
    Path("notes.txt").write_text("private")
    app = f"""<ul></ul><script>fetch("/api", {{method: "POST", body: {body}}}).then(r => r.json()).then(names => {{
        document.querySelector("ul").innerHTML = names.map(t => `<li><b>${{t.name}}</b>`).join("")
    }})</script>""".encode()
    api = b'[{"name": "Sencha"}, {"name": "Bancha"}]'
    with open_site({"/": reply(app, headers=HTML), "/api": reply(api, headers=JSON)}) as site:
        _, _, errors = run_try(capsys, f"{site.url}/", "--render", "auto", "--each", "li", "-e", "name=b::text")
        command = shlex.split(errors.partition("without a browser: ")[2].partition("\n")[0])
        assert "the page loads name from" in errors
        assert bool(command) is bool(sent)
        if command:
            run_try(capsys, *command[2:])
            assert [request.body for request in site.requests if request.body] == [sent, sent]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("route", "value", "options"),
    [("#/sencha", "location.hash.slice(2)", ()), ("", "document.cookie.slice(4)", ("--no-cookie-jar",))],
)
def test_examples_are_learned_with_the_route_and_cookies_of_the_page(capsys, route, value, options) -> None:
    app = f"<h1></h1><script>document.querySelector('h1').textContent = {value}</script>".encode()
    with open_site({"/": reply(app, headers=HTML | {"Set-Cookie": "tea=sencha"})}) as site:
        url = f"{site.url}/{route}"
        _, rows, _ = run_try(capsys, url, "--render", "always", "--example", "name=sencha", "--pages", "1", *options)

    assert rows == [{"_url": url, "name": "sencha"}]


def test_require_keeps_every_row_of_a_page_unless_each_is_narrowed(capsys: pytest.CaptureFixture[str]) -> None:
    page = reply(b"<dl><dt><a>ls</a><dt>heading</dl>", headers=HTML)
    api = reply(b'{"items": [{"cmd": "ls"}, {"cmd": "", "n": 1}]}', headers=JSON)
    with open_site({"/": page, "/api": api}) as site:

        def extract(path: str, each: str, selector: str) -> list[str | None]:
            _, rows, _ = run_try(capsys, site.url + path, "--each", each, "-e", f"cmd={selector}", "--require", "cmd")
            return [row["cmd"] for row in rows]

        assert extract("/", "dt", "a::text") == ["ls", None]
        assert extract("/", "dt:has(a)", "a::text") == ["ls"]
        assert extract("/api", "json:items[?cmd]", "json:cmd") == ["ls"]
