from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
import trio

from harness.network.netns import new_namespace
from harness.patience import TEST_TIMEOUT_S
from harness.scene import command
from harness.sites import open_site, reply
from harness.tied import tied
from swarm.apps.crawler.browser.pool import verify_browser
from swarm.apps.crawler.worker.application import Crawler
from swarm.errors import ConfigurationError
from swarm.system.process.browser import find_browser
from swarm.system.process.settings import load
from swarm.worker.settings import WorkerSettings
from tests.process_state import Baseline, find_descendants, list_processes
from tests.swarm.apps.crawler.browser import escape
from tests.swarm.apps.crawler.browser.harness import open_renderer, page, select

pytestmark = pytest.mark.browser

REPOSITORY = Path(__file__).parents[5]
DROP_IN = "deploy/swarm-worker-render.conf"
#: prctl(PR_SET_MDWE), which systemd uses for MemoryDenyWriteExecute. It needs Linux 6.3.
DENY_EXECUTABLE_MEMORY = """
import ctypes, os, sys
assert ctypes.CDLL(None).prctl(65, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0
os.execv(sys.argv[1], sys.argv[1:])
"""
DRIVER = """
import sys, trio
from tests.swarm.apps.crawler.browser.harness import open_renderer

async def main():
    async with open_renderer() as renderer:
        await renderer.render(sys.argv[1])

trio.run(main)
"""


@pytest.mark.netns
def test_no_kind_of_request_reaches_a_refused_host_or_a_disallowed_path():
    arrivals = {}
    for mode in ("guarded", "unguarded"):
        with new_namespace("escape") as namespace:
            command = tied([*namespace.prefix, sys.executable, "-m", escape.__name__, mode])
            output = subprocess.check_output(command, cwd=REPOSITORY, text=True, timeout=TEST_TIMEOUT_S)
        arrivals[mode] = set(output.rpartition("arrived:")[2].split())

    assert arrivals["guarded"] == set()
    assert arrivals["unguarded"] | escape.OPTIONAL == {*escape.KINDS, "disallowed"}


async def test_page_cannot_read_files_or_download_them(tmp_path, monkeypatch):
    baseline = Baseline()
    secret = tmp_path / "secret.js"
    secret.write_text("show('secret')")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setenv("API_TOKEN", "secret")
    source = f"""get('{secret.as_uri()}').then(show, () => show('refused'));
        document.querySelector('a').click(); location = '{secret.as_uri()}'"""
    html = f"<script src='{secret.as_uri()}'></script><a download=payload href='data:,payload'></a>"
    with open_site({"/": page(source, html)}) as site:
        async with open_renderer() as renderer:
            rendered = await renderer.render(f"{site.url}/")
            downloads = list(tmp_path.rglob("payload*"))
            browser = baseline.list_new_processes("--remote-debugging-pipe")[0]
            environment = await trio.Path(f"/proc/{browser}/environ").read_bytes()

    assert (select(rendered), downloads) == (["refused"], [])
    assert b"API_TOKEN" not in environment
    assert list(tmp_path.iterdir()) == [secret]


async def test_page_that_hangs_or_exhausts_memory_fails_alone():
    others_failed = threading.Event()
    pages = {
        "/hang": page("for (;;);"),
        "/memory": page("const all = []; setInterval(() => show(all.push(new Uint8Array(5e7).fill(1))), 20)"),
        "/neighbour": page("get('/data').then(show)"),
        "/data": lambda _request: others_failed.wait() and reply(b"done"),
    }
    results = {}

    async def render_neighbour():
        results["neighbour"] = await renderer.render(f"{site.url}/neighbour")

    with open_site(pages) as site:
        async with open_renderer(max_page_bytes=400 * 1024**2) as renderer, trio.open_nursery() as nursery:
            nursery.start_soon(render_neighbour)
            memory = await renderer.expect_failure(f"{site.url}/memory")
            others_failed.set()
        async with open_renderer(timeout_s=4, max_tabs=1) as renderer:
            hang = await renderer.expect_failure(f"{site.url}/hang")
            after = await renderer.render(f"{site.url}/neighbour")

    assert (memory.reason, memory.detail) == ("render_memory", "the page needed more than 400 MiB of memory")
    assert (hang.reason, hang.detail) == (
        "render_timeout",
        "the page's scripts kept the browser busy for more than 4 s",
    )
    assert select(results["neighbour"]) == select(after) == ["done"]


