"""A bad run keeps the previous output and baseline, and ``--since`` reports only what it has observed."""

from __future__ import annotations

import contextlib
import shlex
import sqlite3
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.scene import Scene, until
from harness.sites import Page, open_site, redirect, reply
from swarm import crawl
from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.client import Client
from swarm.errors import BadRun
from tests.command import CommandResult, Swarm

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("bad_runs")]

FORM = "<form><input name=user><input type=password name=password></form>"
TITLE, PRICE = ("-e", "title=h1::text"), ("-e", "price=.price::text")
COOKIE, SINCE = ("--cookie", "sid=1"), ("--since", "last")


def html(body: str) -> bytes:
    return reply(body.encode(), headers={"Content-Type": "text/html"})


class Shop:
    """A site whose start page links to its items."""

    def __init__(self) -> None:
        self.url = ""
        self.pages: dict[str, Page] = {"/login?next=/": html(f"<h1>Log in</h1>{FORM}"), "/gate": html("Members")}
        self.fill()

    def fill(self, count: int = 12, item: str = "<p class=price>5</p>", links: str = "") -> None:
        self.items = [f"/p/{number}" for number in range(count)]
        self.pages["/"] = html("".join(f"<a href={path}>more</a>" for path in self.items) + links)
        self.pages.update({path: html(f"<h1>Item {path}</h1>{item}") for path in self.items})

    def add_sitemap(self) -> None:
        urls = "".join(f"<url><loc>{self.url}{path}</loc><lastmod>2020-01-01</lastmod></url>" for path in self.items)
        self.pages["/sitemap.xml"] = reply(f"<urlset>{urls}</urlset>".encode(), headers={"Content-Type": "text/xml"})


@pytest.fixture
def shop() -> Iterator[Shop]:
    shop = Shop()
    with open_site(shop.pages) as site:
        shop.url = site.url
        yield shop


@pytest.fixture(scope="module")
def account(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    with Scene(tmp_path_factory.mktemp("bad_runs")) as scene:
        root = scene.root("--p2p", "off", "--allow-private", "on", "--host-rate", "0", "--newcomer-budget", "0")
        scene.worker(root, "--p2p", "off", "--allow-private", "on", "--slots", "4", name="alice", link=root.url)
        yield root.url, root.operator_key


@pytest.fixture
def swarm(
    account: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Swarm:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("SWARM_URL", account[0])
    monkeypatch.setenv("SWARM_KEY", account[1])

    def call(*arguments: str) -> CommandResult:
        code = run(cli, arguments, program="swarm")
        captured = capsys.readouterr()
        return CommandResult(code=code, out=captured.out, err=captured.err)

    return call


def count_changes(result: CommandResult) -> Counter[str]:
    return Counter(row["_change"] for row in result.rows)


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (redirect("/login?next=/"), "redirects to the login page http"),
        (redirect("/gate"), "/gate;"),
        (reply(status=401), "returns HTTP 401"),
        (reply(status=403), "returns HTTP 403"),
        (html(f"<h1>Log in</h1>{FORM}"), "shows a login form"),
        (html(f"<h1>Kirjaudu</h1>{FORM}"), "shows a login form"),
    ],
    ids=["login", "gate", "401", "403", "form", "foreign-form"],
)
def test_a_login_that_expires_during_a_first_crawl_is_reported(
    swarm: Swarm, shop: Shop, response: bytes, message: str
) -> None:
    shop.pages.update(dict.fromkeys(shop.items[5:], response))

    result = swarm("crawl", shop.url, *TITLE, *COOKIE)

    assert result.code == 6, result.err
    assert message in result.err
    assert "the login may have expired" in result.err
    assert "Log in" not in result.out


