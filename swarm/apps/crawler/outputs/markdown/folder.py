"""A folder with one Markdown file per page.

An index in the folder has the digest of each file that was written. A file is replaced or deleted only if it still has
that digest, so the user's own files and edits are safe. Symbolic links inside the folder are never followed.

The index also identifies the job's selection of pages. A page that the same selection no longer has is stale, but one
that another selection lacks is not.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import posixpath
from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from swarm.apps.crawler.outputs.markdown.anchors import insert_anchors
from swarm.apps.crawler.outputs.markdown.documents import (
    PAGE_ID,
    TARGETS,
    Row,
    format_front_matter,
    is_document,
    list_urls,
    read_text,
    read_url,
)
from swarm.apps.crawler.outputs.markdown.links import find_path, list_fragments, rewrite_links, to_key
from swarm.apps.crawler.outputs.markdown.names import EXTENSION, list_names, split_url
from swarm.errors import BadRun, ConfigurationError
from swarm.system.files.outfile import open_outfile, translate_write_errors
from swarm.system.net.urls import sort_parameters
from swarm.system.text.counts import number_of
from swarm.system.text.file_names import fold

#: In the format of ``sha256sum``.
INDEX: Final = ".swarm-pages"


class SavedPage(NamedTuple):
    digest: str
    url: str


class Folder:
    """A folder of pages, which is created when it is first written.

    Args:
        location: The folder's path.
        selection: A text that is equal for jobs that select the same pages.
    """

    def __init__(self, location: str, selection: str = "") -> None:
        self._location = location
        self._header = f"# {_hash(selection.encode())}"
        self._root = Path(os.path.realpath(location))
        self._index = self._root / INDEX
        if self._index.is_symlink():
            raise ConfigurationError(f"{self._index} is a symbolic link", hint="remove it, or choose another folder")

    def identify(self) -> str:
        """Return a value that changes when other pages are written."""
        return _hash("\n".join(self._read_index()).encode())

    def list_pages(self) -> dict[str, SavedPage]:
        """Return the pages that an earlier run wrote and that have not been changed since, by path."""
        entries = (line.partition("  ") for line in self._read_index())
        return {path: page for digest, _, path in entries if (page := self._read_page(path)) and page.digest == digest}

    def list_lost_urls(self, rows: Iterable[Row]) -> list[str]:
        """Return the URLs of the pages that writing the rows would delete."""
        urls = {url for row in rows if is_document(row) for url in list_urls(row)}
        return [page.url for page in self.list_pages().values() if page.url not in urls]

    def check_selection(self, rows: Iterable[Row]) -> None:
        """Raise ``BadRun`` if writing the rows would delete pages of another selection."""
        if self._header not in self._read_index() and (lost := self.list_lost_urls(rows)):
            raise BadRun(
                f"{self._location} was not changed because this run would delete {number_of(len(lost), 'page')} "
                f"saved with other URLs or options, such as {lost[0]}",
                hint="choose another folder, or delete this one",
            )

    def write(self, rows: Iterable[Row]) -> int:
        """Replace the pages of earlier runs, and return the number of new ones. ``rows`` is read three times."""
        previous = {path: page.digest for path, page in self.list_pages().items()}
        written = {}
        urls, linked = _scan_documents(rows)
        names = self._choose_paths(urls, previous)
        paths = _map_urls(rows, names)
        fragments = _group_fragments(linked, paths)
        self._root.mkdir(exist_ok=True)
        with translate_write_errors(str(self._root)), self._index.open("a", encoding="utf-8", buffering=1) as index:
            index.write("\n")  # an interrupted run may have left half a line
            for row, path in zip(filter(is_document, rows), names, strict=True):
                text = read_text(row)
                if path in fragments and TARGETS in row:
                    text = insert_anchors(text, row[TARGETS], fragments[path])
                content = f"{format_front_matter(row)}{rewrite_links(text, path, paths)}\n".encode()
                written[path] = _hash(content)
                if previous.pop(path, None) != written[path]:
                    index.write(f"{written[path]}  {path}\n")  # first, so that a crash leaves no unlisted file
                    (self._root / path).parent.mkdir(parents=True, exist_ok=True)
                    with open_outfile(str(self._root / path), "wb") as file:
                        file.write(content)
        for path in previous:
            self._delete(path)
        with open_outfile(str(self._index)) as file:
            file.write(f"{self._header}\n")
            file.writelines(f"{digest}  {path}\n" for path, digest in written.items())
        return len(written)

    def _choose_paths(self, urls: list[str], previous: Container[str]) -> list[str]:
        """Return a distinct path for each URL. The choice does not depend on the order in which pages were found."""
        with_host = len({urlsplit(url).netloc for url in urls}) > 1
        paths, taken = [""] * len(urls), set()
        for position in sorted(range(len(urls)), key=lambda position: (len(urls[position]), urls[position])):
            directories, stem = split_url(urls[position], with_host=with_host)
            directory = self._choose_directory(directories)
            for name in list_names(stem, urls[position]):
                path = posixpath.join(directory, name)
                if fold(path) not in taken and (path in previous or not os.path.lexists(self._root / path)):
                    break
            paths[position] = path
            taken.add(fold(path))
        return paths

    def _choose_directory(self, names: Iterable[str]) -> str:
        """Join directory names, and alter any that a file or a symbolic link already has."""
        directory = ""
        for name in names:
            directory = posixpath.join(directory, name)
            while (path := self._root / directory).is_symlink() or (path.exists() and not path.is_dir()):
                directory += "_"
        return directory

    def _read_index(self) -> list[str]:
        return self._index.read_text("utf-8", "replace").splitlines() if self._index.is_file() else []

    def _read_page(self, path: str) -> SavedPage | None:
        """Return None unless a path from the index, which anyone may have edited, is a page inside the folder."""
        file = f"{self._root}/{path}"  # unlike Path, this keeps an absolute path inside the folder
        if not (path.endswith(EXTENSION) and os.path.isfile(file) and os.path.realpath(file) == file):
            return None
        content = Path(file).read_bytes()
        return SavedPage(_hash(content), url) if (url := read_url(content)) else None

    def _delete(self, path: str) -> None:
        (self._root / path).unlink(missing_ok=True)
        with contextlib.suppress(OSError):  # the directory has other files
            for directory in Path(path).parents[:-1]:
                (self._root / directory).rmdir()


def _map_urls(rows: Iterable[Row], names: Iterable[str]) -> dict[str, str]:
    """Return the path for every URL that leads to a page, also through a redirect or as a duplicate."""
    paths: dict[str, str] = {}
    by_page: dict[str | None, str] = {}
    aliases: dict[str, str | None] = {}
    remaining = iter(names)
    for row in rows:
        if is_document(row):
            path = next(remaining)
            by_page.setdefault(row.get(PAGE_ID), path)
            for url in set(list_urls(row)):
                paths.setdefault(to_key(url), path)
        elif PAGE_ID in row:
            aliases |= dict.fromkeys(map(to_key, list_urls(row)), row[PAGE_ID])
    paths = {url: by_page[page] for url, page in aliases.items() if page in by_page} | paths
    return {sort_parameters(url): path for url, path in paths.items()} | paths


def _scan_documents(rows: Iterable[Row]) -> tuple[list[str], set[tuple[str, str]]]:
    """Return the URL of each page, and the ``list_fragments`` of them all."""
    urls = []
    linked: set[tuple[str, str]] = set()
    for row in filter(is_document, rows):
        urls.append(list_urls(row)[-1])
        linked.update(list_fragments(read_text(row)))
    return urls, linked


def _group_fragments(linked: Iterable[tuple[str, str]], paths: Mapping[str, str]) -> dict[str | None, set[str]]:
    fragments: dict[str | None, set[str]] = {}
    for key, fragment in linked:
        fragments.setdefault(find_path(key, paths), set()).add(fragment)
    return fragments


def _hash(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
