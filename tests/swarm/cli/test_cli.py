"""The ``swarm`` command's help, errors, exit codes and output."""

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

from harness.patience import TEST_TIMEOUT_S
from swarm.apps.crawler.extract.parse import extract
from swarm.apps.crawler.jobs.options import options_of
from swarm.cli.commands import COMMANDS
from swarm.cli.options.job import check_quotes
from swarm.cli.progress import progress_shown
from swarm.client import Client
from swarm.client.profile import Profile, write_profile
from swarm.system.net.certificates import plain_hint
from swarm.wire import NewTask
from tests.command import Swarm
from tests.fake_api import KEY, FakeApi
from tests.process_state import Baseline

#: ANSI escape sequences, and the one that erases a line.
ESCAPES = r"\x1b\[[0-9;?]*[A-Za-z]"
ERASED = "\x1b[2K"


# ── help ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_no_command_prints_help(swarm: Swarm) -> None:
    result = swarm()

    assert (result.code, result.out) == (2, "")
    assert result.err.startswith("Usage: swarm ")


@pytest.mark.parametrize("command", COMMANDS)
def test_command_help_has_example(swarm: Swarm, command: str) -> None:
    result = swarm(command, "--help")

    assert result.code == 0
    assert "Examples:" in result.out
    assert f"swarm {command}" in result.out.split("Examples:")[1]


@pytest.mark.slow
def test_help_imports_nothing_slow() -> None:
    program = (
        "import sys; from swarm.cli.base import run; from swarm.cli.commands import cli, COMMANDS\n"
        "for command in COMMANDS: run(cli, [command, '--help'], program='swarm')\n"
        "sys.exit(str({'httpx', 'rich', 'libp2p', 'trio', 'eth_account', 'parsel'} & set(sys.modules)))"
    )
    ran = subprocess.run([sys.executable, "-c", program], check=False, capture_output=True, text=True)

    assert ran.stderr.strip() == "set()"


def test_unknown_command_suggests_similar(swarm: Swarm) -> None:
    result = swarm("sumbit", "urls.txt")

    assert result.code == 2
    assert "sumbit" in result.err
    assert "submit" in result.err


def test_unknown_option_suggests_similar(swarm: Swarm) -> None:
    result = swarm("submit", "urls.txt", "--extrct", "a=b")

    assert result.code == 2
    assert "--extract" in result.err
    assert "swarm submit --help" in result.err


# ── login ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_login_saves_private_profile(swarm: Swarm, url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "key").write_text(f"{KEY}\n")
    monkeypatch.delenv("SWARM_URL")
    monkeypatch.delenv("SWARM_KEY")
    assert swarm("ls").code == 2

    result = swarm("login", url + "/", "--key-file", "key")

    profile = tmp_path / "config" / "swarm" / "profile.json"
    assert result.code == 0
    assert KEY not in result.out + result.err
    assert stat.S_IMODE(profile.stat().st_mode) == 0o600
    assert json.loads(profile.read_text()) == {"url": url, "key": KEY}
    assert swarm("ls").code == 0


def test_login_with_rejected_key_saves_nothing(swarm: Swarm, url: str, tmp_path: Path) -> None:
    (tmp_path / "key").write_text("stolen")

    result = swarm("login", url, "--key-file", "key")

    assert result.code == 5
    assert "ask the operator for an API key" in result.err
    assert not (tmp_path / "config").exists()


