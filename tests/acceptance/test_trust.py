"""``--trusted-only`` through the commands, job files and the Python API, with real workers."""

from __future__ import annotations

import json
import sys
from functools import partial
from pathlib import Path

import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import ChildProcess, Root, Scene, until
from harness.sites import open_site, reply
from swarm.client import Client
from swarm.client.jobs.runner import open_run
from swarm.wire import MAX_TASKS_PER_SUBMISSION, NewTask, Submission

pytestmark = pytest.mark.slow

LOCAL = ("--allow-private", "on")
COOKIE = ("--cookie", "sid=secret")
HTML = {"Content-Type": "text/html"}
PAGES = {
    "/": reply(b"<h1>Home</h1><a href=/a>A</a><a href=/b>B</a>", headers=HTML),
    "/a": reply(b"<h1>A</h1>", headers=HTML),
    "/b": reply(b"<h1>B</h1>", headers=HTML),
}


def operate(root: Root, *arguments: str) -> str:
    result = run("swarm-root", *arguments, "--data", str(root.data))
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def list_assignees(root: Root, job: str) -> list[str | None]:
    return [task.get("assignee") for task in root.api.tasks_of(job)]


def test_jobs_wait_for_the_worker_that_used_a_trusted_invite(scene: Scene) -> None:
    site = scene.closing.enter_context(open_site(PAGES))
    root = scene.root(*LOCAL, "--host-rate", "0")
    alice, bob = scene.workers(root, *LOCAL, "--label", "trusted", names=("alice", "bob"))
    job_file = scene.directory / "job.toml"
    job_file.write_text(f'urls = ["{site.url}/"]\ntrusted-only = true\n')

    submitted = scene.swarm("submit", f"{site.url}/a", *COOKIE, "--trusted-only", "--detach").strip()
    scene.swarm("schedule", "add", "nightly", "@yearly", "run", str(job_file))
    scheduled = scene.swarm("schedule", "run", "nightly").strip()
    (task,) = root.api.tasks_of(submitted)
    assert scene.swarm("why", task["id"]).startswith("the task needs a trusted worker, and none is live;")
    for job in (submitted, scheduled):
        assert f"job {job} waits for a trusted worker" in scene.swarm("status")

    assert alice.process.stop() == 0
    alice.link = operate(root, "invite", "--trusted")
    alice.start()
    with Client(root.url, root.operator_key) as client:
        rows = swarm.crawl(site.url, title="h1::text", client=client, options={"trusted-only": True})
        assert sorted(row["title"] for row in rows) == ["A", "B", "Home"]
        crawled = next(client.jobs())
    assert crawled.trusted_only
    for job, pages in ((submitted, 1), (scheduled, 3), (crawled.id, 3)):
        assert root.api.wait_done(job, guard=[alice.process, bob.process])["counts"] == {"completed": pages}
        assert list_assignees(root, job) == [alice.address] * pages
    assert scene.swarm("workers").count("(trusted)") == 1

    latecomer = scene.worker(root, name="carol", link=alice.link, wait=False)
    assert latecomer.process.wait(TEST_TIMEOUT_S) == 2
    invite_id, status = operate(root, "trust", "list").split("\t")
    assert status == f"used by {alice.address}"

    operate(root, "trust", "revoke", invite_id)
    assert alice.process.stop() == 0
    alice.start()  # with the revoked link, as a service would be
    waiting = scene.swarm("schedule", "run", "nightly").strip()
    until(lambda: (alice.listing() or {}).get("session"), "alice to rejoin", guard=[alice.process])
    assert f"job {waiting} waits for a trusted worker" in scene.swarm("status")
    assert root.api.job(waiting)["counts"] == {"pending": 1}


