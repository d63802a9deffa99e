"""The command line as a person and a script meet it: help, errors, exit codes, output."""

from __future__ import annotations

import csv
import json
import os
import re
import shlex
import signal
import stat
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from swarm.cli.swarm import COMMANDS
from swarm.cli.watch import progress_shown
from swarm.client import Client
from swarm.extract.parse import extract
from swarm.net.certificates import plain_hint
from swarm.profile import Profile, write_profile
from swarm.wire import NewTask
from tests.command import Swarm
from tests.fake_api import KEY, FakeApi
from tests.patience import TEST_TIMEOUT_S

#: What moves a terminal's cursor and colours its text; and what takes a line away.
ESCAPES = r"\x1b\[[0-9;?]*[A-Za-z]"
ERASED = "\x1b[2K"


# ── help ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_without_a_command_the_help_is_shown_and_no_error(swarm: Swarm) -> None:
    said = swarm()

    assert (said.code, said.out) == (2, "")
    assert said.err.startswith("Usage: swarm ")


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_explains_itself_with_an_example(swarm: Swarm, command: str) -> None:
    said = swarm(command, "--help")

    assert said.code == 0
    assert "Examples:" in said.out
    assert f"swarm {command}" in said.out.split("Examples:")[1]


def test_help_imports_nothing_slow() -> None:
    program = (
        "import sys; from swarm.cli.base import run; from swarm.cli.swarm import cli, COMMANDS\n"
        "for command in COMMANDS: run(cli, [command, '--help'], program='swarm')\n"
        "sys.exit(str({'httpx', 'rich', 'libp2p', 'trio', 'eth_account', 'parsel'} & set(sys.modules)))"
    )
    ran = subprocess.run([sys.executable, "-c", program], check=False, capture_output=True, text=True)

    assert ran.stderr.strip() == "set()"


def test_an_unknown_command_names_the_nearest(swarm: Swarm) -> None:
    said = swarm("sumbit", "urls.txt")

    assert said.code == 2
    assert "sumbit" in said.err
    assert "submit" in said.err


def test_an_unknown_option_names_the_nearest(swarm: Swarm) -> None:
    said = swarm("submit", "urls.txt", "--extrct", "a=b")

    assert said.code == 2
    assert "--extract" in said.err
    assert "swarm submit --help" in said.err


# ── login ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_login_keeps_door_and_key_for_its_owner_alone(
    swarm: Swarm, url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "key").write_text(f"{KEY}\n")
    monkeypatch.delenv("SWARM_URL")
    monkeypatch.delenv("SWARM_KEY")
    assert swarm("ls").code == 2

    said = swarm("login", url + "/", "--key-file", "key")

    profile = tmp_path / "config" / "swarm" / "profile.json"
    assert said.code == 0
    assert KEY not in said.out + said.err
    assert stat.S_IMODE(profile.stat().st_mode) == 0o600
    assert json.loads(profile.read_text()) == {"url": url, "key": KEY}
    assert swarm("ls").code == 0


def test_login_with_a_key_that_the_door_refuses_keeps_nothing(swarm: Swarm, url: str, tmp_path: Path) -> None:
    (tmp_path / "key").write_text("stolen")

    said = swarm("login", url, "--key-file", "key")

    assert said.code == 5
    assert "ask the operator for a key" in said.err
    assert not (tmp_path / "config").exists()


