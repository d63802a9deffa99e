"""Tests that run real Scrapy spiders with ``swarm runspider``, including the commands in ``docs/scrapy.md``."""

from __future__ import annotations

import base64
import contextlib
import gzip
import hashlib
import itertools
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from urllib.parse import parse_qs

import pytest

from harness.forked_scrapy import running_scrapy_server
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, ChildProcess, Root, Scene, command, until
from harness.sites import Page, ReceivedRequest, open_site, redirect, reply
from swarm.client import Client

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("runspider")]

FEATURES = Path(__file__).with_name("spiders") / "features.py"
PROXIES = FEATURES.with_name("proxies.py")
DOWNLOADS = FEATURES.with_name("downloads.py")
DOCS = (PROJECT / "docs/scrapy.md").read_text()
HTML = {"Content-Type": "text/html; charset=utf-8"}
PAGES = 6


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Root]:
    with Scene(tmp_path_factory.mktemp("swarm")) as scene:
        options = ("--p2p", "off", "--allow-private", "on")
        root = scene.root(*options, "--host-rate", "0", "--log-level", "debug")
        scene.worker(root, *options, "--log-level", "debug", name="alice", link=root.url)
        yield root


@pytest.fixture(scope="module")
def volunteer_root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Root]:
    """A root whose only worker is not trusted."""
    with Scene(tmp_path_factory.mktemp("volunteer")) as scene:
        options = ("--p2p", "off", "--allow-private", "on")
        root = scene.root(*options, "--host-rate", "0")
        scene.worker(root, *options, name="volunteer")
        yield root


@pytest.fixture(scope="module")
def python() -> Iterator[str]:
    with running_scrapy_server() as interpreter:
        yield interpreter


def start(root: Root, directory: Path, *arguments: str, python: str = sys.executable, **env: str) -> ChildProcess:
    (directory / "runspider.log").unlink(missing_ok=True)
    env |= {"SWARM_PROFILE": str(root.scene.directory / "profile.json"), "XDG_STATE_HOME": str(directory / "state")}
    argv = ["swarm", "runspider", *arguments, "--python", python]
    process = ChildProcess("runspider", argv, log=directory / "runspider.log", env=env)
    root.scene.running.append(process)
    return process


def finish(process: ChildProcess, code: int = 0) -> str:
    assert process.wait(TEST_TIMEOUT_S) == code, process.log.read_text()
    return process.log.read_text()


def read_items(path: Path) -> list[dict[str, object]]:
    return [json.loads(line) for line in sorted(path.read_text().splitlines())]


def feature_pages() -> dict[str, Page]:
    attempts = itertools.count()

    def log_in(request: ReceivedRequest) -> bytes:
        (user,) = parse_qs(request.body.decode())["user"]
        return reply(status=302, headers={"Location": f"/account/{user}", "Set-Cookie": f"id=hunter2-{user}"})

    def echo(request: ReceivedRequest) -> bytes:
        headers = [request.headers.get(name) for name in ("authorization", "content-type", "cookie", "range")]
        return reply(hashlib.sha256(repr((request.method, headers, request.body)).encode()).hexdigest().encode())

    long_headers = "".join(f"X-Tag: {letter * 4000}\r\n" for letter in "abc")
    return {
        "/login": log_in,
        **dict.fromkeys(("/echo", "/account/alice", "/account/bob"), echo),
        "/moved": reply(b"see other", 301, {"Location": "/target"}),
        "/target": reply(b"<p>here</p>", headers=HTML),
        "/refresh": reply(b'<html><meta http-equiv="refresh" content="0; url=/refreshed">', headers=HTML),
        "/refreshed": redirect("/target?again"),
        "/target?again": reply(b"{}", headers={"Content-Type": "application/json"}),
        "/gzip": reply(gzip.compress("té".encode()), headers={"Content-Encoding": "gzip", **HTML}),
        "/flaky": lambda _: reply(b"try", 200 if next(attempts) % 3 == 2 else 503),
        "/forbidden": reply(status=403),
        "/hangs-up": b"",
        "/long-headers": f"HTTP/1.1 200 OK\r\n{long_headers}Content-Length: 0\r\n\r\n".encode(),
    }


