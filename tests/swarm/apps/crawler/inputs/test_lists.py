"""Parsing of URL lists in text and CSV files."""

from __future__ import annotations

import csv
import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.apps.crawler.inputs.lists import InvalidLine, ListedUrl, SkippedRow, read_list
from swarm.apps.crawler.inputs.plain_text import open_text
from swarm.errors import MalformedInput

URLS = st.from_regex(
    r"https://[a-z]{1,8}\.example/[a-z0-9/]{0,8}(,[0-9]{1,3})?(\?[a-z]=[a-z0-9]{1,4})?", fullmatch=True
)
WRAPPERS = st.sampled_from(
    ["{}", " {} ", '"{}"', '"{}",', "'{}'", "<{}>", "{},", "{};", "{} # a, comment", "{}\t#1", "- {}", "\u200b{}\u00a0"]
)
ENCODINGS = st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-32"])
LINE_ENDS = st.sampled_from(["\n", "\r\n", "\r", "\n\n", "\r\n# https://comment.example/\r\n"])
CELLS = st.text(st.characters(codec="utf-8", exclude_categories=["Cc", "Cs"]) | st.sampled_from('\n",;\t'), max_size=12)


def read(data: bytes) -> list[ListedUrl | InvalidLine]:
    with open_text(io.BytesIO(data)).lines as lines:
        return [entry for entry in read_list(lines).entries if isinstance(entry, ListedUrl | InvalidLine)]


@pytest.mark.slow
@given(st.lists(st.tuples(URLS, WRAPPERS), min_size=1, max_size=6), ENCODINGS, LINE_ENDS)
def test_a_list_gives_the_urls_that_were_typed(lines: list[tuple[str, str]], encoding: str, end: str) -> None:
    parsed = read("".join(around.format(url) + end for url, around in lines).encode(encoding))

    assert [entry.url for entry in parsed if isinstance(entry, ListedUrl)] == [url for url, _ in lines]
    assert len(parsed) == len(lines)


@pytest.mark.slow
@given(
    st.lists(st.tuples(URLS, CELLS, CELLS), min_size=1, max_size=6),
    st.sampled_from(["excel", "unix", "excel-tab"]),
    st.sampled_from(",;\t"),
    ENCODINGS,
)
def test_a_table_gives_its_urls_and_cells_as_typed(
    rows: list[tuple[str, str, str]], dialect: str, delimiter: str, encoding: str
) -> None:
    file = io.StringIO(newline="")
    csv.writer(file, dialect, delimiter=delimiter, quoting=csv.QUOTE_ALL).writerows([("name", "url", "note")])
    csv.writer(file, dialect, delimiter=delimiter).writerows((name, url, note) for url, name, note in rows)

    parsed = read(file.getvalue().encode(encoding))

    assert [(entry.url, entry.columns) for entry in parsed if isinstance(entry, ListedUrl)] == [
        (url, {"name": name, "note": note}) for url, name, note in rows
    ]


@pytest.mark.parametrize(
    "first", ["http://a.example/1.html", "http://a.example", "http://a.example/?page=1", "a.example/1"]
)
def test_concatenated_urls_are_reported_with_their_line(first: str) -> None:
    _, entry = read(f"http://a.example/0\n{first}http://b.example/2.html\n".encode())

    assert isinstance(entry, InvalidLine)
    assert (entry.line, entry.why) == (2, "two URLs without a line break between them")
    assert entry.hint is not None
    assert entry.hint.startswith("put http://b.example/2.html on its own line")


@pytest.mark.parametrize(
    "url",
    [
        "https://web.archive.org/web/2024/http://b.example/2.html",
        "https://a.example/?http://b.example/",
        "https://a.example/?a=1&to=http://b.example/",
        "https://a.example/?next=/login%3Fto%3Dhttp://b.example/",
    ],
)
def test_embedded_url_is_not_split(url: str) -> None:
    (entry,) = read(url.encode())

    assert isinstance(entry, ListedUrl)
    assert entry.url == url


def test_commented_row_is_skipped() -> None:
    table = "name;url\nA;http://a.example/1\n#B;http://a.example/2\n# C, D;http://a.example/3;\n"

    listed, *others = read_list(io.StringIO(table)).entries

    assert isinstance(listed, ListedUrl)
    assert listed.url == "http://a.example/1"
    assert others == [SkippedRow(line=3, is_comment=True), SkippedRow(line=4, is_comment=True)]


def test_rows_that_all_start_with_a_hash_are_data() -> None:
    parsed = read(b"rank,url\n#1,http://a.example/1\n#2,http://a.example/2\n")

    assert [entry.columns for entry in parsed if isinstance(entry, ListedUrl)] == [{"rank": "#1"}, {"rank": "#2"}]


@pytest.mark.parametrize("name", ["report.pdf", "index.html", "Photo.JPG", "index.php?id=7"])
def test_file_name_is_not_a_host(name: str) -> None:
    (entry,) = read(name.encode())

    assert isinstance(entry, InvalidLine)
    assert entry.hint == f"use the full URL, such as https://example.com/{name}"


@pytest.mark.parametrize("url", ["example.com/report.pdf", "get.zip/", "a.sh/index.html"])
def test_a_host_needs_no_scheme(url: str) -> None:
    (entry,) = read(url.encode())

    assert isinstance(entry, ListedUrl)
    assert entry.url == f"https://{url}"


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        ("http//a.example/x", "did you mean http://a.example/x?"),
        ("https:/a.example/x", "did you mean https://a.example/x?"),
        ("www,example.com", "did you mean https://www.example.com?"),
        ("[P1](http://a.example/1.html)", "did you mean http://a.example/1.html?"),
        ("127.0.0.1:8000/x", "did you mean http://127.0.0.1:8000/x?"),
        ("/path/x", "start a line with # to skip it"),
    ],
)
def test_mistyped_url_gets_a_suggestion(typed: str, hint: str) -> None:
    (entry,) = read(typed.encode())

    assert isinstance(entry, InvalidLine)
    assert entry.hint == hint


@pytest.mark.slow
def test_a_row_of_a_million_empty_cells_is_read() -> None:
    (entry,) = read(b"https://shop.example/a" + b"," * 1_000_000)

    assert isinstance(entry, ListedUrl)
    assert entry.url == "https://shop.example/a"


def test_html_detection_handles_many_comments() -> None:
    comments = b"<!-- a -->\n" * 2_000

    assert read(comments + b"<div>")
    with pytest.raises(MalformedInput, match="a web page"):
        read(comments + b"<table>")


@given(st.text(max_size=60) | st.binary(max_size=60).map(lambda data: data.decode("latin-1")))
def test_arbitrary_text_yields_only_http_urls(text: str) -> None:
    for entry in read_list(io.StringIO(text, newline="")).entries:
        if isinstance(entry, ListedUrl):
            assert entry.url.startswith(("http://", "https://"))
