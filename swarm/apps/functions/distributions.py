"""The installed distributions, such as scikit-learn, and the modules that they provide."""

from __future__ import annotations

import base64
import csv
import functools
import hashlib
import json
import os
import re
import sys
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit

import attrs

OWN_DISTRIBUTION: Final = "task-swarm"
SITE_DIRECTORIES: Final = frozenset({"site-packages", "dist-packages"})
_COMPILED: Final = re.compile(r"\.(dll|dylib|pyd|so(\.\d+)*)$")
#: Installed files that are not part of a package: scripts, bytecode and metadata.
_NOT_IMPORTED: Final = re.compile(r"^(/|\.\./)|\.pyc$|^[^/]+\.(dist|egg)-info(/|$)")


@attrs.frozen
class Distribution:
    """An installed distribution, and the directory with its metadata."""

    name: str
    version: str
    directory: Path

    def read(self, name: str) -> str:
        """Return a metadata file, or an empty string if there is none."""
        try:
            return (self.directory / name).read_text(encoding="utf-8", errors="replace")
        except OSError:
            return ""

    def list_files(self) -> Mapping[str, str]:
        """Return its modules and data files below its entry of ``sys.path``, each with its recorded hash, if any."""
        return _read_files(self, self.directory.stat().st_mtime_ns)

    def list_recorded(self) -> list[str]:
        """Return all of its files, also scripts and metadata, relative to its entry of ``sys.path``."""
        if recorded := [row[0] for row in csv.reader(self.read("RECORD").splitlines()) if row]:
            return recorded
        metadata = [self.directory] if self.directory.is_file() else self.directory.iterdir()
        return [*self.list_files(), *(str(path.relative_to(self.directory.parent)) for path in metadata)]

    def list_top_names(self) -> list[str]:
        """Return the names of its top-level modules, for a distribution whose files are not listed."""
        return self.read("top_level.txt").split() or [self.name.replace("-", "_")]

    @property
    def is_loaded(self) -> bool:
        """True if this process has imported one of its modules, whose name may differ, as PyYAML has ``yaml``."""
        modules = (file.partition(".")[0].removesuffix("/__init__") for file in self.list_files())
        return any(module.replace("/", ".") in sys.modules for module in modules)

    @property
    def is_pure(self) -> bool:
        """True if it has files, and none of them is compiled."""
        files = self.list_files()
        return bool(files) and not any(map(_COMPILED.search, files))

    @property
    def is_repackaged(self) -> bool:
        """True if conda or the operating system has installed it. They build releases anew, and may patch them."""
        return self.read("INSTALLER").strip() in ("conda", "debian", "rpm") or not (self.directory / "RECORD").exists()

    @property
    def is_from_source(self) -> bool:
        """True if it was installed from a directory or a repository, so that no index need have this version."""
        origin = self._origin
        return "dir_info" in origin or "vcs_info" in origin

    @property
    def editable_directory(self) -> Path | None:
        """The directory of its project, if it is installed in editable mode."""
        origin = self._origin
        if not origin.get("dir_info", {}).get("editable"):
            return None
        return Path(unquote(urlsplit(origin["url"]).path))

    @functools.cached_property
    def _origin(self) -> dict[str, Any]:
        if self.read("INSTALLER").strip() == "conda":  # it records the directory in which the package was built
            return {}
        return dict(json.loads(self.read("direct_url.json") or "{}"))


def normalize_name(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def list_installed() -> dict[str, Distribution]:
    """Return the distributions on ``sys.path`` by name."""
    return {one.name: one for entry in reversed(sys.path) for one in _list_directory(Path(entry).absolute())}


def find_provider(root: Path, file: Path) -> Distribution | None:
    """Return the distribution that has installed a module's file below an entry of ``sys.path``."""
    path = file.relative_to(root).as_posix()
    top = re.split("[./]", path)[0]
    candidates = [one for one in _list_directory(root) if _may_provide(one, top) and path in one.list_files()]
    if len(candidates) <= 1:
        return next(iter(candidates), None)
    shared = set.intersection(*(set(candidate.list_files()) for candidate in candidates))
    return min(candidates, key=lambda candidate: count_overwritten(candidate, shared))


@functools.cache
def _may_provide(distribution: Distribution, top: str) -> bool:
    """Rule out most distributions without parsing their lists of files."""
    record = _read_record(distribution)
    name = os.fsencode(top)
    return not record or record.startswith(name) or b"\n" + name in record


@functools.cache
def _read_record(distribution: Distribution) -> bytes:
    try:
        with open(f"{distribution.directory}/RECORD", "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""


def count_overwritten(distribution: Distribution, paths: Collection[str]) -> int:
    """Return the number of some files that no longer have the hashes with which they were installed."""
    count = 0
    for path, recorded in distribution.list_files().items():
        file = distribution.directory.parent / path
        if recorded and path in paths and file.is_file():
            digest = base64.urlsafe_b64encode(hashlib.sha256(file.read_bytes()).digest()).decode().rstrip("=")
            count += recorded != f"sha256={digest}"
    return count


@functools.cache
def _read_files(distribution: Distribution, _modified_ns: int) -> Mapping[str, str]:
    files = {row[0]: row[1] for row in csv.reader(distribution.read("RECORD").splitlines()) if len(row) > 1}
    if not files:
        files = dict.fromkeys(_list_conda_files(distribution) or _search_files(distribution), "")
    return {path: digest for path, digest in files.items() if not _NOT_IMPORTED.search(path)}


def _list_conda_files(distribution: Distribution) -> list[str]:
    """Read conda's own list, for a package that was built without pip."""
    marker = f"site-packages/{distribution.directory.name}"
    for file in distribution.directory.parent.glob(f"../../../conda-meta/*-{distribution.version}-*.json"):
        paths = json.loads(file.read_bytes()).get("files", ())
        if any(marker in path for path in paths):
            return [path.partition("site-packages/")[2] for path in paths if "site-packages/" in path]
    return []


def _search_files(distribution: Distribution) -> list[str]:
    """Find the files of a distribution that lists none, like those of Debian."""
    root = distribution.directory.parent
    names = set(map(normalize_name, distribution.list_top_names()))
    found = []
    for top in root.iterdir():
        if normalize_name(top.name.partition(".")[0]) in names:
            found += [top, *top.rglob("*")]
    return [path.relative_to(root).as_posix() for path in found if path.is_file()]


def _list_directory(root: Path) -> tuple[Distribution, ...]:
    """Return the distributions in a directory. A notebook may install more while it runs."""
    try:
        return _read_directory(root, root.stat().st_mtime_ns)
    except OSError:
        return ()


@functools.lru_cache
def _read_directory(root: Path, _modified_ns: int) -> tuple[Distribution, ...]:
    """Read the names of the metadata directories, which is many times faster than ``importlib.metadata``."""
    suffixes: tuple[str, ...] = (".dist-info",)
    if root.name in SITE_DIRECTORIES:  # elsewhere, it describes a project that is being developed
        suffixes += (".egg-info",)
    found = []
    for directory in sorted(name for name in os.listdir(root) if name.endswith(suffixes)):
        name, _, rest = directory.rpartition(".")[0].partition("-")
        if version := rest.partition("-")[0]:
            found.append(Distribution(normalize_name(name), version, root / directory))
    return tuple(found)
