"""Jobs are exported halfway and imported twice on another root, with real workers on both."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import Root, Scene, noop, until
from harness.services.hardhat import Hardhat
from harness.sites import ReceivedRequest, open_site, reply

ITEMS = range(12)
FIELDS = ("-e", "title=h1::text")


class Move:
    """Two swarms, and a site that pauses the first swarm when it is asked for its second item."""

    def __init__(self, scene: Scene, old_options: tuple[str, ...], new_options: tuple[str, ...]) -> None:
        self.scene = scene
        self.file = scene.directory / "queue.jsonl"
        self.is_armed = False
        self.headers = {"Content-Type": "text/html"}
        self.pages: dict[str, str] = {}
        for n in ITEMS:
            self.pages[f"/item/{n}"] = f'<h1>Item {n}</h1><a href="/item/{(n + 1) % len(ITEMS)}">more</a>'
        for n in range(3):
            items = "".join(f'<li><a href="/item/{item}">{item}</a></li>' for item in ITEMS[4 * n : 4 * n + 4])
            self.pages[f"/list/{n}"] = items + (f'<a class="next" href="/list/{n + 1}">next</a>' if n < 2 else "")
        self.responses: dict[str, Any] = dict.fromkeys(self.pages, self._respond)
        self.site = scene.closing.enter_context(open_site(self.responses))
        self.urls = [f"{self.site.url}/item/{n}" for n in ITEMS]
        local = ("--p2p", "off", "--allow-private", "on")
        self.old = scene.root(*local, "--host-rate", "0", *old_options, name="old")
        self.new = scene.root(*local, "--host-rate", "0", *new_options, name="new")
        self.workers = [
            scene.worker(root, *local, "--slots", "1", name=f"{root.name}-worker", link=root.url) for root in self.roots
        ]

    @property
    def roots(self) -> tuple[Root, Root]:
        return self.old, self.new

    def _respond(self, request: ReceivedRequest) -> bytes:
        if self.is_armed and sum(path.startswith("/item/") for path in self.site.paths) >= 2:
            self.is_armed = False
            self.old.api.call("POST", "/v1/admin/pause", {"why": "moving"}).ok()
        return reply(self.pages[request.target].encode(), headers=self.headers)

    def _log_in(self, root: Root) -> dict[str, str]:
        return {
            "SWARM_URL": root.url,
            "SWARM_KEY": root.operator_key,
            "XDG_STATE_HOME": str(self.file.parent / "state"),
        }

    def swarm(self, root: Root, *arguments: str) -> subprocess.CompletedProcess[str]:
        return run("swarm", *arguments, env=self._log_in(root))

    def move_halfway(self, *arguments: str) -> tuple[str, str]:
        """Start a job and move it. Return its ID and the export's warnings."""
        self.site.requests.clear()
        self.is_armed = True
        command = self.scene.start("swarm", ["swarm", *arguments], env=self._log_in(self.old))
        until(lambda: not self.is_armed, "the second item")
        command.kill()
        job = self.old.api.call("GET", "/v1/jobs").ok()["items"][0]["id"]
        until(lambda: "active" not in self.old.api.job(job)["counts"], "the pause")
        assert self.old.api.job(job)["counts"].keys() >= {"completed", "pending"}
        exported = run("swarm-root", "queue", "export", "--data", str(self.old.data))
        self.file.write_text(exported.stdout)
        self.site.requests.clear()
        for _ in range(2):
            imported = run("swarm-root", "queue", "import", str(self.file), "--data", str(self.new.data))
            assert imported.returncode == 0, imported.stderr
        assert imported.stdout.startswith("0 tasks created")
        return job, exported.stderr

    def finish(self, root: Root, job: str) -> dict[str, Any]:
        """Wait for a job, and return what must not depend on the root."""
        if root is self.old:
            root.api.call("POST", "/v1/admin/resume", {}).ok()
        root.api.wait_done(job)
        results = self.swarm(root, "results", job, "--no-ids")
        view = root.api.job(job)
        fetched = sorted(path for path in self.site.paths if path in self.pages)
        self.site.requests.clear()
        return {
            "rows": sorted(results.stdout.splitlines()),
            "verdict": (results.returncode, results.stderr),
            "fetched": fetched,
            **{name: view.get(name) for name in ("name", "counts", "crawl", "settle", "acceptance")},
        }

    def compare(self, *arguments: str) -> dict[str, Any]:
        job, warnings = self.move_halfway(*arguments)
        moved = self.finish(self.new, job)
        assert warnings.startswith("Exported ")
        assert moved == self.finish(self.old, job)
        return moved


