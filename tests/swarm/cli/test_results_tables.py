"""``swarm results`` as a table: what stands beside the results, and what a spreadsheet makes of the cells."""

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

from swarm.content.manifest import Manifest, encode_manifest
from swarm.outputs.csv_file import write_csv
from tests.command import Swarm
from tests.fake_api import WORKER, FakeApi

PROGRAM = (sys.executable, "-c", "from swarm.cli.swarm import main; main()")


# ── a list's columns ──────────────────────────────────────────────────────────────────────────────────────────────


def test_the_other_columns_of_a_list_stand_beside_each_result(swarm: Swarm, door: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "shop.csv").write_text(
        "sku,url,title\n007,http://site/1,old\n008,http://site/1,older\n9,http://site/2,\n"
    )
    swarm("submit", "shop.csv", "--extract", "title=h1::text", "--meta", "run=7")
    one, two = door.tasks
    door.finish(one, {"title": "new"})
    door.fail(two, "dns")

    said = swarm("results", "--failed")

    common = {"_url": "http://site/1", "_meta": {"run": "7"}}
    assert said.rows == [
        {**common, "sku": "007", "list_title": "old", "title": "new"},
        {**common, "sku": "008", "list_title": "older", "title": "new"},
        {**common, "_url": "http://site/2", "sku": "9", "list_title": ""}
        | {"_status": "failed", "_reason": "dns", "_detail": None},
    ]


def test_what_a_plugin_calls_as_the_list_does_takes_no_column_away(swarm: Swarm, door: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "shop.csv").write_text("price,url\n10,http://site/1\n")
    swarm("submit", "shop.csv", "--kind", "crawl")
    door.finish(next(iter(door.tasks)), {"price": 12})

    assert swarm("results").rows == [{"_url": "http://site/1", "list_price": "10", "price": 12}]


