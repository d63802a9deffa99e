"""Table rows that are found without selectors."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.extract.auto.table import find_table_rows
from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.parse import extract

HEADER = "<tr><th>Tea<th>Price"
TEAS = f"<table>{HEADER}<tr><td>Sencha<td>007</table>"
SENCHA = {"Tea": "Sencha", "Price": "007", "_table": 1}


def find(html, within=None):
    page = HtmlPage(html)
    data = PageData(page, html, "https://shop.example/")
    return find_table_rows(page, data, within=within and page.elements(within))


def values_of(html, within=None):
    return [row.values for row in find(html, within)]


def cells_of(rows):
    return [[value for name, value in row.items() if name[0] != "_"] for row in values_of(f"<table>{rows}</table>")]


def test_cells_are_text_named_by_the_header():
    (row,) = find(TEAS)
    assert row.values == SENCHA
    assert row.element.html == "<tr><td>Sencha</td><td>007</td></tr>"


@pytest.mark.parametrize(
    ("header", "names"),
    [
        ("<tr><th rowspan=2>Tea<th colspan=2>Price<tr><th>Net<th>Gross", ["Tea", "Price Net", "Price Gross"]),
        ("<tr><td><th>Price<th>PRICE", ["column_1", "Price", "PRICE_3"]),
        ("<tr><th>a_3<th>a ▼<th>a", ["a_3", "a", "a_4"]),
        ("<tr><th>_url<th>_ _<th>_table", ["url", "column_2", "table"]),
        (f"<tr><th>a<th colspan=2>{'é' * 50}", ["a", "é" * 31, "é" * 30 + "_3"]),
        ("<thead><tr><td>a<td>b<td>c</thead>", ["a", "b", "c"]),
        ("<tr><td><b>a</b><td><strong>b</strong><td><b>c</b>", ["a", "b", "c"]),
        ("<tr><th colspan=3>Title<tr><th>a<th>b<th>c", ["a", "b", "c"]),
        ("<tr><th>a<td>b<td>c", ["column_1", "column_2", "column_3"]),
    ],
)
def test_column_names_are_safe_and_unique(header, names):
    row = values_of(f"<table>{header}<tr><td>1<td>2<td>3</table>")[-1]
    assert [(name, value) for name, value in row.items() if name[0] != "_"] == list(zip(names, "123", strict=True))


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        ("<tr><td rowspan=2>a<td>1<tr><td>2<tr><td>b<td>3", [["a", "1"], ["a", "2"], ["b", "3"]]),
        ("<tr><td>a<td rowspan=' +2px'>1<tr><td>b<tr><td>c", [["a", "1"], ["b", "1"], ["c", None]]),
        ("<tbody><tr><td rowspan=0>a<td>1<tr><td>2<tbody><tr><td>b<td>3", [["a", "1"], ["a", "2"], ["b", "3"]]),
        (f"<tbody><tr><td rowspan={'9' * 5000}>a<td>1<tbody><tr><td>b<td>2", [["a", "1"], ["b", "2"]]),
        ("<tr><td colspan=0>a<td colspan=99999999 rowspan=-1>1", [["a", "1"]]),
        ("<tr><td>a<td colspan=2>1<tr><td>b<td>2<td>3", [["a", "1", "1"], ["b", "2", "3"]]),
        ("<tr><td>a<td hidden>key<td>1<tr><td><td>", [["a", "1"]]),
    ],
    ids=range(7),
)
def test_spans_follow_the_html_table_model(rows, expected):
    assert cells_of(HEADER + rows) == expected


@pytest.mark.parametrize(
    "rows",
    [
        "<tr>" + "<td rowspan=0>x" * 5_000 + "<tr>" * 5_000,
        f"<tr><td rowspan=0>{'x' * 100_000}<td>1" + "<tr><td>1" * 600,
    ],
    ids=["cells", "characters"],
)
def test_table_that_spans_make_huge_is_an_error(rows):
    with pytest.raises(ExtractionError, match="a table has more than"):
        cells_of(HEADER + rows)


@pytest.mark.parametrize(
    ("cell", "text"),
    [
        ('12<sup class="reference"><a href="#note">[1]</a></sup>', "12"),
        ("12<sup>[a]</sup> m<sup>2</sup>", "12 m2"),
        ('<span style="display: none">0012</span><span class="sortkey">!</span>12', "12"),
        ("one<br>two<script>x</script>", "one two"),
        ('<img alt="Yes"><img alt="tick.png">', "Yes"),
        ("<table><tr><th>a<th>b<tr><td>1<td>2</table>", "a b 1 2"),
    ],
)
def test_cell_has_its_visible_text_without_footnote_marks(cell, text):
    assert cells_of(f"{HEADER}<tr><td>Sencha<td>{cell}") == [["Sencha", text]]


def test_spacer_columns_are_dropped_but_empty_named_columns_are_kept():
    assert values_of("<table><tr><th><th colspan=2>Tea<th>Note<tr><td><td><td>Sencha<td></table>") == [
        {"Tea": "Sencha", "Note": None, "_table": 1}
    ]


def test_headings_and_footers_are_sections_and_repeated_headers_are_skipped():
    rows = values_of(
        f"<table><thead>{HEADER}<tfoot><tr><th>Total<td>3{HEADER}<tbody><tr><th colspan=2>Green<tr><td>Sencha<td>1"
        f"{HEADER}<tr><td colspan=9>Black<tr><td>Assam<td>2<tr><td colspan=2>Prices exclude tax</table>"
    )
    assert [(row["Tea"], row["Price"], row["_section"]) for row in rows] == [
        ("Sencha", "1", "Green"),
        ("Assam", "2", "Black"),
        ("Prices exclude tax", None, "Black"),
        ("Total", "3", "footer"),
    ]


def test_all_data_tables_are_read_and_numbered():
    assert values_of(f"{TEAS}<table><tr><th>Cup<tr><td>Mug</table>") == [SENCHA, {"Cup": "Mug", "_table": 2}]


@pytest.mark.parametrize(
    "html",
    [
        f"<table><tr><td>Logo<td>Search<tr><td>Menu<td>{TEAS}</table>",
        f"<table role=presentation><tr><td>a<td>b<tr><td>c<td>d</table>{TEAS}",
        f"<aside><table><tr><th>Mon<th>Tue<tr><td>1<td>2</table></aside>{TEAS}",
        f"<table><tr><td>Previous<td>Next</table>{TEAS}",
    ],
)
def test_layout_and_navigation_tables_give_no_rows(html):
    assert values_of(html) == [SENCHA]


def test_selected_elements_choose_the_tables():
    html = f"<table id=bar><tr><td>a<td>b</table><aside><div>{TEAS}</div></aside>"
    assert values_of(html) == []
    assert values_of(html, "aside, div") == [SENCHA]
    assert values_of(html, "#bar") == [{"column_1": "a", "column_2": "b", "_table": 1}]
    assert values_of(TEAS, "#missing") == []


@pytest.mark.parametrize(
    "layout",
    [
        '<div class="navfooter"><table><tr><td>Prev<td>Next<tr><td>Green tea<td>Black tea</table></div>',
        '<table id="header"><tr><td>Shop<td>Log in<tr><td>Fine teas<td>Help</table>',
        "<table>" + "<tr><td>Sort by<td><select><option>Name<option>Price</select>" * 2 + "</table>",
    ],
)
def test_page_headers_navigation_and_forms_are_not_data(layout):
    assert values_of(layout + TEAS) == [SENCHA]


def test_headerless_rows_with_a_drop_down_list_are_data():
    assert cells_of("<tr><td>Sencha<td>4<td><select><option>1</select>" * 2) == [["Sencha", "4", "1"]] * 2


@pytest.mark.parametrize(("above", "first"), [("<h2>Green</h2> ", "Green"), ("<h1>Teas</h1>", None)])
def test_first_section_may_be_titled_above_the_table(above, first):
    table = f"<table>{HEADER}<tr><td>Sencha<td>4<tr><td colspan=2><h2>Black</h2><tr><td>Assam<td>3</table>"
    assert [row["_section"] for row in values_of(above + table)] == [first, "Black"]


@pytest.mark.parametrize(("content_type", "count"), [("text/html", 2), (None, 2), ("text/x-rst", 0)])
def test_only_html_responses_give_rows(content_type, count):
    page = b"<table><tr><th>Tea<th>Price<tr><td>Sencha<td>4<tr><td>Bancha<td>3</table>"
    rows = extract(page, None, {"Tea": "auto:Tea"}, base_url="", each="auto:table", content_type=content_type)

    assert len(rows) == count


@pytest.mark.parametrize("cell", ["td", "th"])
@pytest.mark.parametrize("teas", [["Sencha"], ["Sencha", "Bancha"]])
def test_unclosed_thead_keeps_every_row(teas, cell):
    page = "<table><thead><tr><th>Tea<th>Price" + "".join(f"<tr><{cell}>{tea}<td>4" for tea in teas)
    rows = extract(page.encode(), None, {"_table": "auto:_table"}, base_url="", each="auto:table")

    assert rows == [{"_table": 1, "Tea": tea, "Price": "4"} for tea in teas]


def test_hidden_links_and_filters_are_not_part_of_a_heading():
    links = '<span class="column hidden"><a href="?desc=1"> ↓</a><a href="#search"> =</a></span>'
    header = f"<tr><th>Tea{links}<th>Price <select><option>All<option>Low</select>"
    assert values_of(f"<table>{header}<tr><td>Sencha<td>007</table>") == [SENCHA]


@pytest.mark.parametrize(
    "pager",
    [
        '<tr><th colspan=2>1..2 out of 9 <a href="?from=2">next</a>',
        "<tr><th colspan=2>9..9 out of 9",
        "<tfoot><tr><td colspan=2><table><tr><td>1<td><a href=?p=2>2</a><td><a href=?p=3>3</a></table>",
    ],
)
def test_a_pager_is_not_a_row(pager):
    assert values_of(f"<table>{HEADER}<tr><td>Sencha<td>007{pager}</table>") == [SENCHA]


@pytest.mark.parametrize("heading", ["<a href=/2024>2024</a>", "<a href=/ages>10-12</a>", "Next week", "10-12"])
def test_a_section_is_not_a_pager(heading):
    (row,) = values_of(f"<table>{HEADER}<tr><th colspan=2>{heading}<tr><td>Sencha<td>007</table>")
    assert row["_section"] in heading


@pytest.mark.parametrize("control", ["<select><option>date<option>name</select>", "<input value=1>", "<input>"])
def test_a_form_is_not_data_but_a_table_in_a_form_is(control):
    fields = f"<tr><th>Sort on:<td>{control}<th>Descending:<td><input type=checkbox>" * 2
    assert values_of(f"<form>{TEAS}<table>{fields}</table></form>") == [SENCHA]


def test_an_empty_table_is_not_the_header_of_another_section():
    rows = values_of(f"<table>{HEADER}</table><h2>Hours</h2><table><tr><td>Mon<td>9-5<tr><td>Tue<td>9-6</table>")
    assert rows[0] == {"column_1": "Mon", "column_2": "9-5", "_table": 1}


def test_editable_rows_are_data():
    header = "<tr><td><input type=checkbox><th>Tea<th>Stock<th>Green"
    row = "<tr><td><input type=checkbox><th>Sencha<td><input value=12><td><input type=checkbox checked disabled>"
    assert cells_of(header + row) == [["Sencha", "12", "checked"]]


@pytest.mark.parametrize("within", [None, ".body"])
def test_a_header_in_its_own_table_names_the_columns_below(within):
    html = f"<div><table><thead>{HEADER}<th></table></div><div class=body><table><tr><td>Sencha<td>007</table></div>"
    assert values_of(html, within) == [SENCHA]


def test_the_header_of_an_empty_table_with_other_columns_is_not_used():
    rows = values_of(f"<table>{HEADER}</table><table><tr><td>a<td>b<td>c<tr><td>d<td>e<td>f</table>")
    assert list(rows[0]) == ["_table", "column_1", "column_2", "column_3"]


OPTIONS = (
    "<table><tr><td>Show<td><label><input type=checkbox>Notes</label><tr><td>Sum<td><input type=radio>Price</table>"
)


@pytest.mark.parametrize(
    "other", [f"<div class=hidden>{OPTIONS}</div>", f"<dialog>{TEAS}</dialog>", f'<div class="modal fade">{TEAS}</div>']
)
def test_hidden_forms_and_closed_dialogs_are_not_data(other):
    assert values_of(other + TEAS) == [SENCHA]


def test_table_in_an_inactive_tab_is_data():
    assert values_of(f"<div hidden>{TEAS.replace('007', '007<input type=checkbox>')}</div>") == [SENCHA]


@pytest.mark.parametrize("label", ["<th>{}", "<td>{}", "<td><label>{}</label>"])
@pytest.mark.parametrize(("state", "value"), [("checked disabled", "checked"), ("", None)])
def test_labels_with_check_boxes_are_data(label, state, value):
    rows = "".join(f"<tr>{label.format(name)}<td><input type=checkbox {state}>" for name in ("Organic", "Loose"))
    assert cells_of(f"<tr>{label.format('Tea')}<td>Sencha{rows}") == [
        ["Tea", "Sencha"],
        ["Organic", value],
        ["Loose", value],
    ]


@pytest.mark.parametrize(
    "row", ["<td><input type=checkbox><td>Green", "<th>Show<td><input type=checkbox>Notes <input type=checkbox>Tags"]
)
def test_options_to_choose_from_are_not_data(row):
    assert values_of(f"<table><tr>{row}<tr>{row}</table>") == []


def grid_row(role, *texts, attributes=""):
    cells = "".join(f"<div role={role}><span>{text}</span></div><span class=handle></span>" for text in texts)
    return f"<div role=row {attributes}>{cells}</div>"


@pytest.mark.parametrize(("table", "cell"), [("grid", "gridcell"), ("table", "cell"), ("treegrid", "gridcell")])
def test_an_aria_grid_is_a_table(table, cell):
    head = f"<div role=rowgroup><div role=rowgroup>{grid_row('columnheader', 'Tea', 'Price')}</div></div>"
    body = f"<div><div role=rowgroup>{grid_row(cell, 'Assam', '')}{grid_row(cell, 'Mate', '3')}</div></div>"
    html = f"<div id=teas role={table}>{head}{body}<div><button>Next</button></div></div>"
    rows = [{"Tea": "Assam", "Price": None, "_table": 1}, {"Tea": "Mate", "Price": "3", "_table": 1}]

    assert values_of(html + TEAS) == [*rows, SENCHA | {"_table": 2}]
    assert values_of(TEAS + html, within="#teas") == rows
    assert values_of(f"<aside>{html}</aside>") == []


def test_a_grid_is_read_in_its_declared_order():
    def row(index, role, **cells):
        parts = (f"<div role={role} aria-colindex={name[1]}>{text}</div>" for name, text in cells.items())
        return f"<div role=row aria-rowindex={index}>{''.join(parts)}</div>"

    frozen = row(1, "columnheader", c1="Tea") + row(3, "gridcell", c1="Mate") + row(2, "gridcell", c1="Assam")
    rest = row(1, "columnheader", c3="Stock", c2="Price") + row(2, "gridcell", c3="9") + row(3, "gridcell", c2="4")

    assert values_of(f"<div role=grid><div>{frozen}</div><div>{rest}</div></div>") == [
        {"Tea": "Assam", "Price": None, "Stock": "9", "_table": 1},
        {"Tea": "Mate", "Price": "4", "Stock": None, "_table": 1},
    ]


def test_grouped_grid_columns_keep_their_own_names():
    group = "<div role=columnheader>Stock<div role=columnheader>Tea</div><div role=columnheader>Price</div></div>"
    html = f"<div role=grid><div role=row>{group}</div>{grid_row('gridcell', 'Sencha', '007')}</div>"

    assert values_of(html) == [SENCHA]


def test_a_grid_around_a_table_gives_its_rows_once():
    assert values_of(f"<div role=grid>{TEAS.replace('<tr>', '<tr role=row>')}</div>") == [SENCHA]


@pytest.mark.parametrize(
    "row",
    [
        "<tr><td colspan=2><button>Load more</button>",
        "<tr><td><a href='#'>Mehr laden</a>",
        "<tr hx-get=/rows/2 hx-trigger=revealed><td colspan=2>Chargement…",
        "<tfoot><tr><td colspan=2><div role=button>もっと見る <img src=wait.svg></div>",
    ],
)
def test_a_button_is_not_a_row(row):
    assert values_of(TEAS.replace("</table>", f"{row}</table>")) == [SENCHA]


def test_buttons_can_be_sections_and_values():
    html = f"<table>{HEADER}<tr><td colspan=2><button>Green</button><tr><td><button>Sencha</button><td>007</table>"

    assert values_of(html) == [SENCHA | {"_section": "Green"}]
    assert cells_of("<tr><th>Tea<tr><td><button>Sencha</button>") == [["Sencha"]]


def test_a_header_of_plain_cells_names_the_columns_and_a_form_is_not_a_row():
    header = (
        "<tr><td colspan=3><b>Members</b><tr><td><b>Avatar</b><td><a href=?s=n><b>Name</b></a>"
        "<td><a href=?s=j><b>Joined</b></a> [<a href=?o=d>desc</a>]"
    )
    members = "".join(f"<tr><td><img src=/{n}.png><td><a href=/u/{n}><b>Ann {n}</b></a><td>May {n}" for n in range(6))
    form = "<tr><td colspan=3><select><option>Sort by date</select><input type=submit>"

    assert values_of(f"<table>{header}{members}{form}</table>") == [
        {"Avatar": None, "Name": f"Ann {n}", "Joined": f"May {n}", "_table": 1, "_section": "Members"} for n in range(6)
    ]


def test_a_first_row_that_is_emphasised_like_the_others_is_data():
    assert cells_of("<tr><td><b>Tea:</b> Assam<td><b>Price:</b> 4" * 2) == [["Tea: Assam", "Price: 4"]] * 2
