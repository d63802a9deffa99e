"""Frameworks and site generators from npm."""

from __future__ import annotations

import json
from pathlib import Path

from .content import ITEMS, make_manual_page
from .site import BACKEND_PORT, Site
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
