"""Several programs use the local swarm at the same time, and a Python crawl ends when its loop does."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import ChildProcess, Scene, command, until
from harness.tied import tied

pytestmark = pytest.mark.slow

PAGES = 12


class Site(ThreadingHTTPServer):
    """A site whose sections, such as /a/, link to pages that respond only after ``release`` is set."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.release = threading.Event()
        #: The path and the User-Agent of each request.
        self.requests: list[tuple[str, str]] = []

    def list_agents(self, prefix: str) -> list[str]:
        return [agent for path, agent in self.requests if path.startswith(prefix)]


class Handler(BaseHTTPRequestHandler):
    server: Site

    def do_GET(self) -> None:
        self.server.requests.append((self.path, self.headers["User-Agent"]))
        body = f"<h1>{self.path}</h1>"
        if self.path.endswith("/"):
            body += "".join(f"<a href='{self.path}{number}'>page</a>" for number in range(PAGES))
        elif self.path[-1].isdigit():
            self.server.release.wait(TEST_TIMEOUT_S)
        with suppress(ConnectionError):
            self.send_response(404 if "." in self.path else 200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def site() -> Iterator[Site]:
    with Site() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.release.set()
        server.shutdown()


def build_environment(scene: Scene) -> dict[str, str]:
    homes = {f"XDG_{kind}_HOME": str(scene.directory / kind.lower()) for kind in ("CONFIG", "DATA", "STATE")}
    return {**homes, "SWARM_PROFILE": "none"}


def start(scene: Scene, name: str, *argv: str) -> ChildProcess:
    return scene.start(name, argv, env=build_environment(scene))


def crawl(scene: Scene, site: Site, section: str, *options: str, name: str | None = None) -> ChildProcess:
    defaults = ["--scope", "prefix", "-e", "t=h1::text", "--rate", "0", "--contact", f"{section}@example.com"]
    defaults += ["--host-concurrency", "2"]
    return start(scene, name or section, "swarm", "crawl", f"{site.url}/{section}/", *defaults, *options)


def start_both(scene: Scene, site: Site) -> dict[str, ChildProcess]:
    programs = {}
    for section in "ab":
        programs[section] = crawl(scene, site, section, "--allow-private", "on")
        until(lambda s=section: len(site.list_agents(f"/{s}/")) > 1, "a page", guard=[*programs.values()])
    return programs


def list_jobs(scene: Scene) -> list[dict]:
    listing = start(scene, "ls", "swarm", "ls", "--json")
    assert listing.wait(TEST_TIMEOUT_S) == 0, listing.tail()
    jobs = [json.loads(line) for line in listing.out.read_text().splitlines()]
    listing.out.unlink()
    return jobs


def list_processes(scene: Scene) -> list[str]:
    """List the processes that have a file of the local swarm open."""
    found = set()
    for descriptor in Path("/proc").glob("[0-9]*/fd/[0-9]"):
        with suppress(OSError):
            if os.readlink(descriptor).startswith(str(scene.directory / "data")):
                found.add(descriptor.parts[2])
    return sorted(found)


@pytest.mark.parametrize(("ended", "number"), [("a", signal.SIGKILL), ("a", signal.SIGINT), ("b", signal.SIGKILL)])
def test_job_continues_when_another_program_ends(scene: Scene, site: Site, ended: str, number: int) -> None:
    programs = start_both(scene, site)
    first = programs.pop(ended)
    ((other, survivor),) = programs.items()

    first.signal(number)
    first.wait(TEST_TIMEOUT_S)
    site.release.set()

    assert survivor.wait(TEST_TIMEOUT_S) == 0, survivor.tail()
    assert len(survivor.out.read_text().splitlines()) == PAGES + 1
    assert not list_processes(scene)
    assert len(site.list_agents(f"/{ended}/")) <= 3  # its job did not go on

    again = crawl(scene, site, ended, "--allow-private", "on", name="again")
    assert again.wait(TEST_TIMEOUT_S) == 0, again.tail()
    assert "resuming the crawl" in again.log.read_text()
    assert len(again.out.read_text().splitlines()) == PAGES + 1
    for section in (ended, other):
        assert all(f"{section}@example.com" in agent for agent in site.list_agents(f"/{section}/"))


def test_killing_every_program_pauses_their_jobs_and_leaves_no_process(scene: Scene, site: Site) -> None:
    programs = start_both(scene, site)
    assert list_processes(scene)

    for program in programs.values():
        program.kill()

    until(lambda: not list_processes(scene), "the root and the workers to exit")
    assert [bool(job.get("is_paused")) for job in list_jobs(scene)] == [True, True]


def test_follower_ends_instead_of_taking_over_a_job(scene: Scene, site: Site) -> None:
    owner = crawl(scene, site, "a", "--allow-private", "on")
    until(lambda: len(site.list_agents("/a/")) > 1, "a page", guard=[owner])
    visitor, follower = (start(scene, name, "swarm", "watch") for name in ("visitor", "follower"))
    for watcher in (visitor, follower):
        until(lambda log=watcher.log: "pending" in log.read_text(), "the progress", guard=[owner, watcher])

    visitor.signal(signal.SIGINT)
    visitor.wait(TEST_TIMEOUT_S)
    assert "the job is still running" in visitor.log.read_text()

    owner.signal(signal.SIGINT)

    assert follower.wait(TEST_TIMEOUT_S) == 1, follower.tail()
    assert "is paused, because no command is running it" in follower.log.read_text()
    (job,) = list_jobs(scene)
    assert job["is_paused"]
    assert not job["counts"].get("failed")


def test_running_swarm_of_another_release_is_refused(scene: Scene, site: Site) -> None:
    owner = crawl(scene, site, "a", "--allow-private", "on")
    until(lambda: site.list_agents("/a/"), "a page", guard=[owner])
    ready = scene.directory / "data/task-swarm/local/ready.json"
    ready.write_text(json.dumps(json.loads(ready.read_text()) | {"version": "0.0.1"}))

    for program in (start(scene, "ls", "swarm", "ls"), crawl(scene, site, "b", "--allow-private", "on")):
        assert program.wait(TEST_TIMEOUT_S) == 1
        assert "another program is using the local swarm, and its version" in program.log.read_text()


def test_retried_job_waits_for_its_own_command(scene: Scene, site: Site) -> None:
    def run(name: str, *arguments: str, code: int = 0) -> str:
        program = start(scene, name, "swarm", *arguments)
        assert program.wait(TEST_TIMEOUT_S) == code, program.tail()
        return program.log.read_text()

    run("submit", "submit", f"{site.url}/private", code=4)  # it fails without --allow-private
    job = list_jobs(scene)[0]["id"]
    other = crawl(scene, site, "a", "--allow-private", "on")
    until(lambda: len(site.list_agents("/a/")) > 1, "a page", guard=[other])

    run("retry", "retry", job)
    site.release.set()

    assert other.wait(TEST_TIMEOUT_S) == 0, other.tail()
    assert not site.list_agents("/private")
    assert f"swarm watch {job}" in run("results", "results", job, "-o", str(scene.directory / "rows.csv"), code=1)
    run("watch", "watch", job, "--allow-private", "on")
    assert site.list_agents("/private")


def test_root_does_not_keep_the_descriptors_of_its_starter(scene: Scene, site: Site) -> None:
    argv = tied([*command("swarm"), "crawl", f"{site.url}/a/", "--allow-private", "on"])
    with (scene.directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        starter = subprocess.Popen(argv, pass_fds=[lock.fileno()], env={**os.environ, **build_environment(scene)})
    with starter:
        try:
            until(lambda: site.list_agents("/a/"), "a page")
            other = crawl(scene, site, "b", "--allow-private", "on")
            until(lambda: site.list_agents("/b/"), "a page", guard=[other])
        finally:
            starter.kill()

    with (scene.directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    assert list_processes(scene)


def test_private_addresses_are_allowed_only_for_the_program_that_asked(scene: Scene, site: Site) -> None:
    code = f"""
from swarm import crawl
from swarm.errors import SwarmError
from swarm.client.local import LocalSettings, open_local
import os
def run(section, **options):
    return crawl("{site.url}/" + section + "/", t="h1::text", rate_per_s=0, options={{"scope": "prefix"}}, **options)
with open_local(LocalSettings(workers=1), os.environ):  # the root starts without the permission
    allowed = run("a", allow_private=True)
    print(next(allowed)["t"])
    try:
        next(run("b"))
    except SwarmError as error:
        print(error)
"""
    program = start(scene, "program", sys.executable, "-c", code)

    assert program.wait(TEST_TIMEOUT_S) == 0, program.tail()
    row, error = program.out.read_text().splitlines()
    assert row == "/a/"
    assert "address_refused" in error
    assert not site.list_agents("/b/")
    assert not list_processes(scene)


def test_each_program_has_its_own_rate_limit(scene: Scene, site: Site) -> None:
    site.release.set()
    slow = crawl(scene, site, "a", "--allow-private", "on", "--rate", "0.001")
    until(lambda: site.list_agents("/a/"), "the first page", guard=[slow])
    site.url = site.url.replace("127.0.0.1", "localhost")

    fast = crawl(scene, site, "b", "--allow-private", "on")

    assert fast.wait(TEST_TIMEOUT_S) == 0, fast.tail()
    assert len(site.list_agents("/a/")) <= 5  # the burst


@pytest.mark.parametrize(
    "code",
    [
        "async def main():\n async for row in acrawl(URL, **OPTIONS): break\nasyncio.run(main())",
        "rows = crawl(URL, **OPTIONS); next(rows)",
    ],
    ids=["break", "retained until exit"],
)
def test_program_that_leaves_its_crawl_cancels_it_and_leaves_no_process(scene: Scene, site: Site, code: str) -> None:
    setup = f"import asyncio; from swarm import acrawl, crawl; URL = '{site.url}/a/'"
    options = "OPTIONS = dict(t='h1::text', rate_per_s=0, allow_private=True)"

    program = start(scene, "program", sys.executable, "-c", f"{setup}\n{options}\n{code}")

    assert program.wait(TEST_TIMEOUT_S) == 0, program.tail()
    assert program.log.read_text() == ""
    assert not list_processes(scene)
    (job,) = list_jobs(scene)
    assert job["done"]
    assert job["counts"]["cancelled"] >= PAGES
