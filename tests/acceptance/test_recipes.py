"""The commands of docs/recipes.md, run against a local site on a real swarm."""

from __future__ import annotations

import csv
import json
import sqlite3
from contextlib import closing
from pathlib import Path

import duckdb
import pytest

from harness.recipes import BOOKS, ITEMS, ORDERS, PASSWORD, QUOTES, build_site, read_recipes, read_rows
from harness.scene import Scene
from harness.sites import open_site
from swarm.cli.base import run
from swarm.cli.commands import cli

pytestmark = pytest.mark.xdist_group("recipes")

#: Each recipe's data, and the fields that it extracts.
EXPECTED = {
    "quotes": (QUOTES, ("author", "text")),
    "tags": (QUOTES, ("tags", "text")),
    "books": (BOOKS, ("isbn", "price", "title")),
    "orders": (ORDERS, ("number", "total")),
    "numbers": (ORDERS, ("number",)),
    "items": (ITEMS, ("id", "name")),
    "feed": (ITEMS, ("id", "name")),
    "events": (ITEMS, ("id", "name")),
    "more": (QUOTES, ("author", "text")),
    "grid": (ORDERS, ("number", "total")),
    "stream": (ITEMS, ("name",)),
    "table": (ITEMS, ("name",)),
    "covers": (BOOKS, ("cover", "title")),
    "ebooks": (BOOKS, ("file", "title")),
}


@pytest.fixture(scope="module")
def root(tmp_path_factory, needs_browser):
    with Scene(tmp_path_factory.mktemp("scene")) as scene:
        root = scene.root("--p2p", "off", "--allow-private", "on", "--host-rate", "0")
        scene.worker(root, "--p2p", "off", "--allow-private", "on", "--render", "on", name="alice", link=root.url)
        yield root


@pytest.fixture(scope="module")
def site():
    with open_site(build_site()) as site:
        yield site


@pytest.fixture(autouse=True)
def logged_in(root, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("SWARM_URL", root.url)
    monkeypatch.setenv("SWARM_KEY", root.operator_key)
    Path("password.txt").write_text(f"{PASSWORD}\n")


def swarm(*arguments):
    assert run(cli, arguments, program="swarm") == 0


def test_list_fields_pass_spot_checks_and_reach_every_format(site):
    fields = ("--each", ".quote", "-e", "tags=a.tag::text all:")
    swarm("crawl", f"{site.url}/quotes/", "--scope", "prefix", *fields, "--acceptance", "spot-check", "-o", "a.json")
    for name in ("a.csv", "a.parquet", "a.sqlite"):
        swarm("results", "-o", name)
    swarm("parse", *fields, "-o", "a.jsonl")

    with open("a.csv", newline="") as table, closing(sqlite3.connect("a.sqlite")) as database, duckdb.connect() as duck:
        outputs = [
            [row["tags"] for row in json.loads(Path("a.json").read_text())],
            [row["tags"] for row in read_rows(Path("a.jsonl"))],
            [json.loads(row["tags"]) for row in csv.DictReader(table)],
            [json.loads(tags) for (tags,) in database.execute("SELECT tags FROM pages")],
            [json.loads(tags) for (tags,) in duck.sql("SELECT tags FROM 'a.parquet'").fetchall()],
        ]
    for lists in outputs:
        assert sorted(lists) == sorted(quote["tags"] for quote in QUOTES)


def test_every_recipe_is_tested():
    assert list(read_recipes("")) == list(EXPECTED)


@pytest.mark.parametrize("recipe", EXPECTED)
def test_recipe_yields_each_row_once(site, recipe):
    swarm(*read_recipes(site.url)[recipe], "--strict")

    data, fields = EXPECTED[recipe]
    expected = [{name: item[name] for name in fields} for item in data]
    assert read_rows(Path(f"{recipe}.jsonl")) == sorted(expected, key=repr)
