"""The archives that ``scripts/dev/old_data`` has recorded."""

from __future__ import annotations

import tarfile
from pathlib import Path


def extract_recording(name: str, directory: Path) -> None:
    with tarfile.open(Path(__file__).with_name(name)) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)  # Python has filters since 3.11.4
        archive.extractall(directory)  # noqa: S202 -- the archives are part of this repository
