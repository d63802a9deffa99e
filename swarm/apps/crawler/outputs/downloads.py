"""Saving the files that a crawl's rows refer to."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from swarm.system.files.outfile import open_outfile

if TYPE_CHECKING:
    from swarm.client.client import Client, Result


def save_files(client: Client, result: Result, directory: Path = Path()) -> Result:
    """Save a result's files, and return the result. Names depend on the content, so existing files are kept."""
    for name, cid in result.files.items():
        if not (path := directory / name).exists():
            path.parent.mkdir(exist_ok=True)
            with open_outfile(str(path), "wb") as file:
                file.writelines(client.stream_content(cid))
    return result
