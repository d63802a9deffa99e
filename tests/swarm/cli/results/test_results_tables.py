"""Tabular output of ``swarm results``: input columns, spreadsheet safety and write errors."""

from __future__ import annotations

import csv
import io
import json
import os
import resource
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from swarm.apps.crawler.outputs.csv_file import write_csv
from swarm.content.manifest import Manifest, encode_manifest
from tests.command import Swarm
from tests.fake_api import WORKER, FakeApi

PROGRAM = (sys.executable, "-c", "from swarm.cli.swarm import main; main()")


# Input columns


def test_input_columns_are_merged_into_rows(swarm: Swarm, api: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "shop.csv").write_text(
        "sku,url,title\n007,http://site/1,old\n008,http://site/1,older\n9,http://site/2,\n"
    )
    swarm("submit", "shop.csv", "--extract", "title=h1::text", "--meta", "run=7")
    one, two = api.tasks
    api.finish(one, {"title": "new"})
    api.fail(two, "dns")

    result = swarm("results", "--failed")

    common = {"_url": "http://site/1", "_meta": {"run": "7"}}
    assert result.rows == [
        {**common, "sku": "007", "list_title": "old", "title": "new"},
        {**common, "sku": "008", "list_title": "older", "title": "new"},
        {**common, "_url": "http://site/2", "sku": "9", "list_title": ""}
        | {"_status": "failed", "_reason": "dns", "_detail": None},
    ]


def test_input_column_is_renamed_on_plugin_field_conflict(swarm: Swarm, api: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "shop.csv").write_text("price,url\n10,http://site/1\n")
    swarm("submit", "shop.csv", "--kind", "crawl")
    api.finish(next(iter(api.tasks)), {"price": 12})

    assert swarm("results").rows == [{"_url": "http://site/1", "list_price": "10", "price": 12}]


