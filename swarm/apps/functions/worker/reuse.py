"""The packages in a finished environment, which a later one can take over as hard links. All functions block.

The records come from a requester's wheels. A path in them is therefore never opened, but only compared with those that
a listing of the environment has found.
"""

from __future__ import annotations

import contextlib
import csv
import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final

from swarm.apps.functions.distributions import normalize_name

#: Enough for 300,000 files. The records are read into the worker's own memory.
_MAX_RECORDS_BYTES: Final = 40_000_000
_SITE: Final = r"lib/[^/]+/site-packages"
_RECORD: Final = re.compile(rf"({_SITE})/([^/-]+)-[^/]+\.dist-info/RECORD")
_BYTECODE: Final = re.compile(r"(.*/)__pycache__/([^/]+)\.cpython-\d+(\.opt-\d)?\.pyc")


def link_packages(source: Path, names: Collection[str], target: Path) -> set[str]:
    """Link the files and the bytecode of some packages into a directory, and return the names of those packages.

    A package is left out unless its files are certain to be those that it would install by itself.

    Raises:
        OSError: A link cannot be created.
    """
    packages = {name: paths for name, paths in _list_packages(source).items() if name in names}
    for path in set().union(*packages.values()):
        (target / path).parent.mkdir(parents=True, exist_ok=True)
        with contextlib.suppress(FileExistsError):  # a package of another environment has it too
            os.link(source / path, target / path, follow_symlinks=False)
    return set(packages)


def move_into(source: Path, target: Path) -> None:
    """Move a directory's content into another directory. What exists there is neither replaced nor written to."""
    for path in list(source.iterdir()):
        destination = target / path.name
        if not os.path.lexists(destination):
            path.rename(destination)
        elif path.is_dir() and destination.is_dir():
            move_into(path, destination)


def _list_packages(venv: Path) -> dict[str, set[str]]:
    """Return the files of each package that is complete, and that no other package can have overwritten."""
    files = set(_list_files(venv))
    records = _read_records(venv, files)
    digests = defaultdict(set)
    for record in records.values():
        for path, digest in record.items():
            digests[path].add(digest)
    bytecode = defaultdict(list)
    for path in files - digests.keys():
        if match := _BYTECODE.fullmatch(path):
            bytecode[f"{match[1]}{match[2]}.py"].append(path)
        elif re.match(f"{_SITE}/", path):  # any of the packages may need it
            return {}
    return {
        name: {*record, *(compiled for path in record for compiled in bytecode[path])}
        for name, record in records.items()
        if all(path in files and len(digests[path]) == 1 for path in record)
    }


def _list_files(venv: Path) -> Iterator[str]:
    """Yield the relative paths of the regular files. Links are not followed."""
    pending = [""]
    while pending:
        parent = pending.pop()
        with os.scandir(venv / parent) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    pending.append(f"{parent}{entry.name}/")
                elif entry.is_file(follow_symlinks=False):
                    yield parent + entry.name


def _read_records(venv: Path, files: Collection[str]) -> dict[str, Mapping[str, str]]:
    """Return the record of each package, or none at all if they cannot be read."""
    matches = list(filter(None, map(_RECORD.fullmatch, files)))
    if sum((venv / match[0]).stat().st_size for match in matches) > _MAX_RECORDS_BYTES:
        return {}
    try:
        return {normalize_name(match[2]): _read_record(venv, match) for match in matches}
    except (ValueError, csv.Error):
        return {}


def _read_record(venv: Path, record: re.Match[str]) -> Mapping[str, str]:
    """Return the recorded hash of each of a package's files, by its path in the environment."""
    with (venv / record[0]).open(encoding="utf-8", newline="") as file:
        return {os.path.normpath(f"{record[1]}/{row[0]}"): row[1] for row in csv.reader(file) if len(row) > 1}
