"""``swarm mcp``, called by the official client.

The shared swarm runs in a network namespace, where a site can have a public address. Its root and one of its two
workers allow private addresses.
"""

import contextlib
import json
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import mcp
import pytest

from harness.crawls import start_crawl
from harness.mcp_session import TITLE, ToolError, open_session, page
from harness.network.netns import new_namespace
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import Scene, command, until
from harness.sites import open_site, redirect, reply
from swarm.apps.crawler.mcp.paging import PagedText
from swarm.apps.crawler.mcp.policy import Policy
from swarm.apps.crawler.mcp.server import build_server, read_arguments
from swarm.apps.crawler.web.guard import Guard
from swarm.client import Client
from swarm.protocol.identity import is_locked
from swarm.wire import CrawlRules

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("mcp")]

PUBLIC = "93.184.216.34"


def open_window(home):
    """Start a server process that uses the local swarm, as an editor's window does."""
    program, *arguments = [*command("swarm"), "mcp", "--allow-private", "on", "--rate", "0"]
    env = {name: str(home) for name in ("HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME")}
    server = mcp.StdioServerParameters(command=program, args=arguments, env=env)
    return open_session(mcp.stdio_client(server, sys.__stderr__))


@pytest.fixture(scope="module")
def shared_root(tmp_path_factory, needs_netns):
    with new_namespace("mcp") as namespace, Scene(tmp_path_factory.mktemp("mcp")) as scene:
        namespace.run("ip", "route", "add", "local", PUBLIC, "dev", "lo")  # the guard refuses an interface's address
        limits = ("--host-rate", "0", "--newcomer-budget", "0", "--first-lease", f"{TEST_TIMEOUT_S:g}")
        root = scene.root("--p2p", "off", "--allow-private", "on", *limits, netns=namespace)
        scene.worker(root, "--p2p", "off", "--allow-private", "on", name="lenient", netns=namespace)
        scene.worker(root, "--p2p", "off", name="strict", netns=namespace)
        yield root


@pytest.fixture
def root(shared_root):
    with shared_root.netns.entered():  # new threads inherit it
        yield shared_root


@pytest.fixture
def operator(root):
    with Client(root.url, root.operator_key) as client:
        yield client


def start_server(root, key=None, **options):
    policy = Policy({"purpose": "ai-input", "max_pages": 20, **options}, Guard())
    return open_session(build_server(policy, partial(Client, root.url, root.operator_key if key is None else key)))


@pytest.fixture
def session(root):
    with start_server(root) as session:
        yield session


@pytest.fixture
def pages():
    return {}


@pytest.fixture
def site(root, pages):
    with open_site(pages, host=PUBLIC) as site:
        yield site


@pytest.fixture
def intranet(root):
    with open_site({"/secret": page("Secret")}) as site:
        yield site


def test_every_tool_works_over_stdio_with_the_local_swarm(tmp_path):
    pages = {
        "/robots.txt": reply(b"User-agent: *\nContent-Signal: /closed ai-input=no\nContent-Signal: /green search=no"),
        "/": page("Teas", "<p>Our teas are picked by hand.</p>", "/green", "/closed"),
        "/green": page("Green"),
        "/closed": page("Closed"),
    }
    with open_site(pages) as site, open_window(tmp_path) as session:
        tools = session.list_tools()
        assert list(tools) == ["read_page", "try_fields", "start_job", "get_status", "get_rows", "cancel_job"]
        assert tools["start_job"].input_schema["properties"]["max-pages"]["maximum"] == 1_000
        assert not (tmp_path / "task-swarm").exists(), "other commands can use the local swarm until a tool needs it"

        text = session.call("read_page", url=site.url)
        assert "Our teas are picked by hand." in text["markdown"]
        assert (text["verdict"], text["next_cursor"], text["notes"]) == ("Complete", None, [])
        with pytest.raises(ToolError, match="ai-input=no"):
            session.call("read_page", url=f"{site.url}/closed")
        assert session.call("try_fields", url=site.url, extract=TITLE)["rows"] == [
            {"_url": f"{site.url}/", "title": "Teas"}
        ]

        status, rows = session.crawl(site.url, extract=TITLE)
        assert [row["title"] for row in rows] == ["Teas", "Green"]
        assert (status["complete"], status["total_rows"]) == (True, 2)
        assert status["notes"][0].startswith("1 page skipped, with any links: opted out of the job's purpose")
        assert status["notes"][1] == "1 page opted out of search"
        assert session.progress[-1] == (3, 3)
        assert session.call("cancel_job", job=status["job"]) == status
        assert "/closed" not in site.paths


