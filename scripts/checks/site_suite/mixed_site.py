"""A site with nine static sections and one React application. Every page has scripts."""

from __future__ import annotations

import hashlib
import shutil
from pathlib import Path

from .content import make_text, make_titles
from .script_apps import PAGE_COUNT, React
from .system import CACHE, build_once

SECTIONS = ("bowls", "caddies", "cups", "jars", "jugs", "kettles", "scoops", "teapots", "trays")
#: Like most sites, the static pages change their text and report the visit, without affecting their data.
SCRIPT = """
document.querySelector("footer").append(" This site uses cookies.");
fetch(`/visit.json?page=${location.pathname}`);
"""
PAGE = """<!doctype html><meta charset="utf-8"><title>{title}</title><script defer src="/site.js"></script>
<nav><a href="/">Shop</a> {menu}</nav><main><h1>{title}</h1>{content}</main><footer>Tea things.</footer>"""


class MixedSite(React):
    """The React shop, whose start page also links to the static sections."""

    @property
    def directory(self) -> Path:
        return CACHE / f"mixed-{React().directory.name}-{hashlib.sha256(Path(__file__).read_bytes()).hexdigest()[:8]}"

    def list_pages(self) -> dict[str, dict[str, str]]:
        pages = super().list_pages()
        for section in SECTIONS:
            for index, title in enumerate(make_titles(PAGE_COUNT)):
                pages[f"/{section}/{index}.html"] = {"title": f"{title} in {section}", "seller": f"Seller {index % 7}"}
        return pages

    def install(self) -> None:
        React().install()
        build_once(self.directory, self._add_sections)

    def count_renders(self, log: Path) -> int:
        """Return the number of pages whose scripts ran, according to the server's log."""
        return sum(log.read_text().count(f"GET {path}") for path in ("/visit.json", "/api/items"))

    def _add_sections(self, root: Path) -> None:
        shutil.copytree(React().directory, root, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".complete"))
        (root / "site.js").write_text(SCRIPT)
        (root / "visit.json").write_text("{}")
        menu = " ".join(f'<a href="/{section}/">{section}</a>' for section in SECTIONS)
        with (root / "index.html").open("a") as shell:
            shell.write(f"<footer>{menu}</footer>")
        for section in SECTIONS:
            (root / section).mkdir()
            links = ""
            for path, fields in self.list_pages().items():
                if path.startswith(f"/{section}/"):
                    content = f'<p>{make_text(fields["title"])}</p><p class="seller">{fields["seller"]}</p>'
                    (root / path[1:]).write_text(PAGE.format(title=fields["title"], menu=menu, content=content))
                    links += f'<li><a href="{path}">{fields["title"]}</a>'
            (root / section / "index.html").write_text(
                PAGE.format(title=section, menu=menu, content=f"<ul>{links}</ul>")
            )
