"""Links between documentation pages, references to them from the source, and their length."""

from __future__ import annotations

import pkgutil
import re
from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
CHANGELOG = ROOT / "CHANGELOG.md"
PAGES = sorted([*ROOT.glob("*.md"), *DOCS.rglob("*.md"), *(ROOT / "scripts").rglob("README.md")])
MAX_GUIDE_WORDS = 2_000
MAX_REFERENCE_WORDS = 4_000
#: These grow with the product: each has an entry for every command or name.
CATALOGUES = {"commands.md", "errors.md", "python.md"}
SOURCE_DIRECTORIES = ("swarm", "rendezvous", "deploy", "scripts", "skills")
#: A path such as ``docs/operator.md#systemd``, or a quoted heading as in ``"Docker" in docs/operator.md``.
CITATION = re.compile(r'(?:"(?P<heading>[^"\n]+)" in )?(?<![\w/])(?P<target>docs/[\w/-]+\.(?:md|py)(?:#[\w-]+)?)')
#: A dotted name such as ``swarm.Pool``, other than the files ``swarm.key`` and ``swarm.json``.
PYTHON_NAME = re.compile(r"(?<![\w./@-])(?:swarm|rendezvous)(?!\.key\b|\.json\b)(?:\.[A-Za-z_]\w*)+")


def read_prose(page: Path) -> str:
    """Read a page without its fenced code blocks."""
    return re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text())


def count_words(page: Path) -> int:
    return len(page.read_text().split())


def find_links(page: Path) -> list[str]:
    """Find the targets of a page's relative links and images."""
    return re.findall(r"\]\((?!\w+:)([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", read_prose(page)))


def to_anchor(heading: str) -> str:
    """Convert a heading to its anchor, as GitHub does."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def find_anchors(page: Path) -> set[str]:
    """Find a page's anchors. Repeated headings are numbered."""
    counts = Counter(map(to_anchor, re.findall(r"(?m)^#+ (.+)", read_prose(page))))
    return {f"{anchor}-{n}" if n else anchor for anchor, count in counts.items() for n in range(count)}


def resolves(target: str, *, base: Path) -> bool:
    """Return whether a link leads to an existing file and heading. ``base`` is the file that contains it."""
    name, _, anchor = target.partition("#")
    path = base.parent / name if name else base
    return path.exists() and (not anchor or anchor in find_anchors(path))


def list_files(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if "__pycache__" not in path.parts and path.is_file()]


def find_citations() -> list[tuple[str, str]]:
    """Find each reference to the documentation in the source, as the citing file and a link target."""
    citations = []
    for directory in SOURCE_DIRECTORIES:
        for path in list_files(ROOT / directory):
            content = path.read_bytes()
            if b"docs/" not in content:  # the pattern is too slow for every file
                continue
            for match in CITATION.finditer(content.decode(errors="replace")):
                anchor = f"#{to_anchor(match['heading'])}" if match["heading"] else ""
                citations.append((str(path.relative_to(ROOT)), match["target"] + anchor))
    return citations


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_relative_links_and_anchors_resolve(page: Path) -> None:
    assert [target for target in find_links(page) if not resolves(target, base=page)] == []


def test_pages_cited_in_the_source_exist() -> None:
    citations = find_citations()

    assert citations
    assert [(source, target) for source, target in citations if not resolves(target, base=ROOT / "README.md")] == []


def test_python_names_in_the_pages_exist() -> None:
    pages = [page for page in PAGES if page != CHANGELOG]  # it also has the names that were removed
    names = {name for page in pages for name in PYTHON_NAME.findall(page.read_text())}

    assert "swarm.Pool" in names
    for name in sorted(names - {"swarm.crawling", "swarm.pool"}):  # these are loggers
        pkgutil.resolve_name(name)


def test_the_contents_list_every_page() -> None:
    contents = DOCS / "index.md"
    listed = {DOCS / target.partition("#")[0] for target in find_links(contents)}

    assert set(DOCS.rglob("*.md")) - listed == {contents}


@pytest.mark.parametrize("page", sorted(DOCS.glob("*.md")), ids=lambda page: page.name)
def test_each_guide_stays_short(page: Path) -> None:
    assert count_words(page) <= MAX_GUIDE_WORDS, "remove repetition, or move exact rules to docs/reference/"


@pytest.mark.parametrize("page", sorted(DOCS.glob("reference/*.md")), ids=lambda page: page.name)
def test_each_reference_page_stays_short(page: Path) -> None:
    assert page.name in CATALOGUES or count_words(page) <= MAX_REFERENCE_WORDS, "divide the page by topic"
