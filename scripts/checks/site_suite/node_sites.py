"""Frameworks and site generators from npm."""

from __future__ import annotations

import json
from pathlib import Path

from .content import ITEMS, make_manual_page
from .site import BACKEND_PORT, ORIGIN, Site
from .system import Command, run, write_file

NEXT = ("env", "NEXT_TELEMETRY_DISABLED=1", "node_modules/.bin/next")


class NextJs(Site):
    """A blog, a shop and a price table that are streamed, and a list that the browser loads."""

    name = "nextjs"
    npm_packages = ("next@15.5.31", "react@19.3.1", "react-dom@19.3.1")
    nginx = f"proxy_buffering off; {Site.nginx}"

    def build(self, directory: Path) -> None:
        (directory / "node_modules").symlink_to(self.venv / "node_modules")
        (directory / "items.json").write_text(json.dumps(ITEMS))
        run(*NEXT, "build", cwd=directory)

    def list_servers(self, directory: Path) -> dict[int, Command]:
        return {BACKEND_PORT: [*NEXT, "start", "--hostname=127.0.0.1", f"--port={BACKEND_PORT}"]}


class VitePress(Site):
    """A manual with the default theme and numbered lines of code."""

    name = "vitepress"
    npm_packages = ("vitepress@1.6.4",)
    nginx = "root .vitepress/dist;"

    def build(self, directory: Path) -> None:
        (directory / "node_modules").symlink_to(self.venv / "node_modules")
        sidebar = [{"text": item["title"], "link": f"/guide/{item['number']}"} for item in ITEMS]
        config = {"title": "Teaware", "markdown": {"lineNumbers": True}, "themeConfig": {"sidebar": sidebar}}
        write_file(directory / ".vitepress/config.mjs", f"export default {json.dumps(config)}")
        write_file(directory / "index.md", "Choose a page.")
        for item in ITEMS:
            write_file(directory / f"guide/{item['number']}.md", make_manual_page(item, "::: tip Limits\n{}\n:::"))
        run("node_modules/.bin/vitepress", "build", cwd=directory)


class Docusaurus(Site):
    """A manual and a blog with the classic theme."""

    name = "docusaurus"
    npm_packages = ("@docusaurus/core@3.10.2", "@docusaurus/preset-classic@3.10.2", "react@19.3.1", "react-dom@19.3.1")
    nginx = "root build; try_files $uri $uri/index.html =404;"

    def build(self, directory: Path) -> None:
        (directory / "node_modules").symlink_to(self.venv / "node_modules")
        links = [{"to": "/guide/1", "label": "Guide"}, {"to": "/blog", "label": "Blog"}]
        config = {
            "title": "Teaware",
            "url": ORIGIN,
            "baseUrl": "/",
            "presets": [["classic", {"docs": {"routeBasePath": "guide"}}]],
            "themeConfig": {"navbar": {"title": "Teaware", "items": links}},
        }
        write_file(directory / "package.json", "{}")
        write_file(directory / "docusaurus.config.js", f"module.exports = {json.dumps(config)}")
        write_file(directory / "src/pages/index.md", "# Welcome\n\nChoose a page.")
        for item in ITEMS:
            write_file(directory / f"docs/{item['number']}.md", make_manual_page(item, ":::tip[Limits]\n{}\n:::"))
            header = {"title": item["title"], "authors": {"name": item["author"]}, "tags": [item["material"]]}
            summary, *rest = item["paragraphs"]
            post = "\n\n".join(
                [f"---\n{json.dumps(header | {'slug': item['sku']})}\n---", summary, "<!-- truncate -->", *rest]
            )
            write_file(directory / f"blog/{item['date']}-post.md", post)
        # The bundler's cache would be shared with earlier builds, through node_modules.
        run("env", "DOCUSAURUS_NO_PERSISTENT_CACHE=1", "node_modules/.bin/docusaurus", "build", cwd=directory)
