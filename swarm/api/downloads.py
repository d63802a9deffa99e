"""Names for the files that a crawl downloads."""

from __future__ import annotations

import functools
import mimetypes
import re
from typing import Final
from urllib.parse import unquote

from swarm.model import Cid

__all__: list[str] = []

DIRECTORY: Final = "files"
_MAX_STEM_CHARS: Final = 80
_CID_CHARS: Final = 12
_EXTENSION: Final = re.compile(r"(?:\.tar)?\.[a-z0-9]{1,5}$", re.IGNORECASE | re.ASCII)
#: Extensions that name the server's script instead of the file's type.
_SCRIPTS: Final = frozenset({".ashx", ".asp", ".aspx", ".cfm", ".cgi", ".do", ".jsp", ".php"})


def name_file(url: str, content_type: str, cid: Cid) -> str:
    """Return a relative path such as ``files/tea-q5xkz2faw3hm.jpg``.

    The name is valid on every platform, whatever the URL contains. The end of the CID makes it unique.
    """
    name = unquote(url.partition("?")[0].rpartition("/")[2])
    suffix = match[0].lower() if (match := _EXTENSION.search(name)) else ""
    stem = name[: len(name) - len(suffix)]
    if not suffix or suffix in _SCRIPTS:
        suffix = _media_types().guess_extension(content_type.partition(";")[0].strip().lower()) or ""
    slug = re.sub(r"[^\w-]+", "_", stem, flags=re.ASCII).strip("_-")[:_MAX_STEM_CHARS] or "file"
    tag = re.sub(r"\W", "", cid, flags=re.ASCII)[-_CID_CHARS:]
    return f"{DIRECTORY}/{slug}-{tag}{suffix}"


@functools.cache
def _media_types() -> mimetypes.MimeTypes:
    """Return Python's own table. The system's differs between machines."""
    return mimetypes.MimeTypes()