def test_an_expired_login_keeps_the_table_and_the_baseline(swarm: Swarm, shop: Shop) -> None:
    command = ("crawl", shop.url, *PRICE, *COOKIE, *SINCE)
    assert swarm(*command, "-o", "shop.sqlite").code == 0
    shop.fill(item="<p class=price>6</p>")
    shop.pages.update(dict.fromkeys(shop.items[10:], redirect("/login?next=/")))

    assert swarm(*command, "-o", "shop.sqlite").code == 6
    with contextlib.closing(sqlite3.connect("shop.sqlite")) as database:
        assert database.execute("SELECT price FROM pages").fetchall() == [("5",)] * 12
    assert count_changes(swarm("results")) == {"changed": 10}

    shop.pages.update(dict.fromkeys(["/", *shop.items], redirect("/login?next=/")))
    result = swarm(*command)
    assert (result.code, result.rows) == (1, [])
    assert "the login may have expired" in result.err

    shop.fill()
    assert count_changes(swarm(*command)) == {"unchanged": 12}


def test_members_only_links_and_password_fields_raise_no_alarm(swarm: Swarm, shop: Shop) -> None:
    extras = {f"/members/{number}": redirect("/login?next=/") for number in range(6)}
    extras |= {"/admin": reply(status=403), "/password": html("<h1>Password</h1>" + "<input type=password>" * 3)}
    shop.fill(item=f"<h2>Log in</h2>{FORM}", links="".join(f"<a href={path}>more</a>" for path in extras))
    shop.pages.update(extras)

    result = swarm("crawl", shop.url, *TITLE, *COOKIE)

    assert (result.code, len(result.rows)) == (0, 13), result.err


def test_pages_that_all_redirect_to_the_start_suggest_a_cookie(swarm: Swarm, shop: Shop) -> None:
    shop.pages.update(dict.fromkeys(shop.items, redirect("/")))

    result = swarm("crawl", shop.url, *TITLE)

    assert result.code == 6
    assert f"redirects to {shop.url}/; the site may need a login or a cookie" in result.err


def test_a_broken_selector_keeps_the_file_until_the_run_is_accepted(swarm: Swarm, shop: Shop) -> None:
    command = ("crawl", shop.url, *PRICE, *SINCE, "-o", "shop.csv")
    swarm(*command)
    good = Path("shop.csv").read_text()
    shop.fill(item="<p class=cost>5</p>")

    for _ in range(2):
        result = swarm(*command)
        assert (result.code, Path("shop.csv").read_text()) == (6, good)
        assert "price is missing" in result.err
    assert swarm("parse", *PRICE, "-o", "shop.csv").code == 6
    assert "only this output was repaired" in swarm("parse", "-e", "price=.cost::text", "-o", "shop.csv").err
    assert swarm("results", "-o", "shop.csv").code == 6

    assert swarm(*shlex.split(result.err.rpartition("anyway: swarm")[2])).code == 0
    assert Path("shop.csv").read_text().count("gone") == 12
    result = swarm(*command[:-2])
    assert (result.code, result.rows, "bad run" in result.err) == (4, [], False), result.err


def test_a_field_that_vanishes_from_a_small_site_warns_until_accepted(swarm: Swarm, shop: Shop) -> None:
    command = ("crawl", shop.url, *TITLE, *PRICE)
    shop.fill(3)
    swarm(*command)
    shop.fill(3, item="")

    for _ in range(2):
        result = swarm(*command)
        assert (result.code, "price is missing: 3 of 3" in result.err, "bad run" in result.err) == (6, True, False)
    swarm("fields", "--accept", "price")
    assert swarm(*command).code == 0


def test_narrowing_extraction_is_not_a_broken_field(swarm: Swarm, shop: Shop) -> None:
    shop.fill(24)
    swarm("crawl", shop.url, *TITLE)

    result = swarm("crawl", shop.url, *TITLE, "--extract-from", "/p/0")

    assert (result.code, len(result.rows)) == (0, 1), result.err