def test_spider_yields_the_same_items_as_plain_scrapy_and_leaks_no_secret(
    root: Root, python: str, tmp_path: Path
) -> None:
    with open_site(feature_pages()) as site:
        arguments = [str(FEATURES), "-a", f"site={site.url}", "-L", "INFO", "-O"]
        plain = [sys.executable, "-m", "scrapy", "runspider", *arguments, str(tmp_path / "plain.jsonl")]
        subprocess.run(plain, check=True, capture_output=True, cwd=tmp_path)
        site.requests.clear()
        arguments += [str(tmp_path / "swarm.jsonl"), "-a", "unsupported=1"]
        log = finish(start(root, tmp_path, *arguments, python=python), code=4)

    assert read_items(tmp_path / "swarm.jsonl") == read_items(tmp_path / "plain.jsonl")
    assert len(read_items(tmp_path / "swarm.jsonl")) == 20
    assert all("task-swarm" in request.headers["user-agent"] for request in site.requests)
    assert {request.headers.get("cookie") for request in site.requests} == {None, "id=hunter2-alice", "id=hunter2-bob"}
    assert "USER_AGENT is overruled" in log
    assert "the Sec-Fetch-Mode header is not sent" in log
    assert "2 requests failed: bad_request" in log
    assert re.search(rf"1 request failed: connect\s+such as {site.url}/hangs-up", log)

    with Client(root.url, root.operator_key) as client:
        job = next(client.jobs())
        assert (job.name, job.done) == ("features", True)
        results = list(client.as_completed(job.id))
        public = [*client.contents([result.cid for result in results if result.cid]), repr([*client.tasks()]).encode()]
        cookies = [
            value for item in client.responses_of(results) for name, value in item.headers if name == "Set-Cookie"
        ]
    assert sorted(cookies) == ["id=hunter2-alice", "id=hunter2-bob"]
    files = [path.read_bytes() for path in root.scene.directory.rglob("*") if path.is_file()]
    assert not [data for data in (*public, *files, log.encode()) if b"hunter2" in data]