def test_login_without_terminal_suggests_key_file(swarm: Swarm, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SWARM_KEY")

    result = swarm("login", url)

    assert result.code == 2
    assert "--key-file" in result.err


@pytest.fixture
def other() -> Iterator[tuple[FakeApi, str]]:
    """A second fake API and its URL."""
    api = FakeApi()
    with api.served() as served:
        yield api, served


def test_saved_key_is_not_sent_to_other_root(
    swarm: Swarm, url: str, other: tuple[FakeApi, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "key").write_text(KEY)
    monkeypatch.delenv("SWARM_KEY")
    assert swarm("login", url, "--key-file", "key").code == 0
    stranger, elsewhere = other
    monkeypatch.setenv("SWARM_URL", elsewhere)

    result = swarm("ls")

    assert result.code == 2
    assert stranger.requests == []
    assert result.err.startswith(f"error: SWARM_KEY is not set: the key in {tmp_path}")
    assert f"is for {url}, not for {elsewhere}" in result.err
    monkeypatch.setenv("SWARM_URL", url.upper().replace("HTTP", "Http") + "/")  # the same URL, spelled differently
    assert swarm("ls").code == 0


def test_environment_key_is_not_sent_to_saved_root(
    swarm: Swarm, url: str, api: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "key").write_text(KEY)
    assert swarm("login", url, "--key-file", "key").code == 0
    monkeypatch.delenv("SWARM_URL")
    assert swarm("ls").code == 0  # the variable matches the profile's key
    api.requests.clear()
    monkeypatch.setenv("SWARM_KEY", "another-key")

    result = swarm("ls")

    assert result.code == 2
    assert api.requests == []
    assert result.err.startswith("error: SWARM_KEY is set without SWARM_URL, and is not the key in")
    assert f"for {url}; nothing was sent" in result.err


def test_login_does_not_send_environment_key_to_other_root(
    swarm: Swarm, url: str, other: tuple[FakeApi, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    stranger, elsewhere = other

    result = swarm("login", elsewhere)

    assert result.code == 2
    assert stranger.requests == []
    assert f"SWARM_KEY belongs to SWARM_URL ({url}), not to {elsewhere}" in result.err
    assert swarm("login", url).code == 0
    monkeypatch.delenv("SWARM_URL")
    assert swarm("login", elsewhere).code == 0


def test_login_rejects_join_link(swarm: Swarm, tmp_path: Path) -> None:
    (tmp_path / "key").write_text(KEY)

    result = swarm("login", "https://root.example/join#INVITE.KEY", "--key-file", "key")

    assert result.code == 2
    assert "swarm-worker" in result.err


@pytest.mark.parametrize(
    ("given", "suggestion"),
    [
        ("127.0.0.1:8765", "http://127.0.0.1:8765"),
        ("localhost:8765", "http://localhost:8765"),
        ("ftp://[::1]:8765", "http://[::1]:8765"),
        ("root.example", "https://root.example"),
        ("10.0.0.1:8765/api", "https://10.0.0.1:8765/api"),
    ],
)
def test_url_without_scheme_gets_suggestion(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch, given: str, suggestion: str
) -> None:
    monkeypatch.setenv("SWARM_URL", given)

    result = swarm("ls")

    assert result.code == 2
    assert result.err.splitlines()[1].strip() == f"did you mean {suggestion}?"


def test_https_to_plain_server_suggests_http(swarm: Swarm, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    https = url.replace("http://", "https://")
    monkeypatch.setenv("SWARM_URL", https)

    result = swarm("ls")

    assert result.code == 3
    assert result.err == f"error: {https}: the server uses plain HTTP, not HTTPS\n       try {url}\n"


def test_remote_http_hint_names_the_opt_out() -> None:
    assert "is not encrypted" in plain_hint("https://root.example:8765/x")
    assert plain_hint("https://root.example:8765/x").endswith("\nexport SWARM_PLAIN_HTTP=on")


def test_logout_is_suggested_and_removes_profile(swarm: Swarm, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    profile = write_profile(os.environ, Profile(url="http://127.0.0.1:1", key=KEY))
    monkeypatch.delenv("SWARM_URL")
    monkeypatch.delenv("SWARM_KEY")

    assert "swarm logout" in swarm("ls").err
    assert str(profile) in swarm("logout").out
    assert not profile.exists()
    assert swarm("logout").out.startswith("not logged in")


def test_profile_repr_hides_key() -> None:
    assert KEY not in repr(Profile(url="http://root", key=KEY))


def test_unreachable_root_exits_with_3(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SWARM_URL", "http://127.0.0.1:1")

    result = swarm("status")

    assert result.code == 3
    assert result.err.startswith("error: http://127.0.0.1:1: ")
    assert "Traceback" not in result.err


# ── submit ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_submit_reads_files_and_urls_and_prints_job_id(swarm: Swarm, api: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "urls.txt").write_text("# mine\n\nhttp://site/1\n  HTTP://Site:80/2  \n")

    result = swarm(
        *("submit", "urls.txt", "http://site/3", "--extract", "title=h1::text", "--extract", "rows=//tr"),
        *("--each", "table", "--require", "title", "--priority", "9", "--label", "eu", "--meta", "run=7"),
    )

    assert result.code == 0
    assert result.out.strip() in api.jobs
    assert [task["urls"] for task in api.tasks.values()] == [["http://site/1"], ["http://site/2"], ["http://site/3"]]
    task = next(iter(api.tasks.values()))
    assert task["kind"] == "scrape"
    assert task["spec"] == {"extract": {"title": "h1::text", "rows": "//tr"}, "each": "table", "require": ["title"]}
    assert (task["priority"], task["requires"], task["meta"]) == (9, {"labels": ["eu"]}, {"run": "7"})
    assert next(iter(api.jobs.values()))["name"] == "urls.txt"


def test_job_name_defaults_to_host(swarm: Swarm) -> None:
    swarm("submit", "http://site:8000/1", "http://site:8000/2")

    assert "site:8000" in swarm("ls").out


def test_table_example_in_help_extracts_nested_text(swarm: Swarm, api: FakeApi) -> None:
    (example,) = (line for line in swarm("submit", "--help").out.splitlines() if "--each 'tr" in line)
    page = b"<table><tr><th>Who</tr><tr><td><a href=/1>Ann <b>Lee</b></a><td>7</tr><tr><td>Bo<td>8</table>"

    assert swarm(*shlex.split(example)[1:]).code == 0

    spec = next(iter(api.tasks.values()))["spec"]
    records = extract(page, None, spec["extract"], base_url="http://site/", each=spec["each"])
    assert records == [{"name": "Ann Lee"}, {"name": "Bo"}]


def test_submit_sets_the_time_limit_and_attempts(swarm: Swarm, api: FakeApi) -> None:
    assert swarm("submit", "http://site/1", "--render", "always", "--timeout", "30s", "--attempts", "1").code == 0

    (task,) = api.tasks.values()
    assert (task["max_run_s"], task["max_attempts"]) == (30.0, 1)


def test_submit_reads_stdin(swarm: Swarm, api: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "in").write_text("http://site/1\nhttp://site/2\n")
    with (tmp_path / "in").open() as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        result = swarm("submit", "-", "--json")

    assert json.loads(result.out)["created"] == 2
    assert next(iter(api.tasks.values()))["kind"] == "fetch"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["urls.txt"], "urls.txt:2: invalid URL 'site/2'"),
        (["missing.txt"], "file not found: missing.txt\n       pass a file, a URL, or - for stdin"),
        (
            ["http//site.example/1"],
            "file not found: http//site.example/1\n       if this is a URL, add the scheme: http://site.ex",
        ),
        (["empty.txt"], "empty.txt contains no URLs"),
        (["ftp://site/1"], "invalid URL 'ftp://site/1'"),
        (["http://site/1", "--extract", "h1::text"], "--extract h1::text: expected NAME=VALUE"),
        (["http://site/1", "--extract", "a=b", "--extract", "a=c"], "--extract: a is given twice"),
        (["http://site/1", "--extract", "_url=a::attr(href)"], "--extract _url: names that start with _ are"),
        (["http://site/1", "--extract", "title=h1[["], "--extract: "),
        (["http://site/1", "--extract", "title=h1::tex"], "--extract: "),
        (
            ["http://site/1", "--each", "li::text", "--extract", "a=b"],
            "--each li::text: the selector must match elements, not ::text\n"
            "       to get each element's text, use: --each 'li' -e text=",
        ),
        (["http://site/1", "--each", "tr"], "--each requires --extract"),
        (["http://site/1", "--extract", "a=b", "--require", "c"], "--require c is not an extracted field"),
        (["http://site/1", "--spec", "{"], "--spec is not valid JSON"),
        (["http://site/1", "--spec", "[]"], "--spec must be a JSON object"),
        (
            ["http://site/1", "--kind", "scrape"],
            "invalid spec for kind scrape: Object missing required field `extract`",
        ),
        (
            ["http://site/1", "--kind", "scrape", "--spec", '{"extract": {"a": "h1[["}}'],
            "invalid spec for kind scrape: selector 'a'",
        ),
        (
            ["http://site/1", "--kind", "fetch", "--extract", "a=b"],
            "invalid spec for kind fetch: Object contains unknown field",
        ),
        (
            ["http://site/1", "--spec", '{"extract": {"a": "h1"}}'],
            "invalid spec for kind fetch: Object contains unknown field",
        ),
        (
            ["http://site/1", "--kind", "noop", "--spec", '{"sleep_s": "x"}'],
            "invalid spec for kind noop: Expected `float`, got `str`",
        ),
        (["http://site/1", "--attempts", "21"], "--attempts can be at most 20"),
        (["http://site/1", "--timeout", "2h"], "--timeout can be at most 1h"),
        (["http://site/1", "--priority", "10"], "--priority can be at most 9"),
        ([], "missing argument"),
    ],
)
def test_submit_validates_before_sending(
    swarm: Swarm, api: FakeApi, tmp_path: Path, arguments: list[str], message: str
) -> None:
    (tmp_path / "urls.txt").write_text("http://site/1\nsite/2\n")
    (tmp_path / "empty.txt").write_text("# nothing\n")

    result = swarm("submit", *arguments)

    assert result.code == 2
    assert result.err.startswith(f"error: {message}")
    assert len(result.err.splitlines()) <= 3
    assert api.requests == []


@pytest.mark.parametrize(("kind", "spec"), [("noop", '{"sleep": 1}'), ("fetch", '{"ok": [200]}')])
def test_unknown_spec_field_is_warning(swarm: Swarm, api: FakeApi, kind: str, spec: str) -> None:
    result = swarm("submit", "http://site/1", "--kind", kind, "--spec", spec)

    assert result.code == 0
    assert f"warning: this version does not recognise part of the {kind} spec: " in result.err
    assert next(iter(api.tasks.values()))["spec"] == json.loads(spec)


def test_plugin_kind_accepts_any_spec(swarm: Swarm, api: FakeApi) -> None:
    assert swarm("submit", "http://site/1", "--kind", "crawl", "--spec", '{"depth": 2}').code == 0
    assert next(iter(api.tasks.values()))["spec"] == {"depth": 2}


def test_interrupted_submission_resumes(swarm: Swarm, api: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "urls.txt").write_text("".join(f"http://site/{number}\n" for number in range(1_500)))
    gone = (403, {"code": "forbidden", "message": "the allowance is used up"})
    api.on_submit = lambda count: api.errors.append(gone) if count == 1_000 else None

    first = swarm("submit", "urls.txt")
    api.on_submit = lambda count: None
    second = swarm("submit", "urls.txt")
    third = swarm("submit", "urls.txt")

    assert first.code == 1
    assert "resuming the interrupted submission" in second.err
    assert second.code == third.code == 0
    assert "resuming" not in third.err
    assert [api.job_view(job)["total"] for job in api.jobs] == [1_500, 1_500]


@pytest.mark.parametrize(
    ("options", "labels"),
    [
        (("-e", "a=h1::text", "--label", "eu"), ["eu"]),
        (("-e", "a=p:not(.x, .y) number: all:"), ["fields", "values", "lists", "selectors"]),
        (("-e", "a=json:html css:main markdown:"), ["fields", "markdown", "element-markdown", "embedded"]),
        (("--auto", "product", "--purpose", "search", "--render", "auto"), ["fields", "auto", "purpose", "render"]),
    ],
)
def test_submission_interrupted_before_0_8_0_keeps_its_labels(
    swarm: Swarm, api: FakeApi, tmp_path: Path, options: tuple[str, ...], labels: list[str]
) -> None:
    """The labels are those that 0.7.0 sends. They are part of the idempotency key."""
    api.errors.append((403, {"code": "forbidden", "message": "the allowance is used up"}))
    swarm("submit", "http://site/1", *options)
    (token_file,) = tmp_path.glob("state/*/submissions/*")
    token_file.write_text("0" * 32)

    assert swarm("submit", "http://site/1", *options).code == 0
    assert [task["requires"]["labels"] for task in api.tasks.values()] == [labels]


# watch, status, cancel, retry


def test_watch_prints_changes_until_job_finishes(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1", "http://site/2")
    one, two = api.tasks
    steps: list[Callable[[], object]] = [lambda: None, lambda: api.finish(one), lambda: api.fail(two, "http_4xx")]
    api.on_job_request = lambda job: steps.pop(0)() if steps else None

    result = swarm("watch")

    assert result.code == 4
    assert result.err.splitlines()[:3] == ["2 pending", "1 completed, 1 pending", "1 completed, 1 failed"]
    assert f"1 page failed: http_4xx\n      such as {api.tasks[two]['urls'][0]}" in result.err
    assert result.err.count("http_4xx") == 1
    assert "swarm results" in result.err


@pytest.mark.parametrize("completed", [0, 1])
@pytest.mark.parametrize("option", ["--wait", "--output={}/rows.csv"])
def test_submit_describes_a_failure_once(
    swarm: Swarm, api: FakeApi, tmp_path: Path, option: str, completed: int
) -> None:
    def end(_job: object) -> None:
        for number, task in enumerate(list(api.tasks)):
            api.finish(task) if number < completed else api.fail(task, "address_refused")
        api.on_job_request = lambda job: None

    api.on_job_request = end

    result = swarm("submit", "http://site/1", "http://site/2", "-e", "title=h1::text", option.format(tmp_path))

    assert result.err.count("such as http://site/") == 1
    assert result.err.count("start the root and workers with --allow-private to crawl") == 1


def test_submit_wait_sets_exit_code(swarm: Swarm, api: FakeApi) -> None:
    def end(reason: str | None) -> None:
        for task in list(api.tasks):
            api.fail(task, reason) if reason else api.finish(task)

    api.on_job_request = lambda job: end(None)
    good = swarm("submit", "http://site/1", "http://site/2", "--wait")
    assert (good.code, good.err.count("2 completed")) == (0, 2)  # the progress line and the summary
    assert len(good.out.split()) == 1

    api.on_job_request = lambda job: end("http_4xx")
    assert swarm("submit", "http://site/3", "--wait", "--json").code == 4
    assert swarm("submit", "http://site/4").code == 0  # it exits before the job finishes
    assert swarm("submit", "http://site/5", "--wait", "--detach").code == 2


def test_watch_reports_stall_once(swarm: Swarm, api: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    swarm("submit", "http://site/1")
    (task,) = api.tasks
    monkeypatch.setattr("swarm.cli.progress.STALLED_AFTER_S", 0.0)
    steps: list[Callable[[], object]] = [*[lambda: None] * 4, lambda: api.finish(task)]
    api.on_job_request = lambda job: steps.pop(0)() if steps else None

    result = swarm("watch")

    assert result.err.count(f"waiting: an online worker is eligible; for details: swarm why {task}") == 1


def test_terminal_progress_fits_width_and_is_erased(
    swarm: Swarm, api: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    swarm("submit", *(f"http://site/{number}" for number in range(1_200)))
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "40")
    polls = iter(range(3))
    api.on_job_request = lambda job: [api.finish(task) for task in list(api.tasks)] if next(polls, 3) == 2 else None

    result = swarm("watch")

    shown, _, rest = result.err.rpartition(ERASED)
    assert "0 of 1,200 tasks" in shown
    assert max(map(len, re.split(r"[\r\n]+", re.sub(ESCAPES, "", shown)))) <= 40
    assert rest.startswith("done: 1200 completed")


def test_watch_without_jobs_suggests_a_program(swarm: Swarm) -> None:
    result = swarm("watch")

    assert result.code == 2
    assert "swarm python" in result.err


def test_ls_lists_jobs_and_tasks(swarm: Swarm, api: FakeApi) -> None:
    job = swarm("submit", "http://site/1", "http://site/" + "long" * 50, "--name", "pages").out.strip()
    api.fail(next(iter(api.tasks)), "dns")

    assert f"{job}  pages" in swarm("ls").out
    assert "long" * 50 in swarm("ls", job).out
    (failed,) = swarm("ls", job, "--status", "failed", "--json").out.splitlines()
    assert json.loads(failed)["reason"] == "dns"
    assert len(swarm("ls", job, "-n", "1", "--json").out.splitlines()) == 1


def test_show_takes_a_job_or_a_task(swarm: Swarm, api: FakeApi) -> None:
    job = swarm("submit", "http://site/1").out.strip()
    task = next(iter(api.tasks))

    assert "1 pending" in swarm("show", job).out
    assert swarm("show").out == swarm("show", job).out
    shown = swarm("show", task)
    assert "http://site/1" in shown.out
    assert "submitted" in shown.out
    assert json.loads(swarm("show", task, "--json").out)["history"][0]["move"] == "submitted"
    unknown = swarm("show", "0192")
    assert unknown.code == 1
    assert "list jobs with 'swarm ls'" in unknown.err


def test_show_gives_the_reason_why_a_job_waits(swarm: Swarm, api: FakeApi) -> None:
    job = swarm("submit", "http://site/1").out.strip()
    stall = {"code": "awaiting_funding", "message": "the wallet is short", "hint": "send ether"}
    view = api.job_view(job)
    api.job_view = lambda _job: view | {"stalls": [stall]}

    assert "warning: the wallet is short; send ether" in swarm("show", job).err


def test_cancel_and_retry_take_a_job_or_a_task(swarm: Swarm, api: FakeApi) -> None:
    job = swarm("submit", "http://site/1", "http://site/2", "http://site/3").out.strip()
    one, two, _ = api.tasks
    api.fail(one, "dns")

    assert swarm("cancel", two).out == f"task {two} is cancelled\n"
    assert swarm("cancel", job).out == "1 task cancelled\n"
    assert swarm("retry", job).out == "1 task requeued\n"
    assert json.loads(swarm("cancel", job, "--json").out) == {"job": job, "changed": 1}
    assert swarm("retry", job).out == "0 tasks requeued\n"
    gone = swarm("cancel", "0192")
    assert (gone.code, "you have no job or task with ID 0192" in gone.err) == (1, True)


def test_why_lists_reason_per_worker(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1")

    result = swarm("why", next(iter(api.tasks)))

    assert "an online worker is eligible" in result.out
    assert "host_paced: site is limited to 1 request/s; in 3 s" in result.out
    assert result.out.count("in 31 s") == 1


def test_why_explains_the_task_of_a_pending_url(swarm: Swarm) -> None:
    swarm("submit", "http://site/1")

    assert "host_paced: site is limited" in swarm("why", "http://site/1").out


def test_empty_job_argument_is_rejected(swarm: Swarm) -> None:
    result = swarm("ls", "")

    assert result.code == 2
    assert result.err.startswith("error: JOB is empty")


def test_submit_reports_columns_and_duplicates(swarm: Swarm, tmp_path: Path) -> None:
    (tmp_path / "shop.csv").write_text("name,url\nA,http://site/1\nB,http://site/1\n")

    result = swarm("submit", "shop.csv")

    assert "copying name to the results" in result.err
    assert "1 task for 2 URLs: 1 duplicate\n" in result.err


def test_missing_receipt_shows_root_error(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1")
    task = next(iter(api.tasks))

    result = swarm("receipt", task)

    assert (result.code, result.out) == (1, "")
    assert result.err.startswith(f"error: /v1/tasks/{task}/receipt was not found")
    assert f"swarm show {task}" in result.err
    assert "swarm ls" not in result.err


def test_unknown_or_wrong_kind_of_id_is_explained(swarm: Swarm, api: FakeApi) -> None:
    job = swarm("submit", "http://site/1").out.strip()
    task = next(iter(api.tasks))

    result = swarm("receipt", job)
    assert (result.code, result.out) == (1, "")
    assert f"{job} is a job" in result.err
    assert f"swarm ls {job}" in result.err
    for command in ("ls", "watch", "results"):
        result = swarm(command, task)
        assert (result.code, result.out) == (1, "")
        assert f"{task} is a task in job {job}" in result.err
    for command in ("why", "receipt", "ls", "watch", "results"):
        result = swarm(command, "nope")
        assert (result.code, result.out) == (1, "")
        assert "was not found" in result.err


# ── results ───────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def finished(swarm: Swarm, api: FakeApi) -> list[str]:
    """A finished job whose tasks have two records, a failure, and one record with an extra field."""
    swarm("submit", "http://site/1", "http://site/2", "http://site/3", "--extract", "title=h1::text")
    tasks = list(api.tasks)
    api.finish(tasks[0], {"title": "one"}, {"title": "zwei, drei"}, body=b"<h1>one</h1>")
    api.fail(tasks[1], "http_4xx")
    api.finish(tasks[2], {"title": "four", "tags": ["a", "b"]})
    return tasks


def test_results_default_to_json_lines(swarm: Swarm, finished: list[str]) -> None:
    result = swarm("results")

    rows = [json.loads(line) for line in result.out.splitlines()]
    assert [row["title"] for row in rows] == ["one", "zwei, drei", "four"]
    assert rows[0]["_url"] == "http://site/1"
    assert result.code == 4
    assert "1 task failed; to see why, run: swarm results" in result.err


def test_failed_flag_includes_failures(swarm: Swarm, finished: list[str]) -> None:
    rows = [json.loads(line) for line in swarm("results", "--failed").out.splitlines()]

    assert [row.get("_reason") for row in rows] == [None, None, "http_4xx", None]


def test_results_as_csv_have_every_column(swarm: Swarm, finished: list[str], tmp_path: Path) -> None:
    result = swarm("results", "-o", "out.csv")

    with (tmp_path / "out.csv").open(newline="") as file:
        rows = list(csv.DictReader(file))
    assert [row["title"] for row in rows] == ["one", "zwei, drei", "four"]
    assert rows[2]["tags"] == '["a","b"]'
    assert "3 rows in out.csv" in result.err
    assert sorted(os.listdir(tmp_path)) == ["out.csv", "state"]


def test_export_waits_for_job(swarm: Swarm, api: FakeApi, tmp_path: Path) -> None:
    swarm("submit", "http://site/1", "http://site/2", "--extract", "title=h1::text")
    one, two = api.tasks
    api.finish(one, {"title": "one"})
    assert swarm("results").out.count("\n") == 1  # only the rows available now

    # Progress and rows are polled concurrently. Finish the job after both have seen it running.
    steps: list[Callable[[], object]] = [*([lambda: None] * 6), lambda: api.finish(two, {"title": "two"})]
    api.on_job_request = lambda job: steps.pop(0)() if steps else None
    result = swarm("results", "-o", "out.csv")

    assert result.code == 0
    first, second, *_, last = result.err.splitlines()
    assert first == "out.csv will be written when the job finishes; Ctrl-C stops waiting but does not cancel the job"
    assert second == "1 completed, 1 pending"
    assert last == "2 rows in out.csv"
    with (tmp_path / "out.csv").open(newline="") as file:
        assert [row["title"] for row in csv.DictReader(file)] == ["one", "two"]


def test_interrupted_export_writes_nothing(swarm: Swarm, api: FakeApi, tmp_path: Path) -> None:
    swarm("submit", "http://site/1")

    # Only the main thread requests results, so the signal arrives while it waits for the response.
    api.on_results = lambda job: os.kill(os.getpid(), signal.SIGINT)
    result = swarm("results", "-o", "out.csv")

    assert result.code == 130
    assert "nothing was written to out.csv; the job was not cancelled" in result.err
    assert not (tmp_path / "out.csv").exists()


def test_export_shows_progress_only_on_terminal(
    swarm: Swarm, finished: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "results verified" not in swarm("results", "-o", "out.csv").err

    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    result = swarm("results", "-o", "out.csv")
    assert "3/3" in result.err
    assert "results verified" in result.err
    assert "3 rows in out.csv" in result.err

    assert "results verified" not in swarm("results").err  # printed rows replace the progress bar


@pytest.mark.slow
def test_slow_root_does_not_block_progress_exit(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    baseline = Baseline()
    requested, release = threading.Event(), threading.Event()
    with api.served() as url:
        with Client(url, KEY) as client:
            job = client.submit([NewTask(kind="fetch", urls=("http://site/1",))]).job
            api.on_job_request = lambda _: (requested.set(), release.wait(TEST_TIMEOUT_S))
            with progress_shown(client, job):
                requested.wait(TEST_TIMEOUT_S)
        release.set()
        for thread in baseline.list_new_threads("progress"):
            thread.join(TEST_TIMEOUT_S)

    assert capsys.readouterr().err == ""


def test_crawl_prints_summary(api: FakeApi, swarm: Swarm) -> None:
    def advance(job: str) -> None:
        retried, disallowed, page = api.tasks
        if not any(path.endswith("/results") for _, path in api.requests):
            api.fail(retried, "timeout")
            api.fail(disallowed, "robots")
        else:
            api.finish(retried if api.tasks[retried]["status"] == "failed" else page)

    api.on_job_request = advance
    result = swarm("crawl", "https://a.example/", "https://b.example/", "https://c.example/")

    assert (result.code, result.out.count('"_url"')) == (4, 2)
    assert "2 rows, from 2 pages" in result.err
    assert "1 page disallowed by robots.txt\n      such as https://b.example/" in result.err
    assert "timeout" not in result.err  # that task was retried


@pytest.mark.parametrize(
    ("command", "words", "quoted"),
    [
        ("crawl", "-e price=.price number: -o x.csv", "-e 'price=.price number:'"),
        ("crawl", "--extract=name=.card h2 a::text", "--extract 'name=.card h2 a::text'"),
        ("crawl", "-e t=a::text --next li.next a.link", "--next 'li.next a.link'"),
        ("crawl", "--example name=Green tea", "--example 'name=Green tea'"),
        ("submit", "-e t=title text:", "-e 't=title text:'"),
        ("try", "--each ul .item -e t=b", "--each 'ul .item'"),
    ],
)
def test_unquoted_selector_is_rejected(swarm: Swarm, command: str, words: str, quoted: str) -> None:
    result = swarm(command, "http://site/", *words.split())

    assert result.code == 2
    assert f"use: {quoted}" in result.err


@pytest.mark.parametrize("url", ["shop.example", "code.org/a", "localhost:80", "[::1]:80", "wiki:80", "http://wiki/"])
def test_url_may_follow_a_selector(url: str) -> None:
    assert check_quotes(["http://site/", "-e", "t=h1", url], ["http://site/", url], options_of("crawl")) is None


def test_crawl_of_file_suggests_submit(swarm: Swarm, tmp_path: Path) -> None:
    (tmp_path / "urls.txt").write_text("http://site/1\n")

    result = swarm("crawl", "urls.txt", "-e", "title=h1::text")

    assert result.code == 2
    assert "swarm submit urls.txt" in result.err


def test_unmatchable_glob_warns(swarm: Swarm, tmp_path: Path) -> None:
    (tmp_path / "urls.txt").write_text("http://site/1\n")
    globs = ("products/*", "/products/*", "*/products/*", "http://site/products/*", "h*://site/*")

    result = swarm("crawl", "urls.txt", *(f"--include={glob}" for glob in globs))

    assert result.err.count("matches nothing") == 1
    assert "--include products/* matches nothing: paths start with /; use '/products/*'" in result.err


def test_no_ids_omits_id_columns(swarm: Swarm, finished: list[str], tmp_path: Path) -> None:
    printed = swarm("results", "--no-ids")
    assert swarm("results", "--no-ids", "-o", "plain.csv").code == 4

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


def test_bodies_are_saved_by_url(swarm: Swarm, api: FakeApi, finished: list[str], tmp_path: Path) -> None:
    api.tasks[finished[0]]["urls"] = ["https://shop.example/tea/../list.html?page=1"]
    api.finish(finished[0], body=b"<h1>tea</h1>")
    assert swarm("results", "--bodies", "pages", "--by-url").code == 4

    (saved,) = (tmp_path / "pages").iterdir()
    assert re.fullmatch(r"shop\.example_tea_\.\._list\.html_page_1-[a-z2-7]{8}\.html", saved.name)
    assert swarm("results", "--by-url").code == 2


def test_bodies_are_saved_for_already_exported_rows(swarm: Swarm, finished: list[str], tmp_path: Path) -> None:
    swarm("results", "-o", "out.sqlite")
    result = swarm("results", "-o", "out.sqlite", "--bodies", "pages")

    assert result.code == 4, result.err
    assert [saved.read_bytes() for saved in (tmp_path / "pages").iterdir()] == [b"<h1>one</h1>"]


def test_cid_mismatch_is_omitted_and_reported(swarm: Swarm, api: FakeApi, finished: list[str]) -> None:
    api.blocks[api.tasks[finished[0]]["result"]] = b"{}"

    result = swarm("results")

    assert result.code == 1
    assert [json.loads(line)["title"] for line in result.out.splitlines()] == ["four"]
    assert finished[0] in result.err
    assert "omitted from the output" in result.err


def test_kind_without_records_has_row_per_url(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1")
    api.finish(next(iter(api.tasks)), body=b"hello")

    (row,) = [json.loads(line) for line in swarm("results").out.splitlines()]
    assert (row["_url"], row["status"], row["size_bytes"]) == ("http://site/1", 200, 5)


def test_record_cannot_override_metadata_fields(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", "http://site/1")
    record = {"_url": "http://elsewhere/", "_reason": "http_4xx", "_task": "1", "_id": 7, "title": "one"}
    api.finish(next(iter(api.tasks)), record)

    (row,) = [json.loads(line) for line in swarm("results").out.splitlines()]
    assert (row["_url"], row["_task"], row["_id"], row["title"]) == ("http://site/1", next(iter(api.tasks)), 7, "one")
    assert "_reason" not in row


def test_missing_output_directory_is_usage_error(swarm: Swarm, finished: list[str]) -> None:
    result = swarm("results", "-o", "nowhere/out.jsonl")

    assert result.code == 2
    assert "nowhere/out.jsonl" in result.err


def test_output_is_validated_before_waiting(swarm: Swarm) -> None:
    swarm("submit", "http://site/1")

    result = swarm("results", "-o", "nowhere/out.jsonl")

    assert result.code == 2
    assert "nowhere/out.jsonl" in result.err