@pytest.mark.parametrize("direction", ["to-postgresql", "from-postgresql"])
def test_jobs_give_the_same_rows_on_both_roots(scene: Scene, postgres_database: str, direction: str) -> None:
    options = [(), ("--ledger", postgres_database)]
    move = Move(scene, *(options if direction == "to-postgresql" else reversed(options)))
    crawl = ("crawl", move.urls[0], *FIELDS)
    lists = ("crawl", f"{move.site.url}/list/0", "--each", "li", "-e", "number=a::text", "--next", "a.next::attr(href)")

    assert len(move.compare("submit", *move.urls, *FIELDS, "--name", "items")["rows"]) == 12
    assert len(move.compare(*crawl, "--depth", "4")["rows"]) == 5
    assert len(move.compare(*crawl, "--max-pages", "7", "--on-drop", "repair")["rows"]) == 7
    assert len(move.compare(*lists, "--detail", "a::attr(href)", "--detail-extract", "title=h1::text")["rows"]) == 12

    assert move.swarm(move.old, *crawl).returncode == 0
    move.pages["/item/5"] = "<h1>Changed</h1>"  # only the baseline knows the later items now
    changes = [json.loads(row)["_change"] for row in move.compare(*crawl, "--since", "last")["rows"]]
    assert (changes.count("changed"), "new" in changes) == (1, False)

    sitemap = "".join(f"<url><loc>{url}</loc></url>" for url in move.urls)
    move.responses["/sitemap.xml"] = reply(f"<urlset>{sitemap}</urlset>".encode(), headers={"Content-Type": "text/xml"})
    assert len(move.compare(*crawl)["rows"]) == 12

    move.headers["Set-Cookie"] = "visit=1"
    job, warnings = move.move_halfway(*crawl, "--depth", "20")  # the same command would resume the previous job
    assert "the cookies that sites have set" in warnings
    move.swarm(move.new, "resume", job)
    assert move.finish(move.new, job) == move.finish(move.old, job)

    job, warnings = move.move_halfway(*crawl, "--cookie", "session=s3cret")
    assert "s3cret" not in move.file.read_text()
    for text in (warnings, move.swarm(move.new, "show", job).stderr, move.swarm(move.new, "why", job).stdout):
        assert "the export lacks its headers, cookies" in text
    move.swarm(move.new, "resume", job)
    resumed = move.finish(move.new, job)
    assert not resumed["fetched"]
    assert "Incomplete" in resumed["verdict"][1]
    assert "imported job no longer has its headers" in resumed["verdict"][1]
    assert "swarm rm" in resumed["verdict"][1]
    assert "swarm retry" not in resumed["verdict"][1]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["crawl", "submit"])
def test_job_with_cookies_starts_again_once_it_is_deleted(scene: Scene, name: str) -> None:
    move = Move(scene, (), ())
    output = scene.directory / "rows.jsonl"
    command = (name, *move.urls, *FIELDS, "--cookie", "session=s3cret", "-o", str(output))
    job, warnings = move.move_halfway(*command)
    assert "swarm cancel and swarm rm" in warnings

    for step in (("cancel", job), ("rm", "--yes", job), command):
        result = move.swarm(move.new, *step)
        assert result.returncode == 0, result.stderr
    assert len(output.read_text().splitlines()) == 12


def test_paid_crawls_stop_at_the_same_budget(
    scene: Scene, hardhat: Hardhat, tmp_path_factory: pytest.TempPathFactory
) -> None:
    with (
        paying_on(hardhat, tmp_path_factory.mktemp("old")) as old,
        paying_on(hardhat, tmp_path_factory.mktemp("new")) as new,
    ):
        move = Move(scene, old.options, new.options)
        crawl = ("crawl", move.urls[0], *FIELDS, "--reward", f"{REWARD}wei", "--budget", f"{9 * REWARD}wei")

        moved = move.compare(*crawl)

        assert "budget" in moved["crawl"]["left_out"]
        assert moved["counts"]["completed"] == 9
        lines = [json.loads(line) for line in move.file.read_text().splitlines()]
        expected = [9 * REWARD, (9 - sum(line["status"] == "completed" for line in lines)) * REWARD]
        until(lambda: [old.ether(worker.address) for worker in move.workers] == expected, "the exact payments")

        moved = move.compare(*crawl, "--settle", "channel", "--acceptance", "spot-check")
        assert (moved["settle"], moved["acceptance"]) == ("channel", "spot-check")
        assert "budget" in moved["crawl"]["left_out"]

        # A refund that is not final yet belongs to the remaining budget.
        tasks = [noop(more={"reward_wei": str(REWARD), "not_before_s": 600}) for _ in range(2)]
        task = move.old.api.submit(tasks, budget_wei=str(2 * REWARD))["tasks"][0]["id"]
        until(lambda: move.old.api.task(task).get("on_chain"), "the funding")
        move.old.api.call("POST", f"/v1/tasks/{task}/cancel").ok()
        line = json.loads(run("swarm-root", "queue", "export", "--data", str(move.old.data)).stdout.splitlines()[0])
        assert line["state"]["job"]["budget_wei"] == str(2 * REWARD)


def test_new_root_can_pay_from_the_same_account(scene: Scene, hardhat: Hardhat, tmp_path: Path) -> None:
    with paying_on(hardhat, tmp_path) as paid:
        old = scene.root(*paid.options, name="old")
        submitted = old.api.submit([noop(more={"reward_wei": str(REWARD)})])
        task = submitted["tasks"][0]["id"]
        until(lambda: old.api.task(task).get("on_chain"), "the funding")
        old.api.call("POST", "/v1/admin/pause", {"why": "moving"}).ok()
        file = tmp_path / "queue.jsonl"
        file.write_text(run("swarm-root", "queue", "export", "--data", str(old.data)).stdout)
        old.api.call("POST", f"/v1/jobs/{submitted['job']}/cancel").ok()
        until(lambda: old.api.task(task).get("refunded"), "the refund")
        old.process.stop()

        new = scene.root(*paid.options, name="new")
        worker = scene.worker(new, "--p2p", "off", name="worker")
        assert run("swarm-root", "queue", "import", str(file), "--data", str(new.data)).returncode == 0

        until(lambda: paid.ether(worker.address) == REWARD, "the payment")
