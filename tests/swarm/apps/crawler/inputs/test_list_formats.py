"""URL lists as JSON and .xlsx, and files that end in Ctrl-Z."""

from __future__ import annotations

import io
import json
import re
import zipfile
from collections.abc import Callable
from datetime import date
from pathlib import Path
from typing import Any

import openpyxl
import pytest
from openpyxl.xml.constants import SHARED_STRINGS, SHEET_MAIN_NS

from swarm.apps.crawler.inputs.json_lists import CHUNK_CHARS, MAX_KEYS, MAX_RECORD_CHARS
from swarm.apps.crawler.inputs.workbook import MAX_CHARACTERS, MAX_XML_BYTES
from swarm.cli.options.sources import InputOptions, open_urls
from swarm.errors import ConfigurationError

A, B = "https://shop.example/a", "https://shop.example/b"
Read = Callable[..., dict[str, list[dict[str, str]]]]


@pytest.fixture
def read(tmp_path: Path) -> Read:
    """Read bytes, a workbook, or text in which $A and $B stand for quoted URLs."""

    def call(content: Any, **options: Any) -> dict[str, list[dict[str, str]]]:
        path = tmp_path / "list"
        if isinstance(content, str):
            path.write_text(content.replace("$A", f'"{A}"').replace("$B", f'"{B}"'))
        elif isinstance(content, bytes):
            path.write_bytes(content)
        else:
            content.save(path)
        with open_urls([str(path)], InputOptions(**options)) as urls:
            return dict(urls)

    return call


def make_workbook(*rows: list[object]) -> Any:
    workbook = openpyxl.Workbook()
    for row in rows:
        workbook.active.append(row)
    return workbook


def edit_xml(workbook: Any, old: bytes, new: bytes) -> bytes:
    original, edited = io.BytesIO(), io.BytesIO()
    workbook.save(original)
    with zipfile.ZipFile(original) as source, zipfile.ZipFile(edited, "w") as target:
        for name in source.namelist():
            target.writestr(name, source.read(name).replace(old, new))
    assert new in edited.getvalue()
    return edited.getvalue()


@pytest.mark.parametrize(
    "text",
    [
        "[$A, $B]",
        "[null, $A, $B,]",
        '{"url": $A}\r\n\r\n{"url": $B}',
        '{\n  "link": $A\n}\n{\n  "link": $B\n}\n',
        '[\n{"url": $A}\n][][\n{"url": $B}\n]',
        '[{"url": [$A]}, {"url": [$B]}]',
        '{"urls": [$A, $B]}',
        "[[$A], [$B]]",
        '[$A, {"url": $B}]',
    ],
)
def test_json_layouts_give_the_same_urls(read: Read, text: str) -> None:
    assert read(text) == {A: [], B: []}


def test_our_own_output_is_a_list_and_keeps_its_fields(read: Read) -> None:
    text = '{"_url": $A, "_task": "t", "text": "# Tea \\ud83d", "n": null}\n{"_url": $B, "n": 1.5, "tags": ["é"]}\n'
    assert read(text) == {A: [{"list_task": "t", "text": "# Tea \ufffd", "n": ""}], B: [{"n": "1.5", "tags": '["é"]'}]}


def test_records_without_a_url_are_reported(read: Read, capsys: pytest.CaptureFixture[str]) -> None:
    assert read('[\n{"url": $A},\n{"url": null},\n{"url": []},\n{"name": "tea"},\n{}]') == {A: []}
    assert "skipped rows without a URL: 4, first on line 3" in capsys.readouterr().err


