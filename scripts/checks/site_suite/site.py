"""The base class of sites, and the nginx server that logs their requests."""

from __future__ import annotations

import contextlib
import hashlib
import inspect
import shutil
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import attrs
import parsel

from . import content
from .system import CACHE, SERVER_TIMEOUT_S, Command, SetupError, build_once, install_npm_packages, open_server, run

#: A site's directory starts as a copy of the subdirectory with its name, if there is one.
SOURCES = Path(__file__).with_name("apps")
ORIGIN = "http://127.0.0.1"
BACKEND_PORT = 9000
BACKEND = f"127.0.0.1:{BACKEND_PORT}"
FASTCGI = f"include /etc/nginx/fastcgi.conf; fastcgi_pass {BACKEND};"
#: A crawl can make one URL fail by naming its path and query in the header X-Fail.
NGINX_CONFIG = """
daemon off; master_process off; user root; pid nginx.pid;
events {{}}
http {{
    include /etc/nginx/mime.types;
    default_type application/octet-stream;
    client_body_temp_path body; fastcgi_temp_path fastcgi; proxy_temp_path proxy;
    log_format requests '$status $request_method $request_uri $sent_http_content_type';
    map $http_user_agent $is_crawler {{ health-check 0; default 1; }}
    access_log "{log}" requests if=$is_crawler;
    server {{
        listen 127.0.0.1:80;
        if ($http_x_fail = $request_uri) {{ return 404; }}
        {directives}
    }}
}}
"""


class Site:
    """A piece of web software and the items that a crawl of it must find.

    `build` runs once and is cached. Each crawl gets a fresh copy of the result, so it must not contain its own path.
    """

    name: str
    #: The field that identifies an item. Without one, the site is only crawled for its values (see `jobs`).
    selector = ""
    start_path = "/"
    debian_packages: tuple[str, ...] = ()
    python_packages: tuple[str, ...] = ()
    npm_packages: tuple[str, ...] = ()
    conda_packages: tuple[str, ...] = ()
    #: Directives of nginx's server block. Paths are relative to the site's directory.
    nginx = f"location / {{ proxy_pass http://{BACKEND}; proxy_set_header Host $host; }}"
    #: Text that the start page contains only for a logged-in user. If set, `build` writes a file named "cookie".
    login_marker = ""
    max_requests_per_item = float("inf")

    def list_items(self) -> list[str]:
        """Return the selector's expected value for each reachable item."""
        raise NotImplementedError

    def build(self, directory: Path) -> None:
        """Write the configuration and content to the site's directory."""

    def list_servers(self, directory: Path) -> dict[int, Command]:
        """Return the commands of the servers behind nginx, by port."""
        return {}

    @property
    def url(self) -> str:
        return ORIGIN + self.start_path

    @property
    def venv(self) -> Path:
        """Return the directory of the site's Python, npm or conda packages."""
        packages = (*self.python_packages, *self.npm_packages, *self.conda_packages)
        return CACHE / f"{self.name}-venv-{_digest(sys.version, *packages)}"

    def install(self) -> None:
        def create(venv: Path) -> None:
            if self.python_packages:
                run(sys.executable, "-m", "venv", venv)
                run(venv / "bin/pip", "install", *self.python_packages)
            if self.npm_packages:
                install_npm_packages(venv, self.npm_packages)
            if self.conda_packages:
                run("micromamba", "create", "--yes", "-p", venv / "conda", "-c", "conda-forge", *self.conda_packages)

        if self.python_packages or self.npm_packages or self.conda_packages:
            build_once(self.venv, create)

    def extract_value(self, html: str) -> str:
        """Apply the selector with parsel, independently of the crawler under test."""
        page = parsel.Selector(text=html, type="html")
        if self.selector.endswith(" text:"):
            return page.css(self.selector.removesuffix(" text:")).xpath("string()").get("")
        return page.css(self.selector).get("")


@attrs.frozen(kw_only=True)
class RunningSite:
    site: Site
    cookie: str
    log: Path

    def count_requests(self) -> int:
        return self.log.read_bytes().count(b"\n")

    def count_failed_urls(self) -> int:
        """Count the URLs whose last response was a refusal or a server error."""
        requests = (line.split() for line in self.log.read_text(errors="replace").splitlines())
        statuses = {fields[2]: int(fields[0]) for fields in requests if len(fields) > 2}
        return sum(status in (401, 403) or status >= 500 for status in statuses.values())

    def fetch_start_page(self) -> str:
        opener = urllib.request.build_opener()
        opener.addheaders = [("User-Agent", "health-check"), ("Cookie", self.cookie)]
        try:
            with opener.open(self.site.url, timeout=SERVER_TIMEOUT_S) as response:
                return str(response.read(), errors="replace")
        except OSError as exc:
            raise SetupError(f"{self.site.name}: could not fetch the start page: {exc}") from exc

    def is_logged_out(self) -> bool:
        return bool(self.cookie) and self.site.login_marker not in self.fetch_start_page()


@contextlib.contextmanager
def open_site(site: Site, output: Path) -> Iterator[RunningSite]:
    """Serve a fresh copy of a site, and log its requests in the output directory."""
    cached = _build_site(site)
    output.mkdir(parents=True, exist_ok=True)
    log = output / "requests.log"
    log.write_text("")
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="real-site-")))
        run("cp", "--archive", f"{cached}/.", directory)
        (directory / "nginx.conf").write_text(NGINX_CONFIG.format(log=log, directives=site.nginx))
        nginx: Command = ["nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"]
        for port, command in (site.list_servers(directory) | {80: nginx}).items():
            stack.enter_context(open_server(port, command, directory))
        cookie = (directory / "cookie").read_text().strip() if site.login_marker else ""
        running = RunningSite(site=site, cookie=cookie, log=log)
        if site.login_marker not in running.fetch_start_page():
            raise SetupError(f"{site.name} rejected the login cookie; delete {cached} to create a new one")
        yield running


def _build_site(site: Site) -> Path:
    """Return the site's cached directory, and build it first if its definition has changed."""
    sources = SOURCES / site.name
    files = [inspect.getfile(type(site)), content.__file__, *sorted(filter(Path.is_file, sources.rglob("*")))]
    cached = CACHE / f"{site.name}-{_digest(*(Path(file).read_text() for file in files))}"

    def build(directory: Path) -> None:
        if sources.exists():
            shutil.copytree(sources, directory, dirs_exist_ok=True)
        site.build(directory)

    build_once(cached, build)
    return cached


def _digest(*parts: str) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:8]
