"""Form logins in a swarm of real processes."""

import contextlib
import re
from urllib.parse import parse_qs

import pytest

from harness.crawls import read_incomplete
from harness.scene import Scene
from harness.sites import open_site, redirect, reply
from swarm import crawl
from swarm.cli.base import run as run_command
from swarm.cli.commands import cli
from swarm.client import Client
from tests.conformance.test_generated_logins import Club
from tests.swarm.apps.crawler.access import login_sites

pytestmark = pytest.mark.slow

LOCAL = ("--p2p", "off", "--allow-private", "on")
PASSWORD = "hunter2-&-more"
FORM = "<title>Log in</title><form method=post action='{}'><input type=hidden name=csrf value=t0ken>"
FIELDS = "<input name=user><input type=password name=pw></form>"


class Shop:
    """A site whose orders need a login. A session lasts for 15 pages."""

    def __init__(self, action=""):
        self.form = (FORM.format(action) + FIELDS).encode()
        self.posts = self.pages_left = 0
        self.routes = {"/login": self.log_in, "/": reply(b"Welcome"), "/staff": redirect("/login")}
        self.routes |= {f"/order/{number}": self.order for number in range(40)}

    def log_in(self, request):
        if request.method == "POST":
            self.posts += 1
            values = parse_qs(request.body.decode())
            if (
                values == {"csrf": ["t0ken"], "user": ["ada"], "pw": [PASSWORD]}
                and "csrf=1" in request.headers["cookie"]
            ):
                self.pages_left = 15
                return reply(b"", status=302, headers={"Location": "/", "Set-Cookie": f"sid=s3cret{self.posts}"})
        return reply(self.form, headers={"Set-Cookie": "csrf=1"})

    def order(self, request):
        if self.pages_left > 0 and f"sid=s3cret{self.posts}" in request.headers.get("cookie", ""):
            self.pages_left -= 1
            return reply(f"<h1>{request.target}</h1>".encode())
        return reply(b"", status=302, headers={"Location": "/login", "Set-Cookie": "sid=anonymous"})


def test_root_logs_in_for_all_workers(scene: Scene):
    root = scene.root(*LOCAL, "--host-rate", "0")
    workers = [
        worker.process for worker in scene.workers(root, *LOCAL, "--slots", "2", names=("alice", "bob"), link=root.url)
    ]

    def run(shop, paths, password=PASSWORD, login_host="127.0.0.1", kind="scrape"):
        with open_site(shop.routes) as site:
            spec = {"extract": {"title": "h1::text"}} if kind == "scrape" else {}
            tasks = [{"kind": kind, "urls": [site.url + path], "spec": spec} for path in paths]
            url = f"{site.url}/login".replace("127.0.0.1", login_host)
            login = {"url": url, "fields": {"user": "ada", "pw": password}}
            job = root.api.submit(tasks, request={"login": login})["job"]
            root.api.wait_done(job, guard=workers)
        assert all("root" in request.headers["user-agent"] for request in site.requests if request.method == "POST")
        return [(result.get("reason"), result.get("detail") or None) for result in root.api.tasks_of(job)]

    orders = [f"/order/{number}" for number in range(40)]
    shop = Shop()
    assert run(shop, orders) == [(None, None)] * 40
    assert shop.posts == 3

    shop = Shop()
    ((reason, detail),) = set(run(shop, orders, password="wrong"))
    assert (reason, shop.posts) == ("login_failed", 1)
    assert "check the user name and password" in detail

    for kind in ("scrape", "fetch"):
        shop = Shop()
        assert [reason for reason, _ in run(shop, ["/staff"], kind=kind)] == ["login_required"]
        assert shop.posts == 1

    shop = Shop(action="http://localhost:1/collect")
    ((reason, detail),) = run(shop, orders[:1])
    assert "would send the password to http://localhost:1" in detail

    shop = Shop()
    shop.routes["/robots.txt"] = reply(b"User-agent: *\nDisallow: /login")
    ((reason, detail),) = run(shop, orders[:1])
    assert "robots.txt disallows" in detail

    # The page is public, so without this error its anonymous version would pass for the member's.
    ((reason, detail),) = run(Shop(), ["/"], login_host="localhost")
    assert reason == "login_failed"
    assert "no cookie for 127.0.0.1" in detail

    for path in scene.directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):  # a worker has renamed a temporary file
            assert not (path.is_file() and re.search(b"s3cret|hunter2", path.read_bytes())), path


def test_unverified_login_is_a_gap_in_every_interface(scene: Scene, capsys, caplog, monkeypatch):
    root = scene.root(*LOCAL, "--host-rate", "0")
    scene.worker(root, *LOCAL, name="alice", link=root.url)
    for name, value in {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("XDG_STATE_HOME", str(scene.directory))
    (scene.directory / "login.env").write_text('user=ada\npw="hunter2"\n')
    with open_site(login_sites.Shop(failure="silence")) as site, Client(root.url, root.operator_key) as client:
        url, login = f"{site.url}/prices", f"{site.url}/login"
        options = (url, "-e", "price=.price::text", "--login", login, "--login-field", f"@{scene.directory}/login.env")
        for command, code in ((("crawl",), 4), (("submit", "--wait"), 4), (("try", "--allow-private"), 0)):
            assert run_command(cli, (command[0], *options, *command[1:]), program="swarm") == code
            errors = capsys.readouterr().err
            assert "--login-field pw: the value is sent as written, with its quotes" in errors
            assert "the login could not be verified" in errors
            assert "--login-check SELECTOR" in errors
        assert run_command(cli, ("crawl", *options, "--login-check", "a.account"), program="swarm") == 1
        assert "--login-check matches nothing" in capsys.readouterr().err

        for password, price, is_unverified in (("hunter2", "8.00", False), ("guess", "10.00", True)):
            request = {"login": {"url": login, "fields": {"user": "ada", "pw": password}}}
            rows = crawl(url, client=client, request=request, price=".price::text")
            assert [row["price"] for row in (read_incomplete(rows) if is_unverified else rows)] == [price]
            assert ('request["login"]["check"]' in caplog.text) == is_unverified

    for club, verdict in ((Club(expires_at=2), "Complete."), (Club(cached=(2,)), "had the guests' link to log in")):
        with open_site(club) as site:
            options = ("--login", f"{site.url}/login", "--login-field", "user=ada", "--login-field", "pw=hunter2")
            options += ("--login-check", ".me", "--next", "a.next", "-e", "price=.price::text", "-e", "name=h1::text")
            assert run_command(cli, ("crawl", f"{site.url}/p/0", *options), program="swarm") == (
                4 if club.cached else 0
            )
        output, errors = capsys.readouterr()
        assert output.count("8.00") == club.size - len(club.cached)
        assert verdict in errors


def test_login_at_a_private_address_names_the_option(scene: Scene, capsys, monkeypatch):
    root = scene.root("--p2p", "off", "--host-rate", "0")
    scene.worker(root, *LOCAL, name="alice", link=root.url)
    for name, value in {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("XDG_STATE_HOME", str(scene.directory))
    with open_site(Shop().routes) as site:
        login = ("--login", f"{site.url}/login", "--login-field", "user=ada", "--login-field", "pw=x")
        assert run_command(cli, ("crawl", f"{site.url}/order/1", *login), program="swarm") == 1

    errors = " ".join(capsys.readouterr().err.split())
    assert "cannot log in" in errors
    assert "start the root and workers with --allow-private" in errors
