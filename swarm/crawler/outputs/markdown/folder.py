"""A folder with one Markdown file per page.

An index in the folder has the digest of each file that was written. A file is replaced or deleted only if it still has
that digest, so the user's own files and edits are safe. Symbolic links inside the folder are never followed.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import posixpath
from collections.abc import Iterable
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from swarm.crawler.outputs.markdown.documents import PAGE_ID, TEXT, Row, format_front_matter, is_document, list_urls
from swarm.crawler.outputs.markdown.links import rewrite_links, to_key
from swarm.crawler.outputs.markdown.names import fold, list_names, split_url
from swarm.errors import ConfigurationError
from swarm.storage.outfile import open_outfile, translate_write_errors

__all__: list[str] = []

#: In the format of ``sha256sum``.
INDEX: Final = ".swarm-pages"


class Folder:
    """A folder of pages, which is created when it is first written."""

    def __init__(self, location: str) -> None:
        self._root = Path(os.path.realpath(location))
        self._index = self._root / INDEX
        if self._index.is_symlink():
            raise ConfigurationError(f"{self._index} is a symbolic link", hint="remove it, or choose another folder")

    def identify(self) -> str:
        """Return a value that changes when other pages are written."""
        return _read_digest(self._index) or ""

    def list_pages(self) -> dict[str, str]:
        """Return the digest of each file that an earlier run wrote and that has not been changed since."""
        if not self._index.is_file():
            return {}
        with self._index.open(encoding="utf-8", errors="replace") as lines:
            entries = (line.rstrip("\n").partition("  ") for line in lines)
            return {path: digest for digest, _, path in entries if self._is_intact(path, digest)}

    def write(self, rows: Iterable[Row]) -> int:
        """Replace the pages of earlier runs, and return the number of new ones. ``rows`` is read three times."""
        previous, written = self.list_pages(), {}
        names = self._choose_paths([list_urls(row)[-1] for row in rows if is_document(row)], previous)
        paths = _map_urls(rows, names)
        self._root.mkdir(exist_ok=True)
        with translate_write_errors(str(self._root)), self._index.open("a", encoding="utf-8", buffering=1) as index:
            index.write("\n")  # an interrupted run may have left half a line
            for row, path in zip(filter(is_document, rows), names, strict=True):
                content = f"{format_front_matter(row)}{rewrite_links(row[TEXT] or '', path, paths)}\n".encode()
                written[path] = hashlib.sha256(content).hexdigest()
                if previous.pop(path, None) != written[path]:
                    index.write(f"{written[path]}  {path}\n")  # first, so that a crash leaves no unlisted file
                    (self._root / path).parent.mkdir(parents=True, exist_ok=True)
                    with open_outfile(str(self._root / path), "wb") as file:
                        file.write(content)
        for path in previous:
            self._delete(path)
        with open_outfile(str(self._index)) as file:
            file.writelines(f"{digest}  {path}\n" for path, digest in written.items())
        return len(written)

    def _choose_paths(self, urls: list[str], previous: dict[str, str]) -> list[str]:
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

    def _is_intact(self, path: str, digest: str) -> bool:
        file = f"{self._root}/{path}"  # unlike Path, this keeps an absolute path inside the folder
        return "\0" not in path and os.path.realpath(file) == file and _read_digest(Path(file)) == digest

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
    return {url: by_page[page] for url, page in aliases.items() if page in by_page} | paths


def _read_digest(path: Path) -> str | None:
    if not os.path.isfile(path):
        return None
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
