"""File handling of ``swarm results -o FILE``, on success and on failure."""

from __future__ import annotations

import itertools
import json
import os
import resource
import select
import signal
import sqlite3
import stat
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path

import httpx
import psutil
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from swarm.apps.crawler.outputs.formats import write_rows
from swarm.apps.crawler.outputs.rows import rows_of
from swarm.client import Client
from swarm.errors import ApiUnreachable
from tests.command import Swarm
from tests.fake_api import KEY, FakeApi

#: Restore the default signal handlers, which a test run in the background may have inherited as ignored.
RESET_SIGNALS = "import signal as s; s.signal(s.SIGINT, s.default_int_handler); s.signal(s.SIGHUP, s.SIG_DFL)"
PROGRAM = (sys.executable, "-c", f"{RESET_SIGNALS}; from swarm.cli.swarm import main; main()")
#: Enough results for several batches.
MANY = 190


@pytest.fixture(autouse=True)
def workdir(url: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """An empty working directory."""
    workdir = tmp_path / "there"
    workdir.mkdir()
    monkeypatch.chdir(workdir)
    return workdir


def finish(swarm: Swarm, api: FakeApi, count: int = 1, *, title: str = "new") -> None:
    swarm("submit", *(f"http://site/{number}" for number in range(count)), "--extract", "title=h1::text")
    for task in api.tasks:
        api.finish(task, {"title": title})


def titles(written: str) -> list[str]:
    return [json.loads(line)["title"] for line in written.splitlines()]


# Existing files


def test_export_to_pipe(swarm: Swarm, api: FakeApi, workdir: Path) -> None:
    finish(swarm, api)
    os.mkfifo(workdir / "pipe")
    reader = os.open(workdir / "pipe", os.O_RDONLY | os.O_NONBLOCK)

    result = swarm("results", "-o", "pipe")

    with open(reader) as file:
        assert titles(file.read()) == ["new"]
    assert result.code == 0
    assert stat.S_ISFIFO(os.stat("pipe").st_mode)
    assert os.listdir() == ["pipe"]


def test_device_is_not_replaced(swarm: Swarm, api: FakeApi, workdir: Path) -> None:
    """Use a pseudo-terminal, because creating a device needs root and risking /dev/null is unsafe."""
    finish(swarm, api)
    controller, terminal = os.openpty()
    try:
        name = os.ttyname(terminal)
        (workdir / "device").symlink_to(name)

        result = swarm("results", "-o", "device")

        assert result.code == 0
        assert select.select([controller], [], [], TEST_TIMEOUT_S)[0]
        assert titles(os.read(controller, 65_536).decode()) == ["new"]
        assert stat.S_ISCHR(os.stat(name).st_mode)
        assert os.listdir() == ["device"]
    finally:
        os.close(terminal)
        os.close(controller)


def test_symlink_is_followed_and_preserved(swarm: Swarm, api: FakeApi, workdir: Path) -> None:
    finish(swarm, api)
    (workdir / "elsewhere").mkdir()
    (workdir / "elsewhere" / "rows").write_text("old\n")
    (workdir / "link").symlink_to("elsewhere/rows")

    assert swarm("results", "-o", "link").code == 0

    assert os.readlink("link") == "elsewhere/rows"
    assert titles((workdir / "elsewhere" / "rows").read_text()) == ["new"]
    assert os.listdir("elsewhere") == ["rows"]


@pytest.mark.parametrize("mode", [0o600, 0o640, 0o664])
def test_existing_file_keeps_mode(swarm: Swarm, api: FakeApi, workdir: Path, mode: int) -> None:
    finish(swarm, api)
    (workdir / "rows").write_text("old\n")
    (workdir / "rows").chmod(mode)

    assert swarm("results", "-o", "rows").code == 0

    assert titles((workdir / "rows").read_text()) == ["new"]
    assert stat.S_IMODE(os.stat("rows").st_mode) == mode


def test_new_file_respects_umask(swarm: Swarm, api: FakeApi, workdir: Path) -> None:
    finish(swarm, api)
    umask = os.umask(0o027)
    try:
        swarm("results", "-o", "rows")
    finally:
        os.umask(umask)

    assert stat.S_IMODE(os.stat("rows").st_mode) == 0o640


def test_unrelated_part_files_are_untouched(swarm: Swarm, api: FakeApi, workdir: Path) -> None:
    finish(swarm, api)
    (workdir / "a.part").write_text("mine")
    (workdir / "victim").write_text("mine")
    (workdir / "b.part").symlink_to("victim")
    os.mkfifo(workdir / "c.part")

    assert [swarm("results", "-o", name).code for name in "abc"] == [0, 0, 0]

    assert (workdir / "a.part").read_text() == (workdir / "victim").read_text() == "mine"
    assert sorted(os.listdir()) == ["a", "a.part", "b", "b.part", "c", "c.part", "victim"]


@pytest.mark.slow
def test_concurrent_exports_do_not_interleave(swarm: Swarm, api: FakeApi, workdir: Path) -> None:
    finish(swarm, api, MANY)
    commands = [subprocess.Popen([*PROGRAM, "results", "-o", "rows"], stderr=subprocess.PIPE) for _ in range(2)]

    for command in commands:
        _, err = command.communicate(timeout=TEST_TIMEOUT_S)
        assert command.returncode == 0, err

    assert titles((workdir / "rows").read_text()) == ["new"] * MANY
    assert os.listdir() == ["rows"]


# Write errors


@pytest.mark.parametrize(
    ("output", "message"),
    [
        ("", "name is empty"),
        ("directory", "Is a directory"),
        (".", "Is a directory"),
        ("new/", "Is a directory"),
        ("nowhere/rows", "No such file or directory"),
        ("loop", "Too many levels of symbolic links"),
        ("protected", "is write-protected"),
        ("protected/rows", "Not a directory"),
        ("n" * 256, "File name too long"),
    ],
)
def test_unwritable_output_is_rejected_early(
    swarm: Swarm, api: FakeApi, workdir: Path, output: str, message: str
) -> None:
    swarm("submit", "http://site/1")
    (workdir / "directory").mkdir()
    (workdir / "loop").symlink_to("loop")
    (workdir / "protected").write_text("mine")
    (workdir / "protected").chmod(0o444)
    api.requests.clear()
    # If the command waits by mistake, end the job so that the test does not hang.
    api.on_job_request = lambda job: api.fail(next(iter(api.tasks)), "dns")

    result = swarm("results", "-o", output)

    assert result.code == 2
    assert result.err.startswith(f"error: {output}")
    assert message in result.err.splitlines()[0]
    assert api.requests == [] or "--markdown" in result.err  # a folder is valid for some jobs
    assert (workdir / "protected").read_text() == "mine"
    assert sorted(os.listdir()) == ["directory", "loop", "protected"]


@pytest.mark.parametrize("output_format", ["jsonl", "csv"])
def test_full_disk_keeps_existing_file(swarm: Swarm, api: FakeApi, workdir: Path, output_format: str) -> None:
    finish(swarm, api, title="x" * 100_000)
    (workdir / "rows").write_text("old\n")
    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (4_096, limit[1]))
    try:
        result = swarm("results", "-o", "rows", "-f", output_format)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limit)

    assert result.code == 1
    assert result.err.splitlines()[0] == "error: cannot write rows: File too large"
    assert (workdir / "rows").read_text() == "old\n"
    assert os.listdir() == ["rows"]


