"""One table, shown by each of several libraries. Their pages are in the site's subdirectory of `apps`."""

from __future__ import annotations

import json
from pathlib import Path

from .content import make_items
from .site import Site
from .system import write_file

TABLE_ROWS = [
    {"Name": item["title"], "SKU": item["sku"], "Buyer": item["author"], "Price": f"{item['price']:.2f}"}
    for item in make_items(113)
]
HTMX_PAGE_SIZE = 20
#: The row that loads the next ones, as in htmx's own examples, by the name of its page.
HTMX_CONTROLS = {
    "index": '<tr hx-get="{url}" hx-trigger="revealed" hx-swap="outerHTML"><td colspan="4">Loading…</td></tr>',
    "button": '<tr id="more"><td colspan="4">'
    '<button hx-get="{url}" hx-target="#more" hx-swap="outerHTML">Load more</button></td></tr>',
}


class TableWidget(Site):
    """A library that loads the rows from a JSON file."""

    nginx = "root .; charset utf-8;"

    def __init__(self, name: str, *npm_packages: str) -> None:
        self.name = name
        self.npm_packages = npm_packages

    def build(self, directory: Path) -> None:
        (directory / "lib").symlink_to(self.venv / "node_modules")
        (directory / "rows.json").write_text(json.dumps(TABLE_ROWS))


class Htmx(TableWidget):
    """A table whose further rows are HTML fragments."""

    def build(self, directory: Path) -> None:
        super().build(directory)
        header = "".join(f"<th>{name}</th>" for name in TABLE_ROWS[0])
        rows = ["<tr>" + "".join(f"<td>{cell}</td>" for cell in row.values()) + "</tr>" for row in TABLE_ROWS]
        for name, control in HTMX_CONTROLS.items():
            for page, start in enumerate(range(0, len(rows), HTMX_PAGE_SIZE), 1):
                fragment = "".join(rows[start : start + HTMX_PAGE_SIZE])
                if start + HTMX_PAGE_SIZE < len(rows):
                    fragment += control.format(url=f"/{name}-rows/{page + 1}.html")
                write_file(directory / f"{name}-rows/{page}.html", fragment)
            (directory / f"{name}.html").write_text(
                '<!doctype html><title>Stock</title><script src="/lib/htmx.org/dist/htmx.min.js"></script>'
                f"<h1>Stock</h1><table><thead><tr>{header}</tr></thead>"
                f"<tbody>{(directory / f'{name}-rows/1.html').read_text()}</tbody></table>"
            )