def kill_local_root(home):
    """Kill the process that has this local swarm's ledger open."""
    ledger = str(home / "task-swarm/local/root/ledger.sqlite")
    for descriptor in Path("/proc").glob("[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            if os.readlink(descriptor) == ledger:
                os.kill(int(descriptor.parts[2]), signal.SIGKILL)
                break
    until(lambda: not is_locked(home / "task-swarm/local/root"), "the root's exit")


def test_a_second_window_finishes_its_own_job_and_that_of_the_first(tmp_path):
    release = threading.Event()

    def respond_later(request):
        release.wait(TEST_TIMEOUT_S)
        return page(request.target)

    pages = {f"/{name}/": page(name, "", f"/{name}/1") for name in "ab"} | dict.fromkeys(
        ("/a/1", "/b/1"), respond_later
    )
    with open_site(pages) as site, open_window(tmp_path) as second:
        with open_window(tmp_path) as first:
            jobs = {"a": first.call("start_job", urls=[f"{site.url}/a/"], extract=TITLE)["job"]}
            until(lambda: "/a/1" in site.paths, "the first window's job")
            jobs["b"] = second.call("start_job", urls=[f"{site.url}/b/"], extract=TITLE)["job"]
            until(lambda: "/b/1" in site.paths, "the second window's job")
            assert not second.call("get_status", job=jobs["a"])["done"]
        release.set()

        for name, job in jobs.items():
            until(lambda job=job: second.call("get_status", job=job, wait=5)["done"], f"job {name}")
            result = second.call("get_rows", job=job)
            assert ([row["title"] for row in result["rows"]], result["complete"]) == ([name, f"/{name}/1"], True)

        kill_local_root(tmp_path)  # as an editor does that ends all of the first server's descendants
        assert second.call("get_rows", job=jobs["b"]) == result


def test_only_tools_that_cannot_start_or_stop_a_job_are_read_only():
    server = build_server(Policy({"max_pages": 20}, Guard()), partial(pytest.fail, "a client was opened"))
    with open_session(server) as session:
        tools = session.list_tools()
    assert [name for name, tool in tools.items() if tool.annotations.read_only_hint] == ["get_status", "get_rows"]
    assert [name for name, tool in tools.items() if tool.annotations.destructive_hint] == ["cancel_job"]


@pytest.mark.parametrize("absent", [None, "", "null", ["null"]])
def test_an_empty_argument_is_omitted(absent):
    properties = {name: {"type": name} for name in ("string", "integer", "boolean", "array", "object")}

    assert read_arguments(dict.fromkeys(properties, absent), {"properties": properties}) == {}


def test_optional_arguments_may_be_empty(root, site, pages):
    pages |= {"/": page("Teas", "", "/a", "/b"), "/a": page("a"), "/b": page("b")}
    with start_server(root, max_pages=2) as session:
        tools = session.list_tools()

        def call(tool, **arguments):
            return session.call(tool, **dict.fromkeys(tools[tool].input_schema["properties"]) | arguments)

        assert call("read_page", url=site.url)["markdown"].startswith("# Teas")
        job = call("start_job", urls=[site.url])["job"]
        until(lambda: call("get_status", job=job)["done"], "the job")
        assert call("get_rows", job=job)["total_rows"] == 2, "the server's page limit still applies"


def test_arguments_may_be_encoded_as_text(session, site, pages):
    pages |= {"/": page("Teas", "", "/a", "/b", "/c")} | {f"/{name}": page(name) for name in "abc"}
    arguments = {"urls": json.dumps([site.url]), "extract": json.dumps(TITLE), "links": "false", "exclude": "/a"}
    job = session.call_exactly("start_job", arguments | {"max_pages": "2", "depth": 1.0})["job"]
    until(lambda: session.call("get_status", job=job, wait="5")["done"], "the job")
    assert session.call("get_rows", job=job)["rows"] == [
        {"_url": f"{site.url}/", "title": "Teas"},
        {"_url": f"{site.url}/b", "title": "b"},
    ]


def test_a_long_page_is_fetched_once_and_leaves_no_job(session, site, pages, operator):
    paragraphs = [f"Paragraph {number} is about the thé that we grow on the hill." for number in range(900)]
    pages["/"] = redirect("/long")
    pages["/long"] = page("Long", "".join(f"<p>{text}</p>" for text in paragraphs))
    jobs = [job.id for job in operator.jobs()]

    parts = session.read_parts("read_page", url=site.url)

    assert [part["url"] for part in parts] == [f"{site.url}/long"] * 3
    assert "".join(part["markdown"] for part in parts).strip().split("\n\n") == ["# Long", *paragraphs]
    assert site.paths.count("/long") == 1
    assert [job.id for job in operator.jobs()] == jobs


def test_a_page_without_the_requested_data_is_not_reported_as_complete(session, site, pages):
    pages["/"] = page("Teas")
    pages |= {"/broken": reply(status=500), "/data": reply(b"[1]", headers={"Content-Type": "application/json"})}
    pages["/image"] = reply(b"\x89PNG", headers={"Content-Type": "image/png"})
    messages = {"/missing": "HTTP 404", "/broken": "HTTP 500", "/data": "json: selectors", "/image": "only web pages"}
    for path, message in messages.items():
        with pytest.raises(ToolError, match=message):
            session.call("read_page", url=site.url + path)
    with pytest.raises(ToolError, match="each requires extract"):
        session.call("try_fields", url=site.url, each="h1")
    nothing = session.call("try_fields", url=site.url, extract={"price": ".price::text"})
    assert (nothing["rows"], nothing["complete"]) == ([], False)
    assert nothing["gaps"] == ["no page yielded a row; test the fields on one page with try_fields"]
    some = session.call("try_fields", url=site.url, extract=TITLE | {"price": ".price::text"})
    assert some["doubts"] == ["no row has a value for price; check the selector with try_fields"]


def test_the_verdict_follows_a_retry_that_fails_for_another_reason(session, site, pages, operator):
    pages["/"] = page("Home", "", "/teas")
    status, _ = session.crawl(site.url, extract=TITLE)
    job = status["job"]
    assert status["complete"]

    pages["/teas"] = reply(status=403)
    operator.retry_job(job)
    until(lambda: operator.job(job).done, "the retry")

    assert "forbidden" in session.call("get_status", job=job)["notes"][0]


def test_each_row_is_read_once_across_restarts(root, site, pages):
    texts = [f"{number} " + "é" * (30_000 if number == 50 else 200) for number in range(100)]
    pages["/"] = page("List", "".join(f"<p>{text}</p>" for text in texts))
    with start_server(root) as session:
        job = session.crawl(site.url, each="p", extract={"text": "::text"})[0]["job"]
    found, fragments, position = [], "", {}
    while position is not None:
        with start_server(root) as session:
            part = session.call("get_rows", job=job, **position)
        found += part["rows"]
        if (fragments := fragments + part.get("row_fragment", "")).endswith("\n"):
            found, fragments = [*found, json.loads(fragments)], ""
        position = part["next_cursor"] and {"cursor": part["next_cursor"]}
    assert [row["text"] for row in found] == texts


def test_reaching_the_servers_page_limit_makes_a_job_incomplete(root, site, pages):
    pages |= {"/": page("Home", "", "/a", "/b", "/c")} | {f"/{name}": page(name) for name in "abc"}
    with start_server(root, max_pages=3) as session:
        status, rows = session.crawl(site.url, extract=TITLE)
        assert (status["complete"], len(rows)) == (False, 3)
        assert "swarm mcp --max-pages" in status["gaps"][0]
        status, rows = session.crawl(site.url, extract=TITLE, max_pages=2)
        assert (status["verdict"], len(rows)) == ("Complete, up to --max-pages 2", 2)
        details = {"each": "a", "extract": {"text": "::text"}, "detail": "::attr(href)", "detail_extract": TITLE}
        status, rows = session.crawl(site.url, scope="page", **details)
        assert (status["complete"], [row["title"] for row in rows]) == (False, ["a", "b", None])
        assert "swarm mcp --max-pages" in status["gaps"][0]


@pytest.mark.parametrize("settle", ["task", "channel"])
def test_the_budget_limits_the_total_of_all_calls_and_restarts(scene, hardhat, settle):
    pages = {f"/{number}": page(f"Page {number}", "", f"/{number + 1}") for number in range(9)}
    with paying_on(hardhat, scene.directory) as paid, open_site(pages) as site:
        root = scene.root(*paid.options, "--allow-private", "on")
        worker = scene.worker(root, "--p2p", "off", "--allow-private", "on", name="alice")

        def start(budget_wei):
            options = {"max_pages": 20, "reward": f"{REWARD}wei", "budget": f"{budget_wei}wei", "settle": settle}
            policy = Policy(options, Guard(allow_private=True))
            return open_session(build_server(policy, partial(Client, root.url, root.operator_key)))

        with start(3 * REWARD - 1) as session, ThreadPoolExecutor() as pool:
            calls = [pool.submit(session.call, "read_page", url=f"{site.url}/{number}") for number in range(4)]
            errors = [str(error) for call in calls if (error := call.exception())]
        assert ["only the user can raise swarm mcp --budget" in error for error in errors] == [True, True]

        with start(6 * REWARD) as session:
            assert len(session.crawl(f"{site.url}/0", extract=TITLE, depth=0)[1]) == 1
            status, rows = session.crawl(f"{site.url}/0", extract=TITLE)
            assert (len(rows), status["complete"]) == (3, False)
            with pytest.raises(ToolError, match="the budget has 0wei left"):
                session.call("try_fields", url=f"{site.url}/0")

        with Client(root.url, root.operator_key) as client:
            assert sum(int(client.cost(job.id).cost_wei) for job in client.jobs()) == 6 * REWARD
        if settle == "task":
            until(lambda: paid.ether(worker.address) == 6 * REWARD, "six rewards", guard=[root.process])


def test_escaping_does_not_enlarge_a_response_beyond_the_limit():
    text, parts, cursor = PagedText([b"\x01" * 30_000]), [], None
    while not parts or cursor:
        part, _, cursor = text.read(cursor)
        parts.append(part)
    assert "".join(parts) == "\x01" * 30_000
    assert max(len(json.dumps(part)) for part in parts) <= 25_000


def test_a_waiting_job_is_explained_and_can_be_cancelled(root, site):
    with start_server(root, label=["absent"]) as session:
        job = session.call("start_job", urls=[site.url])["job"]
        until(lambda: "absent" in str(session.call("get_status", job=job)["notes"]), "the explanation")
        with pytest.raises(ToolError, match="not done"):
            session.call("get_rows", job=job)
        status = session.call("cancel_job", job=job)
    assert (status["done"], status["complete"], status["gaps"]) == (True, False, ["1 task cancelled"])


@pytest.mark.parametrize(
    "arguments",
    [
        {"reward": "1eth"},
        {"rate": 100},
        {"allow_private": True},
        {"purpose": "search"},
        {"label": []},
        {"output": "rows.csv"},
        {"header": ["@headers.txt"]},
        {"schema": "schema.json"},
        {"since": "last"},
        {"disable_guard": ["actions"]},
        {"max_pages": 21},
        {"max_pages": "21"},
        {"exclude": '["/a/*"'},
        {"urls": None},
        {"urls": [f"http://127.0.0.1/{number}" for number in range(21)]},
        {"urls": ["@urls.txt"]},
        {"urls": ["${HOME}"]},
        {"urls": ["file:///missing/page.html"]},
    ],
    ids=lambda arguments: str(arguments)[:40],
)
def test_a_forbidden_argument_is_refused_before_the_swarm_is_used(arguments):
    server = build_server(Policy({"max_pages": 20}, Guard()), partial(pytest.fail, "a client was opened"))
    with open_session(server) as session, pytest.raises(ToolError, match=next(iter(arguments)).replace("_", "-")):
        session.call("start_job", **{"urls": ["http://127.0.0.1/"], **arguments})


def test_files_and_variables_stay_literal(session, site, pages, tmp_path, monkeypatch):
    monkeypatch.setenv("TOKEN", "expanded")
    (tmp_path / "secret").write_text("read")
    pages["/?key=$%7BTOKEN%7D"] = page("Teas")
    fields = {"variable": "concat('${TOKEN}', //h2)", "file": f"concat('@{tmp_path}/secret', //h2)", **TITLE}
    (row,) = session.call("try_fields", url=site.url + "/?key=${TOKEN}", extract=fields)["rows"]
    assert (row["variable"], row["file"]) == ("${TOKEN}", f"@{tmp_path}/secret")


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]"])
def test_a_private_url_is_refused(session, intranet, host):
    url = f"http://{host}:{intranet.port}/secret"
    for tool, arguments in {
        "read_page": {"url": url},
        "try_fields": {"url": url},
        "start_job": {"urls": [url]},
    }.items():
        with pytest.raises(ToolError, match="loopback"):
            session.call(tool, **arguments)
    assert intranet.paths == []