def test_another_command_does_not_hide_a_bad_run(swarm: Swarm, shop: Shop) -> None:
    swarm("crawl", shop.url, *TITLE, "-o", "titles.csv")
    titles = Path("titles.csv").read_text()
    assert swarm("crawl", shop.url, *PRICE, "-o", "prices.csv").code == 0
    shop.pages["/"] = html("<h1>Down for maintenance</h1>")

    result = swarm("crawl", shop.url, *TITLE, "-o", "titles.csv")

    assert (result.code, "fell from 12 to 1" in result.err) == (6, True), result.err
    assert Path("titles.csv").read_text() == titles


def test_the_python_api_raises_after_a_bad_run(account: tuple[str, str], shop: Shop) -> None:
    with Client(*account) as client:
        assert len(list(crawl(shop.url, title="h1::text", client=client))) == 12
        shop.pages["/"] = html("<h1>Down for maintenance</h1>")
        with pytest.raises(BadRun, match="fell from 12 to 1"):
            list(crawl(shop.url, title="h1::text", client=client))


def test_a_schedule_skips_a_bad_baseline_that_nobody_looked_at(
    swarm: Swarm, account: tuple[str, str], shop: Shop
) -> None:
    swarm("schedule", "add", "shop", "@yearly", "crawl", shop.url, *PRICE, *SINCE)
    with Client(*account) as client:
        for name in ("price", "cost", "price"):
            shop.fill(3, item=f"<p class={name}>5</p>")
            swarm("schedule", "run", "shop")
            until(lambda: (job := client.schedule("shop").job) and job.done, "the run")

    assert count_changes(swarm("results", "shop")) == {"unchanged": 3}
    assert swarm("schedule", "show", "shop").out.count("bad run") == 1


def test_a_url_list_with_an_expired_login_keeps_the_file(swarm: Swarm, shop: Shop) -> None:
    Path("shop.csv").write_text("title\nSencha\n")
    shop.pages.update(dict.fromkeys(shop.items[5:], redirect("/login?next=/")))
    swarm("submit", *(shop.url + path for path in shop.items), *TITLE, *COOKIE)

    assert swarm("results", "-o", "shop.csv").code == 6
    assert Path("shop.csv").read_text() == "title\nSencha\n"


def test_changed_pages_are_found_although_their_lastmod_is_the_same(swarm: Swarm, shop: Shop) -> None:
    command = ("crawl", shop.url, *PRICE, *SINCE)
    shop.fill(60)
    shop.add_sitemap()
    swarm(*command)

    changed = shop.items[-3:]
    shop.pages.update({path: html(f"<h1>Item {path}</h1><p class=price>6</p>") for path in changed})
    result = swarm(*command)

    assert count_changes(result) == {"unchanged": 57, "changed": 3}
    assert {row["_url"] for row in result.rows if row["price"] == "6"} == {shop.url + path for path in changed}


def test_a_listed_url_that_redirects_to_a_login_form_fails(swarm: Swarm, shop: Shop) -> None:
    shop.pages["/p/1"] = redirect("/login?next=/")
    result = swarm("submit", f"{shop.url}/p/0", f"{shop.url}/p/1", *TITLE, "-o", "list.jsonl")

    assert result.code == 4
    assert "1 page failed: login_required" in result.err
    assert [row["title"] for row in swarm("results").rows] == ["Item /p/0"]


def test_a_renamed_page_is_gone_at_its_old_url(swarm: Swarm, shop: Shop) -> None:
    shop.fill(2)
    swarm("crawl", shop.url, *TITLE)
    shop.fill(1, links="<a href=/p/tea>more</a>")
    shop.pages.update({"/p/tea": shop.pages["/p/1"], "/p/1": redirect("/p/tea", 301)})

    result = swarm("crawl", shop.url, *TITLE, *SINCE)

    changes = {row["_url"].removeprefix(shop.url): row["_change"] for row in result.rows}
    assert (result.code, changes) == (0, {"/p/0": "unchanged", "/p/tea": "new", "/p/1": "gone"})
