"""A site, a root and a worker, with a finished crawl and the files that the floors read."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import cached_property
from pathlib import Path
from typing import Any

import httpx
import mcp

from harness.free_port import free_port
from harness.mcp_session import Session, open_session
from harness.scene import PROJECT, Scene, noop, until
from scripts.bench.crawling.crawlers import PEERS
from scripts.bench.crawling.workloads import Shape, Workload, serve
from swarm.client import Client

HERE = Path(__file__).parent
#: Besides the crawl, the root has one job for this many pages, so that the lists of jobs also grow.
PAGES_PER_JOB = 20


class Stage:
    """Commands run in ``directory``, logged in to the root. With ``env $LOCAL``, they use a local swarm instead."""

    def __init__(self, scene: Scene, size: int, start_url: str) -> None:
        self.size = size
        self.start_url = start_url
        self.directory = scene.directory / "work"
        self._closing = scene.closing
        options = ("--p2p", "off", "--allow-private", "on")
        self.root = scene.root(*options, "--host-rate", "0")
        self.variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(scene.directory / "home"),
            "PYTHONPATH": str(PROJECT),
            "SWARM_PROFILE": str(scene.directory / "profile.json"),
            "SWARM_ROOT_DATA": str(self.root.data),
            "LOCAL": "-u SWARM_PROFILE",
            "SIZE": str(size),
            "URL": start_url,
        }
        self.directory.mkdir()
        for program in (HERE / "floors.py", HERE / "pools.py", PEERS / "run_floor.py"):
            shutil.copy(program, self.directory)
        self.run("swarm-root code allow operator")
        link = self.run("swarm-root invite --trusted")
        scene.worker(self.root, *options, "--accept-code", "--processes", "2", name="attic", link=link)
        self.client = self._closing.enter_context(Client(self.root.url, self.root.operator_key))

        port = free_port()
        server = scene.start("bare", [sys.executable, str(HERE / "bare_server.py"), str(port)])
        until(server.out.read_text, "the bare server", guard=[server])
        self._bare = self._closing.enter_context(httpx.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False))
        self._api = self._closing.enter_context(httpx.Client(base_url=self.root.url, trust_env=False, timeout=60))
        self._api.post("/login", data={"key": self.root.operator_key})
        self._exchanges: list[tuple[str, bytes, int]] = []

    def write_inputs(self) -> None:
        """Crawl the site. Save its rows, URLs and pages, one per line, and its archive."""
        for _ in range(self.size // PAGES_PER_JOB):
            self.root.api.submit([noop()])
        self.run("swarm crawl $URL -e title=title::text -e text='p text:' -o exported.jsonl")
        self.job = self.variables["JOB"] = next(self.client.jobs()).id
        self.task = self.variables["TASK"] = next(self.client.tasks(job=self.job)).id
        pages = [page for batch in self.client.pages(self.job) for page in batch]
        assert len(pages) == self.size
        self.urls = [page.outcome.url for page in pages]
        (self.directory / "list.txt").write_text("\n".join(self.urls))
        (self.directory / "pages.html").write_bytes(b"\n".join(page.body for page in pages))
        self.run("swarm results $JOB -o job.car")

    def clear_outputs(self) -> None:
        shutil.rmtree(self.directory / "out", ignore_errors=True)
        (self.directory / "out").mkdir()

    def perform(self, action: str | Callable[[Stage], object]) -> None:
        if isinstance(action, str):
            self.run(action)
        else:
            action(self)

    def run(self, line: str) -> str:
        """Run a shell command, and return its output."""
        command = ["sh", "-c", line]
        result = subprocess.run(
            command, cwd=self.directory, env=self.variables, input="", capture_output=True, text=True, check=False
        )
        if result.returncode:
            raise RuntimeError(f"{line} exited with {result.returncode}\n{result.stderr[-2000:]}")
        return result.stdout.strip()

    def request(self, path: str, body: Any = None, *, is_first: bool = True, **headers: str) -> httpx.Response:
        """Send a request to the root, and record its sizes for ``repeat_requests``."""
        if path.startswith("/v1/") or path == "/metrics":
            headers["Authorization"] = f"Bearer {self.root.operator_key}"
        method = "GET" if body is None else "POST"
        response = self._api.request(method, path, json=body, headers=headers).raise_for_status()
        if is_first:
            self._exchanges.clear()
        self._exchanges.append((method, response.request.content, len(response.content)))
        return response

    def repeat_requests(self) -> None:
        """Exchange the same numbers of bytes with the bare server."""
        for method, body, response_bytes in self._exchanges:
            self._bare.request(method, f"/{response_bytes}", content=body).raise_for_status()

    def open_mcp(self) -> contextlib.AbstractContextManager[Session]:
        """Start an MCP server with a local swarm, because it refuses private addresses on any other."""
        arguments = ["mcp", "--allow-private", "on", "--rate", "0", "--max-pages", str(self.size + 1)]
        variables = {name: self.variables[name] for name in ("PATH", "PYTHONPATH")}
        variables["HOME"] = str(self.directory / "mcp")
        return open_session(mcp.StdioServerParameters(command="swarm", args=arguments, env=variables))

    @cached_property
    def mcp(self) -> Session:
        return self._closing.enter_context(self.open_mcp())

    @cached_property
    def mcp_job(self) -> str:
        job = self.mcp.call("start_job", urls=[self.start_url], extract={"title": "title::text"})["job"]
        while not self.mcp.call("get_status", job=job, wait=45)["done"]:
            pass
        return job


@contextlib.contextmanager
def open_stage(size: int) -> Iterator[Stage]:
    workload = Workload(title="", generated=Shape(size, links=25, page_kb=6))
    with (
        tempfile.TemporaryDirectory(prefix="swarm-bench-") as name,
        serve(workload, "http", Path(name)) as site,
        Scene(Path(name), cold_start=True) as scene,
    ):
        stage = Stage(scene, size, site.urls[0])
        stage.write_inputs()
        with contextlib.chdir(stage.directory):
            yield stage
