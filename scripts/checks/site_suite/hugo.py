"""A blog that Hugo generates."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from .content import ITEMS, make_text
from .site import ORIGIN, Site
from .system import run, write_file

#: Four posts are only one sentence long.
POSTS = [item | {"paragraphs": [make_text(item["title"])]} if item["number"] % 15 == 0 else item for item in ITEMS]
CONFIG = {
    "baseURL": f"{ORIGIN}/",
    "title": "Teaware",
    "theme": "blog",
    # No post has a category, so that index is empty.
    "menus": {"main": [{"name": name, "pageRef": f"/{name.lower()}"} for name in ("Posts", "Tags", "Categories")]},
}


class Hugo(Site):
    """Tagged posts in the theme that `hugo new theme` writes, with Hugo's own pager."""

    name = "hugo"
    conda_packages = ("hugo=0.162.1",)
    nginx = "root public;"

    def build(self, directory: Path) -> None:
        for post in POSTS:
            metadata = {"title": post["title"], "date": post["date"], "author": post["author"]}
            front_matter = json.dumps(metadata | {"tags": [post["material"]]})
            write_file(
                directory / f"content/posts/{post['number']}.md", "\n\n".join([front_matter, *post["paragraphs"]])
            )
        self.add_theme(directory)
        write_file(directory / "hugo.json", json.dumps(CONFIG))
        run(self.venv / "conda/bin/hugo", cwd=directory)

    def add_theme(self, directory: Path) -> None:
        run(self.venv / "conda/bin/hugo", "new", "theme", "blog", cwd=directory)
        shutil.rmtree(directory / "themes/blog/content")
        section = directory / "themes/blog/layouts/section.html"
        layout = section.read_text().replace("range .Pages", "range .Paginator.Pages")
        section.write_text(layout.rstrip().removesuffix("{{ end }}") + '{{ partial "pagination.html" . }}{{ end }}')
