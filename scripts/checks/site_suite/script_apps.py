"""Applications from npm whose pages are built by scripts, served by nginx over HTTPS.

Call `App.install` first, which needs the npm registry. `open_app` then works in a namespace without a network.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import attrs
import parsel

from .content import make_text, make_titles
from .site import SOURCES
from .system import CACHE, build_once, install_npm_packages, open_server, run, write_file

PAGE_COUNT = 60
VITE = "vite@8.4.6"
NGINX_CONFIG = """
daemon off; master_process off; user root; pid nginx.pid;
events {{}}
http {{
    include /etc/nginx/mime.types;
    client_body_temp_path body; fastcgi_temp_path fastcgi; proxy_temp_path proxy;
    log_format requests '$status $request_method $request_uri $sent_http_content_type';
    access_log requests.log requests;
    gzip on; gzip_types application/javascript application/json text/css;
    server {{
        listen 127.0.0.1:{port} ssl; ssl_certificate certificate.pem; ssl_certificate_key key.pem;
        root "{root}";
        location /items/ {{ try_files $uri /index.html; }}
    }}
}}
"""


class App:
    """An application and the values that each of its pages shows once it is complete."""

    name: str
    port: int
    npm_packages: tuple[str, ...]
    #: A CSS selector for each field. Together they cover the last part of a page to appear.
    fields: dict[str, str]

    def list_pages(self) -> dict[str, dict[str, str]]:
        """Return the expected fields by path. A crawl from "/" finds these pages."""
        raise NotImplementedError

    def build(self, project: Path, root: Path) -> None:
        """Write the site to `root`, given a project with the sources and packages."""
        raise NotImplementedError

    @property
    def directory(self) -> Path:
        sources = [Path(__file__), Path(__file__).with_name("content.py"), *sorted((SOURCES / self.name).iterdir())]
        return CACHE / f"{self.name}-{hashlib.sha256(b''.join(map(Path.read_bytes, sources))).hexdigest()[:8]}"

    def install(self) -> None:
        """Build the site in the cache, unless it is there."""

        def create(root: Path) -> None:
            with tempfile.TemporaryDirectory() as project:
                shutil.copytree(SOURCES / self.name, project, dirs_exist_ok=True)
                install_npm_packages(project, self.npm_packages)
                self.build(Path(project), root)

        build_once(self.directory, create)

    def extract_fields(self, html: str) -> dict[str, str]:
        """Apply the selectors with parsel, independently of the crawler under test."""
        page = parsel.Selector(text=html, type="html")
        return {name: page.css(selector).get("").strip() for name, selector in self.fields.items()}


class Shop(App):
    """A Vite build with client-side routes. An item's page loads its code, then the item, then its seller."""

    fields = {"title": "h1::text", "seller": ".seller::text"}  # noqa: RUF012

    def list_pages(self) -> dict[str, dict[str, str]]:
        titles = enumerate(make_titles(PAGE_COUNT))
        return {f"/items/{index}": {"title": title, "seller": f"Seller {index % 7}"} for index, title in titles}

    def build(self, project: Path, root: Path) -> None:
        run(project / "node_modules/.bin/vite", "build", "--outDir", root, cwd=project)
        items = []
        for index, page in enumerate(self.list_pages().values()):
            items.append({"id": index, "title": page["title"]})
            seller = f"/api/sellers/{index % 7}.json"
            details = {"text": make_text(page["title"]), "seller": seller}
            write_file(root / f"api/items/{index}.json", json.dumps(items[-1] | details))
            write_file(root / seller[1:], json.dumps({"name": page["seller"]}))
        write_file(root / "api/items.json", json.dumps(items))


class React(Shop):
    name = "react"
    port = 8441
    npm_packages = (VITE, "react@19.3.1", "react-dom@19.3.1", "react-router@8.5.5")


class Vue(Shop):
    name = "vue"
    port = 8442
    npm_packages = (VITE, "@vitejs/plugin-vue@6", "vue@3.5.48", "vue-router@5.7.6")