def test_user_meta_named_rows_is_preserved(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1", "--meta", "_rows=7", "--meta", "batch=2")
    api.finish(next(iter(api.tasks)), {"title": "new"})

    assert swarm("results").rows == [{"_url": "http://site/1", "_meta": {"_rows": "7", "batch": "2"}, "title": "new"}]


def test_oversized_columns_are_rejected_with_hint(swarm: Swarm, api: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "shop.csv").write_text(f"text,sku,url\n{'x' * 5_000},7,http://site/1\n")

    result = swarm("submit", "shop.csv")

    assert result.code == 2
    assert "the extra columns of http://site/1 take at least 5021 bytes; the limit per task is 4084" in result.err
    assert "--columns" in result.err
    assert api.requests == []
    assert swarm("submit", "shop.csv", "--columns", "SKU").code == 0


@pytest.mark.slow
def test_many_rows_for_one_url_are_rejected_quickly(swarm: Swarm, api: FakeApi, tmp_path: Path) -> None:
    rows = "".join(f"http://site/,{number:01000}\n" for number in range(30_000))
    (tmp_path / "shop.csv").write_text(f"site,sku\n{rows}")

    result = swarm("submit", "shop.csv")

    assert result.code == 2
    assert "the extra columns of http://site/ take" in result.err
    assert api.requests == []


def test_results_can_be_submitted_again(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text")
    api.finish(next(iter(api.tasks)), {"title": "new, or so"})
    swarm("results", "-o", "titles.csv")

    assert swarm("submit", "titles.csv", "--columns", "title").code == 0
    task = list(api.tasks.values())[-1]
    assert (task["urls"], task["meta"]) == (["http://site/1"], {"_rows": [{"title": "new, or so"}]})


def test_manifest_without_outcomes_has_no_rows(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1")
    (task,) = api.tasks
    manifest = Manifest(task=task, worker=WORKER, kind="fetch")
    api.tasks[task] |= {"status": "completed", "result": api.store(encode_manifest(manifest)).cid}

    result = swarm("results")

    assert (result.code, result.rows) == (4, [])
    assert manifest.is_payable


def test_pages_without_rows_are_reported(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1", "http://site/2", "--each", "tr", "--extract", "name=td::text")
    one, two = api.tasks
    api.finish(one, {"name": "a"}, {"name": "b"})
    api.finish(two, record_count=0)

    result = swarm("results")

    assert [row["name"] for row in result.rows] == ["a", "b"]
    assert "1 page had 0 rows\n    such as http://site/2" in result.err


# ── spreadsheets ──────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    "text",
    [
        *("=1+1", '=HYPERLINK("http://site/","x")', "@SUM(A1)", "+A1", "-A1+2", "-2+3", "+1*2", "\tx", "\rx", "\nx"),
        *("- sold out", "@alice", "+49-30-901820", "-", "--", "+1 2 cmd|' /C calc'!A0", "-5 A1"),
        *(" =1", "\uff1d1+1", "\uff0bA1", "\uff0dA1", "\uff20SUM(A1)"),
    ],
)
def test_formula_is_escaped(text: str) -> None:
    assert cells([{text: text}]) == [["'" + text], ["'" + text]]


@pytest.mark.parametrize(
    "value",
    [
        *("-12.5", "+3", "-1,234.50", "-1.234,50 €", "-€5", "- 12", "-5 %", "-1e-5", "+4930901820", "-.5"),
        *("+49 30 901820", "+1 (555) 010-0199", "a=b", "12-5", "", "'=1", " -x", "http://site/?a=b"),
    ],
)
def test_numbers_and_plain_text_are_not_escaped(value: str) -> None:
    assert cells([{"a": value}]) == [["a"], [value]]


@pytest.mark.parametrize(
    ("value", "delimiter", "written"),
    [
        ("tea;=1+1;x", ",", "tea;'=1+1;x"),
        ('a; @b;"-c;\uff1d1', "\t", "a; '@b;\"'-c;'\uff1d1"),
        ("a\n=1+1\n-SUM(A1)\t+cmd|x", ",", "a\n'=1+1\n'-SUM(A1)\t'+cmd|x"),
        ("a\n-SUM (A1)\n- LEN  (CHAR (9))\n@NOW ()", ",", "a\n'-SUM (A1)\n'- LEN  (CHAR (9))\n'@NOW ()"),
        ("a,+SUM (A:A)", "\t", "a,'+SUM (A:A)"),
        ("a\n- Thé (très vert)\n- Tea (100 g)", ",", "a\n- Thé (très vert)\n- Tea (100 g)"),
        ("a,=1+1", "\t", "a,'=1+1"),
        (["a;=1+1"], ",", '["a;\'=1+1"]'),
        ([-1, -2, "@b"], "\t", '[-1,-2,"@b"]'),
        ("a,=1+1", ",", "a,=1+1"),
        ("4;-12.5;+3", ",", "4;-12.5;+3"),
        ("Tea\r\n===\r\n- [Sencha](/1) (green)\n---\n@alice", ",", "Tea\r\n===\r\n- [Sencha](/1) (green)\n---\n@alice"),
    ],
)
def test_formula_after_another_delimiter_is_escaped(value: Any, delimiter: str, written: str) -> None:
    assert cells([{"a": value}], delimiter) == [["a"], [written]]


def test_json_values_in_csv() -> None:
    row = {"a": -12.5, "b": -3, "c": None, "d": [-1, "=1"], "e": True}

    assert cells([row]) == [["a", "b", "c", "d", "e"], ["-12.5", "-3", "", '[-1,"=1"]', "True"]]


def cells(rows: list[dict[str, Any]], delimiter: str = ",") -> list[list[str]]:
    file = io.StringIO(newline="")
    write_csv(rows, file, delimiter=delimiter)
    return [*csv.reader(io.StringIO(file.getvalue(), newline=""), delimiter=delimiter)]


def test_json_lines_are_not_escaped(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text")
    api.finish(next(iter(api.tasks)), {"title": "=1+1"})

    assert swarm("results").rows[0]["title"] == "=1+1"
    assert "'=1+1" in swarm("results", "-f", "csv").out


def test_excel_format_is_utf16_with_tabs(swarm: Swarm, api: FakeApi, tmp_path: Path) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text", "--extract", "price=p::text")
    api.finish(next(iter(api.tasks)), {"title": "Café, groß", "price": "12,50"})

    assert swarm("results", "-f", "excel", "-o", "titles.csv").code == 0

    written = (tmp_path / "titles.csv").read_bytes()
    assert written.startswith(b"\xff\xfe")
    rows = [*csv.DictReader(io.StringIO(written.decode("utf-16"), newline=""), delimiter="\t")]
    assert [(row["title"], row["price"]) for row in rows] == [("Café, groß", "12,50")]


@pytest.mark.parametrize("name", ["titles.tsv", "TITLES.TSV"])
def test_tsv_extension_selects_tabs(swarm: Swarm, api: FakeApi, tmp_path: Path, name: str) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text", "--extract", "price=p::text")
    api.finish(next(iter(api.tasks)), {"title": "Café, groß", "price": "12,50"})

    assert swarm("results", "-o", name).code == 0

    head, row = (tmp_path / name).read_text().splitlines()
    assert head.split("\t")[-2:] == ["title", "price"]
    assert row.split("\t")[-2:] == ["Café, groß", "12,50"]


@pytest.mark.parametrize("name", ["titles.xlsx", "titles.XLS", "titles.ods"])
def test_unsupported_extension_is_rejected_early(swarm: Swarm, api: FakeApi, tmp_path: Path, name: str) -> None:
    result = swarm("results", "-o", name)

    assert result.code == 2
    assert "-f excel -o titles.csv" in result.err
    assert api.requests == []
    assert not (tmp_path / name).exists()


# Write errors


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [["results"], ["results", "-f", "csv"], ["ls"], ["ls", "--json"], ["--help"], ["show", "TASK"]],
    ids=str,
)
def test_full_disk_on_stdout_is_one_line_error(swarm: Swarm, api: FakeApi, command: list[str]) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text")
    task = next(iter(api.tasks))
    api.finish(task, {"title": "x" * 100_000})

    with open("/dev/full", "w") as full:
        arguments = [task if argument == "TASK" else argument for argument in command]
        ran = subprocess.run([*PROGRAM, *arguments], stdout=full, stderr=subprocess.PIPE, text=True, check=False)

    assert ran.returncode == 1
    assert ran.stderr == "error: cannot write the output: No space left on device\n"


@pytest.mark.slow
def test_broken_pipe_is_silent(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text")
    api.finish(next(iter(api.tasks)), {"title": "x" * 1_000_000})

    with subprocess.Popen([*PROGRAM, "results"], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as ran:
        assert ran.stdout is not None
        assert ran.stderr is not None
        ran.stdout.read(1)
        ran.stdout.close()
        assert ran.stderr.read() == b""


def test_full_disk_keeps_old_receipt_and_profile(
    swarm: Swarm, api: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    swarm("submit", "http://site/1")
    task = next(iter(api.tasks))
    vectors = json.loads((Path(__file__).parents[3] / "vectors" / "receipts.json").read_bytes())
    api.receipts[task] = vectors["receipts"][0]["receipt"]
    profile = tmp_path / "config" / "swarm" / "profile.json"
    profile.parent.mkdir(parents=True)
    for old in (profile, tmp_path / "receipt.json"):
        old.write_text("old")

    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (8, limit[1]))
    try:
        receipt = swarm("receipt", task, "-o", "receipt.json")
        login = swarm("login", os.environ["SWARM_URL"])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limit)

    assert (receipt.code, login.code) == (1, 1)
    assert receipt.err.startswith("error: cannot write receipt.json: File too large\n")
    assert login.err.startswith(f"error: cannot write {profile}: File too large\n")
    assert [path.read_text() for path in (profile, tmp_path / "receipt.json")] == ["old", "old"]
    assert os.listdir(profile.parent) == ["profile.json"]