def test_proxies_are_used_as_in_plain_scrapy_and_their_passwords_stay_out_of_items(
    root: Root, python: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def echo(request: ReceivedRequest) -> bytes:
        return reply(
            base64.b64decode(request.headers.get("proxy-authorization", "").removeprefix("Basic ")).hex().encode()
        )

    with (
        open_site({"/": reply(b"direct")}) as site,
        open_site({f"{site.url}/{name}": echo for name in ("url", "bare", "header", "accent")}) as proxy,
    ):
        address = proxy.url.removeprefix("http://")
        arguments = [str(PROXIES), "-a", f"site={site.url}", "-a", f"proxy={address}", "-L", "INFO", "-O"]
        plain = [sys.executable, "-m", "scrapy", "runspider", *arguments, str(tmp_path / "plain.jsonl")]
        subprocess.run(plain, check=True, capture_output=True, cwd=tmp_path)
        monkeypatch.setenv("http_proxy", proxy.url)
        arguments += [str(tmp_path / "swarm.jsonl"), "-a", "unsupported=1"]
        log = finish(start(root, tmp_path, *arguments, python=python), code=4)

    items = {item.pop("path"): item for item in read_items(tmp_path / "swarm.jsonl")}
    assert items["accent"] == {"proxy": proxy.url, "body": "u:thé".encode("latin-1").hex()}
    assert items["url"] == {"proxy": proxy.url, "body": b"u:hunter2@:/".hex()}
    assert items[""] == {"proxy": None, "body": "direct"}
    assert items == {item.pop("path"): item for item in read_items(tmp_path / "plain.jsonl")}
    assert len(items) == 5
    assert "hunter2" not in log
    assert [log.count(f"meta['{key}'] is overruled") for key in ("download_maxsize", "verbatim_url")] == [1, 1]
    assert re.search(r"1 request failed: bad_request\s.*a proxy URL must be http://", log)


DOWNLOAD_PAGES: dict[str, Page] = {
    **dict.fromkeys(("/", "/page", "/secret", "/target"), reply(b"tea", headers=HTML)),
    "/robots.txt": reply(b"User-agent: *\nDisallow: /secret"),
    "/moved": reply(b"see the other page", 301, {"Location": "/target"}),
    "/empty": reply(b""),
    "/hangs-up": b"",
}


def choose_downloads(part: str, url: str, output: Path) -> list[str]:
    """Return the arguments that run one part of the spider in ``downloads.py``."""
    values = (f"part={part}", f"site={url}", f"directory={output.parent}")
    return [str(DOWNLOADS), *(word for value in values for word in ("-a", value)), "-L", "INFO", "-O", str(output)]


def test_named_download_handler_is_overruled_for_http(root: Root, python: str, tmp_path: Path) -> None:
    with open_site(DOWNLOAD_PAGES) as site:
        arguments = choose_downloads("handlers", site.url, tmp_path / "items.jsonl")
        log = finish(start(root, tmp_path, *arguments, python=python))

    assert read_items(tmp_path / "items.jsonl") == [
        {"path": "/page", "handler": "other", "body": "tea"},
        {"path": "data:,inline", "handler": "inline", "body": "inline"},
    ]
    assert all("task-swarm" in request.headers["user-agent"] for request in site.requests)
    assert "1 request skipped: robots" in log
    assert log.count("DOWNLOAD_HANDLERS_BY_NAME is overruled") == log.count("meta['download_handler'] is over") == 1


def test_bodies_are_written_to_files_as_in_plain_scrapy(root: Root, python: str, tmp_path: Path) -> None:
    with open_site(DOWNLOAD_PAGES) as site:
        plain = choose_downloads("files", site.url, tmp_path / "plain.jsonl")
        subprocess.run([sys.executable, "-m", "scrapy", "runspider", *plain], check=True, capture_output=True)
        finish(start(root, tmp_path, *choose_downloads("files", site.url, tmp_path / "swarm.jsonl"), python=python))

    items = read_items(tmp_path / "swarm.jsonl")
    assert items == read_items(tmp_path / "plain.jsonl")
    assert {item["path"]: item["body"] for item in items} == {"/page": "tea", "/target": "tea", "/empty": ""}


def test_only_unhandled_download_errors_make_a_run_incomplete(root: Root, python: str, tmp_path: Path) -> None:
    output = tmp_path / "items.jsonl"
    with open_site(DOWNLOAD_PAGES) as site:
        finish(start(root, tmp_path, *choose_downloads("harmless", site.url, output), python=python))
        log = finish(start(root, tmp_path, *choose_downloads("failures", site.url, output), python=python), code=4)

    assert "3 download errors that no errback handled" in log
    assert "1 request failed: connect" in log


def test_redirect_loop_of_robots_txt_loses_no_page(root: Root, python: str, tmp_path: Path) -> None:
    with open_site(DOWNLOAD_PAGES | {"/robots.txt": reply(b"", 302, {"Location": "/robots.txt"})}) as site:
        arguments = choose_downloads("files", site.url, tmp_path / "items.jsonl")
        arguments += ["-s", "ROBOTSTXT_OBEY=True", "-s", "REDIRECT_MAX_TIMES=2"]
        finish(start(root, tmp_path, *arguments, python=python))

    assert len(read_items(tmp_path / "items.jsonl")) == 3


@contextlib.contextmanager
def quotes_site(directory: Path, held: dict[int, threading.Event]) -> Iterator[tuple[list[str], str]]:
    """Serve a chain of pages, some only after an event, and write the spider from the documentation."""
    paths = []

    def page(request: ReceivedRequest) -> bytes:
        paths.append(request.target)
        number = int(request.target.rpartition("/")[2])
        if number in held:
            held[number].wait(TEST_TIMEOUT_S)
        link = f'<a class="next" href="/page/{number + 1}">next</a>'
        return reply(f'<div class="quote"><p class="text">{number}</p></div>{link}'.encode(), headers=HTML)

    pages: dict[str, Page] = {f"/page/{number}": page for number in range(1, PAGES + 2)}
    with open_site(pages | {"/robots.txt": reply(f"User-agent: *\nDisallow: /page/{PAGES + 1}".encode())}) as site:
        source = re.findall(r"```python\n(.*?)```", DOCS, re.DOTALL)[0]
        (directory / "quotes.py").write_text(source.replace("https://quotes.example", site.url))
        yield paths, site.url


@pytest.mark.parametrize("stop", ["kill the spider", "kill the command", "interrupt"])
def test_resumed_spider_loses_no_item_and_fetches_no_page_twice(
    root: Root, python: str, tmp_path: Path, stop: str
) -> None:
    output, release = tmp_path / "quotes.jsonl", threading.Event()
    output.write_text('{"text": "0"}\n')
    with quotes_site(tmp_path, {4: release}) as (paths, _):
        arguments = (str(tmp_path / "quotes.py"), "-o", str(output), "-s", f"JOBDIR={tmp_path / 'jobdir'}")
        first = start(root, tmp_path, *arguments)
        until(lambda: "/page/4" in paths, "the fourth page", guard=[first])
        spider = int(Path(f"/proc/{first.pid}/task/{first.pid}/children").read_text())
        if stop == "kill the spider":
            os.kill(spider, signal.SIGKILL)
            assert "rerun this command to resume" in finish(first, code=1)
        elif stop == "kill the command":
            first.kill()
            until(lambda: "rerun it to resume" in first.log.read_text(), "the spider to exit")
        else:
            first.signal(signal.SIGINT)
            finish(first, code=130)
            assert len(read_items(output)) == 4
        release.set()
        # The first run had no SWARM_URL.
        log = finish(start(root, tmp_path, *arguments, python=python, SWARM_URL=root.url))

    assert read_items(output) == [{"text": str(number)} for number in range(PAGES + 1)]
    assert Counter(paths) == {f"/page/{number}": 1 for number in range(1, PAGES + 1)}
    assert re.search(rf"{PAGES} responses, [34] of them replayed", log)
    assert "1 request skipped: robots" in log
    assert "JOBDIR is overruled" in log
    assert not list((tmp_path / "state").rglob("crawls/*"))


def test_identical_command_is_refused_while_the_first_runs(root: Root, tmp_path: Path) -> None:
    output, release = tmp_path / "quotes.jsonl", threading.Event()
    with quotes_site(tmp_path, {4: release}) as (paths, _):
        arguments = (str(tmp_path / "quotes.py"), "-o", str(output))
        first = start(root, tmp_path, *arguments)
        until(lambda: "/page/4" in paths, "the fourth page", guard=[first])

        assert "this command is already running" in finish(start(root, tmp_path, *arguments, "--restart"), code=1)

        release.set()
        finish(first)

    assert read_items(output) == [{"text": str(number + 1)} for number in range(PAGES)]


def test_examples_in_the_documentation(root: Root, tmp_path: Path) -> None:
    (tmp_path / "scrapy.cfg").write_text("[settings]\ndefault = settings\n")
    (tmp_path / "settings.py").write_text("SPIDER_MODULES = ['quotes']\n")
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "XDG_STATE_HOME": str(tmp_path / "state")}
    env = os.environ | env | {"PYTHONPATH": str(PROJECT)}
    run = partial(subprocess.run, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=TEST_TIMEOUT_S)
    with quotes_site(tmp_path, {}) as (_, url):
        docs = DOCS.replace("https://quotes.example", url)
        for line in re.findall(r"^    swarm (.*)", docs, re.MULTILINE):
            result = run([*command("swarm"), *shlex.split(line)])
            assert result.returncode == 0, result.stderr
        result = run([sys.executable, "-c", re.findall(r"```python\n(.*?)```", docs, re.DOTALL)[1]])

    assert [line.split()[1] for line in result.stdout.splitlines()] == ["200"] * PAGES + ["robots"], result.stderr
    for name in ("quotes.jsonl", "more-quotes.jsonl", "crawled.jsonl"):
        assert [item["text"] for item in read_items(tmp_path / name)] == [str(number + 1) for number in range(PAGES)]
    assert "Spider closed (finished)" in (tmp_path / "quotes.log").read_text()


