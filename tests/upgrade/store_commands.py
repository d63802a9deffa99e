"""Recorder of the commands that a release can resume, each interrupted halfway.

``scripts/dev/old_data --interrupted`` calls ``record``. The tests import the site and the commands from here. The
result is a root's data directory, ``root-data``, and one directory per command with its state and its output.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import attrs
import psycopg

from harness.scene import RootApi, until
from harness.services.postgres import Postgres, find_binary
from swarm.apps.crawler.outputs.target import TABLE, read_target
from tests.upgrade.recorded_site import PageHandler, RecordedSite
from tests.upgrade.store_crawls import FUTURE_CLOCK, ROOT_OPTIONS, WORKER_OPTIONS, delete_machine_files

#: Fixed, because the stored URLs contain it. No other test listens on this loopback address.
ADDRESS: Final = ("127.0.0.84", 18084)
SITE: Final = "http://{}:{}".format(*ADDRESS)
#: The items of each list page.
PAGES: Final = {f"/list/{page}": range(4 * page - 3, 4 * page + 1) for page in range(1, 7)}
STALLED_PAGE: Final = "/list/4"
#: Its row on the first page violates ``SCHEMA``.
INVALID_NAME: Final = "Item 2"
SCHEMA: Final = {"properties": {"name": {"not": {"const": INVALID_NAME}}}}
#: Stands for the URL of a database.
POSTGRESQL: Final = "postgresql"
#: A table that already has ``EARLIER_ROW`` from another run.
USED_TABLE: Final = "used.sqlite"
EARLIER_ROW: Final = (f"{SITE}/list/1", "Discontinued")
EXCEL: Final = "excel.csv"
OUTPUTS: Final = (
    *("out.jsonl", "out.json", "out.csv", "out.tsv", EXCEL, "out.parquet"),
    *("out.sqlite", USED_TABLE, POSTGRESQL, "out.warc", "out.warc.gz", "out.wacz"),
)
_FIELDS: Final = ("--each", "li", "-e", "name=a::text")
_CRAWL: Final = ("crawl", f"{SITE}/list/1", *_FIELDS)
_LISTS_ONLY: Final = ("--exclude", "/item/*")
PYTHON_CRAWL: Final[dict[str, Any]] = {"each": "li", "name": "a::text", "resumable": True}
#: The recordings up to format 8 passed these as ``rules``.
PYTHON_CRAWL_OPTIONS: Final = {"exclude": ["/item/*"]}

_MODULES: Final = {"swarm": "swarm.cli.swarm", "swarm-worker": "swarm.cli.worker", "swarm-root": "rendezvous.cli"}
_CRASH_BEFORE_DELETING: Final = "import os, pathlib; pathlib.Path.unlink = lambda *_, **__: os._exit(1)"
_CRASH_AFTER_ONE_ROW: Final = """
import json, os, sys, swarm.client
start, url, key, options = sys.argv[1:]
rows = swarm.crawl(start, client=swarm.client.Client(url, key), **json.loads(options))
next(rows)
os._exit(0)
"""


@attrs.frozen
class Command:
    """A command that writes a job's results.

    Attributes:
        name: The name of its job.
        arguments: Its arguments, without the output.
        outputs: The outputs with which it is interrupted.
        completed: The number of tasks that can complete while ``STALLED_PAGE`` does not respond.
        since: The format of the first release that can resume it.
    """

    name: str
    arguments: tuple[str, ...]
    outputs: tuple[str, ...]
    completed: int
    since: int

    def locate(self, directory: Path, output: str) -> Path:
        """Return the directory for this command's state and files."""
        return directory / f"{self.name}-{output.rstrip('/')}"

    def build_arguments(self, output: str, database: str) -> list[str]:
        arguments = [*self.arguments, "--name", self.name, "-o", database if output == POSTGRESQL else output]
        if output == EXCEL:
            arguments += ["-f", "excel"]
        return arguments


