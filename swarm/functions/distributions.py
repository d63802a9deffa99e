"""The installed distributions, such as scikit-learn, and the modules that they provide."""

from __future__ import annotations

import functools
import json
import re
import sys
from pathlib import Path
from typing import Final

import attrs

__all__: list[str] = []

SITE_DIRECTORIES: Final = frozenset({"site-packages", "dist-packages"})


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

    @property
    def is_loaded(self) -> bool:
        """True if this process has imported one of its modules, whose name may differ, as PyYAML has ``yaml``."""
        files = (line.partition(",")[0] for line in self.read("RECORD").splitlines())
        modules = (file.removesuffix(".py").removesuffix("/__init__") for file in files if file.endswith(".py"))
        names = {self.name.replace("-", "_"), *(module.replace("/", ".") for module in modules)}
        return any(name in sys.modules for name in names)

    @property
    def is_from_source(self) -> bool:
        """True if it was installed from a directory or a repository, so that no index need have this version."""
        origin = self._read_origin()
        return "dir_info" in origin or "vcs_info" in origin

    @property
    def is_from_archive(self) -> bool:
        """True if it was installed from a wheel or another archive, which may differ from an index's release."""
        return "archive_info" in self._read_origin()

    def _read_origin(self) -> dict[str, object]:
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
    relative = file.relative_to(root)
    top = relative.parts[0].partition(".")[0]
    candidates = sorted(_list_directory(root), key=lambda candidate: candidate.name != normalize_name(top))
    for candidate in candidates:
        if record := candidate.read("RECORD"):
            if f"\n{relative.as_posix()}," in f"\n{record}":
                return candidate
        elif candidate.name == normalize_name(top) or top in candidate.read("top_level.txt").split():
            return candidate  # Debian's packages have no list of files
    return None


def _list_directory(root: Path) -> tuple[Distribution, ...]:
    """Return the distributions in a directory. A notebook may install more while it runs."""
    try:
        return _read_directory(root, root.stat().st_mtime_ns)
    except OSError:
        return ()


@functools.lru_cache
def _read_directory(root: Path, _modified_ns: int) -> tuple[Distribution, ...]:
    """Read the names of the metadata directories, which is many times faster than ``importlib.metadata``."""
    directories = list(root.glob("*.dist-info"))
    if root.name in SITE_DIRECTORIES:  # elsewhere, it describes a project that is being developed
        directories += root.glob("*.egg-info")
    found = []
    for directory in sorted(directories):
        name, _, rest = directory.stem.partition("-")
        if version := rest.partition("-")[0]:
            found.append(Distribution(normalize_name(name), version, directory))
    return tuple(found)