def test_login_without_a_key_or_a_terminal_says_how_to_give_one(
    swarm: Swarm, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SWARM_KEY")

    said = swarm("login", url)

    assert said.code == 2
    assert "--key-file" in said.err


@pytest.fixture
def other() -> Iterator[tuple[FakeApi, str]]:
    """Another door, and its address."""
    door = FakeApi()
    with door.served() as served:
        yield door, served


def test_the_key_of_the_profile_goes_to_its_own_door_alone(
    swarm: Swarm, url: str, other: tuple[FakeApi, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "key").write_text(KEY)
    monkeypatch.delenv("SWARM_KEY")
    assert swarm("login", url, "--key-file", "key").code == 0
    stranger, elsewhere = other
    monkeypatch.setenv("SWARM_URL", elsewhere)

    said = swarm("ls")

    assert said.code == 2
    assert stranger.requests == []
    assert said.err.startswith(f"error: SWARM_KEY isn't set: the key in {tmp_path}")
    assert f"is for {url}, not for {elsewhere}" in said.err
    monkeypatch.setenv("SWARM_URL", url.upper().replace("HTTP", "Http") + "/")  # another spelling of its own
    assert swarm("ls").code == 0


def test_the_key_of_the_environment_does_not_go_to_the_door_of_the_profile(
    swarm: Swarm, url: str, door: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "key").write_text(KEY)
    assert swarm("login", url, "--key-file", "key").code == 0
    monkeypatch.delenv("SWARM_URL")
    assert swarm("ls").code == 0  # it is the profile's key, said twice
    door.requests.clear()
    monkeypatch.setenv("SWARM_KEY", "another-doors")

    said = swarm("ls")

    assert said.code == 2
    assert door.requests == []
    assert said.err.startswith("error: SWARM_KEY is set without SWARM_URL, and isn't the key in")
    assert f"for {url}; nothing was sent" in said.err


def test_login_gives_the_key_of_the_environment_to_no_other_door_than_the_environments(
    swarm: Swarm, url: str, other: tuple[FakeApi, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    stranger, elsewhere = other

    said = swarm("login", elsewhere)

    assert said.code == 2
    assert stranger.requests == []
    assert f"SWARM_KEY is for SWARM_URL, {url}, not for {elsewhere}" in said.err
    assert swarm("login", url).code == 0
    monkeypatch.delenv("SWARM_URL")
    assert swarm("login", elsewhere).code == 0


def test_a_join_link_is_told_from_a_door(swarm: Swarm, tmp_path: Path) -> None:
    (tmp_path / "key").write_text(KEY)

    said = swarm("login", "https://root.example/join#INVITE.KEY", "--key-file", "key")

    assert said.code == 2
    assert "swarm-worker" in said.err


@pytest.mark.parametrize(
    ("given", "meant"),
    [
        ("127.0.0.1:8765", "http://127.0.0.1:8765"),
        ("localhost:8765", "http://localhost:8765"),
        ("ftp://[::1]:8765", "http://[::1]:8765"),
        ("root.example", "https://root.example"),
        ("10.0.0.1:8765/door", "https://10.0.0.1:8765/door"),
    ],
)
def test_a_door_without_a_scheme_is_guessed(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch, given: str, meant: str
) -> None:
    monkeypatch.setenv("SWARM_URL", given)

    said = swarm("ls")

    assert said.code == 2
    assert said.err.splitlines()[1].strip() == f"did you mean {meant}?"


def test_a_door_that_speaks_plain_http_is_told_from_one_that_is_away(
    swarm: Swarm, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    https = url.replace("http://", "https://")
    monkeypatch.setenv("SWARM_URL", https)

    said = swarm("ls")

    assert said.code == 3
    assert said.err == f"error: {https}: it speaks plain HTTP, not HTTPS\n       try {url}\n"


def test_beyond_this_machine_plain_http_is_no_advice_without_a_warning() -> None:
    assert "isn't encrypted" in plain_hint("https://root.example:8765/x")


def test_logout_forgets_the_door_and_a_door_that_is_away_names_it(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    kept = write_profile(os.environ, Profile(url="http://127.0.0.1:1", key=KEY))
    monkeypatch.delenv("SWARM_URL")
    monkeypatch.delenv("SWARM_KEY")

    assert "swarm logout" in swarm("ls").err
    assert str(kept) in swarm("logout").out
    assert not kept.exists()
    assert swarm("logout").out.startswith("not logged in")


def test_the_key_is_in_no_repr() -> None:
    assert KEY not in repr(Profile(url="http://door", key=KEY))


def test_a_door_that_does_not_answer_is_exit_code_3(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SWARM_URL", "http://127.0.0.1:1")

    said = swarm("status")

    assert said.code == 3
    assert said.err.startswith("error: http://127.0.0.1:1: ")
    assert "Traceback" not in said.err


# ── submit ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_submit_reads_files_and_urls_and_prints_the_jobs_id(swarm: Swarm, door: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "urls.txt").write_text("# mine\n\nhttp://site/1\n  HTTP://Site:80/2  \n")

    said = swarm(
        *("submit", "urls.txt", "http://site/3", "--extract", "title=h1::text", "--extract", "rows=//tr"),
        *("--each", "table", "--require", "title", "--priority", "9", "--label", "eu", "--meta", "run=7"),
    )

    assert said.code == 0
    assert said.out.strip() in door.jobs
    assert [task["urls"] for task in door.tasks.values()] == [["http://site/1"], ["http://site/2"], ["http://site/3"]]
    task = next(iter(door.tasks.values()))
    assert task["kind"] == "scrape"
    assert task["spec"] == {"extract": {"title": "h1::text", "rows": "//tr"}, "each": "table", "require": ["title"]}
    assert (task["priority"], task["requires"], task["meta"]) == (9, {"labels": ["eu"]}, {"run": "7"})
    assert next(iter(door.jobs.values()))["name"] == "urls.txt"


def test_a_job_of_urls_is_called_by_their_host(swarm: Swarm) -> None:
    swarm("submit", "http://site:8000/1", "http://site:8000/2")

    assert "site:8000" in swarm("ls").out


def test_the_helps_example_of_rows_finds_names_that_are_links(swarm: Swarm, door: FakeApi) -> None:
    (example,) = (line for line in swarm("submit", "--help").out.splitlines() if "--each 'tr" in line)
    page = b"<table><tr><th>Who</tr><tr><td><a href=/1>Ann <b>Lee</b></a><td>7</tr><tr><td>Bo<td>8</table>"

    assert swarm(*shlex.split(example)[1:]).code == 0

    spec = next(iter(door.tasks.values()))["spec"]
    records = extract(page, None, spec["extract"], base_url="http://site/", each=spec["each"])
    assert records == [{"name": "Ann Lee"}, {"name": "Bo"}]


def test_submit_reads_stdin(swarm: Swarm, door: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "in").write_text("http://site/1\nhttp://site/2\n")
    with (tmp_path / "in").open() as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        said = swarm("submit", "-", "--json")

    assert json.loads(said.out)["created"] == 2
    assert next(iter(door.tasks.values()))["kind"] == "fetch"


@pytest.mark.parametrize(
    ("arguments", "what"),
    [
        (["urls.txt"], "urls.txt:2: 'site/2' can't be fetched"),
        (["missing.txt"], "there is no file missing.txt\n       give a file, a URL or - for stdin"),
        (
            ["http//site.example/1"],
            "there is no file http//site.example/1\n       a URL needs its scheme: http://site.ex",
        ),
        (["empty.txt"], "empty.txt holds no URL"),
        (["ftp://site/1"], "argument: 'ftp://site/1' can't be fetched"),
        (["http://site/1", "--extract", "h1::text"], "--extract h1::text isn't NAME=VALUE"),
        (["http://site/1", "--extract", "a=b", "--extract", "a=c"], "--extract names a twice"),
        (["http://site/1", "--extract", "_url=a::attr(href)"], "--extract _url: names that begin with _ are"),
        (["http://site/1", "--extract", "title=h1[["], "--extract: "),
        (["http://site/1", "--extract", "title=h1::tex"], "--extract: "),
        (
            ["http://site/1", "--each", "li::text", "--extract", "a=b"],
            "--each li::text: a record is made of an element, not of its ::text\n       --each 'li' -e text=",
        ),
        (["http://site/1", "--each", "tr"], "--each needs --extract"),
        (["http://site/1", "--extract", "a=b", "--require", "c"], "--require c isn't one of the fields"),
        (["http://site/1", "--spec", "{"], "--spec isn't JSON"),
        (["http://site/1", "--spec", "[]"], "--spec is JSON, but no object"),
        (["http://site/1", "--kind", "scrape"], "the kind scrape: Object missing required field `extract`"),
        (
            ["http://site/1", "--kind", "scrape", "--spec", '{"extract": {"a": "h1[["}}'],
            "the kind scrape: selector 'a'",
        ),
        (["http://site/1", "--kind", "fetch", "--extract", "a=b"], "the kind fetch: Object contains unknown field"),
        (["http://site/1", "--spec", '{"extract": {"a": "h1"}}'], "the kind fetch: Object contains unknown field"),
        (
            ["http://site/1", "--kind", "noop", "--spec", '{"sleep_s": "x"}'],
            "the kind noop: Expected `float`, got `str`",
        ),
        (["http://site/1", "--priority", "10"], "invalid value for '--priority'"),
        ([], "missing argument"),
    ],
)
def test_submit_refuses_what_makes_no_sense_before_it_sends_anything(
    swarm: Swarm, door: FakeApi, tmp_path: Path, arguments: list[str], what: str
) -> None:
    (tmp_path / "urls.txt").write_text("http://site/1\nsite/2\n")
    (tmp_path / "empty.txt").write_text("# nothing\n")

    said = swarm("submit", *arguments)

    assert said.code == 2
    assert said.err.startswith(f"error: {what}")
    assert len(said.err.splitlines()) <= 3
    assert door.requests == []


@pytest.mark.parametrize(("kind", "spec"), [("noop", '{"sleep": 1}'), ("fetch", '{"ok": [200]}')])
def test_what_a_newer_worker_may_know_of_a_spec_is_a_warning(swarm: Swarm, door: FakeApi, kind: str, spec: str) -> None:
    said = swarm("submit", "http://site/1", "--kind", kind, "--spec", spec)

    assert said.code == 0
    assert f"warning: the kind {kind} of this version doesn't know all of that: " in said.err
    assert next(iter(door.tasks.values()))["spec"] == json.loads(spec)


def test_a_plugins_kind_takes_any_spec(swarm: Swarm, door: FakeApi) -> None:
    assert swarm("submit", "http://site/1", "--kind", "crawl", "--spec", '{"depth": 2}').code == 0
    assert next(iter(door.tasks.values()))["spec"] == {"depth": 2}


def test_a_submission_that_was_cut_off_goes_on_when_given_again(swarm: Swarm, door: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "urls.txt").write_text("".join(f"http://site/{number}\n" for number in range(1_500)))
    gone = (403, {"code": "forbidden", "message": "the allowance is used up"})
    door.on_submit = lambda count: door.errors.append(gone) if count == 1_000 else None

    first = swarm("submit", "urls.txt")
    door.on_submit = lambda count: None
    second = swarm("submit", "urls.txt")
    third = swarm("submit", "urls.txt")

    assert first.code == 1
    assert "going on with the submission that was cut off" in second.err
    assert second.code == third.code == 0
    assert "going on" not in third.err
    assert [door.job_view(job)["total"] for job in door.jobs] == [1_500, 1_500]


# ── watch, look, change ───────────────────────────────────────────────────────────────────────────────────────────


def test_watch_tells_each_change_and_ends_with_the_job(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1", "http://site/2")
    one, two = door.tasks
    ends: list[Callable[[], object]] = [lambda: None, lambda: door.finish(one), lambda: door.fail(two, "http_4xx")]
    door.on_job_request = lambda job: ends.pop(0)() if ends else None

    said = swarm("watch")

    assert said.code == 0
    assert said.err.splitlines()[:3] == ["2 pending", "1 completed, 1 pending", "1 completed, 1 failed"]
    assert f"http_4xx, such as {door.tasks[two]['urls'][0]}" in said.err
    assert "swarm results" in said.err


def test_a_script_can_wait_and_learns_the_outcome_by_the_exit_code(swarm: Swarm, door: FakeApi) -> None:
    def end(reason: str | None) -> None:
        for task in list(door.tasks):
            door.fail(task, reason) if reason else door.finish(task)

    door.on_job_request = lambda job: end(None)
    good = swarm("submit", "http://site/1", "http://site/2", "--wait")
    assert (good.code, good.err.count("2 completed")) == (0, 2)  # how far it is, and the summary
    assert len(good.out.split()) == 1

    door.on_job_request = lambda job: end("http_4xx")
    assert swarm("submit", "http://site/3", "--wait", "--json").code == 4
    assert swarm("submit", "http://site/4").code == 0  # it has left before the end
    assert swarm("submit", "http://site/5", "--wait", "--detach").code == 2


def test_watch_says_once_why_nothing_moves(swarm: Swarm, door: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    swarm("submit", "http://site/1")
    (task,) = door.tasks
    monkeypatch.setattr("swarm.cli.watch.STALLED_AFTER_S", 0.0)
    ends: list[Callable[[], object]] = [*[lambda: None] * 4, lambda: door.finish(task)]
    door.on_job_request = lambda job: ends.pop(0)() if ends else None

    said = swarm("watch")

    assert said.err.count(f"waiting: a live worker may have it; swarm why {task} says more") == 1


def test_a_terminal_shows_how_far_it_is_and_nothing_of_it_stays(
    swarm: Swarm, door: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    swarm("submit", *(f"http://site/{number}" for number in range(1_200)))
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "40")
    looks = iter(range(3))
    door.on_job_request = lambda job: [door.finish(task) for task in list(door.tasks)] if next(looks, 3) == 2 else None

    said = swarm("watch")

    shown, _, rest = said.err.rpartition(ERASED)
    assert "0 of 1,200 tasks" in shown
    assert max(map(len, re.split(r"[\r\n]+", re.sub(ESCAPES, "", shown)))) <= 40
    assert rest.startswith("done in")


def test_without_a_job_watch_says_how_to_make_one(swarm: Swarm) -> None:
    said = swarm("watch")

    assert said.code == 2
    assert "swarm submit" in said.err


def test_ls_lists_jobs_and_tasks_for_users_and_scripts(swarm: Swarm, door: FakeApi) -> None:
    job = swarm("submit", "http://site/1", "http://site/" + "long" * 50, "--name", "pages").out.strip()
    door.fail(next(iter(door.tasks)), "dns")

    assert f"{job}  pages" in swarm("ls").out
    assert "long" * 50 in swarm("ls", job).out
    (failed,) = swarm("ls", job, "--status", "failed", "--json").out.splitlines()
    assert json.loads(failed)["reason"] == "dns"
    assert len(swarm("ls", job, "-n", "1", "--json").out.splitlines()) == 1


def test_show_takes_a_job_or_a_task(swarm: Swarm, door: FakeApi) -> None:
    job = swarm("submit", "http://site/1").out.strip()
    task = next(iter(door.tasks))

    assert "1 pending" in swarm("show", job).out
    assert swarm("show").out == swarm("show", job).out
    shown = swarm("show", task)
    assert "http://site/1" in shown.out
    assert "submitted" in shown.out
    assert json.loads(swarm("show", task, "--json").out)["history"][0]["move"] == "submitted"
    unknown = swarm("show", "0192")
    assert unknown.code == 1
    assert "swarm ls lists your jobs" in unknown.err


def test_cancel_and_retry_take_a_job_or_a_task(swarm: Swarm, door: FakeApi) -> None:
    job = swarm("submit", "http://site/1", "http://site/2", "http://site/3").out.strip()
    one, two, _ = door.tasks
    door.fail(one, "dns")

    assert swarm("cancel", two).out == f"task {two} is cancelled\n"
    assert swarm("cancel", job).out == "1 task cancelled\n"
    assert swarm("retry", job).out == "1 task queued again\n"
    assert json.loads(swarm("cancel", job, "--json").out) == {"job": job, "changed": 1}
    assert swarm("replay", job).out == "0 tasks queued again\n"  # its former name
    assert "replay" not in swarm("--help").out
    gone = swarm("cancel", "0192")
    assert (gone.code, "there is no job or task 0192 of yours" in gone.err) == (1, True)


def test_why_says_what_each_worker_lacks(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1")

    said = swarm("why", next(iter(door.tasks)))

    assert "a live worker may have it" in said.out
    assert "host_paced: site takes 1 request/s; in 3 s" in said.out
    assert said.out.count("in 31 s") == 1


def test_an_empty_job_is_told(swarm: Swarm) -> None:
    said = swarm("ls", "")

    assert said.code == 2
    assert said.err.startswith("error: JOB is empty")


def test_one_column_and_one_duplicate_are_told_as_one(swarm: Swarm, tmp_path: Path) -> None:
    (tmp_path / "shop.csv").write_text("name,url\nA,http://site/1\nB,http://site/1\n")

    said = swarm("submit", "shop.csv")

    assert "name comes back with the results" in said.err
    assert "1 task for 2 URLs: 1 duplicate\n" in said.err


def test_a_task_without_a_receipt_is_told_by_the_doors_reason(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1")
    task = next(iter(door.tasks))

    said = swarm("receipt", task)

    assert (said.code, said.out) == (1, "")
    assert said.err.startswith("error: there is no /v1/tasks/")
    assert f"swarm show {task}" in said.err
    assert "swarm ls" not in said.err


def test_an_id_that_is_unknown_or_of_the_other_sort_is_told(swarm: Swarm, door: FakeApi) -> None:
    job = swarm("submit", "http://site/1").out.strip()
    task = next(iter(door.tasks))

    for command in ("why", "receipt"):
        said = swarm(command, job)
        assert (said.code, said.out) == (1, "")
        assert f"{job} is a job" in said.err
        assert f"swarm ls {job}" in said.err
    for command in ("ls", "watch", "results"):
        said = swarm(command, task)
        assert (said.code, said.out) == (1, "")
        assert f"{task} is a task, of the job {job}" in said.err
    for command in ("why", "receipt", "ls", "watch", "results"):
        said = swarm(command, "nope")
        assert (said.code, said.out) == (1, "")
        assert "isn't yours" in said.err


# ── results ───────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def finished(swarm: Swarm, door: FakeApi) -> list[str]:
    """A job of three: two records, a failure, one record with other fields."""
    swarm("submit", "http://site/1", "http://site/2", "http://site/3", "--extract", "title=h1::text")
    tasks = list(door.tasks)
    door.finish(tasks[0], {"title": "one"}, {"title": "zwei, drei"}, body=b"<h1>one</h1>")
    door.fail(tasks[1], "http_4xx")
    door.finish(tasks[2], {"title": "four", "tags": ["a", "b"]})
    return tasks


def test_results_are_json_lines_unless_told_otherwise(swarm: Swarm, finished: list[str]) -> None:
    said = swarm("results")

    rows = [json.loads(line) for line in said.out.splitlines()]
    assert [row["title"] for row in rows] == ["one", "zwei, drei", "four"]
    assert rows[0]["_url"] == "http://site/1"
    assert said.code == 0
    assert "1 task failed; --failed shows why" in said.err


def test_results_name_what_failed_when_asked(swarm: Swarm, finished: list[str]) -> None:
    rows = [json.loads(line) for line in swarm("results", "--failed").out.splitlines()]

    assert [row.get("_reason") for row in rows] == [None, None, "http_4xx", None]


def test_results_as_csv_have_every_column(swarm: Swarm, finished: list[str], tmp_path: Path) -> None:
    said = swarm("results", "-o", "out.csv")

    with (tmp_path / "out.csv").open(newline="") as file:
        rows = list(csv.DictReader(file))
    assert [row["title"] for row in rows] == ["one", "zwei, drei", "four"]
    assert rows[2]["tags"] == '["a","b"]'
    assert "3 rows in out.csv" in said.err
    assert sorted(os.listdir(tmp_path)) == ["out.csv", "state"]


def test_results_into_a_file_wait_for_the_jobs_end(swarm: Swarm, door: FakeApi, tmp_path: Path) -> None:
    swarm("submit", "http://site/1", "http://site/2", "--extract", "title=h1::text")
    one, two = door.tasks
    door.finish(one, {"title": "one"})
    assert swarm("results").out.count("\n") == 1  # by now

    # Progress and rows are looked at side by side: the job ends when both have seen it under way.
    ends: list[Callable[[], object]] = [*([lambda: None] * 6), lambda: door.finish(two, {"title": "two"})]
    door.on_job_request = lambda job: ends.pop(0)() if ends else None
    said = swarm("results", "-o", "out.csv")

    assert said.code == 0
    first, second, *_, last = said.err.splitlines()
    assert first == "out.csv is written once the job has ended; Ctrl-C stops waiting, never the job"
    assert second == "1 completed, 1 pending"
    assert last == "2 rows in out.csv"
    with (tmp_path / "out.csv").open(newline="") as file:
        assert [row["title"] for row in csv.DictReader(file)] == ["one", "two"]


def test_who_stops_waiting_for_results_is_told_that_nothing_was_written(
    swarm: Swarm, door: FakeApi, tmp_path: Path
) -> None:
    swarm("submit", "http://site/1")

    # Only the main thread requests results, so the signal arrives while it waits for the response.
    door.on_results = lambda job: os.kill(os.getpid(), signal.SIGINT)
    said = swarm("results", "-o", "out.csv")

    assert said.code == 130
    assert "nothing was written to out.csv; the job goes on" in said.err
    assert not (tmp_path / "out.csv").exists()


def test_results_into_a_file_show_their_progress_on_a_terminal_alone(
    swarm: Swarm, finished: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "read and checked" not in swarm("results", "-o", "out.csv").err

    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    said = swarm("results", "-o", "out.csv")
    assert "3/3" in said.err
    assert "results read and checked" in said.err
    assert "3 rows in out.csv" in said.err

    assert "read and checked" not in swarm("results").err  # the rows themselves are seen coming


def test_a_door_that_is_slow_to_say_how_a_job_goes_holds_up_nobody_who_leaves(
    door: FakeApi, capsys: pytest.CaptureFixture[str]
) -> None:
    asked, answers = threading.Event(), threading.Event()
    with door.served() as url:
        with Client(url, KEY) as client:
            job = client.submit([NewTask(kind="fetch", urls=("http://site/1",))]).job
            door.on_job_request = lambda _: (asked.set(), answers.wait(TEST_TIMEOUT_S))
            with progress_shown(client, job):
                asked.wait(TEST_TIMEOUT_S)
        answers.set()
        for thread in threading.enumerate():
            if thread.name == "progress":
                thread.join(TEST_TIMEOUT_S)

    assert capsys.readouterr().err == ""


def test_a_crawl_says_in_the_end_what_came_of_its_pages(door: FakeApi, swarm: Swarm) -> None:
    def look(job: str) -> None:
        away, closed, page = door.tasks
        if not any(path.endswith("/results") for _, path in door.requests):
            door.fail(away, "timeout")
            door.fail(closed, "robots")
        else:
            door.finish(away if door.tasks[away]["status"] == "failed" else page)

    door.on_job_request = look
    said = swarm("crawl", "https://a.example/", "https://b.example/", "https://c.example/")

    assert (said.code, said.out.count('"_url"')) == (0, 2)
    assert "2 rows, of 2 pages" in said.err
    assert "1 page left out by the site's robots.txt, such as https://b.example/" in said.err
    assert "timeout" not in said.err  # somebody had that one tried again


def test_a_crawl_of_a_file_is_refused_with_what_takes_it(swarm: Swarm, tmp_path: Path) -> None:
    (tmp_path / "urls.txt").write_text("http://site/1\n")

    said = swarm("crawl", "urls.txt", "-e", "title=h1::text")

    assert said.code == 2
    assert "swarm submit urls.txt" in said.err


def test_a_pattern_that_no_address_matches_is_warned_of(swarm: Swarm, tmp_path: Path) -> None:
    (tmp_path / "urls.txt").write_text("http://site/1\n")
    globs = ("products/*", "/products/*", "*/products/*", "http://site/products/*", "h*://site/*")

    said = swarm("crawl", "urls.txt", *(f"--include={glob}" for glob in globs))

    assert said.err.count("matches nothing") == 1
    assert "--include products/* matches nothing: paths begin with /, as in '/products/*'" in said.err


def test_results_come_without_ids_when_asked(swarm: Swarm, finished: list[str], tmp_path: Path) -> None:
    printed = swarm("results", "--no-ids")
    assert swarm("results", "--no-ids", "-o", "plain.csv").code == 0

    rows = [json.loads(line) for line in printed.out.splitlines()]
    assert rows
    assert all("_url" in row and not {"_task", "_cid"} & set(row) for row in rows)
    assert (tmp_path / "plain.csv").read_text().startswith(",".join(rows[0]))


def test_results_as_json_are_one_document(swarm: Swarm, finished: list[str]) -> None:
    assert len(json.loads(swarm("results", "--format", "json").out)) == 3


def test_bodies_are_saved_by_cid(swarm: Swarm, finished: list[str], tmp_path: Path) -> None:
    swarm("results", "--bodies", "pages")

    (saved,) = (tmp_path / "pages").iterdir()
    assert saved.read_bytes() == b"<h1>one</h1>"


def test_bodies_are_saved_by_names_that_people_can_read(
    swarm: Swarm, door: FakeApi, finished: list[str], tmp_path: Path
) -> None:
    door.tasks[finished[0]]["urls"] = ["https://shop.example/tea/../list.html?page=1"]
    door.finish(finished[0], body=b"<h1>tea</h1>")
    assert swarm("results", "--bodies", "pages", "--by-url").code == 0

    (saved,) = (tmp_path / "pages").iterdir()
    assert re.fullmatch(r"shop\.example_tea_\.\._list\.html_page_1-[a-z2-7]{8}\.html", saved.name)
    assert swarm("results", "--by-url").code == 2


def test_bodies_are_saved_of_results_whose_rows_were_written_before(
    swarm: Swarm, finished: list[str], tmp_path: Path
) -> None:
    swarm("results", "-o", "out.sqlite")
    said = swarm("results", "-o", "out.sqlite", "--bodies", "pages")

    assert said.code == 0, said.err
    assert [saved.read_bytes() for saved in (tmp_path / "pages").iterdir()] == [b"<h1>one</h1>"]


def test_a_result_that_is_not_its_cid_is_left_out_and_told(swarm: Swarm, door: FakeApi, finished: list[str]) -> None:
    door.blocks[door.tasks[finished[0]]["result"]] = b"{}"

    said = swarm("results")

    assert said.code == 1
    assert [json.loads(line)["title"] for line in said.out.splitlines()] == ["four"]
    assert finished[0] in said.err
    assert "it isn't in the output" in said.err


def test_results_of_a_kind_without_records_are_urls(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1")
    door.finish(next(iter(door.tasks)), body=b"hello")

    (row,) = [json.loads(line) for line in swarm("results").out.splitlines()]
    assert (row["_url"], row["status"], row["size_bytes"]) == ("http://site/1", 200, 5)


def test_fields_of_a_record_never_pass_for_the_results_own(swarm: Swarm, door: FakeApi) -> None:
    swarm("submit", "http://site/1")
    record = {"_url": "http://elsewhere/", "_reason": "http_4xx", "_task": "1", "_id": 7, "title": "one"}
    door.finish(next(iter(door.tasks)), record)

    (row,) = [json.loads(line) for line in swarm("results").out.splitlines()]
    assert (row["_url"], row["_task"], row["_id"], row["title"]) == ("http://site/1", next(iter(door.tasks)), 7, "one")
    assert "_reason" not in row


def test_results_into_a_directory_that_is_not_there_is_a_usage_error(swarm: Swarm, finished: list[str]) -> None:
    said = swarm("results", "-o", "nowhere/out.jsonl")

    assert said.code == 2
    assert "nowhere/out.jsonl" in said.err


def test_nobody_waits_for_results_that_have_nowhere_to_go(swarm: Swarm) -> None:
    swarm("submit", "http://site/1")

    said = swarm("results", "-o", "nowhere/out.jsonl")

    assert said.code == 2
    assert "nowhere/out.jsonl" in said.err