def test_full_disk_leaves_no_partial_body(swarm: Swarm, api: FakeApi, workdir: Path) -> None:
    swarm("submit", "http://site/1")
    api.finish(next(iter(api.tasks)), body=b"x" * 100_000)
    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (4_096, limit[1]))
    try:
        result = swarm("results", "-o", "rows", "--bodies", "pages")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limit)

    assert result.code == 1
    assert result.err.startswith("error: cannot write pages/")
    assert "File too large" in result.err
    assert os.listdir() == ["pages"]
    assert os.listdir("pages") == []


# Interruptions


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143), (signal.SIGHUP, 129)], ids=str
)
def test_signal_exits_cleanly_while_root_hangs(
    swarm: Swarm, api: FakeApi, workdir: Path, number: signal.Signals, code: int
) -> None:
    finish(swarm, api, MANY)
    (workdir / "rows").write_text("old\n")
    request_count, hanging, release = [0], threading.Event(), threading.Event()
    lock = threading.Lock()

    def hang(_: str) -> None:
        with lock:
            request_count[0] += 1
            late = request_count[0] > MANY
        if late:
            hanging.set()
            release.wait()

    api.on_content = hang
    command = subprocess.Popen([*PROGRAM, "results", "-o", "rows"], stderr=subprocess.PIPE, text=True)
    try:
        assert hanging.wait(TEST_TIMEOUT_S)
        # An interrupt within a constructor of http.client makes its finalizer print a traceback.
        until(lambda: psutil.Process(command.pid).status() == psutil.STATUS_SLEEPING, "the wait for the response")
        command.send_signal(number)
        _, err = command.communicate(timeout=TEST_TIMEOUT_S)
    finally:
        command.kill()
        release.set()
        command.wait()

    assert command.returncode == code
    assert "Traceback" not in err
    assert (workdir / "rows").read_text() == "old\n"
    assert os.listdir() == ["rows"]


def test_lost_root_keeps_existing_file(swarm: Swarm, api: FakeApi, workdir: Path) -> None:
    finish(swarm, api, MANY)
    (workdir / "rows").write_text("old\n")

    request_count = itertools.count(1)

    def lose(_: str) -> None:
        if next(request_count) > MANY:
            raise httpx.ConnectError("refused")

    api.on_content = lose
    with Client("http://root", KEY, transport=api.transport(), patience_s=0.0) as client:
        rows = (row for result in client.results(next(iter(api.jobs))) for row in rows_of(result))
        with pytest.raises(ApiUnreachable):  # which is exit code 3
            write_rows(rows, "jsonl", "rows")

    assert (workdir / "rows").read_text() == "old\n"
    assert os.listdir() == ["rows"]


def test_a_sqlite_database_is_not_replaced_by_another_format(swarm: Swarm, api: FakeApi) -> None:
    with closing(sqlite3.connect("mine.db")) as database:
        database.executescript("CREATE TABLE customers (name); INSERT INTO customers VALUES ('Ada')")
    swarm("submit", "http://site/1")
    api.finish(*api.tasks)

    refused = swarm("results", "-o", "mine.db")

    assert (refused.code, "-f sqlite" in refused.err) == (2, True)
    assert swarm("results", "-o", "mine.db", "-f", "sqlite").code == 0
    with closing(sqlite3.connect("mine.db")) as database:
        assert database.execute("SELECT name, _url FROM customers, pages").fetchall() == [("Ada", "http://site/1")]