COMMANDS: Final = (
    Command("lists", (*_CRAWL, *_LISTS_ONLY), OUTPUTS, completed=3, since=2),
    Command(
        "schema",
        (*_CRAWL, *_LISTS_ONLY, "--schema", "schema.json"),
        ("out.jsonl", "out.sqlite"),
        completed=3,
        since=2,
    ),
    Command(
        "steps",
        (*_CRAWL, "--next", "a.next", "--detail", "a", "--detail-extract", "sku=.sku::text"),
        OUTPUTS,
        completed=15,
        since=3,
    ),
    Command("markdown", (*_CRAWL[:2], *_LISTS_ONLY, "--markdown"), ("out.md", "docs/"), completed=3, since=4),
    Command("submit", ("submit", *(SITE + page for page in PAGES), *_FIELDS), ("out.jsonl",), completed=5, since=3),
    # Its tasks require the labels "fields" and "values".
    Command(
        "filters",
        ("submit", *(SITE + page for page in PAGES), "--each", "li", "-e", "name=a text:"),
        ("out.jsonl",),
        completed=5,
        since=8,
    ),
)


class Shop(RecordedSite):
    """A paginated list with a detail page for each item. With ``stall``, ``STALLED_PAGE`` never responds."""

    def __init__(self, *, stall: bool = False) -> None:
        self.stall = stall
        self.requests: list[str] = []
        super().__init__(ADDRESS, _Handler)


class _Handler(PageHandler):
    server: Shop

    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        if self.server.stall and self.path == STALLED_PAGE:
            self.rfile.read()
            return
        body = render(self.path)
        self.respond(200 if body else 404, body)


def render(path: str) -> str:
    number = path.rpartition("/")[2]
    if path.startswith("/item/"):
        return f"<p class=sku>SKU-{number}</p>"
    if path not in PAGES:
        return ""
    items = "".join(f'<li><a href="/item/{item}">Item {item}</a></li>' for item in PAGES[path])
    body = (
        f"<title>Page {number}</title><main><h1>Page {number}</h1><p>Teas of shelf {number}.</p><ul>{items}</ul></main>"
    )
    if (following := f"/list/{int(number) + 1}") in PAGES:
        body += f'<a class=next href="{following}">Next</a>'
    return body


def build_submission(data_format: int) -> list[str]:
    """Return the command that is interrupted after the root has accepted it, but before it deletes its token."""
    arguments = ["submit", *(SITE + page for page in PAGES), "-e", "title=h1::text"]
    if data_format == 1:  # it had no default name for these URLs
        arguments += ["--name", "titles"]
    return arguments


def locate_spool(home: Path, job: str, output: str) -> Path:
    """Return the path that every release gives to the spool of an output in ``home``."""
    path = os.path.realpath(home / output)
    if output == USED_TABLE:
        key = [job, output, TABLE]
    else:
        output_format = read_target(path, "excel" if output == EXCEL else None, markdown=True).format
        key = [job, path, "markdown" if output.endswith("/") else output_format]
    return home / "swarm/outputs" / hashlib.sha256(repr(key).encode()).hexdigest()[:32]


