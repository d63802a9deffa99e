"""The versions of the executors that extract rows, by task kind.

Raise them, once per release, when the same page and fields may give different rows. The root then extracts an older
baseline again before it compares runs, and its spot checks correct rows of another version without a penalty.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarm.content.manifest import Manifest

VERSIONS: Final[Mapping[str, str]] = {"scrape": "8", "crawl-page": "9"}


def find_other_version(manifest: Manifest) -> str | None:
    """Return the version of the executor that produced a result, if it is not this release's."""
    version = manifest.versions.get(manifest.kind)
    return None if version == VERSIONS.get(manifest.kind, version) else version
