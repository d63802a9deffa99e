"""One list, drawn by each of the common libraries for virtual lists, endless scrolling and tables with pages."""

from __future__ import annotations

import json
from pathlib import Path

from .script_apps import App
from .system import run

#: The same as in apps/lists/shared.jsx.
ROWS = [{"name": f"Item {index}", "price": f"{index % 7}.50"} for index in range(200)]
ROWS_PER_RESPONSE = 25
SCROLL = ("--scroll", "50")
#: The options that load each library's whole list.
LIBRARIES = {
    "react-window": SCROLL,
    "tanstack-virtual": SCROLL,
    "react-virtuoso": SCROLL,
    "vue-virtual-scroller": SCROLL,
    "ag-grid": SCROLL,
    "infinite-scroll": SCROLL,
    "datatables": ("--click", "button.next"),
}
#: The browser is told the rows by a CSS selector, and has to recognise them with XPath.
ROW_SELECTORS = {"CSS": ".row", "XPath": "//div[@class='row']"}


class Lists(App):
    name = "lists"
    port = 8446
    npm_packages = (
        "esbuild@0.28.2",
        "react@19.3.1",
        "react-dom@19.3.1",
        "vue@3.5.48",
        "react-window@2.5.6",
        "@tanstack/react-virtual@3.15.4",
        "react-virtuoso@4.18.24",
        "vue-virtual-scroller@3.0.5",
        "ag-grid-community@36.3.0",
        "infinite-scroll@5.0.0",
        "datatables.net@3.1.6",
    )
    fields = {"name": "b::text", "price": "i::text"}  # noqa: RUF012

    def build(self, project: Path, root: Path) -> None:
        sources = [f"{name}.jsx" for name in LIBRARIES]
        options = ("--bundle", "--minify", "--jsx=automatic", f"--outdir={root}")
        run(project / "node_modules/.bin/esbuild", *sources, *options, cwd=project)
        for name in LIBRARIES:
            style = f'<link rel="stylesheet" href="/{name}.css">' * (root / f"{name}.css").exists()
            body = f'<h1>Items</h1><div id="app"></div><script src="/{name}.js"></script>'
            (root / f"{name}.html").write_text(f'<!doctype html><meta charset="utf-8">{style}{body}')
        (root / "api").mkdir()
        for page, start in enumerate(range(0, len(ROWS) + 1, ROWS_PER_RESPONSE)):
            (root / f"api/{page}.json").write_text(json.dumps({"items": ROWS[start : start + ROWS_PER_RESPONSE]}))