class _Recorder:
    """Runs the programs of the release in ``code``, with all their files in ``directory``."""

    def __init__(self, code: Path, directory: Path, scratch: Path, cluster: Postgres) -> None:
        self._directory = directory
        self._scratch = scratch
        self._cluster = cluster
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("SWARM_")},
            "PYTHONPATH": str(code),
            "XDG_CONFIG_HOME": str(scratch),
            "XDG_DATA_HOME": str(scratch),
        }

    @contextmanager
    def start(self, program: str, *arguments: str, home: Path | None = None) -> Iterator[None]:
        """Run a program in ``home`` until the context exits, then press Ctrl-C."""
        script = f"from {_MODULES[program]} import main; main()"
        if program != "swarm":  # with that clock, a client would delete its own spool as abandoned
            script = FUTURE_CLOCK + script
        with self._open(script, arguments, home or self._scratch) as process:
            try:
                yield
            finally:
                process.send_signal(signal.SIGINT)

    def _open(self, script: str, arguments: tuple[str, ...], home: Path) -> subprocess.Popen[bytes]:
        home.mkdir(exist_ok=True)
        environment = {**self._environment, "XDG_STATE_HOME": str(home)}
        return subprocess.Popen([sys.executable, "-c", script, *arguments], env=environment, cwd=home)

    def crash(self, script: str, *arguments: str, name: str) -> None:
        """Run a script that exits without cleaning up."""
        self._open(script, arguments, self._directory / name).wait()

    def interrupt(self, command: Command, output: str, api: RootApi) -> None:
        """Run a command until it has stored all the results that can complete."""
        home = command.locate(self._directory, output)
        home.mkdir()
        (home / "schema.json").write_text(json.dumps(SCHEMA))
        if output != command.outputs[0]:  # the first command started the job
            shutil.copytree(command.locate(self._directory, command.outputs[0]) / "swarm/crawls", home / "swarm/crawls")
        if output == USED_TABLE:
            with closing(sqlite3.connect(home / output)) as connection, connection:
                connection.execute("CREATE TABLE pages (_url, name, _task, _cid, _run)")
                connection.execute("INSERT INTO pages VALUES (?, ?, 'task', 'cid', 'earlier')", EARLIER_ROW)
        database = self._cluster.new_database() if output == POSTGRESQL else ""
        with self.start("swarm", *command.build_arguments(output, database), home=home):
            job = until(lambda: _find_job(api, command), f"the tasks of {command.name}")
            until(lambda: _has_results(home, job, output, database), f"results in {home.name}")
        if database:
            dump = ["--no-owner", "--table", TABLE, "--file", str(home / "table.sql"), database]
            subprocess.run([find_binary("pg_dump"), *dump], check=True)


def _find_job(api: RootApi, command: Command) -> str | None:
    for job in api.call("GET", "/v1/jobs").ok()["items"]:
        if job["name"] == command.name and job["counts"].get("completed") == command.completed:
            return str(job["id"])
    return None


def _has_results(home: Path, job: str, output: str, database: str) -> bool:
    query = f"SELECT 1 FROM pages WHERE _run = '{job}'"  # noqa: S608 -- a job ID
    with suppress(sqlite3.Error, psycopg.Error, FileNotFoundError):  # not created yet
        if database:
            with psycopg.connect(database) as server:
                return bool(server.execute(query).fetchone())
        if output.endswith(".sqlite"):
            with closing(sqlite3.connect(f"file:{home / output}?mode=ro", uri=True)) as file:
                if file.execute(query).fetchone():
                    return True
        return locate_spool(home, job, output).stat().st_size > 0
    return False


def record(code: Path, data_format: int, directory: Path, cluster: Postgres) -> None:
    """Fill ``directory`` by running the release in ``code``."""
    commands = [command for command in COMMANDS if command.since <= data_format]
    worker_options = (*WORKER_OPTIONS, "--name", "alice") if data_format >= 3 else WORKER_OPTIONS
    with tempfile.TemporaryDirectory() as scratch, Shop(stall=True):
        recorder = _Recorder(code, directory, Path(scratch), cluster)
        ready_file = Path(scratch, "ready.json")
        options = ("--data", str(directory / "root-data"), "--bind", "127.0.0.1:0", "--ready-file", str(ready_file))
        with recorder.start("swarm-root", "run", *options, *ROOT_OPTIONS):
            ready = json.loads(until(lambda: ready_file.exists() and ready_file.read_text(), "the root"))
            key = Path(ready["operator_key_file"]).read_text().strip()
            with closing(RootApi(ready["door"], key)) as api:
                if commands:
                    with recorder.start("swarm-worker", ready["door"], *worker_options):
                        for command in commands:
                            recorder.interrupt(command, command.outputs[0], api)
                        keywords = {**PYTHON_CRAWL, "rules" if data_format <= 8 else "options": PYTHON_CRAWL_OPTIONS}
                        arguments = (f"{SITE}/list/1", ready["door"], key, json.dumps(keywords))
                        recorder.crash(_CRASH_AFTER_ONE_ROW, *arguments, name="python")
                for command in commands:
                    for output in command.outputs[1:]:
                        recorder.interrupt(command, output, api)
            script = f"{_CRASH_BEFORE_DELETING}\nfrom swarm.cli.swarm import main; main()"
            recorder.crash(script, *build_submission(data_format), name="submission")
    delete_machine_files(directory)