def test_credentials_are_refused_until_the_roots_user_starts_a_worker(scene: Scene) -> None:
    site = scene.closing.enter_context(open_site(PAGES))
    root = scene.root(*LOCAL, "--p2p", "off", "--host-rate", "0")
    volunteer = scene.worker(root, *LOCAL, "--p2p", "off", name="volunteer")
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "XDG_STATE_HOME": str(scene.directory)}

    for command in (("submit",), ("crawl",), ("schedule", "add", "orders", "@yearly", "crawl")):
        result = run("swarm", *command, site.url, *COOKIE, env=env)
        assert result.returncode == 1
        assert "swarm-root invite --trusted" in " ".join(result.stderr.split())
        assert "--trust-all-workers" in result.stderr
    shared = scene.swarm("submit", site.url, *COOKIE, "--trust-all-workers", "--detach").strip()
    root.api.wait_done(shared)
    assert list_assignees(root, shared) == [volunteer.address]

    own = scene.worker(root, *LOCAL, "--p2p", "off", name="own", link=root.url)
    result = run("swarm", "crawl", site.url, *COOKIE, env=env)
    assert (result.returncode, "warning" in result.stderr) == (0, False)
    with Client(root.url, root.operator_key) as client:
        assert list_assignees(root, next(client.jobs()).id) == [own.address] * 3


def test_volunteer_does_not_get_the_columns_of_a_list(scene: Scene) -> None:
    site = scene.closing.enter_context(open_site(PAGES))
    root = scene.root(*LOCAL, "--p2p", "off", "--host-rate", "0")
    volunteer = scene.worker(root, *LOCAL, "--p2p", "off", name="volunteer")
    (orders := scene.directory / "orders.csv").write_text(f"url,customer\n{site.url}/a,ada@example.com\n")

    output = scene.directory / "rows.jsonl"
    scene.swarm("submit", str(orders), "-e", "title=h1::text", "-o", str(output))

    row = json.loads(output.read_text())
    assert (row["customer"], row["title"]) == ("ada@example.com", "A")
    with Client(root.url, root.operator_key) as client:
        assert b"ada@" not in client.content(row["_cid"])
    assert not any(b"ada@" in file.read_bytes() for file in volunteer.data.rglob("*") if file.is_file())


def test_list_that_was_refused_at_a_late_key_resumes(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "XDG_STATE_HOME": str(scene.directory)}
    queries = [*(f"page={number}" for number in range(MAX_TASKS_PER_SUBMISSION)), "api_key=hunter2"]
    (urls := scene.directory / "urls.txt").write_text("".join(f"http://127.0.0.1:1/?{query}\n" for query in queries))

    refused = run("swarm", "submit", str(urls), "--detach", env=env)
    assert refused.returncode == 1
    assert "a URL's api_key parameter counts as a credential" in refused.stderr
    assert "--trust-all-workers" in refused.stderr

    assert run("swarm", "submit", str(urls), "--detach", "--trust-all-workers", env=env).returncode == 0
    with Client(root.url, root.operator_key) as client:
        assert [(job.total, job.trusted_only) for job in client.jobs()] == [(len(queries), False)]


def test_key_of_a_failed_url_stays_out_of_the_logs(scene: Scene) -> None:
    site = scene.closing.enter_context(open_site(PAGES))
    root = scene.root(*LOCAL, "--p2p", "off", "--host-rate", "0")
    worker = scene.worker(root, *LOCAL, "--p2p", "off", name="own", link=root.url)

    scene.swarm("submit", f"{site.url}/gone?api_key=hunter2", "--detach")

    (failure,) = until(lambda: worker.process.events("task_failed"), "the failure", guard=[worker.process])
    assert failure["detail"] == f"{site.url}/gone?api_key=*** returned HTTP 404"
    assert "hunter2" not in worker.process.log.read_text() + root.process.log.read_text()


def start_root_with_absent_trusted_worker(scene: Scene) -> tuple[Root, dict[str, str]]:
    """Return the root, and the environment of its commands."""
    root = scene.root(*LOCAL, "--p2p", "off", "--host-rate", "0")
    assert scene.worker(root, *LOCAL, "--p2p", "off", name="own", link=root.url).process.stop() == 0
    return root, {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "XDG_STATE_HOME": str(scene.directory)}