async def test_rendering_continues_after_a_page_or_the_browser_crashes():
    baseline = Baseline()

    def kill(text):
        def respond(_request):
            for pid in baseline.list_new_processes(text):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return b""

        return respond

    pages = {
        "/kill-page": kill("--type=renderer"),
        "/kill-browser": kill("--remote-debugging-pipe"),
        "/page": page("get('/kill-page')"),
        "/browser": page("get('/kill-browser')"),
        "/": page("show('done')"),
    }
    with open_site(pages) as site:
        async with open_renderer() as renderer:
            assert baseline.list_new_processes("--remote-debugging-pipe") == []
            for path in ("/page", "/browser"):
                failure = await renderer.expect_failure(site.url + path)
                assert (failure.reason, failure.retryable) == ("render_crash", True)
                assert select(await renderer.render(f"{site.url}/")) == ["done"]


def test_no_process_survives_its_killed_driver(tmp_path):
    is_running = threading.Event()
    source = "const x = new XMLHttpRequest(); x.open('GET', '/running', false); x.send(); for (;;);"
    with open_site({"/": page(source), "/running": lambda _request: is_running.set() or reply()}) as site:
        command = tied([sys.executable, "-c", DRIVER, f"{site.url}/"])
        with subprocess.Popen(command, cwd=REPOSITORY, env=os.environ | {"TMPDIR": str(tmp_path)}) as driver:
            assert is_running.wait(TEST_TIMEOUT_S)
            processes = set(find_descendants(driver.pid))
            driver.kill()
    deadline = time.monotonic() + TEST_TIMEOUT_S
    while processes & list_processes().keys() and time.monotonic() < deadline:
        time.sleep(0.05)

    assert len(processes) > 2
    assert not processes & list_processes().keys()
    assert list(tmp_path.iterdir()) == []


async def test_missing_or_broken_browser_is_explained(tmp_path, monkeypatch):
    broken = tmp_path / "chromium"
    broken.write_text("#!/bin/sh\necho 'libnss3.so: cannot open shared object file' >&2")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ConfigurationError, match="rendering needs Chromium or Chrome") as missing:
        find_browser()
    with pytest.raises(ConfigurationError, match="is not an executable file"):
        find_browser(broken)
    broken.chmod(0o755)
    monkeypatch.undo()
    with open_site({"/": page()}) as site:
        async with open_renderer(program=find_browser(broken)) as renderer:
            failures = [await renderer.expect_failure(f"{site.url}/") for _ in range(2)]

    assert "apt-get install chromium-headless-shell" in missing.value.hint
    assert [failure.detail for failure in failures] == [
        f"{broken} did not start: libnss3.so: cannot open shared object file"
    ] * 2


def test_a_worker_exits_if_its_browser_does_not_start(tmp_path):
    program = tmp_path / "chromium"
    program.write_text("#!/bin/sh\necho 'FATAL: No usable sandbox!' >&2\n")
    program.chmod(0o755)

    with pytest.raises(ConfigurationError, match="did not start: FATAL: No usable sandbox!") as error:
        Crawler().check(load(WorkerSettings, {"render": "on", "browser": str(program)}, {}))
    assert DROP_IN in error.value.hint
    verify_browser(find_browser())


def test_denied_executable_memory_is_explained(tmp_path):
    def run_restricted(program, *arguments):
        argv = tied([sys.executable, "-c", DENY_EXECUTABLE_MEMORY, *command(program), *arguments])
        return subprocess.run(argv, cwd=REPOSITORY, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False)

    with open_site({"/": page("show('done')")}) as site:
        worker = run_restricted("swarm-worker", site.url, "--render", "on", "--data", tmp_path)
        trial = run_restricted("swarm", "try", site.url, "--render", "always", "--allow-private", "-e", "text=p::text")

    assert (worker.returncode, trial.returncode) == (2, 1)
    for result in (worker, trial):
        assert "executable memory is denied" in result.stderr
        assert DROP_IN in result.stderr
    assert (REPOSITORY / DROP_IN).is_file()