def test_a_public_site_cannot_lead_to_a_private_address(session, site, pages, intranet, operator):
    secret = f"{intranet.url}/secret"
    pages["/robots.txt"] = reply(f"Sitemap: {secret}\n".encode())
    pages["/redirect"] = redirect(secret)
    pages["/name"] = redirect(f"http://localhost:{intranet.port}/secret")
    pages["/"] = page("Home", "", secret)

    for path in ("/redirect", "/name"):
        with pytest.raises(ToolError, match="address_refused"):
            session.call("read_page", url=site.url + path)
    status, rows = session.crawl(site.url, extract=TITLE, detail="a", detail_extract={"secret": "h1::text"})

    assert [(row["title"], row["secret"]) for row in rows] == [("Home", None)]
    assert not status["complete"]
    assert intranet.paths == []
    assert all("public-only" in task.requires.labels for task in operator.tasks(job=status["job"]))
    assert sorted("public-only" in worker["labels"] for worker in operator.workers()) == [False, True]


def test_the_root_follows_robots_txt_to_a_private_address_only_for_other_jobs(session, site, pages, intranet, operator):
    pages |= {"/robots.txt": redirect(f"{intranet.url}/rules"), "/": page("Teas")}
    with pytest.raises(ToolError, match="address_refused"):
        session.call("read_page", url=site.url)
    assert intranet.paths == []

    job = start_crawl(operator, CrawlRules(start=(f"{site.url}/",), scope="page"), {})
    until(lambda: operator.job(job).done, "the user's crawl")
    assert (operator.job(job).counts["completed"], intranet.paths) == (1, ["/rules"])


def test_only_the_keys_own_mcp_jobs_are_accessible(root, session, site, pages, operator):
    pages["/"] = page("Teas")
    users = start_crawl(operator, CrawlRules(start=(f"{site.url}/",)), {})
    key = run("swarm-root", "keys", "add", "requester", "bob", "--data", str(root.data)).stdout.strip()
    with start_server(root, key) as bobs_session:
        bobs = bobs_session.crawl(site.url)[0]["job"]
    for tool in ("get_status", "get_rows", "cancel_job"):
        for job in (users, bobs):
            with pytest.raises(ToolError, match="was not started with start_job"):
                session.call(tool, job=job)
        with pytest.raises(ToolError, match="does not match"):
            session.call(tool, job="../workers")