def test_waiting_job_names_its_key_and_its_remedy_works(scene: Scene) -> None:
    site = scene.closing.enter_context(open_site({"/a?api_key=hunter2": PAGES["/a"]}))
    root, env = start_root_with_absent_trusted_worker(scene)
    scene.worker(root, *LOCAL, "--p2p", "off", name="volunteer")

    for command, is_cancelled in (("submit", False), ("submit", True), ("crawl", False)):
        output = scene.directory / f"{command}-{is_cancelled}.jsonl"
        arguments = (command, f"{site.url}/a?api_key=hunter2", "-e", "title=h1::text", "-o", str(output))
        log = scene.directory / f"{output.stem}.log"
        waiting = ChildProcess(command, ["swarm", *arguments], log=log, env=env)
        scene.closing.callback(waiting.stop)
        until(lambda log=log: "--trust-all-workers" in log.read_text(), "the warning", guard=[waiting])
        waiting.stop()
        assert "a URL's api_key parameter counts as a credential" in " ".join(log.read_text().split())
        assert "hunter2" not in log.read_text()
        with Client(root.url, root.operator_key) as client:
            job = next(client.jobs()).id
            if is_cancelled:
                client.cancel_job(job)

        assert run("swarm", *arguments, "--trust-all-workers", env=env).returncode == 0
        assert json.loads(output.read_text())["title"] == "A"
        assert root.api.job(job)["counts"] == {"cancelled": 1}


def test_interrupted_list_that_was_restricted_at_a_late_key_starts_again(scene: Scene) -> None:
    root, _ = start_root_with_absent_trusted_worker(scene)
    queries = [*(f"page={number}" for number in range(MAX_TASKS_PER_SUBMISSION)), "api_key=hunter2"]
    tasks = tuple(NewTask(kind="noop", urls=(f"http://127.0.0.1:1/?{query}",)) for query in queries)
    (token_file := scene.directory / "token").write_text("interrupted")
    build = partial(Submission, tasks=tasks, trust_all_workers=True)

    with Client(root.url, root.operator_key) as client:
        client.submit(tasks, token=token_file.read_text())
        with open_run(client, build, token_file=token_file, detach=True, allows_any_worker=True):
            jobs = [(job.trusted_only, job.counts) for job in client.jobs()]

    assert jobs == [(False, {"pending": len(tasks)}), (True, {"cancelled": len(tasks)})]


@pytest.mark.parametrize("admission", ["invite", "open"])
def test_own_worker_of_an_earlier_release_becomes_trusted_once(scene: Scene, admission: str) -> None:
    root = scene.root("--p2p", "off", "--admission", admission)
    worker = scene.worker(root, "--p2p", "off", name="own")
    assert worker.process.stop() == 0
    assert operate(root, "trust", "list") == ""
    membership = json.loads((file := worker.data / "membership.json").read_text())
    del membership["is_trust_settled"]
    file.write_text(json.dumps(membership))

    worker.link = root.url
    worker.start()
    until(lambda: (worker.listing() or {}).get("is_trusted"), "the worker to be trusted", guard=[worker.process])

    operate(root, "trust", "revoke", worker.address)
    assert worker.process.stop() == 0
    file.write_text(json.dumps(json.loads(file.read_text()) | {"is_trust_settled": False}))  # enrol again
    worker.start()
    until(lambda: (worker.listing() or {}).get("session"), "the worker to rejoin", guard=[worker.process])
    assert operate(root, "trust", "list") == ""


def test_worker_hides_its_invite_from_other_users(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    invite = root.join_link.partition("#")[2].partition(".")[0]
    command = [str(Path(sys.executable).with_name("swarm-worker")), root.join_link, "--p2p", "off"]
    worker = scene.start("alice", [*command, "--data", str(scene.directory / "alice")])
    until(lambda: worker.events("worker_enrolled"), "alice to join", guard=[worker])

    shown = Path(f"/proc/{worker.pid}/cmdline").read_text()
    assert root.join_link.replace(invite, "*" * len(invite)) in shown


def test_local_swarm_trusts_its_own_worker_and_does_not_warn(tmp_path: Path) -> None:
    env = dict.fromkeys(("XDG_DATA_HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"), str(tmp_path))
    with open_site(PAGES) as site:
        for flags in ((), ("--trusted-only",)):
            result = run("swarm", "crawl", site.url, "-e", "t=h1::text", *COOKIE, *LOCAL, *flags, env=env)
            assert sorted(json.loads(line)["t"] for line in result.stdout.splitlines()) == ["A", "B", "Home"]
            assert "warning" not in result.stderr


def test_trusted_invite_cannot_have_several_uses(tmp_path: Path) -> None:
    result = run("swarm-root", "invite", "--trusted", "--uses", "2", "--data", str(tmp_path))

    assert (result.returncode, "a trusted invite admits only one worker" in result.stderr) == (2, True)
