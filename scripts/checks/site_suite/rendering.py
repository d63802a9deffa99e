"""Runs of swarm against the applications of `script_apps`, and their scores."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

from harness.scene import Scene, Worker

from .script_apps import App, RunningApp

SWARM = Path(sys.executable).with_name("swarm")
#: The output of a run, relative to its home directory.
ROWS_FILE = "rows.jsonl"

#: The fields of each page, by URL.
Pages = Mapping[str, Mapping[str, str]]


def list_expected(app: App, site: RunningApp) -> Pages:
    return {site.origin + path: fields for path, fields in app.list_pages().items()}


def list_job_options(fields: Mapping[str, str], render: str) -> list[str]:
    extract = [word for name, selector in fields.items() for word in ("-e", f"{name}={selector}")]
    return [*extract, "--render", render, "-o", ROWS_FILE]


def list_local_options(site: RunningApp) -> list[str]:
    return ["--allow-private", "on", "--rate", "0", "--site-ca-file", str(site.ca_file)]


def make_environment(home: Path, worker: Worker | None = None) -> dict[str, str]:
    """Return an environment without the user's settings. Commands use the worker's root, or else a local swarm."""
    env = {"HOME": str(home), "PATH": os.environ["PATH"]}
    return env | {"SWARM_URL": worker.root.url, "SWARM_KEY": worker.root.operator_key} if worker else env


def start_worker(scene: Scene, site: RunningApp, browser: str) -> Worker:
    """Start a root without a rate limit, and a worker that renders."""
    options = ("--p2p", "off", "--allow-private", "on", "--site-ca-file", str(site.ca_file))
    root = scene.root(*options, "--host-rate", "0", "--newcomer-budget", "0")
    return scene.worker(root, *options, "--render", "on", "--browser", browser, name="alice")


def read_rows(home: Path) -> list[dict[str, str]]:
    """Return the rows of a run by URL, without the columns that differ between runs."""
    output = home / ROWS_FILE
    rows = map(json.loads, output.read_bytes().splitlines() if output.exists() else ())
    kept = ({name: row[name] for name in row if name[0] != "_" or name in {"_url", "_warning"}} for row in rows)
    return sorted(kept, key=lambda row: row["_url"])


def find_incomplete(expected: Pages, rows: Iterable[Mapping[str, str]]) -> list[str]:
    """Return the URLs that have no row, a wrong field or a warning."""
    complete = {
        row["_url"]
        for row in rows
        if row["_url"] in expected and expected[row["_url"]].items() <= row.items() and not row.get("_warning")
    }
    return [url for url in expected if url not in complete]
