"""Sites that publish files: a Git repository, directory listings and manuals."""

from __future__ import annotations

import sys
from pathlib import Path
from urllib.parse import unquote, urljoin, urlsplit

import parsel
from w3lib.encoding import html_to_unicode

from .content import make_date, make_text, make_titles
from .site import BACKEND_PORT, FASTCGI, ORIGIN, Site
from .system import Command, run


class Cgit(Site):
    """One repository, whose log is too long for one page."""

    name = "cgit"
    selector = ".commit-subject::text"
    debian_packages = ("cgit", "fcgiwrap", "git", "spawn-fcgi")
    nginx = f"""
    location /cgit-css/ {{ alias /usr/share/cgit/; }}
    location / {{ fastcgi_param SCRIPT_FILENAME /usr/lib/cgit/cgit.cgi; fastcgi_param PATH_INFO $uri; {FASTCGI} }}
    """

    def list_items(self) -> list[str]:
        return make_titles(60)

    def build(self, directory: Path) -> None:
        repository = directory / "repositories/shop.git"
        run("git", "init", "--bare", "--initial-branch=master", repository)
        commits = "".join(
            f"commit refs/heads/master\ncommitter Admin <admin@example.com> {make_date(index).timestamp():.0f} +0000\n"
            f"data <<END\n{title}\nEND\n"
            f"M 644 inline {title.split()[1]}.txt\ndata <<END\n{make_text(title)}\nEND\n"
            for index, title in enumerate(self.list_items())
        )
        run("git", "fast-import", stdin=commits, cwd=repository)
        (directory / "cgitrc").write_text("include=/etc/cgitrc\nvirtual-root=/\nscan-path=$REPOSITORIES\n")

    def list_servers(self, directory: Path) -> dict[int, Command]:
        env = (f"CGIT_CONFIG={directory}/cgitrc", f"REPOSITORIES={directory}/repositories")
        # Unlike fcgiwrap itself, spawn-fcgi can bind a port that the previous crawl has just used.
        spawn = ("spawn-fcgi", "-n", "-a", "127.0.0.1", "-p", str(BACKEND_PORT))
        return {BACKEND_PORT: ["env", *env, *spawn, "--", "/usr/sbin/fcgiwrap", "-c", "2"]}


class DirectoryListing(Site):
    """Monthly reports of equal size, so that their directories' listings look alike."""

    selector = "h1::text"

    def list_items(self) -> list[str]:
        return make_titles(60)

    def build(self, directory: Path) -> None:
        for index, title in enumerate(self.list_items()):
            year, month = divmod(index, 12)
            report = directory / f"www/{2019 + year}/{month + 1:02}/report.html"
            report.parent.mkdir(parents=True)
            report.write_text(f"<!doctype html><h1>{title}</h1><p>{make_text(title)}</p>".ljust(200))


class HttpServer(DirectoryListing):
    name = "http-server"

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: [sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", "www", str(BACKEND_PORT)]}


class Autoindex(DirectoryListing):
    name = "autoindex"
    nginx = "root www; autoindex on;"


class Manual(Site):
    """The HTML files of a Debian documentation package."""

    selector = "title::text"

    def __init__(self, package: str, path: str) -> None:
        self.name = package
        self.debian_packages = (package,)
        self.root = Path("/usr/share/doc", path)
        self.nginx = f"root {self.root};"

    def list_items(self) -> list[str]:
        """Follow links on disk from the start page. Files with identical content count as one item."""
        titles: dict[str, str] = {}
        pending = [self.start_path]
        seen = set(pending)
        while pending:
            path = pending.pop()
            file = self.root / unquote(path).lstrip("/")
            if file.is_dir():
                file /= "index.html"
            if file.suffix != ".html" or not file.is_file():
                continue
            _, html = html_to_unicode(None, file.read_bytes())
            titles[html] = self.extract_value(html)
            links = parsel.Selector(text=html, type="html").xpath("//a/@href | //area/@href").getall()
            for link in {link.partition("#")[0] for link in links}:
                target = urlsplit(urljoin(ORIGIN + path, link))
                if target.geturl().startswith(f"{ORIGIN}/") and target.path not in seen:
                    seen.add(target.path)
                    pending.append(target.path)
        return sorted(title for title in titles.values() if title.strip())