class Docsify(App):
    """A manual with hash routes. The sidebar is loaded separately from the text."""

    name = "docsify"
    port = 8443
    npm_packages = ("docsify@5.0.0",)
    fields = {"title": "article h1 span::text", "last_link": ".sidebar-nav > ul > li:last-child a::text"}  # noqa: RUF012

    def list_pages(self) -> dict[str, dict[str, str]]:
        titles = make_titles(PAGE_COUNT)
        return {f"/#/page-{index}": {"title": title, "last_link": titles[-1]} for index, title in enumerate(titles)}

    def build(self, project: Path, root: Path) -> None:
        shutil.copytree(project / "node_modules/docsify/dist", root / "dist")
        shutil.copy(project / "index.html", root)
        links = []
        for index, title in enumerate(make_titles(PAGE_COUNT)):
            sections = (f"## Part {part}\n\n{make_text(title)}\n\n```js\nlet part = {part};\n```" for part in range(8))
            write_file(root / f"page-{index}.md", "\n\n".join([f"# {title}", *sections]))
            links.append(f"- [{title}](page-{index}.md)\n")
        write_file(root / "_sidebar.md", "".join(links))
        write_file(root / "README.md", "Choose a page.")


class Swagger(App):
    """A static index of API references, each with 20 operations."""

    name = "swagger"
    port = 8444
    npm_packages = ("swagger-ui-dist@5.36.0",)
    fields = {  # noqa: RUF012
        "title": ".info .title::text",
        "last_operation": "#operations-default-get19 .opblock-summary-description::text",
    }

    def list_pages(self) -> dict[str, dict[str, str]]:
        titles = enumerate(make_titles(PAGE_COUNT))
        return {f"/apis/{index}/": {"title": title, "last_operation": f"Get {title} 19"} for index, title in titles}

    def build(self, project: Path, root: Path) -> None:
        shutil.copytree(project / "node_modules/swagger-ui-dist", root / "dist")
        links = []
        for path, page in self.list_pages().items():
            title, responses = page["title"], {"200": {"description": "OK"}}
            operations = {
                f"/things/{n}": {
                    "get": {"operationId": f"get{n}", "summary": f"Get {title} {n}", "responses": responses}
                }
                for n in range(20)
            }
            info = {"title": title, "version": "1", "description": make_text(title)}
            write_file(
                root / path[1:] / "openapi.json", json.dumps({"openapi": "3.0.3", "info": info, "paths": operations})
            )
            shutil.copy(project / "index.html", root / path[1:])
            links.append(f'<li><a href="{path}">{title}</a>')
        write_file(root / "index.html", f"<!doctype html><title>APIs</title><ul>{''.join(links)}</ul>")


APPS = (React(), Vue(), Docsify(), Swagger())


@attrs.frozen(kw_only=True)
class RunningApp:
    origin: str
    #: The server's self-signed certificate, for --site-ca-file.
    ca_file: Path
    #: One line per request.
    log: Path


@contextlib.contextmanager
def open_app(app: App) -> Iterator[RunningApp]:
    """Serve an installed application on its port of 127.0.0.1."""
    with tempfile.TemporaryDirectory(prefix="script-app-") as name:
        directory = Path(name)
        key = ("-newkey", "rsa:2048", "-nodes", "-keyout", "key.pem")
        subject = ("-subj", "/CN=127.0.0.1", "-addext", "subjectAltName=IP:127.0.0.1")
        run("openssl", "req", "-x509", *key, *subject, "-out", "certificate.pem", cwd=directory)
        (directory / "nginx.conf").write_text(NGINX_CONFIG.format(port=app.port, root=app.directory))
        with open_server(app.port, ["nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"], directory):
            origin = f"https://127.0.0.1:{app.port}"
            yield RunningApp(origin=origin, ca_file=directory / "certificate.pem", log=directory / "requests.log")