def test_cancelling_the_job_stops_the_spider(root: Root, tmp_path: Path) -> None:
    release = threading.Event()
    with quotes_site(tmp_path, {1: release}) as (paths, _), Client(root.url, root.operator_key) as client:
        process = start(root, tmp_path, str(tmp_path / "quotes.py"))
        until(lambda: paths, "the first page", guard=[process])
        client.cancel_job(next(client.jobs()).id)
        assert "was cancelled" in finish(process, code=1)
        release.set()


COOKIE_SPIDER = """
import scrapy

class Cookies(scrapy.Spider):
    name = "cookies"

    async def start(self):
        yield scrapy.Request(f"{self.site}/first")

    def parse(self, response):
        yield response.follow("/second", self.log_in)

    def log_in(self, response):
        yield response.follow("/account", self.finish, cookies={"sid": "hunter2"})

    def finish(self, response):
        yield {"url": response.url}
"""


def test_only_a_spiders_own_cookie_needs_a_trusted_worker(volunteer_root: Root, python: str, tmp_path: Path) -> None:
    root = volunteer_root
    (spider := tmp_path / "cookies.py").write_text(COOKIE_SPIDER)
    page = reply(b"<p>tea</p>", headers={"Set-Cookie": "lang=en; Path=/", **HTML})
    with open_site(dict.fromkeys(("/first", "/second", "/account"), page)) as site:
        arguments = (str(spider), "-a", f"site={site.url}", "-L", "ERROR")
        log = " ".join(finish(start(root, tmp_path, *arguments, python=python), code=1).split())
        assert {request.headers.get("cookie") for request in site.requests} == {None, "lang=en"}
        assert "the Cookie header counts as a credential" in log
        assert "add --trust-all-workers" in log

        finish(start(root, tmp_path, *arguments, "--trust-all-workers", python=python))
        assert "sid=hunter2" in site.requests[-1].headers["cookie"]