def test_a_job_of_before_keeps_its_meta(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1", "--meta", "_rows=7", "--meta", "batch=2")
    door.finish(next(iter(door.tasks)), {"title": "new"})

    assert swarm("results").rows == [{"_url": "http://site/1", "_meta": {"_rows": "7", "batch": "2"}, "title": "new"}]


def test_cells_that_do_not_fit_a_task_are_refused_with_what_to_do(swarm: Swarm, door: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "shop.csv").write_text(f"text,sku,url\n{'x' * 5_000},7,http://site/1\n")

    said = swarm("submit", "shop.csv")

    assert said.code == 2
    assert "the other columns of http://site/1 have 5021 bytes or more; 4084 can go with a task" in said.err
    assert "--columns" in said.err
    assert door.requests == []
    assert swarm("submit", "shop.csv", "--columns", "SKU").code == 0


def test_a_column_with_one_url_in_all_its_rows_is_refused_at_once(swarm: Swarm, door: FakeApi, tmp_path: Path) -> None:
    rows = "".join(f"http://site/,{number:01000}\n" for number in range(30_000))
    (tmp_path / "shop.csv").write_text(f"site,sku\n{rows}")

    said = swarm("submit", "shop.csv")

    assert said.code == 2
    assert "the other columns of http://site/ have" in said.err
    assert door.requests == []


def test_results_can_be_submitted_again(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text")
    door.finish(next(iter(door.tasks)), {"title": "new, or so"})
    swarm("results", "-o", "titles.csv")

    assert swarm("submit", "titles.csv", "--columns", "title").code == 0
    task = list(door.tasks.values())[-1]
    assert (task["urls"], task["meta"]) == (["http://site/1"], {"_rows": [{"title": "new, or so"}]})


def test_a_result_that_tells_of_no_url_has_no_row(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1")
    (task,) = door.tasks
    made_by_hand = Manifest(task=task, worker=WORKER, kind="fetch")
    door.tasks[task] |= {"status": "completed", "result": door.store(encode_manifest(made_by_hand)).cid}

    said = swarm("results")

    assert (said.code, said.rows) == (0, [])
    assert made_by_hand.is_payable  # so that it is paid for


def test_a_page_on_which_nothing_was_found_is_no_row_and_is_counted(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1", "http://site/2", "--each", "tr", "--extract", "name=td::text")
    one, two = door.tasks
    door.finish(one, {"name": "a"}, {"name": "b"})
    door.finish(two, record_count=0)

    said = swarm("results")

    assert [row["name"] for row in said.rows] == ["a", "b"]
    assert "1 page had 0 rows, such as http://site/2" in said.err


# ── spreadsheets ──────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    "text",
    [
        *("=1+1", '=HYPERLINK("http://site/","x")', "@SUM(A1)", "+A1", "-A1+2", "-2+3", "+1*2", "\t=1", "\r=1", "\n=1"),
        *("- sold out", "@alice", "+49-30-901820", "-", "--", "+1 2 cmd|' /C calc'!A0", "-5 A1"),
    ],
)
def test_a_text_that_a_spreadsheet_would_calculate_is_marked_as_text(text: str) -> None:
    assert cells([{text: text}]) == [["'" + text], ["'" + text]]


@pytest.mark.parametrize(
    "value",
    [
        *("-12.5", "+3", "-1,234.50", "-1.234,50 €", "-€5", "- 12", "-5 %", "-1e-5", "+4930901820", "-.5"),
        *("+49 30 901820", "+1 (555) 010-0199", "a=b", "12-5", "", "'=1", " =1", "http://site/?a=b"),
    ],
)
def test_numbers_phone_numbers_and_other_text_stay_as_they_are(value: str) -> None:
    assert cells([{"a": value}]) == [["a"], [value]]


def test_numbers_of_json_stay_numbers_and_lists_are_json() -> None:
    row = {"a": -12.5, "b": -3, "c": None, "d": [-1, "=1"], "e": True}

    assert cells([row]) == [["a", "b", "c", "d", "e"], ["-12.5", "-3", "", '[-1,"=1"]', "True"]]


def cells(rows: list[dict[str, Any]]) -> list[list[str]]:
    file = io.StringIO(newline="")
    write_csv(rows, file)
    return [*csv.reader(io.StringIO(file.getvalue(), newline=""))]


def test_json_lines_have_what_was_found(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text")
    door.finish(next(iter(door.tasks)), {"title": "=1+1"})

    assert swarm("results").rows[0]["title"] == "=1+1"
    assert "'=1+1" in swarm("results", "-f", "csv").out


def test_excel_gets_the_format_that_it_reads_in_every_country(swarm: Swarm, door: FakeApi, tmp_path: Path) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text", "--extract", "price=p::text")
    door.finish(next(iter(door.tasks)), {"title": "Café, groß", "price": "12,50"})

    assert swarm("results", "-f", "excel", "-o", "titles.csv").code == 0

    written = (tmp_path / "titles.csv").read_bytes()
    assert written.startswith(b"\xff\xfe")
    rows = [*csv.DictReader(io.StringIO(written.decode("utf-16"), newline=""), delimiter="\t")]
    assert [(row["title"], row["price"]) for row in rows] == [("Café, groß", "12,50")]


@pytest.mark.parametrize("name", ["titles.tsv", "TITLES.TSV"])
def test_a_tsv_file_has_tabs_between_its_cells(swarm: Swarm, door: FakeApi, tmp_path: Path, name: str) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text", "--extract", "price=p::text")
    door.finish(next(iter(door.tasks)), {"title": "Café, groß", "price": "12,50"})

    assert swarm("results", "-o", name).code == 0

    head, row = (tmp_path / name).read_text().splitlines()
    assert head.split("\t")[-2:] == ["title", "price"]
    assert row.split("\t")[-2:] == ["Café, groß", "12,50"]


@pytest.mark.parametrize("name", ["titles.xlsx", "titles.XLS", "titles.ods"])
def test_a_file_of_a_format_that_is_not_written_is_refused_at_once(
    swarm: Swarm, door: FakeApi, tmp_path: Path, name: str
) -> None:
    said = swarm("results", "-o", name)

    assert said.code == 2
    assert "-f excel -o titles.csv" in said.err
    assert door.requests == []
    assert not (tmp_path / name).exists()


# ── where nothing can be written ──────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    "command",
    [["results"], ["results", "-f", "csv"], ["ls"], ["ls", "--json"], ["--help"], ["show", "TASK"]],
    ids=str,
)
def test_a_full_disk_behind_stdout_is_one_line_and_no_success(swarm: Swarm, door: FakeApi, command: list[str]) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text")
    task = next(iter(door.tasks))
    door.finish(task, {"title": "x" * 100_000})

    with open("/dev/full", "w") as full:
        arguments = [task if argument == "TASK" else argument for argument in command]
        ran = subprocess.run([*PROGRAM, *arguments], stdout=full, stderr=subprocess.PIPE, text=True, check=False)

    assert ran.returncode == 1
    assert ran.stderr == "error: the output can't be written: No space left on device\n"


def test_a_reader_that_leaves_is_no_matter(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1", "--extract", "title=h1::text")
    door.finish(next(iter(door.tasks)), {"title": "x" * 1_000_000})

    with subprocess.Popen([*PROGRAM, "results"], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as ran:
        assert ran.stdout is not None
        assert ran.stderr is not None
        ran.stdout.read(1)
        ran.stdout.close()
        assert ran.stderr.read() == b""


def test_a_receipt_and_a_profile_that_the_disk_has_no_room_for_leave_the_old_ones(
    swarm: Swarm, door: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    swarm("submit", "http://site/1")
    task = next(iter(door.tasks))
    vectors = json.loads((Path(__file__).parents[2] / "vectors" / "receipts.json").read_bytes())
    door.receipts[task] = vectors["receipts"][0]["receipt"]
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
    assert receipt.err.startswith("error: receipt.json can't be written: File too large\n")
    assert login.err.startswith(f"error: {profile} can't be written: File too large\n")
    assert [path.read_text() for path in (profile, tmp_path / "receipt.json")] == ["old", "old"]
    assert os.listdir(profile.parent) == ["profile.json"]