@pytest.mark.parametrize("indent", [None, 2])
def test_records_may_span_chunks(read: Read, indent: int | None) -> None:
    records = [{"url": f"{A}{number}", "text": "x" * (CHUNK_CHARS * number // 3)} for number in range(5)]
    assert list(read(json.dumps(records, indent=indent), columns="none")) == [record["url"] for record in records]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('{"url": $A}\n{"url": "https://sho', "invalid JSON on line 2: Unterminated string"),
        ("[$A,\n$B", "invalid JSON on line 2"),
        ("[$A,\n", "invalid JSON on line 2"),
        ("[$A,\n7]", "list:2: invalid URL '7'"),
        ("[]", "contains no URLs"),
        ('{"from": $A, "to": $B}', "several columns contain URLs: from, to"),
        ('{"next": $A, "items": [{"url": $B}]}', "URLs nested under 'items'"),
        ('{"url": {"0": $A, "1": $B}}', "URLs nested under 'url'"),
    ],
)
def test_invalid_or_ambiguous_json_is_rejected(read: Read, text: str, error: str) -> None:
    with pytest.raises(ConfigurationError, match=error):
        read(text)


@pytest.mark.slow
def test_json_beyond_a_limit_is_rejected(read: Read) -> None:
    for text, error in (
        ("[" * 100_000, "nested too deeply"),
        (json.dumps(dict.fromkeys(range(MAX_KEYS + 1), A)), "different keys"),
        ('["' + "x" * MAX_RECORD_CHARS + '"]', "longer than"),
    ):
        with pytest.raises(ConfigurationError, match=error):
            read(text)


@pytest.mark.parametrize("text", [A, f"{A}\r\n", f"n,url\r\n1,{A}\r\n", f'["{A}"]'])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_trailing_ctrl_z_is_ignored(read: Read, text: str, encoding: str) -> None:
    assert read(text.encode(encoding) + b"\x1a") == read(f"{text}\x1a".encode(encoding)) == read(text)


def test_half_of_a_utf_16_character_is_not_ctrl_z(read: Read) -> None:
    assert read(f"\ufeffurl,name\n{A},会".encode("utf-16-be")) == {A: [{"name": "会"}]}


def test_a_sheet_is_read_as_a_table(read: Read) -> None:
    workbook = make_workbook(
        ["Price list"],
        [],
        [None, "sku", "URL", "price", "added", "note"],
        [None, 71, A, 19.9, date(2024, 2, 1), 'a "b",\n\tc'],
        [None, "0072", B],
    )
    workbook.active["B4"].number_format = "0000"
    assert read(workbook) == {
        A: [{"sku": "0071", "price": "19.9", "added": "2024-02-01", "note": 'a "b",\n\tc'}],
        B: [{"sku": "0072", "price": "", "added": "", "note": ""}],
    }


@pytest.mark.parametrize(
    "rows",
    [
        [["shop.example/a"], [B]],
        [["Product URL"], [A], [B]],
        [[None, "url"], [0, A], [1, B], [2]],
        [[71, A, "Tea, green"], [72, B], [73]],
    ],
    ids=["bare list", "one column", "pandas index", "no header"],
)
def test_sheet_layouts_give_the_same_urls(read: Read, rows: list[list[object]]) -> None:
    assert list(read(make_workbook(*rows))) == [A, B]


def test_errors_name_the_row_of_the_sheet(read: Read) -> None:
    with pytest.raises(ConfigurationError, match="list:4: invalid URL 'soon'"):
        read(make_workbook(["url", "note"], [A, "two\nlines"], [], ["soon"], [B]))


def test_hyperlinks_are_read_and_missing_values_reported(read: Read, capsys: pytest.CaptureFixture[str]) -> None:
    workbook = make_workbook(["link"], ["Assam"], [f'=HYPERLINK("{B}","Bancha")'], ['=A2&"/c"'], ["#N/A"])
    workbook.active["A2"].hyperlink = A
    assert read(workbook) == {A: [], B: []}
    stderr = capsys.readouterr().err
    assert "target of their hyperlink: 2, the first in row 2" in stderr
    assert "uncalculated formula, read as empty: 2, the first in row 4" in stderr


def test_a_shortened_url_is_read_from_its_hyperlink(read: Read) -> None:
    workbook = make_workbook(["url"], ["https://shop.exa..."])
    workbook.active["A2"].hyperlink = A
    assert read(workbook) == {A: []}


def test_other_sheets_are_reported_and_can_be_selected(read: Read, capsys: pytest.CaptureFixture[str]) -> None:
    workbook = make_workbook()
    for title, url in (("Hidden", B), ("Tea", A), ("Coffee", B)):
        workbook.create_sheet(title).append([url])
    workbook["Hidden"].sheet_state = "hidden"
    assert read(workbook) == {A: []}
    assert "reading sheet Tea, not Sheet, Hidden, Coffee; --sheet" in capsys.readouterr().err
    assert read(workbook, sheet="coffee") == {B: []}
    with pytest.raises(ConfigurationError, match="no sheet Juice"):
        read(workbook, sheet="Juice")


def test_a_wrong_declared_range_hides_no_rows(read: Read) -> None:
    assert read(edit_xml(make_workbook([A], [B]), b'ref="A1:A2"', b'ref="A1:A1"')) == {A: [], B: []}


def test_damaged_and_oversized_workbooks_are_rejected(read: Read) -> None:
    sparse, large = make_workbook([A]), io.BytesIO()
    sparse.active["XFD2000"] = "stray"
    with zipfile.ZipFile(large, "w") as archive:
        archive.writestr("xl/workbook.xml", "")
        archive.getinfo("xl/workbook.xml").file_size = MAX_XML_BYTES + 1
    for content, error in (
        (edit_xml(make_workbook([A]), b"</sheetData>", b"</broken>"), "the workbook cannot be read"),
        (sparse, "the sheet spans more than"),
        (large.getvalue(), "unpacks to more than"),
    ):
        with pytest.raises(ConfigurationError, match=error):
            read(content)


@pytest.mark.slow
def test_a_small_workbook_cannot_expand_without_limit(read: Read) -> None:
    padded = make_workbook(*([1] for _ in range(MAX_CHARACTERS // 32_000 + 1)))
    for (cell,) in padded.active:
        cell.number_format = "0" * 32_000
    with pytest.raises(ConfigurationError, match=r"the workbook's cells have more than 128,000,000 characters"):
        read(padded)
    with pytest.raises(ConfigurationError, match=r"the workbook's cells have more than 128,000,000 characters"):
        read(share_string("x" * 32_000, cells=50_000))
    with pytest.raises(ConfigurationError, match=r"the workbook unpacks to more than 300 times its size"):
        read(share_string("x", cells=500_000))
    assert read(share_string(A, cells=3)) == {A: []}


def share_string(text: str, *, cells: int) -> bytes:
    """Return a workbook with one column, whose cells all refer to the same string."""
    part = f'<Override PartName="/xl/strings.xml" ContentType="{SHARED_STRINGS}"/></Types>'
    rows = '<row><c t="s"><v>0</v></c></row>' * cells
    original, edited = io.BytesIO(), io.BytesIO()
    make_workbook().save(original)
    with zipfile.ZipFile(original) as source, zipfile.ZipFile(edited, "w", zipfile.ZIP_DEFLATED) as target:
        for name in source.namelist():
            xml = source.read(name).decode().replace("</Types>", part)
            target.writestr(
                name, re.sub("<sheetData ?/>|<sheetData></sheetData>", f"<sheetData>{rows}</sheetData>", xml)
            )
        target.writestr("xl/strings.xml", f'<sst xmlns="{SHEET_MAIN_NS}"><si><t>{text}</t></si></sst>')
    return edited.getvalue()


@pytest.mark.parametrize("text", ['// shops\n{"url": $A}', "```json\n[$A]\n```"])
def test_text_around_json_is_named_as_the_cause(read: Read, text: str) -> None:
    with pytest.raises(ConfigurationError) as raised:
        read(text)
    assert "comments or a code fence" in str(raised.value.hint)


def test_a_sheet_of_notes_is_passed_over(read: Read, capsys: pytest.CaptureFixture[str]) -> None:
    workbook = make_workbook(["Read me"], ["Prices are in euros. See https://shop.example/help for details."])
    workbook.create_sheet("Tea").append([A])
    assert read(workbook) == {A: []}
    assert "reading sheet Tea, not Sheet" in capsys.readouterr().err