LINK_SPIDER = """
import scrapy

class Links(scrapy.Spider):
    name = "links"
    custom_settings = {"ITEM_PIPELINES": {"scrapy.pipelines.files.FilesPipeline": 1}}

    async def start(self):
        if hasattr(self, "login"):
            await self.crawler.engine.download_async(scrapy.Request(self.login))
        yield scrapy.Request(self.url)

    def parse(self, response):
        yield {"url": response.url, "file_urls": [response.urljoin("/tea.pdf?api_key=file")]}
        yield from response.follow_all(css="a")
"""


def test_only_a_key_in_a_start_url_needs_a_trusted_worker(volunteer_root: Root, python: str, tmp_path: Path) -> None:
    root = volunteer_root
    (spider := tmp_path / "links.py").write_text(LINK_SPIDER)
    pages = {
        "/": reply(b"", status=302, headers={"Location": "/list?api_key=redirect"}),
        "/list?api_key=redirect": reply(b"<a href='/tea?api_key=link'>Tea</a>", headers=HTML),
        "/tea.pdf?api_key=file": reply(b"%PDF-1.7"),
        "/tea?api_key=link": reply(b"<p>tea</p>", headers=HTML),
    }
    with open_site(pages) as site:
        for name in ("url", "login"):
            arguments = ("-a", f"url={site.url}/", "-a", f"{name}={site.url}/?api_key=own")
            log = finish(start(root, tmp_path, str(spider), *arguments, python=python), code=1)
            assert "a URL's api_key parameter counts as a credential" in " ".join(log.split())

        arguments = ("-a", f"url={site.url}/", "-s", f"FILES_STORE={tmp_path}/files")
        finish(start(root, tmp_path, str(spider), *arguments, python=python))
        assert {request.target for request in site.requests} >= pages.keys()
