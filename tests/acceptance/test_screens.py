"""The ``swarm`` commands on a terminal of 80 columns, and the ways to name a job or task."""

import json
import re

import pytest

from harness.scene import Scene, command
from harness.terminal import COLUMNS, read_screen
from rendezvous.cli import run as run_root
from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.client import Client
from swarm.wire import NewTask
from tests.command import CommandResult

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("screens")]

LONG = "a-name-that-is-much-too-long-for-any-column-of-a-table"


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    """A swarm with two finished jobs named shop, and a newer, paused one."""
    with Scene(tmp_path_factory.mktemp("screens")) as scene:
        site = scene.site("--pages", "3")
        root = scene.root("--p2p", "off", "--allow-private", "on", "--host-rate", "0")
        scene.worker(root, "--p2p", "off", "--allow-private", "on", "--name", LONG, name="alice")
        with Client(root.url, root.operator_key) as client:
            urls = (f"{site}/?{LONG}", f"{site}/missing")
            tasks = [NewTask(kind="scrape", urls=(url,), spec={"extract": {"t": "h1::text"}}) for url in urls]
            jobs = []
            for _ in range(2):
                jobs.append(client.submit(tasks, name="shop").job)
                root.api.wait_done(jobs[-1])
            jobs.append(client.submit([NewTask(kind="unknown", urls=(site,))], name=LONG).job)
            client.pause_job(jobs[-1])
        yield {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}, jobs, root


@pytest.fixture
def screen(world):
    def read(*arguments):
        lines = read_screen([*command("swarm"), *arguments], world[0])
        assert max(map(len, lines)) <= COLUMNS, "\n".join(lines)
        return lines

    return read


@pytest.fixture
def swarm(world, monkeypatch, capsys):
    for name, value in world[0].items():
        monkeypatch.setenv(name, value)

    def call(*arguments):
        code = run(cli, arguments, program="swarm")
        out, err = capsys.readouterr()
        return CommandResult(code=code, out=out, err=err)

    return call


def test_each_job_and_task_has_one_line(world, screen):
    _, jobs, _ = world
    _, *lines = screen("ls")
    assert [line.split()[0] for line in lines] == [job[-8:] for job in reversed(jobs)]
    assert lines[0].endswith("paused: 1 pending")
    assert lines[1].endswith("1 completed, 1 failed")

    _, completed, failed = screen("ls", "shop")
    assert re.fullmatch(r"\w{8}  completed  /\?a-name\S* *(1)?", completed)
    assert re.fullmatch(r"\w{8}  http_4xx   /missing *(1)?", failed)


def test_each_worker_has_one_line(screen):
    heading, line = screen("workers")
    assert heading.split() == ["name", "worker", "status", "active", "done", "failed"]
    assert re.match(r"a-name\S*…  0x\w{4}…\w{4}  ready", line)


def test_status_is_a_summary(world, screen):
    unwrapped = re.sub(r"\n +", " ", "\n".join(screen("status")))
    lines = dict(line.split(maxsplit=1) for line in unwrapped.splitlines())
    assert lines["operator"].endswith(world[1][-1])
    assert lines["tasks"] == "1 pending, 2 completed, 2 failed"
    assert re.fullmatch(r"[\d.]+ [MGT]B free", lines["store"])


def test_doctor_keeps_its_findings(world, screen):
    arguments = ("doctor", "--url", world[2].url)
    wide = read_screen([*command("swarm"), *arguments], world[0], columns=400)
    narrow = screen(*arguments)
    assert len(wide) > 2
    assert re.sub(r"[\s\d.]", "", "".join(narrow)) == re.sub(r"[\s\d.]", "", "".join(wide))


def test_a_tasks_history_names_its_worker(world):
    task = next(world[2].api.tasks_of(world[1][0]))["id"]
    lines = read_screen([*command("swarm"), "show", task], world[0])
    history = lines[lines.index("") + 1 :]
    assert max(map(len, history)) <= COLUMNS
    assert [line.split()[4][:9] for line in history if " granted " in line] == ["a-name-th"]


def test_notices_are_wrapped_and_keep_their_commands_whole(world, screen):
    job = world[1][2]
    assert screen("pause", "last")[-1].strip() == f"swarm resume {job}"


def test_watch_does_not_report_its_own_duration_as_the_jobs(swarm):
    assert "done: 1 completed, 1 failed" in swarm("watch", "shop").err.splitlines()


def test_show_does_not_call_an_unknown_name_a_task(swarm):
    assert "error: job or task my shop was not found" in swarm("show", "my shop").err


def test_pipes_get_whole_values(world, swarm):
    assert f"{world[1][2]}  {LONG}" in swarm("ls").out


def test_a_job_is_found_by_its_name_or_part_of_its_id(world, swarm):
    old, new, paused = world[1]
    for reference, job in {"shop": new, "last": paused, old[-8:]: old, old[:-2]: old, LONG: paused}.items():
        assert json.loads(swarm("show", reference, "--json").out)["id"] == job
    assert len(swarm("results", "shop").rows) == 1
    assert swarm("pause", LONG).code == 0
    assert [swarm("show", name).code for name in ("nothing", "a/b?c", "two\nlines")] == [1, 1, 1]


def test_commands_accept_the_short_id_of_a_task(world, swarm, capsys):
    _, (job, _, _), root = world
    task = next(root.api.tasks_of(job))["id"]
    short = task[-8:]
    assert json.loads(swarm("show", short, "--json").out)["task"]["id"] == task
    assert json.loads(swarm("why", short, "--json").out)["task"] == task
    assert f"task {task} has no receipt" in swarm("receipt", short).err
    assert "1 of 1 tasks have no receipt" in swarm("receipt", "--job", job[-8:]).err
    for verb in ("cancel", "retry"):
        assert swarm(verb, short) == swarm(verb, task)
    assert f"is a task in job {job}" in swarm("ls", short).err
    assert f"{job} has no unfinished tasks" in swarm("why", job[-8:]).err
    assert [swarm("why", name).code for name in ("00000000", "a/b?c", " ")] == [1, 1, 2]

    assert "--since: job 00000000 not found" in swarm("crawl", root.url, "--since", "00000000").err

    options = ["--why", "a test", "--data", str(root.data)]
    run_root(["fail", short, *options])
    assert capsys.readouterr().out.startswith(f"{task}\twrong_status")
    assert run_root(["pause", "--job", LONG, *options]) == 0
    assert world[1][2] in capsys.readouterr().out


@pytest.mark.parametrize("arguments", [("rm", "--yes"), ("cancel",), ("retry",), ("pause",), ("resume",)])
def test_a_change_refuses_an_ambiguous_name(world, swarm, arguments):
    old, new, _ = world[1]
    result = swarm(*arguments, "shop")
    assert result.code == 2
    assert f"newest first: {new[-8:]}, {old[-8:]}" in result.err


def test_follow_explains_that_a_job_is_not_a_schedule(screen, tmp_path):
    assert screen("results", "shop", "--follow", "-o", str(tmp_path / "shop.csv")) == [
        "error: --follow requires a schedule, and shop is not one",
        "       for a job, omit --follow: -o already waits for it to finish",
    ]


def test_messages_of_the_root_are_wrapped(world):
    lines = read_screen([*command("swarm-root"), "policy", "--data", str(world[2].data)])
    assert " ".join(" ".join(lines).split()).endswith("including 0 of workers that took over another worker's tasks")
    assert max(map(len, lines)) <= COLUMNS
